//! `Transaction::incr` of the Rust client: when it conflicts, and that it is applied once.

#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use crate::common::faulty::{Fault, FaultyNode};
use client::{Client, Condition, Data, Error, Listing, Transaction, Value};
use messages::Request;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

const KINDS: [Option<&str>; 2] = [None, Some("c")];

async fn connect(node: &FaultyNode) -> Client {
    Client::builder([node.addr.to_string()]).deadline(Duration::from_mins(1)).connect().await.unwrap()
}

fn part(tx: &Transaction, kind: Option<&str>) -> Transaction {
    kind.map_or_else(|| tx.clone(), |name| tx.collection(name))
}

async fn stored(kv: &Client, kind: Option<&str>, key: &str) -> Option<Value> {
    kv.keys(kind).get(key).await.unwrap().map(|entry| entry.value)
}

/// Adds 1 to `sum/n` and runs `rest`. During the first run, another client adds 10. Returns the number of
/// runs.
async fn runs_beside_a_writer<A>(kv: &Client, kind: Option<&str>, rest: impl Fn(Transaction) -> A) -> u32
where
    A: Future<Output = Result<(), Error>>,
{
    let (runs, rest) = (&AtomicU32::new(0), &rest);
    kv.keys(kind).put("sum/n", Value::int(0), Condition::Always, None).await.unwrap();
    let body = |tx: Transaction| async move {
        part(&tx, kind).incr("sum/n", &Value::int(1)).await?;
        rest(part(&tx, kind)).await?;
        if runs.fetch_add(1, Ordering::Relaxed) == 0 {
            kv.keys(kind).add_on_number("sum/n", Value::int(10), None).await?;
        }
        Ok(())
    };
    kv.transaction(body).await.unwrap();
    runs.load(Ordering::Relaxed)
}

#[tokio::test]
async fn an_addition_conflicts_only_if_its_key_is_read_or_listed() {
    let node = FaultyNode::start().await;
    let kv = &connect(&node).await;
    for kind in KINDS {
        let unrelated = |tx: Transaction| async move {
            tx.get("stock").await?;
            tx.add_on_number("stock", &Value::int(-1)).await?;
            let mut later = Listing::prefix("sum/");
            later.after = "sum/n";
            assert_eq!(tx.count_range(later).await?, 0);
            tx.incr("sum/n", &Value::int(2)).await
        };
        assert_eq!(runs_beside_a_writer(kv, kind, unrelated).await, 1, "{kind:?}");
        assert_eq!(stored(kv, kind, "sum/n").await, Some(Value::int(13)));

        let reads = |tx: Transaction| async move { tx.get("sum/n").await.map(drop) };
        assert_eq!(runs_beside_a_writer(kv, kind, reads).await, 2, "{kind:?}");
        assert_eq!(stored(kv, kind, "sum/n").await, Some(Value::int(11)));

        let lists = |tx: Transaction| async move { tx.ls("sum/", None, None).await.map(drop) };
        assert_eq!(runs_beside_a_writer(kv, kind, lists).await, 2, "{kind:?}");
        assert_eq!(stored(kv, kind, "sum/n").await, Some(Value::int(11)));
    }
}

#[tokio::test]
async fn an_addition_reads_nothing_beside_more_puts_than_fit_into_a_commit() {
    let node = FaultyNode::start().await;
    let kv = &connect(&node).await;
    let puts = |tx: Transaction| async move {
        for n in 0..1001 {
            tx.put(&format!("z/{n}"), &Value::int(n)).await?;
        }
        Ok(())
    };
    assert_eq!(runs_beside_a_writer(kv, None, puts).await, 1);
    assert_eq!(stored(kv, None, "sum/n").await, Some(Value::int(11)));
    assert_eq!(stored(kv, None, "z/1000").await, Some(Value::int(1000)));
}

