//! The JSON-RPC envelope: parses request bodies into calls, and serializes results and errors.
//!
//! Invariants:
//! 1. Every body gets one response: one line of JSON, or an empty line if the body has only notifications.
//! 2. Members are ordered as by Scalaris' server: `result`, `id`, `jsonrpc`; in an error `jsonrpc`, `id`,
//!    `error`.
//!
//! Differences from Scalaris: where an Erlang exception would cause HTTP 500 or close the connection, the
//! response is an error with its cause in the member `data`.

use crate::body::{self, ContentKind};
use crate::call::{Call, Page, call};
use crate::call_error::CallError;
use crate::json::{Json, parse};
use crate::token;
use runtime::json_scan;

/// The maximum number of calls in one batch.
pub const BATCH_MAX: usize = 1000;

/// A JSON-RPC error object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Error {
    /// The JSON-RPC error code.
    pub code: i32,
    /// A short description.
    pub message: String,
    /// Optional details.
    pub data: Option<Json>,
}

impl Error {
    /// An error with the standard message for its code.
    fn standard(code: i32) -> Error {
        let message = match code {
            -32700 => "parse error",
            -32600 => "invalid request",
            -32602 => "invalid params",
            _ => "method not found",
        };
        Error { code, message: message.to_owned(), data: None }
    }
}

impl From<CallError> for Error {
    fn from(r: CallError) -> Error {
        Error { data: Some(Json::String(r.cause)), ..Error::standard(r.code) }
    }
}

/// One parsed element of a request body.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Item {
    /// A valid call to execute.
    Call {
        /// The request ID, echoed in the response.
        id: Json,
        /// The call.
        call: Call,
    },
    /// An invalid call, which gets an error response.
    Error {
        /// The request ID, or null if it could not be determined.
        id: Json,
        /// The error.
        error: Error,
    },
    /// A notification, which is neither executed nor answered.
    Notification,
}

/// A parsed request body.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Calls {
    /// One call.
    One(Item),
    /// A batch, answered as an array.
    Batch(Vec<Item>),
}

/// Reserves this many bytes of the memory budget, or returns an error.
pub type Reserve<'a> = &'a dyn Fn(usize) -> Result<(), Error>;

/// Parses a request body. `page` is the endpoint that has received it, which determines the methods.
pub fn calls(page: Page, kind: ContentKind, bytes: &[u8]) -> Calls {
    calls_within(page, kind, bytes, &|_| Ok(()))
}

/// Like `calls`, but reserves memory for JSON trees and transaction logs before building them. If a
/// reservation fails, its error is the response.
pub fn calls_within(page: Page, kind: ContentKind, bytes: impl AsRef<[u8]>, reserve: Reserve<'_>) -> Calls {
    let json = body::text(kind, bytes.as_ref())
        .ok_or_else(|| Error::standard(-32700))
        .and_then(|text| parse_within(&text, reserve));
    // The values can then take the body's memory.
    drop(bytes);
    let calls = json.and_then(|json| calls_of(page, &json, reserve));
    calls.unwrap_or_else(|error| Calls::One(Item::Error { id: Json::Null, error }))
}

fn parse_within(text: &str, reserve: Reserve<'_>) -> Result<Json, Error> {
    // Only a long text is scanned for its memory and its number of calls. An element of a batch takes at
    // least two bytes, so a shorter text cannot exceed `BATCH_MAX`.
    const { assert!(json_scan::SCANNED_BYTES_MIN <= 2 * BATCH_MAX) };
    if text.len() >= json_scan::SCANNED_BYTES_MIN {
        let mut batch = 0;
        let tree_bytes = json_scan::tree_bytes(text.as_bytes(), |array| {
            if array.depth == 0 {
                batch = array.elements;
            }
        });
        if batch > BATCH_MAX {
            let data = format!("a batch of {batch} calls, the limit is {BATCH_MAX}; nothing was applied");
            return Err(Error { data: Some(Json::String(data)), ..Error::standard(-32600) });
        }
        // The strings are copied into the tree, and from there into values.
        reserve(tree_bytes.saturating_add(2 * text.len()))?;
    }
    parse(text).map_err(|_| Error::standard(-32700))
}

