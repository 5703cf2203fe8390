//! Transactions that list and count plain keys, on real processes.

#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use crate::commits::id;
use crate::common::folder::Folder;
use crate::common::launch::{self, Requests, eventually};
use crate::data_commands::run;
use crate::json_api::{assert_error, call_with};
use client::{Client, Error, Operation, Transaction, Value};
use futures_util::future::{join, join_all};
use harness::Ring;
use harness::address::addresses;
use harness::process::Node;
use harness::ring::faults::Fault;
use serde_json::{Value as Json, json};
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;
use tokio::task::{JoinSet, block_in_place, spawn_blocking};

async fn connect(nodes: &[Node]) -> Client {
    let builder = Client::builder(nodes.iter().map(Node::endpoint));
    builder.deadline(Duration::from_mins(1)).connect().await.unwrap()
}

async fn count(kv: &Client, prefix: &str) -> u64 {
    kv.transaction(|tx| async move { tx.count(prefix).await }).await.unwrap()
}

/// The sum of the metric's series whose line has this text.
fn metric(node: &Node, text: &str) -> f64 {
    let page = node.http_get("/metrics").map(|response| response.body).unwrap_or_default();
    let series = page.lines().filter(|line| !line.starts_with('#') && line.contains(text));
    series.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok()).sum()
}

const UNCHANGED: &str = r#"kvnode_transaction_range_checks_total{result="unchanged"}"#;
const SEATS: u64 = 3;
const SHOWS: u32 = 6;