#[tokio::test]
async fn additions_are_applied_once_if_the_response_is_lost_also_before_an_upgrade_is_finished() {
    for node in [FaultyNode::start().await, FaultyNode::at_oldest_level().await] {
        let kv = &connect(&node).await;
        for kind in KINDS {
            let mut fault = Some(Fault::LoseReply);
            let commits = std::sync::Arc::new(AtomicU32::new(0));
            let counted = std::sync::Arc::clone(&commits);
            node.inject(move |request| {
                if !matches!(request, Request::Transact(call) if call.commit) {
                    return None;
                }
                counted.fetch_add(1, Ordering::Relaxed);
                fault.take()
            });
            let body = |tx: Transaction| async move {
                tx.incr("total", &Value::int(1)).await?;
                part(&tx, kind).incr("n", &Value::int(5)).await
            };
            kv.transaction(body).await.unwrap();
            assert_eq!(commits.load(Ordering::Relaxed), 2);
            assert_eq!(stored(kv, kind, "n").await, Some(Value::int(5)));
        }
        assert_eq!(stored(kv, None, "total").await, Some(Value::int(2)));
    }
}

#[tokio::test]
async fn additions_need_the_lock_that_their_transaction_holds() {
    let node = FaultyNode::start().await;
    let kv = &connect(&node).await;
    let lock = kv.collection("c").lock("leader", Duration::from_mins(1)).await.unwrap();
    let holding = kv.holding(&lock);
    let body = |tx: Transaction| async move {
        tx.incr("n", &Value::int(1)).await?;
        tx.collection("c").incr("n", &Value::int(1)).await
    };
    holding.transaction(body).await.unwrap();
    lock.unlock().await.unwrap();
    assert_eq!(holding.transaction(body).await.unwrap_err().detail().unwrap().code, "KV-CON-002");
    for kind in KINDS {
        assert_eq!(stored(kv, kind, "n").await, Some(Value::int(1)));
    }
}

#[tokio::test]
async fn an_addition_that_fails_after_outdated_reads_runs_again() {
    let node = FaultyNode::start().await;
    let kv = &connect(&node).await;
    kv.put("text", Value::string("no number")).await.unwrap();
    let runs = &AtomicU32::new(0);
    let body = |tx: Transaction| async move {
        let before = tx.get("a").await?;
        if runs.fetch_add(1, Ordering::Relaxed) == 0 {
            kv.put("a", Value::int(1)).await?;
            kv.put("b", Value::int(1)).await?;
        }
        let is_consistent = before.is_some() == tx.get("b").await?.is_some();
        tx.get("text").await?;
        tx.incr(if is_consistent { "n" } else { "text" }, &Value::int(1)).await
    };
    kv.transaction(body).await.unwrap();
    assert_eq!((runs.load(Ordering::Relaxed), stored(kv, None, "n").await), (2, Some(Value::int(1))));
}

#[tokio::test]
async fn a_put_that_takes_its_own_call_discards_an_addition_unless_it_is_refused() {
    let node = FaultyNode::start().await;
    let kv = &connect(&node).await;
    let (large, too_large) =
        (&Value::string(&"x".repeat(900 << 10)), &Value::string(&"x".repeat(1100 << 10)));
    kv.put("text", Value::string("no number")).await.unwrap();
    let body = |tx: Transaction| async move {
        tx.incr("text", &Value::int(1)).await?;
        tx.put("text", large).await?;
        tx.incr("n", &Value::int(1)).await?;
        assert!(tx.put("n", too_large).await.is_err());
        Ok(())
    };
    kv.transaction(body).await.unwrap();
    assert!(stored(kv, None, "text").await.as_ref() == Some(large));
    assert_eq!(stored(kv, None, "n").await, Some(Value::int(1)));
}

#[tokio::test]
async fn integers_do_not_overflow() {
    let node = FaultyNode::start().await;
    let kv = &connect(&node).await;
    for kind in KINDS {
        let body = |tx: Transaction| async move {
            part(&tx, kind).incr("n", &Value::int(i64::MAX)).await?;
            part(&tx, kind).incr("n", &Value::int(i64::MAX)).await
        };
        kv.transaction(body).await.unwrap();
        kv.transaction(body).await.unwrap();
        let sum = Data::Int((4 * i128::from(i64::MAX)).into());
        assert_eq!(stored(kv, kind, "n").await.unwrap().decode(), sum);
    }
}