fn calls_of(page: Page, json: &Json, reserve: Reserve<'_>) -> Result<Calls, Error> {
    let Json::Array(items) = json else {
        reserve(log_bytes(json))?;
        return Ok(Calls::One(item(page, json)));
    };
    if items.is_empty() {
        return Err(Error::standard(-32600));
    }
    reserve(items.iter().map(log_bytes).sum())?;
    Ok(Calls::Batch(items.iter().map(|j| item(page, j)).collect()))
}

/// The memory needed for a call's transaction log, if the log is large. Only `req_list` takes one, as a token
/// in its first parameter.
fn log_bytes(call: &Json) -> usize {
    let Some(Json::Array(params)) = call.member("params") else { return 0 };
    match (call.member("method"), params.first()) {
        (Some(Json::String(method)), Some(Json::String(token)))
            if method == "req_list" && token.len() >= json_scan::SCANNED_BYTES_MIN =>
        {
            token::entries_bytes(token)
        }
        _ => 0,
    }
}

fn protocol_error(code: i32) -> Item {
    Item::Error { id: Json::Null, error: Error::standard(code) }
}

/// Parses one call. `Error::standard` has the meanings of the codes.
fn item(page: Page, json: &Json) -> Item {
    match json.member("jsonrpc") {
        None => {}
        Some(Json::String(version)) if version == "2.0" => {}
        Some(_) => return protocol_error(-32700),
    }
    let Some(Json::String(method)) = json.member("method") else { return protocol_error(-32600) };
    let params = json.member("params");
    if let Some(Json::Null | Json::Bool(_) | Json::Number(_) | Json::String(_)) = params {
        return protocol_error(-32602);
    }
    let Some(id) = json.member("id") else { return Item::Notification };
    let id = id.clone();
    // Every method takes a list, so with missing or named parameters the method is not found.
    let Some(Json::Array(params)) = params else {
        return Item::Error { id, error: Error::standard(-32601) };
    };
    match call(page, method, params) {
        Ok(call) => Item::Call { id, call },
        Err(reject) => Item::Error { id, error: reject.into() },
    }
}

/// Builds the response object for a call.
pub fn answer(id: Json, outcome: Result<Json, Error>) -> Json {
    let version = Json::string("2.0");
    match outcome {
        Ok(result) => Json::object([("result", result), ("id", id), ("jsonrpc", version)]),
        Err(Error { code, message, data }) => {
            let mut error =
                vec![("code".to_owned(), Json::integer(code)), ("message".to_owned(), Json::String(message))];
            error.extend(data.map(|d| ("data".to_owned(), d)));
            Json::object([("jsonrpc", version), ("id", id), ("error", Json::Object(error))])
        }
    }
}

/// The response to a batch. There is none if it had only notifications.
pub fn batch_answer(answers: Vec<Json>) -> Option<Json> {
    (!answers.is_empty()).then_some(Json::Array(answers))
}

