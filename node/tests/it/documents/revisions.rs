//! The list of a collection's revisions, the undo of several of them, and what a large delete says about
//! that.

use super::expect_at;
use crate::common::folder::on_terminal;
use crate::common::launch::{self, Requests, TIMEOUT, eventually, kvnode};
use client::{Client, Collection, Edit, Error, Range, Span, UndoOptions, Value};
use harness::process::Node;
use harness::ring::builder::past::History;
use serde_json::{Value as Json, json};
use std::assert_matches;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;

async fn connect(node: &Node, name: &str) -> Collection {
    Client::builder([node.endpoint()]).deadline(TIMEOUT).connect().await.unwrap().collection(name)
}

/// Writes numbers and deletes keys in one revision.
async fn change(c: &Collection, puts: &[(&str, i64)], deletes: &[&str]) -> u64 {
    let edit = puts.iter().fold(Edit::new(), |edit, (key, number)| edit.put(key, &Value::int(*number)));
    c.edit(deletes.iter().fold(edit, |edit, key| edit.delete(Span::key(key)))).await.unwrap().revision
}

async fn fill(c: &Collection, keys: u64, value: &Value) {
    for first in (0..keys).step_by(500) {
        let edit =
            (first..keys.min(first + 500)).fold(Edit::new(), |edit, n| edit.put(&format!("k/{n}"), value));
        c.edit(edit).await.unwrap();
    }
}

async fn state(c: &Collection) -> BTreeMap<String, Option<Value>> {
    c.list(Span::all()).await.unwrap().items.into_iter().map(|item| (item.key, item.value)).collect()
}

fn numbers(pairs: &[(&str, i64)]) -> BTreeMap<String, Option<Value>> {
    pairs.iter().map(|(key, number)| ((*key).to_owned(), Some(Value::int(*number)))).collect()
}

/// Runs a command line in the collection "c".
#[track_caller]
fn expect(node: &Node, line: &str, code: i32, part: &str) -> String {
    expect_at(node, &Vec::from_iter(line.split(' ').chain(["--collection", "c"])), code, part)
}

