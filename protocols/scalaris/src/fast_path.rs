//! The fast path for a body that is a single read or write. Such a call is one request to the core and one reply,
//! so it is parsed without a JSON tree, and the event loop can submit it without a future.
//!
//! Invariant: the result equals that of [`envelope::calls`] for the same body. All errors are reported by that
//! general path.

use crate::body::{self, ContentKind};
use crate::call::Page;
use crate::envelope::{self, Calls};
use crate::json::{Json, Parser};
use crate::value::value_of_typed;
use messages::Request;
use store::{Change, Condition, Key, Value};

/// A fast-path call that waits for the core's reply.
#[derive(Debug, PartialEq, Eq)]
pub struct FastPathCall {
    pub(crate) id: Json,
    pub(crate) key: Key,
    pub(crate) is_read: bool,
}

/// A parsed request body.
#[derive(Debug)]
pub enum ParsedRpcBody {
    /// A fast-path call, and its request to the core.
    FastPath(FastPathCall, Request),
    /// Anything else.
    Other(Calls),
}

/// Parses a request body, using the fast path if it applies.
pub fn parse_body(page: Page, kind: ContentKind, bytes: &[u8]) -> ParsedRpcBody {
    let text = body::text(kind, bytes);
    let has_them = matches!(page, Page::Tx | Page::Legacy);
    let Some((id, key, value)) = text.as_deref().filter(|_| has_them).and_then(call) else {
        return ParsedRpcBody::Other(envelope::calls_in(page, text.as_deref()));
    };
    let call = FastPathCall { id, key: key.clone(), is_read: value.is_none() };
    let request = match value {
        None => Request::Get { key },
        Some(value) => Request::Change { key, change: Change::Put { value, condition: Condition::Always } },
    };
    ParsedRpcBody::FastPath(call, request)
}

/// Parses the request ID, the key and, for a write, the value.
fn call(text: &str) -> Option<(Json, Key, Option<Value>)> {
    let p = &mut Parser::new(text);
    let (mut id, mut is_read, mut params) = (None, None, None);
    p.token("{")?;
    loop {
        if p.token(r#""jsonrpc":"#).is_some() {
            p.token(r#""2.0""#)?;
        } else if is_read.is_none() && p.token(r#""method":"#).is_some() {
            let read = p.token(r#""read""#);
            read.or_else(|| p.token(r#""write""#))?;
            is_read = Some(read.is_some());
        } else if params.is_none() && p.token(r#""params":"#).is_some() {
            params = Some(key_and_value(p)?);
        } else if id.is_none() && p.token(r#""id":"#).is_some() {
            id = Some(p.value(1).ok()?);
        } else {
            return None;
        }
        if p.token(",").is_none() {
            break;
        }
    }
    p.token("}")?;
    p.end().ok()?;
    let (key, value) = params?;
    (is_read? == value.is_none()).then_some((id?, key, value))
}

fn key_and_value(p: &mut Parser<'_>) -> Option<(Key, Option<Value>)> {
    p.token("[")?;
    let key = Key::new(p.text()?.as_bytes());
    let value = if p.token(",").is_some() { Some(value(p)?) } else { None };
    p.token("]").map(|()| (key, value))
}

fn value(p: &mut Parser<'_>) -> Option<Value> {
    let begin = *p;
    typed_text(p).or_else(|| {
        *p = begin;
        value_of_typed(&p.value(2).ok()?).ok()
    })
}

fn typed_text(p: &mut Parser<'_>) -> Option<Value> {
    for token in ["{", r#""type":"#, r#""as_is""#, ",", r#""value":"#] {
        p.token(token)?;
    }
    let text = p.text()?;
    p.token("}").map(|()| Value::string(&text))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::call::{Call, Edit, Operation};
    use crate::envelope::Item;
    use proptest::prelude::*;
    use proptest::sample::select;

    const USUAL: [&str; 5] = [
        r#"{"jsonrpc":"2.0","method":"read","params":["k"],"id":0}"#,
        r#" {"id": "\u00e4", "params": ["ä\n"], "method": "read"} "#,
        r#"{"method": "write", "params": ["k", {"type": "as_is", "value": "a\"é"}], "id": null}"#,
        r#"{"method":"write","params":["",{"type":"as_is","value":[1,{}]}],"id":-1.5}"#,
        r#"{"method":"write","params":["k",{"value":"AA==","type":"as_bin"}],"id":[]}"#,
    ];

    /// Returns whether the fast path accepts the body, and if so asserts that the general path agrees.
    fn takes_fast_path(text: &str) -> bool {
        let Some((id, key, value)) = call(text) else { return false };
        let operation = value.map_or(Operation::Read, |value| Operation::Edit(Edit::Write(value)));
        let call = Call::Single(String::from_utf8(key.as_bytes().to_vec()).unwrap(), operation);
        let read = Calls::One(Item::Call { id, call });
        for page in [Page::Tx, Page::Legacy] {
            assert_eq!(read, envelope::calls_in(page, Some(text)), "{text}");
        }
        true
    }

    #[test]
    fn typical_calls_take_the_fast_path_on_pages_that_have_them() {
        for text in USUAL {
            assert!(takes_fast_path(text), "{text}");
            let encoded = text.replace('"', "%22");
            assert!(matches!(
                parse_body(Page::Tx, ContentKind::Json, encoded.as_bytes()),
                ParsedRpcBody::FastPath(..)
            ));
            assert!(matches!(
                parse_body(Page::Rbr, ContentKind::Json, text.as_bytes()),
                ParsedRpcBody::Other(_)
            ));
        }
    }

    #[test]
    fn single_character_mutations_agree_with_the_general_path() {
        for text in USUAL {
            for (at, c) in text.char_indices() {
                for put in ["", " ", "\n", "\"", "\\", ",", ":", "{", "}", "[", "]", "0", "é", "\0"] {
                    for rest in [at, at + c.len_utf8()] {
                        takes_fast_path(&[&text[..at], put, &text[rest..]].concat());
                    }
                }
            }
        }
    }

    #[test]
    fn nesting_has_the_same_limits() {
        for depth in 120..140 {
            let deep = "[".repeat(depth) + &"]".repeat(depth);
            takes_fast_path(&USUAL[3].replace("[1,{}]", &deep));
            assert_eq!(
                takes_fast_path(&USUAL[3].replace("-1.5", &deep)),
                depth < runtime::json_scan::DEPTH_MAX
            );
        }
    }

    const MEMBERS: &[&str] = &[
        r#""jsonrpc":"2.0""#,
        r#""jsonrpc":"1.0""#,
        r#""method":"read""#,
        r#""method":"write""#,
        r#""params":["a"]"#,
        r#""params":["b",{"type":"as_is","value":"v"}]"#,
        r#""id":1"#,
        r#""id":2"#,
    ];

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(4096))]

        #[test]
        fn members_may_lack_or_come_twice(members in prop::collection::vec(select(MEMBERS), 2..6)) {
            takes_fast_path(&format!("{{{}}}", members.join(",")));
        }
    }
}