/// Serializes responses into a body, including its trailing line feed.
pub fn body_of(answer: Option<Json>) -> String {
    // A buffer that grows is copied. The margin is for the escapes that the estimate leaves out.
    let mut out = String::with_capacity(answer.as_ref().map_or(0, Json::size) + 256);
    if let Some(json) = answer {
        json.write_to(&mut out);
    }
    out.push('\n');
    out
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::json;
    use proptest::prelude::*;

    /// The response of a server on which every call succeeds and returns its own name.
    fn answered(page: Page, body: &[u8]) -> String {
        let one = |item: Item| match item {
            Item::Call { id, call } => {
                let name = format!("{call:?}");
                Some(answer(id, Ok(Json::string(name.split([' ', '(']).next().unwrap_or_default()))))
            }
            Item::Error { id, error } => Some(answer(id, Err(error))),
            Item::Notification => None,
        };
        body_of(match calls(page, ContentKind::Other, body) {
            Calls::One(item) => one(item),
            Calls::Batch(items) => batch_answer(items.into_iter().filter_map(one).collect()),
        })
    }

    fn check(body: &str, expected: &str) {
        assert_eq!(answered(Page::Tx, body.as_bytes()), format!("{expected}\n"), "{body}");
        let encoded: String = body.bytes().map(|b| format!("%{b:02X}")).collect();
        assert_eq!(answered(Page::Tx, encoded.as_bytes()), format!("{expected}\n"), "{body}, encoded");
    }

    #[test]
    fn ids_are_echoed_and_the_version_may_be_missing() {
        for id in ["0", "-1", "1.50", "1e3", "\"abc\"", "null", "[1,{\"b\":1,\"a\":2}]", "{\"x\":0}", "true"]
        {
            check(
                &format!(r#"{{"method":"nop","params":[1],"id":{id}}}"#),
                &format!(r#"{{"result":"Nop","id":{id},"jsonrpc":"2.0"}}"#),
            );
        }
    }

    #[test]
    fn errors_of_the_protocol_are_those_of_scalaris() {
        let error = |id: &str, code: i32, text: &str| {
            format!(r#"{{"jsonrpc":"2.0","id":{id},"error":{{"code":{code},"message":"{text}"}}}}"#)
        };
        let (parse, request) =
            (error("null", -32700, "parse error"), error("null", -32600, "invalid request"));
        let (method, params) =
            (error("0", -32601, "method not found"), error("null", -32602, "invalid params"));
        for (body, expected) in [
            ("", &parse),
            ("{", &parse),
            ("{} x", &parse),
            (r#"{"jsonrpc":"1.0","method":"nop","params":[1],"id":0}"#, &parse),
            (r#"{"jsonrpc":2.0,"method":"nop","params":[1],"id":0}"#, &parse),
            (r#"{"method":"nop","params":["\u0000"],"id":0}"#, &parse),
            ("[]", &request),
            ("5", &request),
            ("\"x\"", &request),
            ("{}", &request),
            (r#"{"jsonrpc":"2.0","params":[],"id":0}"#, &request),
            (r#"{"jsonrpc":"2.0","method":5,"params":[],"id":0}"#, &request),
            (r#"{"method":"nop","params":"x","id":0}"#, &params),
            (r#"{"method":"nop","params":1,"id":0}"#, &params),
            (r#"{"method":"nop","params":{"a":1},"id":0}"#, &method),
            (r#"{"method":"nop","id":0}"#, &method),
        ] {
            check(body, expected);
        }
    }

    #[test]
    fn notifications_are_not_answered_and_batches_are_in_order() {
        let call = |id: u8| format!(r#"{{"method":"nop","params":[1],"id":{id}}}"#);
        let note = r#"{"jsonrpc":"2.0","method":"nop","params":[1]}"#;
        check(note, "");
        check(&format!("[{note},{note}]"), "");
        check(
            &format!("[{},{note},7,{}]", call(1), call(2)),
            r#"[{"result":"Nop","id":1,"jsonrpc":"2.0"},{"jsonrpc":"2.0","id":null,"error":{"code":-32600,"message":"invalid request"}},{"result":"Nop","id":2,"jsonrpc":"2.0"}]"#,
        );
        let many = vec![note; BATCH_MAX + 1].join(",");
        assert!(answered(Page::Tx, format!("[{many}]").as_bytes()).contains("the limit is 1000"));
    }

    fn on(page: Page, method: &str, params: &str) -> String {
        let body = format!(r#"{{"method":"{method}","params":{params},"id":0}}"#);
        let text = answered(page, body.as_bytes());
        text.strip_prefix(r#"{"result":""#)
            .and_then(|t| t.strip_suffix("\",\"id\":0,\"jsonrpc\":\"2.0\"}\n"))
            .map_or(text.clone(), str::to_owned)
    }

    #[test]
    fn each_page_has_its_methods_and_the_old_page_has_no_vm() {
        for (page, method, params, expected) in [
            (Page::Tx, "read", r#"["k"]"#, "Single"),
            (Page::Tx, "read", "[]", "Unknown"),
            (Page::Tx, "delete", r#"["k"]"#, "Unknown"),
            (Page::Rdht, "delete", r#"["k",100]"#, "Delete"),
            (Page::DhtRaw, "range_read", "[0,340282366920938463463374607431768211456]", "RangeRead"),
            (Page::Rbr, "read", r#"["k"]"#, "Single"),
            (Page::Rbr, "write", r#"["k",[1]]"#, "Single"),
            (Page::Rbr, "rbr_read", r#"["k"]"#, "Unknown"),
            (Page::Rt, "get_replication_factor", "[]", "GetReplicationFactor"),
            (Page::Vm, "add_nodes", "[3]", "Vm"),
            (Page::Vm, "kill_nodes_by_name", r#"[["a"]]"#, "Vm"),
            (Page::Monitor, "get_service_info", "[]", "Monitor"),
            (Page::Autoscale, "pull_scale_req", "[]", "Autoscale"),
            (Page::Legacy, "rbr_write", r#"["k",1]"#, "Single"),
            (Page::Legacy, "delete", r#"["k"]"#, "Delete"),
            (Page::Legacy, "range_read", "[1,2]", "RangeRead"),
            (Page::Legacy, "get_node_info", "[]", "Monitor"),
            (Page::Legacy, "get_replication_factor", "[]", "GetReplicationFactor"),
            (Page::Legacy, "get_ring_size", "[2000]", "GetRingSize"),
            (Page::Legacy, "wait_for_ring_size", "[1,2000]", "WaitForRingSize"),
            (Page::Legacy, "run_benchmark_incr", "[]", "Benchmark"),
            (Page::Legacy, "req_list", "[[]]", "ReqList"),
            (Page::Legacy, "get_info", "[]", "Unknown"),
            (Page::Legacy, "check_config", "[]", "Unknown"),
            (Page::Legacy, "frobnicate", "[1]", "Unknown"),
        ] {
            assert_eq!(on(page, method, params), expected, "{method} {params}");
        }
    }

    #[test]
    fn invalid_parameters_are_errors_with_a_cause() {
        for (page, method, params, code) in [
            (Page::Tx, "write", r#"["k","plain"]"#, -32601),
            (Page::Tx, "write", r#"["k",{"type":"as_bin","value":"*"}]"#, -32601),
            (Page::Tx, "write", r#"["k",{"type":"as_is"}]"#, -32602),
            (Page::Tx, "read", "[1]", -32602),
            (Page::Tx, "req_list", r#"[[{"bogus":"k"}]]"#, -32602),
            (Page::Tx, "req_list", r#"[[{"write":{"a":1,"b":2}}]]"#, -32602),
            (Page::Tx, "req_list", r#"["g2o=",[]]"#, -32602),
            (Page::Tx, "req_list", r#"[5,[]]"#, -32602),
            (Page::Tx, "req_list", r#"["x"]"#, -32601),
            (Page::Tx, "req_list_commit_each", r#"[[{"commit":1}]]"#, -32602),
            (Page::Rdht, "delete", r#"["k","soon"]"#, -32602),
            (Page::Rdht, "delete", r#"["k",-1]"#, -32602),
            (Page::DhtRaw, "range_read", "[-1,0]", -32602),
            (Page::DhtRaw, "range_read", "[1.5,0]", -32602),
            (Page::Vm, "get_other_vms", "[0]", -32601),
            (Page::Vm, "add_nodes", "[\"1\"]", -32602),
            (Page::Vm, "kill_nodes_by_name", "[5]", -32601),
        ] {
            let text = on(page, method, params);
            let begin = format!(r#"{{"jsonrpc":"2.0","id":0,"error":{{"code":{code},"#);
            assert!(text.starts_with(&begin) && text.contains(r#""data":""#), "{method} {params}: {text}");
        }
    }

    proptest! {
        #[test]
        fn any_input_gets_one_line_of_json(body: Vec<u8>, page in 0usize..9) {
            let text = answered(Page::ALL[page].1, &body);
            prop_assert!(text == "\n" || text.trim_end().parse::<serde_json::Value>().is_ok());
        }

        #[test]
        fn any_call_like_input_gets_one_line_of_json(
            page in 0usize..9,
            method in prop_oneof![Just("write"), Just("req_list"), Just("test_and_set"), Just("delete"), Just("add_nodes"), Just("range_read")],
            params in "(\\[|\\]|\\{|\\}|\"[a-z%\\\\]{0,3}\"|:|,|-?[0-9]{1,4}|1\\.5e[0-9]{1,3}|\"type\":\"as_is\"|\"value\":){0,16}",
        ) {
            let body = format!(r#"{{"jsonrpc":"2.0","method":"{method}","params":[{params}],"id":0}}"#);
            let text = answered(Page::ALL[page].1, body.as_bytes());
            prop_assert!(text.ends_with('\n') && text.trim_end().parse::<serde_json::Value>().is_ok());
            prop_assert!(json::parse(&text).is_ok());
        }
    }
}
