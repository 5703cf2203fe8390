//! Decodes a request body into JSON text.
//!
//! Scalaris' Python and Ruby clients percent-encode the whole body but declare it as JSON, and its server
//! always decodes. Other clients send plain JSON, whose values may contain percent signs.
//!
//! Invariants:
//! 1. A body that is declared as JSON and contains a quotation mark is not decoded: encoded bodies have none.
//!
//! Differences from Scalaris: it would decode such a body too. Here, a `%` without two hexadecimal digits is
//! left unchanged, and text beyond Latin-1 is read as UTF-8; Scalaris closes the connection in both cases.

use percent_encoding::percent_decode;
use std::borrow::Cow;

/// The declared content type of a body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ContentKind {
    /// `application/json` or a related media type.
    Json,
    /// Any other media type, or none.
    Other,
}

impl ContentKind {
    /// Classifies a `Content-Type` header.
    pub fn of_header(content_type: Option<&[u8]>) -> ContentKind {
        let text = content_type.map(|t| String::from_utf8_lossy(t).to_ascii_lowercase()).unwrap_or_default();
        let name = text.split(';').next().unwrap_or_default().trim();
        let is_json =
            name.starts_with("application/json") || name.ends_with("/json") || name.ends_with("+json");
        if is_json { ContentKind::Json } else { ContentKind::Other }
    }
}

/// Decodes a body and strips any byte order mark. Returns `None` if the result is not UTF-8.
pub fn text(kind: ContentKind, body: &[u8]) -> Option<Cow<'_, str>> {
    const MARK: char = '\u{feff}';
    if kind == ContentKind::Json && body.contains(&b'"') || !body.contains(&b'%') {
        let text = core::str::from_utf8(body).ok()?;
        return Some(text.strip_prefix(MARK).unwrap_or(text).into());
    }
    let text = percent_decode(body).decode_utf8().ok()?;
    Some(text.strip_prefix(MARK).map(|rest| rest.to_owned().into()).unwrap_or(text))
}

#[cfg(test)]
mod tests {
    use super::{ContentKind, text};

    fn is(body: &str, expected: &str) {
        assert_eq!(text(ContentKind::Other, body.as_bytes()).as_deref(), Some(expected));
    }

    #[test]
    fn declared_json_is_not_percent_decoded() {
        for body in [r#"{"v":"x%20y"}"#, r#"{"v":"50%25 off"}"#, r#"["%C3%BC","100%","a+b"]"#] {
            assert_eq!(text(ContentKind::Json, body.as_bytes()).as_deref(), Some(body));
        }
        assert_eq!(
            text(ContentKind::Json, b"%7B%22v%22:%22x%2520y%22%7D").as_deref(),
            Some(r#"{"v":"x%20y"}"#)
        );
        assert_eq!(text(ContentKind::Json, b"\xef\xbb\xbf{\"v\":1}").as_deref(), Some(r#"{"v":1}"#));
        is("\u{feff}{}", "{}");
    }

    #[test]
    fn a_body_is_json_if_its_header_says_so() {
        for json in
            ["application/json", "Application/JSON; charset=utf-8", "application/json-rpc", "text/json"]
        {
            assert_eq!(ContentKind::of_header(Some(json.as_bytes())), ContentKind::Json, "{json}");
        }
        for other in [None, Some("application/x-www-form-urlencoded"), Some("text/plain; x=/json")] {
            assert_eq!(ContentKind::of_header(other.map(str::as_bytes)), ContentKind::Other, "{other:?}");
        }
    }

    #[test]
    fn plain_and_encoded_texts_are_the_same() {
        is(r#"{"id":0}"#, r#"{"id":0}"#);
        is("%7B%22id%22%3A0%7d", r#"{"id":0}"#);
    }

    #[test]
    fn only_escapes_are_decoded() {
        is("a+b?c%20d", "a+b?c d");
        is("100%", "100%");
        is("5%5", "5%5");
        is("%zz%%41", "%zz%A");
        is("%C3%A4ä", "ää");
    }

    #[test]
    fn invalid_utf_8_is_rejected() {
        assert_eq!(text(ContentKind::Other, b"\xff"), None);
        assert_eq!(text(ContentKind::Json, b"\"\xff\""), None);
        assert_eq!(text(ContentKind::Other, b"%FF"), None);
    }
}
