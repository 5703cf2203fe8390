//! `/v1/txn`, with operations on keys.

use crate::body::{self, Members};
use crate::diagnostics::{malformed, not_supported};
use crate::entry::{EntryJson, parse_key};
use crate::keyspace::Keyspace;
use crate::keyspace::reader::Reader;
use crate::params::{Consistency, Params};
use crate::response::{self, Error};
use auth::Scope;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use consul_keys::draft::{Content, Operation, Outcome, Refusal, Verb};
use consul_keys::layout;
use errors::{Diagnostic, abbreviate};
use http::{Response, StatusCode};
use http_server::body::ClientBody;
use serde::Serialize;
use serde_json::Value as Json;
use tonic::body::Body;

/// The limit of Consul's current releases, which have no setting for it.
const OPERATIONS_MAX: usize = 128;

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct TxnJson<'a> {
    results: Option<Vec<ResultJson<'a>>>,
    errors: Option<Vec<ErrorJson>>,
}

#[derive(Serialize)]
struct ResultJson<'a> {
    #[serde(rename = "KV")]
    kv: EntryJson<'a>,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct ErrorJson {
    op_index: usize,
    what: String,
}

/// Runs a list of operations atomically. If any is refused, none is applied, and the response has the status
/// 409 and the reasons.
pub(crate) async fn run(
    keyspace: &Keyspace<'_>,
    params: &Params,
    body: &mut ClientBody,
) -> Result<Response<Body>, Error> {
    // A caller without a permission for any key is refused before the body is read. `transact` checks each
    // key.
    keyspace.authorize_read(Scope::Any)?;
    let bytes_max = keyspace.api.info().settings.consul_request_bytes_max;
    let operations = decode(&body::read_json(body, bytes_max).await?)?;
    let is_write = operations.iter().any(|operation| operation.verb.is_write());
    let mut reader = Reader::new(keyspace, if is_write { Consistency::Default } else { params.consistency });
    // Only an operation on a prefix may have an empty key.
    let unnamed =
        operations.iter().enumerate().filter(|(_, op)| op.key.as_bytes().is_empty() && !op.verb.is_on_tree());
    let unnamed: Vec<_> =
        unnamed.map(|(position, _)| (position, Refusal::Condition("Must provide key".to_owned()))).collect();
    let outcome =
        if unnamed.is_empty() { keyspace.transact(&mut reader, &operations).await? } else { Err(unnamed) };
    let mut response = response::json(&render(&outcome), params)?;
    if !is_write {
        response::add_leader_headers(&mut response, reader.age(), params.consistency);
    }
    if outcome.is_err() {
        *response.status_mut() = StatusCode::CONFLICT;
    }
    Ok(response)
}

fn render(outcome: &Outcome) -> TxnJson<'_> {
    let results = outcome.as_ref().ok().map(|outputs| {
        outputs.iter().map(|o| ResultJson { kv: EntryJson::new(&o.key, &o.entry, o.shows_value) }).collect()
    });
    let errors = outcome.as_ref().err().map(|refusals| {
        refusals
            .iter()
            .map(|(position, refusal)| ErrorJson { op_index: *position, what: refusal.text() })
            .collect()
    });
    TxnJson { results, errors }
}

pub(crate) fn decode(body: &[u8]) -> Result<Vec<Operation>, Diagnostic> {
    let json = body::parse(body)?;
    let operations = match &json {
        Json::Array(operations) => operations.as_slice(),
        Json::Null => &[],
        Json::Bool(_) | Json::Number(_) | Json::String(_) | Json::Object(_) => {
            return Err(malformed("the body is not a list of operations"));
        }
    };
    if operations.len() > OPERATIONS_MAX {
        return Err(Diagnostic::new(
            errors::TOO_MANY_OPERATIONS,
            "the transaction contains too many operations; nothing was applied",
            format!("it has {}, the limit is {OPERATIONS_MAX}", operations.len()),
            "split it into several transactions",
        ));
    }
    operations.iter().map(decode_operation).collect()
}

fn decode_operation(json: &Json) -> Result<Operation, Diagnostic> {
    let members = Members::of(json, "an operation")?;
    if let Some(kind) =
        ["Node", "Service", "Check", "Session"].into_iter().find(|kind| members.get(kind).is_some())
    {
        return Err(not_supported(&format!("an operation of the kind {kind}"), "send only KV operations"));
    }
    let kv = Members::of(members.get("KV").unwrap_or(&Json::Null), "the member KV of an operation")?;
    if let Some(name) =
        ["Namespace", "Partition"].into_iter().find(|name| !matches!(kv.text(name), Ok("" | "default")))
    {
        return Err(not_supported(&format!("the member {name}"), "leave it out: a ring has one key space"));
    }
    let value =
        STANDARD.decode(kv.text("Value")?).map_err(|e| malformed(format!("Value is not base64: {e}")))?;
    let content = Content { value: layout::value_of(&value), flags: kv.number("Flags")? };
    let (index, session) = (kv.number("Index")?, kv.text("Session")?.to_owned());
    let verb = match kv.text("Verb")? {
        "set" => Verb::Set(content),
        "cas" => Verb::Cas(content, index),
        "lock" => Verb::Lock(content, session),
        "unlock" => Verb::Unlock(content, session),
        "delete" => Verb::Delete,
        "delete-cas" => Verb::DeleteCas(index),
        "delete-tree" => Verb::DeleteTree,
        "get" => Verb::Get,
        "get-or-empty" => Verb::GetOrEmpty,
        "get-tree" => Verb::GetTree,
        "check-index" => Verb::CheckIndex(index),
        "check-session" => Verb::CheckSession(session),
        "check-not-exists" => Verb::CheckNotExists,
        other => return Err(malformed(format!("\"{}\" is not a verb of a KV operation", abbreviate(other)))),
    };
    Ok(Operation { key: parse_key(kv.text("Key")?)?, verb })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_have_any_case_unused_members_are_null_and_flags_keep_all_their_bits() {
        let body = br#"[{"kv":{"verb":"set","KEY":"a","value":"/w==","flags":16210313421097356768,"Session":null},"Node":null}]"#;
        let content = Content { value: store::Value::bytes(&[255]), flags: 16_210_313_421_097_356_768 };
        assert_eq!(
            decode(body),
            Ok(vec![Operation { key: store::Key::new(b"a"), verb: Verb::Set(content) }])
        );
    }

    #[test]
    fn an_operation_that_is_not_understood_fails_the_request() {
        let status = |body: &str| decode(body.as_bytes()).unwrap_err().code.http;
        for kv in [
            r#""Verb":"sett""#,
            r#""Verb":"set","Value":"!""#,
            r#""Verb":"cas","Index":-1"#,
            r#""Verb":"get","Key":"a\u0000lock""#,
        ] {
            assert_eq!(status(&format!(r#"[{{"KV":{{{kv}}}}}]"#)), 400, "{kv}");
        }
        assert_eq!([status("[{}]"), status("{}"), status("")], [400; 3]);
        assert_eq!(
            [status(r#"[{"Node":{}}]"#), status(r#"[{"KV":{"Verb":"get","Namespace":"a"}}]"#)],
            [501; 2]
        );
        assert_eq!(status(&format!("[{}0]", "0,".repeat(OPERATIONS_MAX))), 413);
    }
}
