//! Commits of a transaction log that are sent more than once, and the TTLs that edits leave.

use super::*;
use crate::common::launch::{self, Requests};
use serde_json::{Value as Json, json};

fn write(key: &str, value: i64) -> Json {
    json!({ "write": { key: { "type": "as_is", "value": value } } })
}

impl<N> Fixture<N> {
    /// The log after these operations.
    fn log_of(&mut self, operations: &[Json]) -> Json {
        let step = self.tx("req_list", &json!([operations]).to_string());
        serde_json::from_str::<Json>(&step).unwrap()["tlog"].take()
    }

    /// The status or the reason of each operation and of the commit.
    fn commit(&mut self, log: &Json, operations: &[Json]) -> String {
        let requests = [operations, &[json!({ "commit": "" })]].concat();
        let step: Json =
            serde_json::from_str(&self.tx("req_list", &json!([log, requests]).to_string())).unwrap();
        let word =
            |result: &Json| result.get("reason").unwrap_or(&result["status"]).as_str().unwrap().to_owned();
        Vec::from_iter(step["results"].as_array().unwrap().iter().map(word)).join(" ")
    }

    fn number(&mut self, key: &str) -> Option<i64> {
        let read = self.tx("read", &json!([key]).to_string());
        serde_json::from_str::<Json>(&read).unwrap()["value"]["value"].as_i64()
    }
}

socket_tests! {
    fn a_repeated_commit_is_applied_once_and_answered_with_ok(t) {
        let add = |key: &str| json!({ "add_on_nr": { key: 10 } });
        for (logged, last, repeated) in [
            (vec![add("a")], vec![], "ok"),
            (vec![add("b"), add("c")], vec![], "ok"),
            (vec![json!({ "read": "d" })], vec![add("d")], "ok ok"),
            (vec![json!({ "read": "other" })], vec![add("e"), json!({ "read": "e" })], "ok timeout ok"),
        ] {
            let log = t.log_of(&logged);
            assert_eq!(t.commit(&log, &last), vec!["ok"; last.len() + 1].join(" "));
            assert_eq!(t.commit(&log, &last), repeated);
        }
        assert_eq!(["a", "b", "c", "d", "e"].map(|key| t.number(key)), [Some(10); 5]);
    }

    fn a_repeated_commit_brings_back_no_deleted_key(t) {
        let log = t.log_of(&[write("job", 1)]);
        assert_eq!(t.commit(&log, &[]), "ok");
        t.result("/api/rdht.yaws", "delete", r#"["job"]"#);
        assert_eq!((t.commit(&log, &[]).as_str(), t.number("job")), ("ok", None));
    }

    fn two_continuations_of_one_log_are_two_commits(t) {
        let log = t.log_of(&[json!({ "read": "k" })]);
        assert_eq!(t.commit(&log, &[write("k", 1)]), "ok ok");
        assert_eq!(t.commit(&log, &[write("k", 2)]), "ok abort");
        assert_eq!(t.number("k"), Some(1));
    }

    fn a_repetition_without_a_quorum_is_no_abort(t) {
        let log = t.log_of(&[write("k", 1)]);
        assert_eq!(t.commit(&log, &[]), "ok");
        t.node.inject(|_| Some(Fault::Reply(Reply::Failed(Failure::Unavailable { waited: Duration::ZERO }))));
        assert_eq!(t.commit(&log, &[]), "timeout");
    }

    fn a_log_that_has_outlived_its_point_commits_once_by_its_versions(t) {
        t.commit(&json!("AQ=="), &[write("k", 0)]);
        let log = t.log_of(&[json!({ "add_on_nr": { "k": 1 } })]);
        t.node.inject(|request| {
            let has_point = matches!(request, messages::Request::Transact(commit) if commit.once.is_some());
            has_point.then_some(Fault::Reply(Reply::Failed(Failure::CommitUnknown)))
        });
        assert_eq!([t.commit(&log, &[]), t.commit(&log, &[])], ["ok", "ok"]);
        assert_eq!(t.commit(&log, &[write("unread", 1)]), "ok timeout");
        assert_eq!(["k", "unread"].map(|key| t.number(key)), [Some(1), None]);
    }
}

#[test]
fn only_a_write_removes_a_ttl() {
    let node = launch::node();
    let mut t = Fixture { socket: Socket::open(node.client_addr()), node };
    let add = |key: &str| json!({ "add_on_nr": { key: 1 } });
    let keys = ["alone", "listed", "logged", "text", "written"];
    for key in keys {
        let value = if key == "text" { r#""a""# } else { "1" };
        assert_eq!(t.node.run_cli(&["put", key, "--json", value, "--ttl", "1h"]).0, Some(0));
    }
    t.tx("add_on_nr", r#"["alone",1]"#);
    t.tx("add_del_on_list", r#"["text",[98],[]]"#);
    assert_eq!(t.commit(&json!("AQ=="), &[add("listed"), add("listed")]), "ok ok ok");
    let log = t.log_of(&[add("logged"), write("written", 5)]);
    assert_eq!(t.commit(&log, &[add("written")]), "ok ok");
    let is_permanent = keys.map(|key| t.node.run_cli(&["ttl", key]).1.trim() == "none");
    assert_eq!(is_permanent, [false, false, false, false, true]);
}
