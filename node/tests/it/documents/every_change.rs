//! Watches of every change, of plain keys and of many collections.

use super::expect_at;
use crate::common::folder::Folder;
use crate::common::launch::{self, Requests, TIMEOUT};
use crate::routing::ring_with_leader_first;
use client::{
    ChangeAction, ChangeCause, ChangeEvent, ChangeWatch, Client, Error, Filter, Span, Value, WatchChanges,
};
use harness::process::Node;
use harness::ring::builder::past::History;
use serde_json::{Value as Json, json};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::{sleep, timeout};

async fn connect(node: &Node) -> Client {
    Client::connect([node.endpoint()]).await.unwrap()
}

/// Runs a command that must succeed.
fn run(node: &Node, line: &str) -> String {
    expect_at(node, &line.split(' ').collect::<Vec<_>>(), 0, "")
}

/// The events of as many batches as it takes to have this many.
async fn events(watch: &mut ChangeWatch, count: usize) -> Vec<ChangeEvent> {
    let mut all = Vec::new();
    let enough = async {
        while all.len() < count {
            all.extend(watch.next().await.unwrap().events);
        }
    };
    let is_in_time = timeout(TIMEOUT, enough).await.is_ok();
    assert!(is_in_time, "{count} events are due, and these have come: {all:?}");
    all
}

async fn lines(watch: &mut ChangeWatch, count: usize) -> Vec<String> {
    let line = |e: ChangeEvent| format!("{:?} {:?} {}:{}", e.action, e.cause, e.collection, e.key);
    events(watch, count).await.into_iter().map(line).collect()
}

/// Makes a node forget the latest events, which it keeps for returning watchers. It does so when it has to
/// follow more keys.
async fn forget_latest_events(wider: WatchChanges) {
    wider.start().await.unwrap();
}

/// The error that ends a watch, which must deliver nothing before it.
async fn end(started: Result<ChangeWatch, Error>) -> String {
    let ended = async {
        let mut watch = match started {
            Ok(watch) => watch,
            Err(error) => return error,
        };
        loop {
            match watch.next().await {
                Ok(batch) => assert!(batch.events.is_empty(), "{batch:?}"),
                Err(error) => return error,
            }
        }
    };
    let error = timeout(TIMEOUT, ended).await.unwrap();
    let detail = error.detail().unwrap();
    format!("{} {} {}", detail.code, detail.cause, detail.fix)
}

