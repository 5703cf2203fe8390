//! The fast path for a body that is a single read or write. Such a call is one request to the core and one
//! reply, so the event loop can submit it without a future.

use crate::api::executor::direct_request;
use crate::api::operation::Operation;
use crate::body::ContentKind;
use crate::call::{Call, Page};
use crate::envelope::{self, Calls, Item};
use crate::json::Json;
use messages::Request;

/// A fast-path call that waits for the core's reply.
#[derive(Debug)]
pub(crate) struct FastPathCall {
    pub(crate) id: Json,
    pub(crate) key: String,
    pub(crate) is_read: bool,
}

/// A parsed request body.
#[derive(Debug)]
pub(crate) enum ParsedRpcBody {
    /// A fast-path call, and its request to the core.
    FastPath(FastPathCall, Request),
    /// Anything else.
    Other(Calls),
}

/// Parses a small request body, without reserving memory, and selects its path.
pub(crate) fn parse_body(page: Page, kind: ContentKind, bytes: &[u8]) -> ParsedRpcBody {
    let calls = envelope::calls(page, kind, bytes);
    let Calls::One(Item::Call { id, call: Call::Single(key, operation) }) = calls else {
        return ParsedRpcBody::Other(calls);
    };
    match direct_request(&key, &operation) {
        Some(request) => {
            ParsedRpcBody::FastPath(FastPathCall { id, key, is_read: operation == Operation::Read }, request)
        }
        None => ParsedRpcBody::Other(Calls::One(Item::Call { id, call: Call::Single(key, operation) })),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_single_reads_and_writes_take_the_fast_path() {
        let read = r#"{"method":"read","params":["k"],"id":0}"#;
        for (body, is_fast) in [
            (read, true),
            (r#"{"method":"write","params":["k",{"type":"as_is","value":1}],"id":0}"#, true),
            (r#"{"method":"add_on_nr","params":["k",1],"id":0}"#, false),
            (r#"{"method":"read","params":["k"]}"#, false),
            (&format!("[{read}]"), false),
        ] {
            let parsed = parse_body(Page::Tx, ContentKind::Json, body.as_bytes());
            assert_eq!(matches!(parsed, ParsedRpcBody::FastPath(..)), is_fast, "{body}");
        }
    }
}
