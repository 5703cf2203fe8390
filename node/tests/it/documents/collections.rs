//! Updates inside a collection, its history, and the ways to undo a mistake.

use super::{document, expect_at};
use crate::common::folder::Folder;
use crate::common::launch::{self, Requests};
use client::{Client, Edit, Error, Patch, Span, Value};
use serde_json::{Value as Json, json};
use std::assert_matches;
use std::time::Duration;

#[tokio::test(flavor = "multi_thread")]
async fn an_update_is_a_put_that_keeps_the_lease_and_fails_with_its_whole_edit() {
    let node = launch::node();
    let jobs = Client::connect([node.endpoint()]).await.unwrap().collection("jobs");
    let (lease, one) = (jobs.grant(Duration::from_mins(10)).await.unwrap(), Value::int(1));
    jobs.edit(Edit::new().put_with("job", &document(json!({"state": "new"})), lease)).await.unwrap();
    let (mut watch, done) =
        (jobs.watch(Span::all(), None).await.unwrap(), Patch::Merge(document(json!({"state": "done"}))));

    let refused =
        jobs.edit(Edit::new().add_on_number("count", &one).add_on_number("job", &one)).await.unwrap_err();
    assert!(refused.to_string().contains("\"job\""), "{refused}");
    assert!(jobs.edit(Edit::new().add_on_number("count", &one).put("count", &one)).await.is_err());
    let revision =
        jobs.edit(Edit::new().patch("job", &done).add_on_number("count", &one)).await.unwrap().revision;
    assert_eq!(jobs.patch("job", &done).await.unwrap(), revision, "it changes nothing");
    let (later, sum) = jobs.add_on_number("count", &one).await.unwrap();
    assert_eq!(sum, Some(Value::int(2)));

    let first = watch.next().await.unwrap();
    let items: Vec<_> =
        first.events.iter().map(|event| (event.item.key.as_str(), event.item.lease)).collect();
    assert_eq!((first.revision, items), (revision, vec![("job", lease), ("count", 0)]));
    assert_eq!(watch.next().await.unwrap().revision, later);
}

