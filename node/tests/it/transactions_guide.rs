//! Runs the Rust examples of `docs/guide/transactions.md`. The tests of the Python package run its Python
//! examples.

#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

mod examples;

use crate::common::launch;
use client::{Client, Error, Span, Value};
use examples::{book, claim, deposit, number, publish, total, transfer};
use futures_util::future::try_join_all;
use std::assert_matches;
use std::time::Duration;

#[test]
fn the_guide_shows_the_code_that_is_tested() {
    let guide =
        std::fs::read_to_string(harness::binary::workspace().join("docs/guide/transactions.md")).unwrap();
    let blocks: Vec<_> =
        guide.split("```rust\n").skip(1).map(|rest| rest.split_once("```").unwrap().0).collect();
    assert!(!blocks.is_empty());
    for block in blocks {
        assert!(include_str!("transactions_guide/examples.rs").contains(block), "not tested: {block}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_examples_keep_their_invariants_under_concurrent_calls() {
    let node = launch::node();
    let kv = &Client::connect([node.endpoint()]).await.unwrap();
    let callers = ["1", "2", "3", "4"];
    let successes = |all: Vec<bool>| all.into_iter().filter(|has_succeeded| *has_succeeded).count();

    try_join_all(callers.map(|_| deposit(kv, "r1", "account/a", 100))).await.unwrap();
    let transfers = try_join_all(callers.map(|_| transfer(kv, "account/a", "account/b", 30)));
    assert_eq!(successes(transfers.await.unwrap()), 3);
    assert_eq!(number(Some(&kv.get("account/b").await.unwrap().unwrap().value)), 90);
    assert_eq!(total(kv).await, Ok(100));
    assert_eq!(successes(try_join_all(callers.map(|guest| book(kv, guest, 2))).await.unwrap()), 2);

    let control = kv.collection("control");
    let lock = control.lock("planner", Duration::from_mins(1)).await.unwrap();
    let lease = lock.lease().id();
    assert_eq!(successes(try_join_all(callers.map(|_| claim(kv, "7", lease))).await.unwrap()), 1);
    assert_eq!(publish(kv, &lock, "new").await, Ok(()));
    control.delete(Span::key(lock.key())).await.unwrap();
    assert_matches!(publish(kv, &lock, "old").await, Err(Error::Conflict { .. }));
    assert_eq!(kv.get("plan/text").await.unwrap().unwrap().value, Value::string("new"));
}