#[track_caller]
fn json_of(node: &Node, line: &str, code: i32) -> Json {
    serde_json::from_str(&expect(node, &format!("{line} -o json"), code, "")).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn revisions_are_listed_with_their_counts_and_first_keys_in_pages() {
    let node = launch::node();
    let c = connect(&node, "c").await;
    expect(&node, "history", 0, "no changes of keys in the collection \"c\"");
    let first = change(&c, &[("a/1", 1), ("a/2", 1), ("a/3", 1), ("b", 1)], &[]).await;
    let mut others = Vec::new();
    for number in 0..30 {
        others.push(change(&c, &[("b", number)], &[]).await);
    }
    let last = change(&c, &[("b", 2)], &["a/1", "a/2"]).await;

    let text = expect(&node, "history", 0, &format!("{first}\tput 4\tdel 0\ta/1 a/2 a/3 …\n"));
    // In a restored ring, a note says at which revision the history begins.
    let notes = usize::from(History::selected().unwrap() == Some(History::Restored));
    assert!(text.starts_with(&format!("{last}\tput 1\tdel 2\tb a/1 a/2\n")), "{text}");
    assert_eq!(text.lines().count(), 32 + notes, "{text}");
    expect(&node, "history --limit 2", 0, &format!("add --before {}", others[29]));
    let page = c.revisions("", Some(others[29]), 29).await.unwrap();
    assert!(page.is_more && page.revisions.iter().map(|r| &r.revision).eq(others[..29].iter().rev()));

    // The second of these is found only in a later window.
    let of_prefix = json_of(&node, "history --prefix a/ --limit 2", 0);
    let expected = json!([
        {"revision": last, "puts": 0, "deletes": 2, "keys": ["a/1", "a/2"]},
        {"revision": first, "puts": 3, "deletes": 0, "keys": ["a/1", "a/2", "a/3"]},
    ]);
    assert_eq!((&of_prefix["revisions"], &of_prefix["is_more"]), (&expected, &json!(false)));
    expect(&node, "history a/", 3, "add --prefix");

    c.compact(others[27]).await.unwrap();
    let retained = json_of(&node, "history", 0);
    assert_eq!(
        (retained["revisions"].as_array().unwrap().len(), &retained["compacted"]),
        (4, &json!(others[27]))
    );
    expect(&node, &format!("undo {first}.. --yes"), 4, "cannot be undone; nothing was applied");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_range_is_undone_in_one_revision_whatever_it_did_to_a_key_in_between() {
    let node = launch::node();
    let c = connect(&node, "c").await;
    change(&c, &[("rewritten", 1), ("recreated", 1), ("deleted", 1), ("untouched", 1)], &[]).await;
    let before = state(&c).await;
    let first = change(&c, &[("rewritten", 2), ("passing", 2), ("deleted", 2)], &["recreated"]).await;
    change(&c, &[("rewritten", 3), ("recreated", 3), ("created", 3)], &[]).await;
    let last = change(&c, &[], &["passing", "deleted"]).await;
    let after = state(&c).await;

    let question = format!("revisions {first}..{last} of \"c\"");
    assert!(
        expect(&node, &format!("undo {first}.."), 2, &question).contains("3 keys to restore, 1 to delete")
    );
    expect(&node, &format!("undo {first}..{last} --dry-run"), 0, "restore\trewritten\t1\n");
    assert_eq!(state(&c).await, after);
    let undone = json_of(&node, &format!("undo {first}..{last} --yes"), 0);
    assert_eq!(undone["revisions"], json!([undone["revision"]]));
    assert_eq!(state(&c).await, before);
    expect(&node, &format!("undo {} --yes", undone["revision"]), 0, "undone in");
    assert_eq!(state(&c).await, after);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_undo_of_some_revisions_keeps_what_others_wrote_between_and_after_them() {
    let node = launch::node();
    let c = connect(&node, "c").await;
    change(&c, &[("a", 1), ("between", 1), ("earlier", 1), ("later", 1)], &[]).await;
    let first = change(&c, &[("a", 2), ("between", 2), ("later", 2)], &[]).await;
    change(&c, &[("between", 3), ("earlier", 3), ("other", 3)], &[]).await;
    let second = change(&c, &[("a", 4), ("between", 4), ("earlier", 4)], &[]).await;
    change(&c, &[("later", 5)], &[]).await;

    expect(&node, &format!("undo {second},{first} --yes"), 4, "2 keys changed since: \"between\", \"later\"");
    expect(
        &node,
        &format!("undo {first} {second} --yes --skip-changed"),
        0,
        "restored 2 keys, deleted 0, skipped 2",
    );
    assert_eq!(
        state(&c).await,
        numbers(&[("a", 1), ("between", 4), ("earlier", 3), ("later", 5), ("other", 3)])
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_prefix_narrows_an_undo_and_wrong_revisions_change_nothing() {
    let node = launch::node();
    let c = connect(&node, "c").await;
    change(&c, &[("a/1", 1), ("b/1", 1)], &[]).await;
    let first = change(&c, &[("a/1", 2), ("b/1", 2)], &[]).await;
    let last = change(&c, &[("a/2", 3), ("b/2", 3)], &[]).await;
    let (before, future) = (state(&c).await, last + 1000);
    for (revisions, code, part) in [
        (format!("{first},{future}"), 3, format!("has no revision {future}")),
        (format!("{future}.."), 3, format!("has no revision {future}")),
        (format!("{first}..{last} --prefix c/"), 3, "no key with the prefix \"c/\"".to_owned()),
        (format!("{first}..{last},{last}"), 2, "overlaps".to_owned()),
        (format!("{last}..{first}"), 2, format!("older revision first: {first}..{last}")),
        (format!("{first}-{last}"), 2, "a range such as".to_owned()),
    ] {
        expect(&node, &format!("undo {revisions} --yes"), code, &part);
    }
    let mixed = json!({"collection": "c", "revision": last, "prefix": "a/"}).to_string();
    let refused =
        node.http("POST", "/kvnode/v1/documents/undo", &[("content-type", "application/json")], &mixed);
    assert!(refused.status == 400 && refused.body.contains("cannot be combined"), "{}", refused.body);
    assert_eq!(state(&c).await, before);

    expect(&node, &format!("undo {first}..{last} --prefix a/ --yes"), 0, "restored 1 key, deleted 1");
    assert_eq!(state(&c).await, numbers(&[("a/1", 1), ("b/1", 2), ("b/2", 3)]));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_range_brings_back_the_flags_of_consuls_keys() {
    let node = launch::node();
    let c = connect(&node, "consul").await;
    let send = async |method, path: &str| {
        assert_eq!(node.http(method, &format!("/v1/kv/{path}"), &[], "v").status, 200);
        c.range(Range::of(Span::all())).await.unwrap().revision
    };
    send("PUT", "a?flags=1").await;
    let first = send("PUT", "a?flags=2").await;
    send("PUT", "a?flags=3").await;
    let last = send("DELETE", "a").await;
    let without_middle = c.undo_ranges(&[first..=first, last..=last], "", UndoOptions::default()).await;
    assert_matches!(without_middle, Err(Error::Conflict { .. }));
    assert_eq!(
        c.undo_ranges(&[RangeInclusive::new(first, last)], "", UndoOptions::default())
            .await
            .unwrap()
            .restored,
        1
    );
    let read: Json = serde_json::from_str(&node.http("GET", "/v1/kv/a", &[], "").body).unwrap();
    assert_eq!(read[0]["Flags"], 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_delete_warns_beforehand_exactly_if_the_history_cannot_keep_it() {
    let node = launch::node_with(&["--history-bytes-max", "1MiB"]);
    let (c, value) = (connect(&node, "c").await, Value::bytes(&[7; 2000]));
    fill(&c, 450, &value).await;
    assert_eq!(json_of(&node, "del --prefix k/ --dry-run", 0)["can_be_undone"], true);
    let deleted = expect(&node, "del --prefix k/", 0, "deleted 450 keys");
    assert!(!deleted.contains("warning"), "{deleted}");
    let offer = deleted.split_once("to undo it: kvnode ").unwrap().1;
    expect_at(&node, &Vec::from_iter(offer.split_whitespace().chain(["--yes"])), 0, "restored 450 keys");

    fill(&c, 480, &value).await;
    assert_eq!(json_of(&node, "del --prefix k/1 --dry-run", 0)["can_be_undone"], true);
    let dry_run = json_of(&node, "del --prefix k/ --dry-run", 8);
    assert_eq!((&dry_run["deleted"], &dry_run["can_be_undone"]), (&json!(480), &json!(false)));
    expect(&node, "del --prefix ", 2, "cannot be undone");
    // A script goes ahead, and finds nothing new on stdout.
    let args = ["del", "--prefix", "k/", "--collection", "c", "--endpoint", &node.endpoint()];
    let ran = kvnode().args(args).output().unwrap();
    let said = String::from_utf8(ran.stderr).unwrap();
    assert!(ran.status.success() && ran.stdout.is_empty(), "{said}");
    assert!(
        said.starts_with("warning: this delete cannot be undone") && said.contains("--history-bytes-max"),
        "{said}"
    );
    assert!(said.contains("deleted 480 keys") && !said.contains("to undo it"), "{said}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs script"]
async fn the_question_says_that_a_delete_cannot_be_undone() {
    let node = launch::node();
    let c = connect(&node, "c").await;
    fill(&c, 20, &Value::bytes(&[7; 2000])).await;
    expect_at(&node, &["collection", "quota", "c", "10KiB"], 0, "");
    expect_at(&node, &["put", "k/plain", "1"], 0, "");
    for (flags, reason) in
        [("--collection c", "the collection's quota"), ("", "only a collection has an undo")]
    {
        let (code, text) = on_terminal(&format!("del --prefix k/ {flags} --endpoint {}", node.ip()), "no\n");
        assert!(code == Some(2) && text.contains("cannot be undone") && text.contains(reason), "{text}");
    }
    assert_eq!(state(&c).await.len(), 20);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_delete_of_several_revisions_names_them_and_one_command_undoes_it() {
    const KEYS: u64 = 200_500;
    let node = launch::node();
    let c = connect(&node, "c").await;
    fill(&c, KEYS, &Value::int(1)).await;
    let deleted = expect(&node, "del --prefix k/ --timeout 120s", 0, "this took the revisions");
    let listed = c.revisions("", None, 5).await.unwrap().revisions;
    assert_eq!(listed.iter().map(|revision| revision.deletes).sum::<u64>(), KEYS);
    let offer = deleted.split_once("to undo it: kvnode ").unwrap().1;
    let undo = Vec::from_iter(offer.split_whitespace().chain(["--yes"]));
    expect_at(&node, &undo, 0, &format!("restored {KEYS} keys"));
    assert_eq!(c.range(Range::of(Span::all()).count_only()).await.unwrap().count, KEYS);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_delete_that_overflows_the_history_on_its_way_still_deletes_every_key() {
    let node = launch::node_with(&["--history-bytes-max", "1MiB"]);
    let c = connect(&node, "c").await;
    fill(&c, 200_500, &Value::int(1)).await;
    let said = expect(&node, "del --prefix k/ --timeout 120s", 0, "deleted 200500 keys");
    assert!(said.contains("cannot be undone") && !said.contains("to undo it"), "{said}");
    eventually("the history is compacted", async || c.revisions("", None, 10).await.unwrap().compacted > 0)
        .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_delete_of_several_revisions_that_fits_into_the_history_displaces_only_older_ones() {
    let node = launch::node_with(&["--history-bytes-max", "64MiB"]);
    let (c, large) = (connect(&node, "c").await, Value::bytes(&vec![7; 500_000]));
    fill(&c, 200_500, &Value::int(1)).await;
    for number in 0..60 {
        c.edit(Edit::new().put(&format!("large/{number}"), &large)).await.unwrap();
    }
    let earlier = c.edit(Edit::new().delete(Span::prefix("large/"))).await.unwrap().revision;
    let deleted = expect(&node, "del --prefix k/ --timeout 120s", 0, "to undo it");
    let before_earlier = || Range::of(Span::key("large/0")).keys_only().at(earlier - 1);
    eventually("the earlier delete is compacted", async || c.range(before_earlier()).await.is_err()).await;
    let offer = deleted.split_once("to undo it: kvnode ").unwrap().1;
    expect_at(&node, &Vec::from_iter(offer.split_whitespace().chain(["--yes"])), 0, "restored 200500 keys");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_ring_has_its_whole_history_and_no_revision_of_an_earlier_ring() {
    let start = || launch::new_ring_at(&[harness::address::address()]).history(None).start_node().unwrap();
    let earlier = change(&connect(&start(), "c").await, &[("k", 1)], &[]).await;
    let node = start();
    let c = connect(&node, "c").await;
    let empty = c.list(Span::all()).await.unwrap().revision;
    let first = change(&c, &[("k", 2)], &[]).await;
    assert!(earlier < empty && empty < first, "{earlier}, {empty}, {first}");
    for from in [1, empty, first] {
        expect(&node, &format!("watch k --from {from} --revisions 1"), 0, "put k 2");
    }
    assert_eq!(json_of(&node, &format!("ls --revision {empty}"), 0)["items"], json!([]));
    expect(&node, &format!("watch k --from {earlier}"), 4, "KV-COL-001");
}