/// Eight guests try to book each show. Each task returns the number of its bookings.
fn start_bookings(kv: &Client) -> JoinSet<u64> {
    let book_all = |guest: u32| {
        let kv = kv.clone();
        async move {
            let mut booked = 0;
            for show in 0..SHOWS {
                let book = |tx: Transaction| async move {
                    let has_room = tx.count(&format!("seat/{show}/")).await? < SEATS;
                    if has_room {
                        tx.put(&format!("seat/{show}/{guest}"), &Value::int(1)).await?;
                        tx.put(&format!("ticket/{guest}/{show}"), &Value::int(1)).await?;
                    }
                    Ok(has_room)
                };
                booked += u64::from(kv.transaction(book).await.unwrap());
            }
            booked
        }
    };
    (0..8).map(book_all).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow, but in the gate"]
async fn concurrent_bookings_never_pass_their_limit_while_a_node_is_killed() {
    for flag in ["--shared-logs=true", "--shared-logs=false"] {
        let builder = launch::new_ring_at(&addresses::<3>()).history(None).flags(&[flag]);
        let mut ring: Ring = block_in_place(|| builder.start_durable(&std::env::temp_dir())).unwrap();
        let kv = ring.client(0..3).deadline(Duration::from_mins(2)).connect().await.unwrap();
        let guests = start_bookings(&kv);
        let has_checked = |node: &Node| metric(node, UNCHANGED) > 0.0;
        eventually("a booking is checked", async || ring.nodes().any(has_checked)).await;
        let coordinator = ring.nodes().position(has_checked).unwrap();
        ring.inject(Fault::Kill, coordinator).unwrap();
        let booked: u64 = guests.join_all().await.into_iter().sum();
        assert_eq!([booked, count(&kv, "ticket/").await], [SEATS * u64::from(SHOWS); 2], "{flag}");
        for show in 0..SHOWS {
            assert_eq!(count(&kv, &format!("seat/{show}/")).await, SEATS, "{flag}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow, but in the gate"]
async fn a_transaction_commits_in_a_few_runs_beside_steady_writers_of_its_range() {
    let ring = launch::ring::<3>();
    let (kv, is_over) = (&connect(&ring).await, &AtomicBool::new(false));
    let write = |writer: u32| async move {
        let (own, other) = (format!("job/{writer}"), format!("job/{writer}/n"));
        while !is_over.load(Ordering::Relaxed) {
            kv.put(&own, Value::int(1)).await.unwrap();
            let additions = [&own, &other].map(|key| Operation::add_on_number(key, &Value::int(1)));
            kv.commit(&additions).await.unwrap();
        }
    };
    let list = async {
        let mut all_runs = Vec::new();
        for round in 0..10 {
            let runs = &AtomicU32::new(0);
            let body = |tx: Transaction| async move {
                runs.fetch_add(1, Ordering::Relaxed);
                let jobs = tx.count("job/").await?;
                // Each run gives the writers time to get in its way.
                tokio::time::sleep(Duration::from_millis(20)).await;
                if round % 2 == 0 {
                    tx.put("job/total", &Value::int(jobs.try_into().unwrap())).await?;
                }
                Ok(())
            };
            kv.transaction(body).await.unwrap();
            all_runs.push(runs.load(Ordering::Relaxed));
        }
        is_over.store(true, Ordering::Relaxed);
        all_runs
    };
    let (mut runs, _) = join(list, join_all((0..4).map(write))).await;
    runs.sort_unstable();
    // A busy machine can make a single run miss its turn.
    assert!((2..=3).contains(&runs[runs.len() / 2]) && runs.iter().all(|runs| *runs <= 6), "{runs:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow, but in the gate"]
async fn a_backup_during_such_transactions_has_the_first_of_them_and_each_whole() {
    let (ring, folder) = (launch::ring::<3>(), Folder::new("listing-backup"));
    let (kv, is_over) = (&connect(&ring).await, &AtomicBool::new(false));
    // Each transaction numbers its keys by the count, so any state has the numbers from 0 on, under both
    // prefixes.
    let append = || async move {
        while !is_over.load(Ordering::Relaxed) {
            let body = |tx: Transaction| async move {
                let number = tx.count("entry/").await?;
                tx.put(&format!("entry/{number:05}"), &Value::int(1)).await?;
                tx.put(&format!("mirror/{number:05}"), &Value::int(1)).await.map(drop)
            };
            kv.transaction(body).await.unwrap();
        }
    };
    let file = folder.path("backup").to_str().unwrap().to_owned();
    let succeed = async |command: &'static str, node: &Node| {
        let (file, endpoint) = (file.clone(), node.endpoint());
        let (code, output) =
            spawn_blocking(move || run(&[command, &file, "--endpoint", &endpoint])).await.unwrap();
        assert_eq!(code, 0, "{output}");
    };
    let back_up = async {
        eventually("some have committed", async || kv.get("mirror/00005").await.unwrap().is_some()).await;
        succeed("backup", &ring[1]).await;
        is_over.store(true, Ordering::Relaxed);
    };
    join(back_up, join_all([append(), append(), append()])).await;

    let target = [launch::node()];
    succeed("restore", &target[0]).await;
    let restored = connect(&target).await;
    let keys = restored.transaction(|tx| async move { tx.ls_keys("", None, None).await }).await.unwrap();
    let numbered = |prefix| (0..keys.len() / 2).map(move |number| format!("{prefix}/{number:05}"));
    assert!(
        keys.len() >= 12 && keys.iter().cloned().eq(numbered("entry").chain(numbered("mirror"))),
        "{keys:?}"
    );
}

async fn call(node: &Node, method: &str, request: Json) -> (u16, Json) {
    call_with(node.client_addr(), method, &[], &request.to_string()).await
}

async fn execute(node: &Node, request: Json) -> Json {
    let (status, response) = call(node, "transactions/execute", request).await;
    assert_eq!(status, 200, "{response}");
    response
}

pub(crate) fn range(range: &Json) -> Json {
    json!({ "item": { "range": range } })
}

fn put(key: &str, n: u32) -> Json {
    json!({ "put": { "key": key, "value": { "n": n } } })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn json_lists_with_all_options_and_commits_the_log_that_it_got() {
    let node = launch::node();
    let stored = [put("k/1", 1), put("k/2", 2), put("k/3", 3), put("k/5", 5), put("k/7", 7)];
    execute(&node, json!({ "operations": stored, "commit": true })).await;
    let filter = json!({ "expression": "n > 1" });
    let operations = [
        put("k/4", 4),
        put("k/5", 0),
        json!({ "delete": { "key": "k/3" } }),
        range(&json!({ "prefix": "k/", "after": "k/7", "before": "k/1", "reverse": true, "limit": 2 })),
        range(&json!({ "prefix": "k/", "before": "k/7", "filter": filter, "keys_only": true })),
        range(&json!({ "prefix": "k/", "before": "k/7", "filter": filter, "count_only": true })),
        range(&json!({ "prefix": "k/", "before": "k/7", "count_only": true })),
    ];
    let listed = execute(&node, json!({ "operations": operations })).await;
    let ranges = listed["ranges"].as_array().unwrap();
    let keys = |at: usize| {
        Json::from_iter(ranges[at]["items"].as_array().unwrap().iter().map(|item| item["key"].clone()))
    };
    assert_eq!([keys(0), keys(1)], [json!(["k/5", "k/4"]), json!(["k/2", "k/4"])]);
    assert_eq!((&ranges[0]["items"][0]["value"], &ranges[0]["is_more"]), (&json!({ "n": 0 }), &json!(true)));
    assert_eq!([&ranges[2]["count"], &ranges[3]["count"]], ["2", "4"]);

    execute(&node, json!({ "operations": [put("k/8", 8)], "commit": true })).await;
    let commit = json!({ "commit_id": id(1), "log": listed["log"] });
    for _ in 0..2 {
        assert_eq!(call(&node, "transactions/commit", commit.clone()).await.1["committed"], true);
    }

    // A log with nothing but a range stands for a point too.
    let counted =
        execute(&node, json!({ "operations": [range(&json!({ "prefix": "k/", "count_only": true }))] }))
            .await;
    let commit =
        |number, key| json!({ "commit_id": id(number), "log": counted["log"], "operations": [put(key, 1)] });
    assert_eq!(call(&node, "transactions/commit", commit(2, "k/a")).await.1["committed"], true);
    let (_, denied) = call(&node, "transactions/commit", commit(3, "k/b")).await;
    assert!(denied["denial"].to_string().contains("k/a"), "{denied}");
    assert_eq!((metric(&node, UNCHANGED), metric(&node, "kvnode_transaction_range_gaps_total")), (2.0, 0.0));

    let at_once = json!({ "operations": [range(&json!({ "prefix": "k/" }))], "commit": true });
    assert_error(call(&node, "transactions/execute", at_once).await, (400, "KV-REQ-001"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow, but in the gate"]
async fn the_pages_of_a_listing_are_one_range_and_each_limit_has_its_error() {
    let nodes = [launch::node()];
    let (node, kv) = (&nodes[0], connect(&nodes).await);
    let stored = Vec::from_iter((0..120).map(|n| put(&format!("k/{n:03}"), n)));
    execute(node, json!({ "operations": stored, "commit": true })).await;
    let paged = kv.transaction(|tx| async move {
        let mut keys: Vec<String> = Vec::new();
        while let Some(key) = tx.ls_keys("k/", keys.last().map(String::as_str), Some(1)).await?.pop() {
            keys.push(key);
        }
        Ok(keys.len())
    });
    assert_eq!(paged.await, Ok(120));

    let cause =
        |error: Error| error.detail().map(|detail| format!("{} {}", detail.code, detail.cause)).unwrap();
    let count_prefixes = |prefixes: u32| {
        kv.transaction(move |tx| async move {
            for prefix in 0..prefixes {
                tx.count(&format!("k/{prefix:03}")).await?;
            }
            Ok(())
        })
    };
    count_prefixes(100).await.unwrap();
    assert_eq!(cause(count_prefixes(101).await.unwrap_err()), "KV-TX-003 the limit is 100");

    let mixed = kv.transaction(|tx| async move {
        tx.count("k/").await?;
        tx.collection("c").put("item", &Value::int(1)).await.map(drop)
    });
    assert!(cause(mixed.await.unwrap_err()).contains("the keys of a collection cannot be locked"));
    assert_eq!(kv.collection("c").get("item").await, Ok(None));
}
