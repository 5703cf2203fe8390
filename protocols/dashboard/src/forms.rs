//! The HTML forms of Scalaris' index page, for scripts that post them: add, look up and delete a key.
//!
//! The response is a small page with what Scalaris prints: the elapsed time and the result as an Erlang term.
//!
//! Invariants:
//! 1. The forms are safe from CSRF: browsers send `Origin` or `Sec-Fetch-Site`, scripts do not, and a request
//!    with either header is refused.
//!
//! Source: Scalaris, `docroot/index.yaws` and `src/webhelpers.erl`.

use super::keys;
use super::response::JsonResponse;
use errors::Diagnostic;
use http::{HeaderMap, header};
use percent_encoding::percent_decode_str;
use serde_json::{Value as Json, json};
use service::Api;
use std::borrow::Cow;
use std::time::Duration;

/// A parsed form.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum ScalarisForm {
    /// `type=addkey`: writes a string unconditionally.
    Add { key: String, value: String },
    /// `type=querykey`.
    Query { key: String },
    /// `type=deletekey`. The field `timeout` is ignored.
    Delete { key: String },
}

/// Refuses a form that a browser sent, or that has the wrong content type.
pub(super) fn check_sender(headers: &HeaderMap) -> Result<(), Diagnostic> {
    let refused = |cause: &str| {
        let fix =
            "in a browser, open /; scripts may post this form without Origin and Sec-Fetch-Site headers";
        Err(Diagnostic::new(errors::VALUE_MALFORMED, "the form was refused", cause, fix))
    };
    if headers.contains_key(header::ORIGIN) || headers.contains_key("sec-fetch-site") {
        return refused("a browser sent it, so it could be a cross-site request");
    }
    let kind = headers.get(header::CONTENT_TYPE).and_then(|v| v.to_str().ok()).unwrap_or_default();
    if kind.split(';').next().map(str::trim) != Some("application/x-www-form-urlencoded") {
        return refused("its content type is not application/x-www-form-urlencoded");
    }
    Ok(())
}

/// URL-decodes a field's name or value. Returns `None` if the result is not UTF-8.
fn decoded(text: &str) -> Option<String> {
    let text = text.replace('+', " ");
    percent_decode_str(&text).decode_utf8().ok().map(Cow::into_owned)
}

/// Parses a URL-encoded request body.
pub(super) fn parse(body: &str) -> Result<ScalarisForm, Diagnostic> {
    let field = |name: &str| {
        let found = body.split('&').find_map(|pair| {
            let (n, value) = pair.split_once('=').unwrap_or((pair, ""));
            (decoded(n).as_deref() == Some(name)).then_some(value)
        });
        let value = found.map(decoded);
        match value {
            Some(Some(value)) => Ok(value),
            Some(None) => Err(malformed(format!("the field \"{name}\" is not UTF-8"))),
            None => Err(malformed(format!("the field \"{name}\" is missing"))),
        }
    };
    let key =
        || field("key").and_then(|k| if k.is_empty() { Err(malformed("\"key\" is empty")) } else { Ok(k) });
    match field("type")?.as_str() {
        "addkey" => Ok(ScalarisForm::Add { key: key()?, value: field("value")? }),
        "querykey" => Ok(ScalarisForm::Query { key: key()? }),
        "deletekey" => Ok(ScalarisForm::Delete { key: key()? }),
        other => Err(malformed(format!("the type \"{other}\" is neither addkey, querykey nor deletekey"))),
    }
}

pub(super) fn malformed(cause: impl Into<String>) -> Diagnostic {
    let fix = "post type=addkey&key=K&value=V, type=querykey&key=K or type=deletekey&key=K";
    Diagnostic::new(errors::VALUE_MALFORMED, "the request is not a valid Scalaris form", cause, fix)
}

/// Executes a form.
pub(super) async fn execute(api: &Api, form: &ScalarisForm) -> JsonResponse {
    match form {
        ScalarisForm::Add { key, value } => {
            keys::handle(api, "put", &json!({ "key": key, "value": { "type": "string", "text": value } }))
                .await
        }
        ScalarisForm::Query { key } => keys::handle(api, "get", &json!({ "key": key })).await,
        ScalarisForm::Delete { key } => keys::handle(api, "delete", &json!({ "key": key })).await,
    }
}

