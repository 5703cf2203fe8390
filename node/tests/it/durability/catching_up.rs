//! What a node receives when it returns.

use super::process::Process;
use crate::common::folder::Folder;
use crate::common::launch::wait_for;
use client::{Client, Value};
use futures_util::future::join_all;
use harness::address::address;

#[tokio::main(flavor = "current_thread")]
async fn fill(node: &Process<'_>) {
    let client = Client::builder([node.node.endpoint()]).connect().await.unwrap();
    let (large, value) = (client.collection("large"), Value::bytes(&vec![7; 1 << 20]));
    for key in 0..32 {
        large.put(&key.to_string(), &value).await.unwrap();
    }
}

/// Writes to a large and to a small partition. Each gets more entries than a log retains that exceeds its
/// replica.
#[tokio::main(flavor = "current_thread")]
async fn write_many(node: &Process<'_>) {
    let client = Client::builder([node.node.endpoint()]).connect().await.unwrap();
    let (large, value) = (client.collection("large"), Value::bytes(b"v"));
    for _ in 0..200 {
        assert!(join_all((0..100).map(|_| large.put("hot", &value))).await.iter().all(Result::is_ok));
        assert!(
            join_all((0..50).map(|_| client.put("small", value.clone()))).await.iter().all(Result::is_ok)
        );
    }
}

fn wait_for_empty_logs(node: &Process<'_>) {
    wait_for("the logs are freed", || match node.page("/metrics") {
        page if page.contains("\nkvnode_log_entries 0\n") => Ok(()),
        page => Err(page),
    });
}

#[test]
#[ignore = "slow"]
fn a_returning_node_gets_a_snapshot_only_where_that_is_smaller_than_what_it_has_missed() {
    let (folder, at) = (Folder::new("catching-up"), [address(), address(), address()]);
    // The limits on what a log retains are those of each partition's own log.
    let flags = ["--shared-logs=false"];
    let [a, b, c] = Process::ring_with(&folder, at, &flags);
    fill(&a);
    [&a, &b, &c].into_iter().for_each(wait_for_empty_logs);
    drop(c);
    write_many(&a);
    let c = Process::spawn(&folder, "c", at[2], &at, &flags);
    c.wait_fully_replicated();
    [&a, &b, &c].into_iter().for_each(wait_for_empty_logs);
    let metrics = c.page("/metrics");
    assert!(metrics.contains("\nkvnode_snapshots_received_total 1\n"), "{metrics}");
}
