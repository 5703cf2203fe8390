//! Undo after later changes, and at the limits of an edit, a quota and the history.

use super::expect_at;
use crate::common::launch::{self, Requests, TIMEOUT};
use client::{Client, Collection, Edit, Error, Span, UndoOptions, Value};
use harness::process::Node;
use serde_json::{Value as Json, json};
use std::assert_matches;

async fn connect(node: &Node, name: &str) -> Collection {
    Client::builder([node.endpoint()]).deadline(TIMEOUT).connect().await.unwrap().collection(name)
}

async fn put_all(c: &Collection, keys: u64, value: &Value) -> u64 {
    c.edit((0..keys).fold(Edit::new(), |edit, n| edit.put(&format!("k/{n}"), value))).await.unwrap().revision
}

async fn value(c: &Collection, key: &str) -> Option<Value> {
    c.get(key).await.unwrap()?.value
}

/// Deletes a prefix, and runs the undo that the command offers. Returns the output of the last command.
fn delete_and_undo(node: &Node, prefix: &str) -> String {
    let deleted =
        expect_at(node, &["del", "--prefix", prefix, "--collection", "c", "--timeout", "60s"], 0, "deleted");
    let Some((_, offer)) = deleted.split_once("to undo it: kvnode ") else { return deleted };
    expect_at(node, &Vec::from_iter(offer.split_whitespace().chain(["--yes"])), 0, "undone in")
}

/// Few keys are looked up, and many are followed through the later changes.
const KEY_COUNTS: [u64; 2] = [3, 200];

