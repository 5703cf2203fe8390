//! Transaction steps, from JSON requests to JSON results.

use crate::api::lists::Equality;
use crate::api::log::{Entry, Log};
use crate::api::operation::{Outcome, Request};
use crate::api::transaction::{
    EditLimitExceeded, Read, commits, execute, is_commit_misplaced, keys_to_read, refuse,
};
use crate::call::{Call, Page, call};
use crate::json::parse;
use crate::outcome::outcome_json;
use std::collections::BTreeMap;
use store::{Data, Value};

/// A store of one node, and the versions it gives.
#[derive(Default)]
struct Store {
    records: BTreeMap<String, (Value, u64)>,
    n: u64,
}

impl Store {
    fn put(&mut self, key: &str, value: Value) {
        self.n += 1;
        self.records.insert(key.to_owned(), (value, self.n));
    }

    fn reads(&self, log: &Log, list: &[Request]) -> BTreeMap<String, Read> {
        let read = |key: String| {
            let (value, version) = self.records.get(&key).cloned().map_or((None, 0), |(v, n)| (Some(v), n));
            (key, Read::State { value, version })
        };
        keys_to_read(log, list).into_iter().map(read).collect()
    }
}

fn list(text: &str) -> Vec<Request> {
    let params = parse(&format!("[{text}]")).expect("JSON");
    let crate::json::Json::Array(params) = params else { panic!("an array") };
    match call(Page::Tx, "req_list", &params) {
        Ok(Call::ReqList(_, requests)) => requests,
        other => panic!("{other:?}"),
    }
}

fn run(store: &Store, log: &mut Log, text: &str) -> String {
    let requests = list(text);
    let reads = store.reads(log, &requests);
    let outcomes = execute(log, &requests, reads, 1 << 20, Equality::Typed).expect("within the edit limit");
    let texts: Vec<String> = outcomes.iter().map(|o| outcome_json(o).expect("is shown").write()).collect();
    texts.join(" ")
}