#[tokio::test(flavor = "multi_thread")]
async fn each_kind_of_change_arrives_once_with_its_cause() {
    let node = launch::node();
    let kv = connect(&node).await;
    let refused = end(kv.watch_changes("w/").start().await).await;
    assert!(refused.contains("KV-HIST-") && refused.contains("kvnode keep-history w/ --for 1h"), "{refused}");
    run(&node, "keep-history w/ --for 1h");
    kv.put("w/k", Value::int(0)).await.unwrap();
    let mut watch = kv.watch_changes("w/").start().await.unwrap();
    let mut versions = Vec::new();
    for n in [1, 1, 2] {
        versions.push((kv.put("w/k", Value::int(n)).await.unwrap(), Some(Value::int(n))));
    }
    kv.put("x", Value::int(1)).await.unwrap();
    assert_eq!(
        Vec::from_iter(events(&mut watch, 3).await.into_iter().map(|e| (e.version, e.value))),
        versions
    );
    run(&node, "del w/k");
    run(&node, "put w/k 1 --ttl 1h");
    run(&node, "ttl w/k 1s");
    assert_eq!(
        lines(&mut watch, 4).await,
        ["Delete Write :w/k", "Put Write :w/k", "Put Ttl :w/k", "Delete Expiry :w/k"]
    );
    expect_at(&node, &["txn", "put w/a 1", "put w/b 1", "put x 2"], 0, "");
    let written = events(&mut watch, 2).await;
    assert!(
        written[0].transaction.is_some() && written[0].transaction == written[1].transaction,
        "{written:?}"
    );
    let page = node.http("GET", "/metrics", &[], "").body;
    assert!(
        page.contains("kvnode_watch_events_total 9\n")
            && page.contains("kvnode_watchers{kind=\"plain\"} 1\n"),
        "{page}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_listing_resumes_after_any_batch_while_the_keys_change_and_the_shares_change() {
    let node = launch::node();
    let kv = connect(&node).await;
    run(&node, "keep-history w/ --for 1h");
    let mut written = BTreeMap::new();
    for key in (0..160).map(|n| format!("w/{n}")) {
        written.insert(key.clone(), 0_i64);
        kv.put(&key, Value::int(0)).await.unwrap();
    }
    let mut positions = vec![kv.watch_changes("w/").with_values().start().await.unwrap().position().to_vec()];
    let mut seen = BTreeMap::<String, Vec<Value>>::new();
    let mut record = |event: ChangeEvent| seen.entry(event.key).or_default().push(event.value.unwrap());
    for (round, shares) in [2, 3, 1, 4, 2].into_iter().enumerate() {
        for (key, count) in written.iter_mut().skip(round).step_by(3) {
            *count += 1;
            kv.put(key, Value::int(*count)).await.unwrap();
        }
        for (share, former) in (1..=shares).zip(std::iter::repeat(std::mem::take(&mut positions))) {
            let mut watch =
                kv.watch_changes("w/").share(share, shares).limit(3).resume(former).start().await.unwrap();
            let batch = watch.next().await.unwrap();
            assert!(batch.events.len() <= 3 && batch.is_listing, "{batch:?}");
            batch.events.into_iter().for_each(&mut record);
            positions.push(watch.position().to_vec());
        }
    }
    let incomplete = end(kv.watch_changes("w/").resume(&positions[..1]).start().await).await;
    // The second half is missing: of the tests' 16 partitions, or of the 1024 in a ring of the previous
    // release.
    let missing = if History::selected().unwrap() == Some(History::Upgraded) { 512 } else { 8 };
    assert!(incomplete.contains(&format!("no position covers partition {missing} ")), "{incomplete}");
    let none = end(kv.watch_changes("w/").resume(&positions[..0]).start().await).await;
    assert!(none.contains("no position was given"), "{none}");
    let mut watch = kv.watch_changes("w/").resume(&positions).start().await.unwrap();
    while written
        .iter()
        .any(|(key, count)| seen.get(key).and_then(|all| all.last()) != Some(&Value::int(*count)))
    {
        for event in events(&mut watch, 1).await {
            seen.entry(event.key).or_default().push(event.value.unwrap());
        }
    }
    for (key, values) in seen {
        let first = written[&key] + 1 - i64::try_from(values.len()).unwrap();
        assert_eq!(values, Vec::from_iter((first..=written[&key]).map(Value::int)), "{key}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_value_that_does_not_match_is_not_listed_and_its_write_is_a_deletion() {
    let node = launch::node();
    let kv = connect(&node).await;
    run(&node, "keep-history w/ --for 1h");
    run(&node, r#"put w/a {"n":1}"#);
    run(&node, r#"put w/b {"n":2}"#);
    let mut watch = kv.watch_changes("w/").filter(Filter::new("n == 1")).with_values().start().await.unwrap();
    assert_eq!(lines(&mut watch, 1).await, ["Put Listing :w/a"]);
    run(&node, r#"put w/a {"n":3}"#);
    let event = events(&mut watch, 1).await.remove(0);
    assert_eq!((event.action, event.cause, event.value), (ChangeAction::Delete, ChangeCause::Filter, None));
}

#[tokio::test(flavor = "multi_thread")]
async fn collections_are_followed_from_their_creation_through_gaps_restores_and_deletions() {
    let (node, folder) = (launch::node(), Folder::new("watch-collections"));
    let (kv, one) = (connect(&node).await, Value::int(1));
    run(&node, "keep-history --collections t --for 1h");
    let (old, new) = (kv.collection("t/old"), kv.collection("t/new"));
    old.put("a", &one).await.unwrap();
    let mut watch = kv.watch_changes("t/").collections().with_values().start().await.unwrap();
    assert_eq!(lines(&mut watch, 1).await, ["Put Listing t/old:a"]);
    kv.collection("other").put("a", &one).await.unwrap();
    new.put("a", &one).await.unwrap();
    new.put("b", &one).await.unwrap();
    assert_eq!(lines(&mut watch, 2).await, ["Put Write t/new:a", "Put Write t/new:b"]);
    new.delete(Span::all()).await.unwrap();
    let revision = events(&mut watch, 1).await;
    assert!(revision.len() == 2 && revision[0].version == revision[1].version, "{revision:?}");

    let position = watch.position().to_vec();
    drop(watch);
    old.put("b", &one).await.unwrap();
    old.delete(Span::prefix("a")).await.unwrap();
    old.compact(old.put("c", &one).await.unwrap()).await.unwrap();
    forget_latest_events(kv.watch_changes("t").collections()).await;
    let mut watch = kv.watch_changes("t/").collections().resume([position]).start().await.unwrap();
    assert_eq!(
        lines(&mut watch, 3).await,
        ["Clear Gap t/old:", "Put Listing t/old:b", "Put Listing t/old:c"]
    );
    folder.run_as("", &node, "backup ring.backup").ok();
    folder.run_as("", &node, "restore ring.backup --collection t/old --as t/twin").ok();
    assert_eq!(
        lines(&mut watch, 3).await,
        ["Clear Restore t/twin:", "Put Listing t/twin:b", "Put Listing t/twin:c"]
    );
    kv.delete_collection("t/old").await.unwrap();
    assert_eq!(lines(&mut watch, 1).await, ["Clear Write t/old:"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_that_has_missed_changes_names_the_cause_and_the_way_back() {
    let (node, other) = (launch::node(), launch::node());
    let kv = connect(&node).await;
    let resume = async |kv: &Client, prefix: &str, position: &[u8]| {
        end(kv.watch_changes(prefix).resume([position]).start().await).await
    };
    run(&node, "keep-history w --for 1h --max-bytes 64KiB");
    let position = kv.watch_changes("w/").start().await.unwrap().position().to_vec();
    for _ in 0..3 {
        kv.put("w/hot", Value::bytes(&[7; 40_000])).await.unwrap();
    }
    forget_latest_events(kv.watch_changes("w")).await;
    let lost = resume(&kv, "w/", &position).await;
    for part in ["KV-COL-001", "limit in bytes", "kvnode watch --every-change w/ --initial"] {
        assert!(lost.contains(part), "{lost}");
    }
    assert!(resume(&kv, "w/a", &position).await.contains("another prefix"));
    run(&other, "keep-history w --for 1h");
    assert!(resume(&connect(&other).await, "w/", &position).await.contains("another ring"));

    let open = kv.watch_changes("w/").start().await.unwrap();
    let position = open.position().to_vec();
    run(&node, "keep-history w --remove --yes");
    assert!(end(Ok(open)).await.contains("KV-HIST-"));
    run(&node, "keep-history w --for 1h");
    assert!(resume(&kv, "w/", &position).await.contains("older than the rule"));
    assert!(end(kv.watch_changes("w/").share(17, 17).start().await).await.contains("16 partitions"));
}

#[test]
fn a_script_that_resumes_from_the_last_line_gets_each_change_once() {
    let node = launch::node();
    run(&node, "keep-history w/ --for 1h");
    let watch = |flags: &[&str]| {
        let (_, out) = node.run_cli(&[&["watch", "w/", "--every-change", "-o", "json"], flags].concat());
        let lines: Vec<Json> = out.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
        let events = lines.iter().flat_map(|line| line["events"].as_array().unwrap().clone());
        let values: Vec<Json> =
            events.map(|event| json!([event["value"], event["deleted"], event["cause"]])).collect();
        (values, lines.last().unwrap()["position"].as_str().unwrap().to_owned())
    };
    let (_, position) = watch(&["--events", "0"]);
    ["put w/k a", "put w/k b", "del w/k"].into_iter().for_each(|line| drop(run(&node, line)));
    let (first, position) = watch(&["--events", "1", "--position", &position]);
    assert_eq!(first, [json!(["a", false, "write"])]);
    assert_eq!(
        watch(&["--events", "2", "--position", &position]).0,
        [json!(["b", false, "write"]), json!([null, true, "write"])]
    );
    run(&node, "keep-history --collections t/ --for 1h");
    run(&node, "put k v --collection t/a");
    assert!(run(&node, "watch --collections t/ --initial --events 1").contains("put t/a k v\n"));
    expect_at(&node, &["watch", "w/", "--share", "1/2"], 2, "--every-change");
}

#[test]
fn a_watch_without_flags_uses_a_history_that_covers_its_prefix() {
    let node = launch::node();
    let watch = |line: &str| {
        let out = node.run_cli(&format!("watch {line} -o json").split(' ').collect::<Vec<_>>()).1;
        let lines: Vec<Json> = out.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
        let events = lines.iter().flat_map(|line| line["events"].as_array().unwrap());
        let values: String = events.map(|event| event["value"].as_str().unwrap()).collect();
        (values, lines.last().unwrap()["position"].as_str().unwrap().to_owned())
    };
    let (_, before_rule) = watch("w/k --events 0");
    run(&node, "keep-history w/ --for 1h");
    let starts = ["w/k", "w/k --latest", "w"].map(|start| watch(&format!("{start} --events 0")).1);
    ["put w/k a", "put w/k b", "put w/k c"].into_iter().for_each(|line| drop(run(&node, line)));
    assert_eq!(watch(&format!("w/k --events 3 --position {}", starts[0])).0, "abc");
    for (prefix, position) in [("w/k", &before_rule), ("w/k", &starts[1]), ("w", &starts[2])] {
        assert!(watch(&format!("{prefix} --events 1 --position {position}")).0.starts_with('c'));
    }
    let listed = node.run_cli(&["watch", "w/", "--initial", "--events", "1", "-o", "json"]).1;
    assert!(listed.lines().next().unwrap().contains(r#""cause":"listing""#), "{listed}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow, but in the gate"]
async fn a_slow_consumer_gets_full_batches_and_its_lag() {
    const WRITES: usize = 60;
    let node = launch::node();
    let kv = connect(&node).await;
    run(&node, "keep-history w/ --for 1h");
    let mut watch = kv.watch_changes("w/").limit(10).start().await.unwrap();
    let mut written = Vec::new();
    for _ in 0..WRITES {
        written.push(kv.put("w/k", Value::int(1)).await.unwrap());
        sleep(Duration::from_millis(10)).await;
    }
    sleep(Duration::from_secs(2)).await;
    let (mut got, mut batches) = (Vec::new(), 0);
    while got.len() < WRITES {
        let batch = watch.next().await.unwrap();
        got.extend(batch.events.iter().map(|event| event.version));
        // The last batch may end with a later, empty response.
        assert!(batch.lag >= Duration::from_secs(1) || got.len() == WRITES, "{batch:?}");
        assert!(batch.events.len() <= 10);
        batches += 1;
    }
    assert!(got == written && batches < WRITES / 3, "{batches} batches");

    let mut resumed = kv.watch_changes("w/").resume([watch.position()]).start().await.unwrap();
    let version = kv.put("w/k", Value::int(2)).await.unwrap();
    assert_eq!(events(&mut resumed, 1).await[0].version, version);
    launch::eventually("it has caught up", async || watch.next().await.unwrap().lag.is_zero()).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow, but in the gate"]
async fn a_watch_misses_and_repeats_nothing_when_its_node_is_killed() {
    const WRITES: i64 = 200;
    let [first, second, third] = ring_with_leader_first();
    run(&first, "keep-history w/ --for 1h");
    let kv = Client::connect([&first, &second, &third].map(Node::endpoint)).await.unwrap();
    let mut watches = Vec::new();
    for nodes in [[&first, &second], [&third, &first]] {
        let client =
            Client::builder(nodes.map(Node::endpoint)).route_to_leader(false).connect().await.unwrap();
        watches.push(client.watch_changes("w/").start().await.unwrap());
    }
    let mut first = Some(first);
    for n in 0..WRITES {
        drop(first.take_if(|_| n == WRITES / 2));
        let add = [client::Operation::add_on_number(&format!("w/{}", n % 10), &Value::int(1))];
        launch::eventually("a commit succeeds", async || kv.commit(&add).await.is_ok()).await;
    }
    let counts: Vec<Value> = (1..=WRITES / 10).map(Value::int).collect();
    for watch in &mut watches {
        let mut seen = BTreeMap::<String, Vec<Value>>::new();
        for event in events(watch, WRITES.try_into().unwrap()).await {
            seen.entry(event.key).or_default().extend(event.value);
        }
        assert!(seen.len() == 10 && seen.values().all(|values| *values == counts), "{seen:?}");
    }
}