#[test]
fn the_commands_update_a_key_show_its_history_and_undo_a_deletion() {
    let node = launch::node();
    let run = |args: &[&str], code, part: &str| {
        expect_at(&node, &[args, &["--collection", "jobs"]].concat(), code, part)
    };
    run(&["patch", "job/7", r#"{"state": "new", "owner": "ann"}"#], 0, "patched");
    run(&["patch", "job/7", r#"{"state": "done"}"#], 0, "patched");
    run(&["patch", "job/7", r#"[{"op": "remove", "path": "/none"}]"#], 4, "KV-CON-006");
    assert!(run(&["incr", "job/count", "5"], 0, "").starts_with("5\n"));
    run(&["del", "--prefix", "job/", "--yes"], 0, "kvnode undo");

    let history = run(&["history", "job/7"], 0, "");
    let (revisions, changes): (Vec<_>, Vec<_>) =
        history.lines().map(|line| line.split_once('\t').unwrap()).unzip();
    assert_eq!(
        changes,
        ["del", "put\t{\"owner\":\"ann\",\"state\":\"done\"}", "put\t{\"owner\":\"ann\",\"state\":\"new\"}"]
    );
    run(&["undo", revisions[1], "--yes"], 4, "\"job/7\"");
    run(&["undo", revisions[0]], 2, "--yes");
    run(&["undo", revisions[0], "--dry-run"], 0, "restore\tjob/count\t5");
    run(&["get", "job/7"], 3, "KV-KEY-001");
    run(&["undo", revisions[0], "--yes"], 0, "restored 2");
    run(&["get", "job/7"], 0, "done");
    run(&["undo", revisions[0], "--yes"], 4, "\"job/count\"");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_undo_revives_no_lock_and_no_key_of_an_ended_lease() {
    let node = launch::node();
    let (c, v, ttl) = (
        Client::connect([node.endpoint()]).await.unwrap().collection("c"),
        Value::int(1),
        Duration::from_mins(10),
    );
    let (kept, ended, _lock) =
        (c.lease(ttl).await.unwrap(), c.lease(ttl).await.unwrap(), c.lock("lock", ttl).await.unwrap());
    c.edit(Edit::new().put("plain", &v).put_with("kept", &v, kept.id()).put_with("ended", &v, ended.id()))
        .await
        .unwrap();
    let revision = c.edit(Edit::new().delete(Span::all())).await.unwrap().revision;
    ended.revoke().await.unwrap();
    let undone = c.undo(revision).await.unwrap();
    assert_eq!((undone.restored, undone.skipped), (2, 2));
    let keys: Vec<_> =
        c.list(Span::all()).await.unwrap().items.into_iter().map(|item| (item.key, item.lease)).collect();
    assert_eq!(keys, [("kept".to_owned(), kept.id()), ("plain".to_owned(), 0)]);
    assert_matches!(c.undo(revision).await, Err(Error::Conflict { .. }));
    assert_eq!(c.undo(undone.revision).await.unwrap().deleted, 2);
}

#[test]
fn an_undo_keeps_consuls_flags() {
    let node = launch::node();
    assert_eq!(node.http("PUT", "/v1/kv/app/a?flags=42", &[], "value").status, 200);
    assert_eq!(node.http("DELETE", "/v1/kv/app?recurse", &[], "").status, 200);
    let history = expect_at(&node, &["history", "app/a", "--collection", "consul"], 0, "del");
    expect_at(
        &node,
        &["undo", history.split('\t').next().unwrap(), "--collection", "consul", "--yes"],
        0,
        "restored 1",
    );
    let entries: Json = serde_json::from_str(&node.http("GET", "/v1/kv/app/a", &[], "").body).unwrap();
    assert_eq!((&entries[0]["Flags"], &entries[0]["Value"]), (&json!(42), &json!("dmFsdWU=")));
}

#[test]
fn some_keys_of_a_backup_are_imported_into_a_ring_that_serves() {
    let (node, folder) = (launch::node(), Folder::new("import-backup"));
    let (run, file) =
        (|args: &[&str], code, part: &str| expect_at(&node, args, code, part), folder.path("ring.backup"));
    let file = file.to_str().unwrap();
    run(&["txn", "put cfg/a 1", "put cfg/b 1", "put other 1"], 0, "");
    run(&["put", "cfg/c", "1", "--collection", "c"], 0, "");
    run(&["backup", file], 0, "");
    run(&["del", "--prefix", "cfg/", "--yes"], 0, "");
    run(&["txn", "put cfg/b 2", "del other"], 0, "");
    run(&["restore", file], 4, "kvnode import FILE --prefix");
    run(&["import", file, "--prefix", "cfg/"], 8, "\"cfg/b\"");
    assert_eq!(run(&["ls", ""], 0, ""), "cfg/a\ncfg/b\n");
    run(&["get", "cfg/b"], 0, "2");
    run(&["del", "cfg/c", "--collection", "c"], 0, "");
    run(&["import", file, "--collection", "c"], 0, "");
    run(&["get", "cfg/c", "--collection", "c"], 0, "1");

    let bytes = std::fs::read(file).unwrap();
    std::fs::write(file, &bytes[..bytes.len() - 1]).unwrap();
    let (code, _) = node.run_cli(&["import", file]);
    assert!(
        code != Some(0) && node.run_cli(&["get", "other"]).0 == Some(3),
        "a truncated backup writes nothing"
    );
}

#[test]
fn through_etcds_api_a_typed_value_equals_what_was_read_from_it() {
    let node = launch::node();
    let etcd = |call: &str, body: Json| -> Json {
        serde_json::from_str(&node.http("POST", &format!("/v3/kv/{call}"), &[], &body.to_string()).body)
            .unwrap()
    };
    for value in [r#""text""#, "5", "1.5", "true", "null", "[1,2]", r#"{"b":1.0,"a":"é"}"#] {
        expect_at(&node, &["put", "n", "--json", value, "--collection", "etcd"], 0, "");
        let read = etcd("range", json!({"key": "bg=="}))["kvs"][0]["value"].take();
        let holds = |result, value: &Json| {
            etcd(
                "txn",
                json!({"compare": [{"key": "bg==", "target": "VALUE", "result": result, "value": value}]}),
            )["succeeded"]
                == true
        };
        assert!(
            holds("EQUAL", &read) && !holds("NOT_EQUAL", &read) && !holds("EQUAL", &json!("Ng==")),
            "{value}"
        );
    }
}
