//! Listings of plain keys, and reads with a TTL, through the Rust client.
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use crate::common::launch;
use client::{Client, Condition, Find, Operation, Ttl, Value};
use harness::process::Node;
use ring::{Partitions, Space};
use std::assert_matches;
use std::time::Duration;

async fn put_all(kv: &Client, keys: &[String]) {
    for part in keys.chunks(100) {
        let puts: Vec<_> =
            part.iter().map(|key| Operation::put(key, &Value::int(1), Condition::Always)).collect();
        assert!(kv.batch(&puts).await.unwrap().iter().all(Result::is_ok));
    }
}

/// All keys with the prefix, and the number of pages.
async fn list(kv: &Client, prefix: &str, limit: u32) -> (Vec<String>, usize) {
    let (mut keys, mut pages): (Vec<String>, _) = (Vec::new(), 0);
    loop {
        let page = kv.list_keys(prefix, keys.last().map(String::as_str), limit).await.unwrap();
        assert!(page.keys.len() <= usize::try_from(limit).unwrap());
        keys.extend(page.keys.into_iter().map(|listed| listed.key));
        pages += 1;
        if !page.is_more {
            return (keys, pages);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn pages_have_each_key_once_and_in_order_however_the_keys_are_spread() {
    let node = launch::node_without_history();
    let kv = Client::connect([node.endpoint()]).await.unwrap();
    let partitions = Partitions::new(Space::new(3).unwrap(), 16).unwrap();
    let spread: Vec<String> = (0..700).map(|n| format!("a/{n:03}")).collect();
    let is_in_first_partition = |key: &String| partitions.locate(key.as_bytes()).0.0 == 0;
    let crowded: Vec<String> =
        (0..).map(|n| format!("b/{n:06}")).filter(is_in_first_partition).take(100).collect();
    let long: Vec<String> = (0..40).map(|n| format!("c/{n:02}{}", "x".repeat(60_000))).collect();
    put_all(
        &kv,
        &[spread.clone(), crowded.clone(), long.clone(), vec!["a".to_owned(), "a0".to_owned()]].concat(),
    )
    .await;
    kv.collection("a/collection").put("a/item", &Value::int(1)).await.unwrap();

    assert_eq!(list(&kv, "a/", 300).await, (spread, 3));
    assert_eq!(list(&kv, "b/", 40).await, (crowded, 3), "the keys of one partition fill pages too");
    let (listed, pages) = list(&kv, "c/", 300).await;
    assert!(listed == long && pages >= 3, "{} keys in {pages} pages of at most 1 MiB", listed.len());
    assert_eq!(list(&kv, "d", 300).await, (Vec::new(), 1));
}

#[tokio::test(flavor = "multi_thread")]
async fn every_node_reports_the_time_that_a_key_has_left() {
    let ring = launch::ring::<3>();
    let kv = Client::connect(ring.iter().map(Node::endpoint)).await.unwrap();
    kv.put("lasting", Value::int(1)).await.unwrap();
    let hour = Duration::from_hours(1);
    let version = kv.put_for("session", Value::int(7), Condition::Always, hour).await.unwrap();
    tokio::time::sleep(Duration::from_millis(300)).await;
    for endpoint in ring.iter().map(Node::endpoint) {
        let node = Client::builder([endpoint]).route_to_leader(false).connect().await.unwrap();
        let read = node.describe("session").await.unwrap().unwrap();
        assert_eq!((read.value, read.version), (Value::int(7), version));
        assert_matches!(read.ttl, Ttl::Remaining(left) if left < hour && left > hour / 2);
        assert_eq!(node.describe("lasting").await.unwrap().unwrap().ttl, Ttl::Never);
        assert_eq!(node.describe("sessio").await.unwrap(), None);
        let stale = node.describe_stale("session", Some(Duration::ZERO)).await.unwrap();
        assert!(matches!(stale.value.unwrap().ttl, Ttl::Remaining(_)) && stale.age == Some(Duration::ZERO));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_that_transactions_write_with_a_ttl_is_never_reported_without_one() {
    let ring = launch::ring::<3>();
    let kv = Client::connect(ring.iter().map(Node::endpoint)).await.unwrap();
    let put = |key| Operation::put_for(key, &Value::int(1), Condition::Always, Duration::from_hours(1));
    let puts = ["a", "b", "c", "d"].map(put);
    kv.commit(&puts).await.unwrap();
    let write = async { while kv.commit(&puts).await.is_ok() {} };
    let read = async {
        for _ in 0..30 {
            let mut ttls = vec![kv.describe("b").await.unwrap().unwrap().ttl];
            ttls.extend(kv.list_keys("", None, 0).await.unwrap().keys.iter().map(|key| key.ttl));
            ttls.extend(kv.find(&Find::prefix("")).await.unwrap().documents.iter().map(|found| found.ttl));
            assert!(ttls.len() == 9 && ttls.iter().all(|ttl| matches!(ttl, Ttl::Remaining(_))), "{ttls:?}");
        }
    };
    tokio::select! {
        () = write => panic!("a transaction has failed"),
        () = read => {}
    }
}