/// Formats a result as the Erlang term that Scalaris would print. Scalaris reports a deletion for each of the
/// key's `replicas`.
pub(super) fn erlang_term(form: &ScalarisForm, (code, answer): &JsonResponse, replicas: u64) -> String {
    if *code == 200 {
        return match form {
            ScalarisForm::Add { .. } => "{ok}".to_owned(),
            ScalarisForm::Query { .. } if answer["value"].is_null() => "{fail,not_found}".to_owned(),
            // The value is so large that the dashboard's API truncated it.
            ScalarisForm::Query { .. } if answer["value"]["whole"] == false => "{fail,too_long}".to_owned(),
            // Printable strings have the same quoted syntax in Erlang and JSON.
            ScalarisForm::Query { .. } => match answer["value"]["type"].as_str() {
                Some("string") => format!("{{ok,{}}}", answer["value"]["text"]),
                _ => format!("{{ok,{}}}", answer["value"]["text"].as_str().unwrap_or_default()),
            },
            ScalarisForm::Delete { .. } => {
                let each = (0..replicas).map(|_| "ok").collect::<Vec<_>>().join(",");
                format!("{{ok,{replicas},[{each}]}}")
            }
        };
    }
    match (form, *code) {
        // A refusal has the key's stored state in `present`. Without a value, there was no key to delete.
        (ScalarisForm::Delete { .. }, _)
            if answer["present"]["value"] == Json::Null && answer.get("present").is_some() =>
        {
            let each = (0..replicas).map(|_| "undef").collect::<Vec<_>>().join(",");
            format!("{{ok,0,[{each}]}}")
        }
        (_, 503 | 504) => "{fail,timeout}".to_owned(),
        _ => "{fail,abort}".to_owned(),
    }
}

/// Renders the result page, with `term` HTML-escaped.
pub(super) fn page(took: Duration, term: &str) -> String {
    let escaped = term.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;");
    format!(
        "<!doctype html>\n<html lang=\"en\"><head><meta charset=\"utf-8\"><title>kvnode</title></head>\n\
         <body><pre>{:.3} ms: {escaped}</pre><p><a href=\"/#keys\">The dashboard</a></p></body></html>\n",
        took.as_secs_f64() * 1000.0
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn forms_are_read_as_browsers_and_curl_write_them() {
        let add = ScalarisForm::Add { key: "a b&c".to_owned(), value: "ä = 100%".to_owned() };
        for body in [
            "key=a+b%26c&value=%C3%A4+%3D+100%25&type=addkey",
            "type=addkey&key=a%20b%26c&value=ä%20=%20100%",
        ] {
            assert_eq!(parse(body).expect(body), add);
        }
        assert_eq!(parse("key=k&type=querykey").expect("valid"), ScalarisForm::Query { key: "k".to_owned() });
        assert_eq!(
            parse("key=k&timeout=2000&type=deletekey").expect("valid"),
            ScalarisForm::Delete { key: "k".to_owned() }
        );
        for (body, reason) in [
            ("", "\"type\" is missing"),
            ("type=addkey&key=k", "\"value\" is missing"),
            ("type=querykey&key=", "empty"),
            ("type=querykey&key=%ff", "not UTF-8"),
            ("type=drop&key=k", "neither"),
        ] {
            let report = parse(body).expect_err(body);
            assert!(report.cause.contains(reason), "{body}: {}", report.cause);
        }
    }

    #[test]
    fn values_are_html_escaped() {
        let page = page(Duration::from_micros(1500), "{ok,\"</pre><script>&\"}");
        assert!(page.contains("<pre>1.500 ms: {ok,\"&lt;/pre&gt;&lt;script&gt;&amp;\"}</pre>"), "{page}");
    }

    #[test]
    fn browser_requests_are_refused() {
        let form = || {
            HeaderMap::from_iter([(
                header::CONTENT_TYPE,
                header::HeaderValue::from_static("application/x-www-form-urlencoded"),
            )])
        };
        assert!(check_sender(&form()).is_ok());
        for name in ["origin", "sec-fetch-site"] {
            let mut headers = form();
            headers.insert(name, header::HeaderValue::from_static("null"));
            assert!(check_sender(&headers).is_err(), "{name}");
        }
        assert!(check_sender(&HeaderMap::new()).is_err());
    }
}