#[tokio::test(flavor = "multi_thread")]
async fn successive_writes_are_undone_from_the_last_to_the_first() {
    let node = launch::node();
    for keys in KEY_COUNTS {
        let (c, mut revisions) = (connect(&node, &keys.to_string()).await, Vec::new());
        for number in 1..=3 {
            revisions.push(put_all(&c, keys, &Value::int(number)).await);
        }
        assert_matches!(c.undo(revisions[1]).await, Err(Error::Conflict { .. }));
        for earlier in [Some(2), Some(1), None] {
            c.undo(revisions.pop().unwrap()).await.unwrap();
            assert_eq!(value(&c, "k/2").await, earlier.map(Value::int));
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn keys_that_were_written_or_deleted_again_are_a_conflict_or_are_skipped() {
    let node = launch::node();
    for keys in KEY_COUNTS {
        let (c, [old, new]) = (connect(&node, &keys.to_string()).await, [1, 2].map(Value::int));
        put_all(&c, keys, &old).await;
        let deletion = c.edit(Edit::new().delete(Span::all())).await.unwrap().revision;
        put_all(&c, 2, &new).await;
        c.delete(Span::key("k/0")).await.unwrap();
        let undo = ["undo", &deletion.to_string(), "--collection", &keys.to_string(), "--yes"];
        assert!(expect_at(&node, &undo, 4, "2 keys changed since").contains("--skip-changed"));
        assert_eq!(value(&c, "k/2").await, None);
        expect_at(&node, &[&undo[..], &["--skip-changed"]].concat(), 0, "skip\tk/0\tit has changed since");
        assert_eq!(
            [value(&c, "k/0").await, value(&c, "k/1").await, value(&c, "k/2").await],
            [None, Some(new), Some(old)]
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_consul_key_is_skipped_together_with_its_flags() {
    let node = launch::node();
    let (c, skip) = (connect(&node, "consul").await, UndoOptions::default().skip_changed(true));
    let put = |path: &str| assert_eq!(node.http("PUT", &format!("/v1/kv/{path}"), &[], "v").status, 200);
    put("a?flags=1");
    put("b?flags=2");
    let deletion = c.edit(Edit::new().delete(Span::all())).await.unwrap().revision;
    put("a");
    let undone = c.undo_with(deletion, skip).await.unwrap();
    let all: Json = serde_json::from_str(&node.http("GET", "/v1/kv/?recurse", &[], "").body).unwrap();
    assert_eq!(
        json!([undone.restored, undone.skipped, all[0]["Flags"], all[1]["Flags"]]),
        json!([1, 1, 0, 2])
    );

    let creation = c.get("a").await.unwrap().unwrap().changed;
    put("a?flags=3");
    assert_matches!(c.undo(creation).await, Err(Error::Conflict { .. }), "only the flags differ");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deletion_from_a_full_collection_is_offered_for_undo_exactly_if_that_works() {
    let node = launch::node();
    let c = connect(&node, "c").await;
    expect_at(&node, &["collection", "quota", "c", "100KiB"], 0, "");
    put_all(&c, 12, &Value::bytes(&[7; 10_000])).await;
    assert!(delete_and_undo(&node, "k/").contains("restored 12 keys"));
    assert!(delete_and_undo(&node, "k/5").contains("reached its quota"));
    expect_at(&node, &["collection", "quota", "c", "10KiB"], 0, "");
    assert!(delete_and_undo(&node, "k/").contains("too large for the history"));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_deletion_that_exceeds_one_edit_is_undone_in_several_up_to_the_quota() {
    let node = launch::node();
    let (c, large) = (connect(&node, "c").await, |n: u8| Value::bytes(&vec![n; 1 << 20]));
    expect_at(&node, &["collection", "quota", "c", "69MiB"], 0, "");
    for n in 0..69 {
        c.put(&format!("k/{n}"), &large(n)).await.unwrap();
    }
    assert!(delete_and_undo(&node, "k/").contains("undone in revisions"));
    for n in 0..69 {
        assert!(value(&c, &format!("k/{n}")).await == Some(large(n)), "{n}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_undo_that_skips_changed_keys_completes_beside_a_writer_and_loses_none_of_its_writes() {
    const KEYS: u64 = 1000;
    let node = launch::node();
    let (c, [old, new]) = (connect(&node, "c").await, [1, 2].map(Value::int));
    put_all(&c, KEYS, &old).await;
    let deletion = c.edit(Edit::new().delete(Span::all())).await.unwrap().revision;
    let (other, skip) = (connect(&node, "c").await, UndoOptions::default().skip_changed(true));
    let (undo, mut writes) = (tokio::spawn(async move { other.undo_with(deletion, skip).await }), Vec::new());
    for n in (0..KEYS / 2).take_while(|n| *n == 0 || !undo.is_finished()) {
        writes.push(c.put(&format!("k/{n}"), &new).await.unwrap());
    }
    let undone = undo.await.unwrap().unwrap();
    let earlier = u64::try_from(writes.iter().filter(|write| **write < undone.revision).count()).unwrap();
    assert_eq!((undone.skipped, undone.restored), (earlier, KEYS - earlier));
    let items = c.list(Span::all()).await.unwrap().items;
    assert_eq!(items.iter().filter(|item| item.value.as_ref() == Some(&new)).count(), writes.len());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_part_of_a_transaction_is_undone_only_on_request() {
    let node = launch::node();
    let bank = connect(&node, "bank").await;
    let commit = async |steps: &[&str]| {
        expect_at(&node, &[&["txn"], steps].concat(), 0, "");
        bank.get("bob").await.unwrap().unwrap().changed
    };
    let first = commit(&["in bank incr bob 100"]).await;
    let transfer = commit(&["incr alice -10", "in bank incr bob 10"]).await;
    let reading = commit(&["get alice", "in bank incr bob 1"]).await;
    bank.undo(reading).await.unwrap();

    let refused = bank.undo(transfer).await.unwrap_err();
    assert_eq!(refused.detail().unwrap().code, "KV-COL-013");
    for revisions in [transfer.to_string(), format!("{first}..")] {
        for flag in ["--yes", "--dry-run"] {
            let undo = ["undo", &revisions, "--collection", "bank", flag];
            expect_at(&node, &undo, 4, &format!("revision {transfer} also wrote plain keys"));
        }
    }
    assert_eq!(value(&bank, "bob").await, Some(Value::int(110)));
    expect_at(
        &node,
        &["undo", &transfer.to_string(), "--collection", "bank", "--partial", "--yes"],
        0,
        "undone",
    );
    assert_eq!(value(&bank, "bob").await, Some(Value::int(100)));
}