#[test]
fn own_writes_are_seen_and_the_version_stays_that_of_the_first_read() {
    let (mut store, mut log) = (Store::default(), Log::default());
    store.put("a", Value::int(1));
    let out = run(
        &store,
        &mut log,
        r#"[{"read":"a"},{"write":{"a":{"type":"as_is","value":2}}},{"add_on_nr":{"a":3}},{"read":"a"}]"#,
    );
    assert_eq!(
        out,
        r#"{"status":"ok","value":{"type":"as_is","value":1}} {"status":"ok"} {"status":"ok"} {"status":"ok","value":{"type":"as_is","value":5}}"#
    );
    store.put("a", Value::int(7));
    assert_eq!(
        run(&store, &mut log, r#"[{"read":"a"}]"#),
        r#"{"status":"ok","value":{"type":"as_is","value":5}}"#
    );
    let entry = Entry { version: 1, exists: true, write: Some(Value::int(5)), ..Entry::default() };
    assert_eq!(log.entries.get("a"), Some(&entry));
}

#[test]
fn a_key_that_changed_since_it_was_read_shows_its_new_value_and_dooms_the_transaction() {
    let (mut store, mut log) = (Store::default(), Log::default());
    store.put("a", Value::int(1));
    run(&store, &mut log, r#"[{"read":"a"},{"read":"b"}]"#);
    store.put("a", Value::int(2));
    assert_eq!(
        run(&store, &mut log, r#"[{"read":"a"},{"read":"b"}]"#),
        r#"{"status":"ok","value":{"type":"as_is","value":2}} {"status":"fail","reason":"not_found"}"#
    );
    assert_eq!(log.failed_keys(), ["a"]);
}

#[test]
fn a_failed_operation_dooms_its_key_and_a_missing_key_does_not() {
    let (mut store, mut log) = (Store::default(), Log::default());
    store.put("s", Value::bytes(b"x"));
    let out = run(
        &store,
        &mut log,
        r#"[{"read":"m"},{"add_on_nr":{"s":1}},{"add_del_on_list":{"key":"s","add":[],"del":[]}},
                {"test_and_set":{"key":"n","old":1,"new":2}},{"test_and_set":{"key":"s","old":1,"new":{"type":"as_is","value":3}}},
                {"add_on_nr":{"t":"1"}}]"#,
    );
    assert_eq!(
        out,
        r#"{"status":"fail","reason":"not_found"} {"status":"fail","reason":"not_a_number"} {"status":"fail","reason":"not_a_list"} {"status":"fail","reason":"not_found"} {"status":"fail","reason":"key_changed","value":{"type":"as_bin","value":"eA=="}} {"status":"fail","reason":"not_a_number"}"#
    );
    assert_eq!(log.failed_keys(), ["n", "s", "t"]);
}

#[test]
fn lists_are_edited_as_scalaris_edits_them_and_texts_are_lists() {
    let (mut store, mut log) = (Store::default(), Log::default());
    store.put("s", Value::string("hello"));
    let out = run(
        &store,
        &mut log,
        r#"[{"add_del_on_list":{"key":"l","add":["b","b","c"],"del":["b","zz"]}},{"read":"l"},
                {"add_del_on_list":{"key":"s","add":["z"],"del":[]}},{"read":"s"},{"add_del_on_list":{"key":"e","add":[],"del":[]}},{"read":"e"}]"#,
    );
    assert_eq!(
        out,
        r#"{"status":"ok"} {"status":"ok","value":{"type":"as_is","value":["b","c"]}} {"status":"ok"} {"status":"ok","value":{"type":"as_is","value":["z",104,101,108,108,111]}} {"status":"ok"} {"status":"ok","value":{"type":"as_is","value":[]}}"#
    );
}

#[test]
fn edited_bytes_per_call_are_limited() {
    let edit = r#"{"add_del_on_list":{"key":"l","add":[],"del":[]}}"#;
    let edits = |n: usize| list(&format!("[{}]", vec![edit; n].join(",")));
    let run = |value: &Value, n: usize| {
        let (mut store, mut log, requests) = (Store::default(), Log::default(), edits(n));
        store.put("l", value.clone());
        let reads = store.reads(&log, &requests);
        execute(&mut log, &requests, reads, usize::MAX, Equality::Typed).map(|outcomes| outcomes.len())
    };
    let long = Value::encode(&Data::List(vec![Data::Bytes(vec![0; 8 << 20])]));
    assert_eq!(run(&long, 7), Ok(7));
    assert_eq!(run(&long, 8), Err(EditLimitExceeded));
    // A text counts as the list that it becomes.
    assert_eq!(run(&Value::string(&"x".repeat(22 << 20)), 1), Err(EditLimitExceeded));
}

#[test]
fn a_read_timeout_fails_the_key() {
    let mut log = Log::default();
    let requests = list(r#"[{"read":"a"},{"write":{"a":{"type":"as_is","value":2}}}]"#);
    let reads = BTreeMap::from([("a".to_owned(), Read::Timeout)]);
    let out = execute(&mut log, &requests, reads, 1 << 20, Equality::Typed).expect("within the edit limit");
    assert_eq!(out, [Outcome::Timeout, Outcome::Timeout]);
    assert_eq!(log.failed_keys(), ["a"]);
}

#[test]
fn a_commit_before_the_end_refuses_the_list() {
    let mut log = Log::default();
    let requests = list(r#"[{"read":"a"},{"commit":1},{"write":{"b":{"type":"as_is","value":2}}}]"#);
    assert!(is_commit_misplaced(&requests) && !commits(&requests));
    assert_eq!(refuse(&mut log, &requests), [Outcome::NotFound, Outcome::Abort(Vec::new()), Outcome::Ok]);
    assert_eq!(log.failed_keys(), ["a", "b"]);
}

#[test]
fn malformed_list_entries_are_ignored() {
    assert_eq!(list(r#"[1,"commit",{},{"read":"a","write":"b"},{"commit":null}]"#), [Request::Commit]);
}
