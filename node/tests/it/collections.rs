//! Collections end to end: the Rust client and the command line against real processes, some of which
//! are killed.
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use crate::common::launch::{self, Requests, kvnode, wait};
use crate::routing::ring_with_leader_first;
use client::{Client, Compare, Edit, Error, Range, Span, Value};
use harness::process::Node;
use std::process::{Child, Stdio};
use std::time::Duration;

async fn client(nodes: &[Node]) -> Client {
    let endpoints = nodes.iter().map(Node::endpoint);
    Client::builder(endpoints).route_to_leader(false).connect().await.unwrap()
}

fn code(e: &Error) -> &str {
    e.detail().map_or("", |d| &d.code)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_watch_fails_over_and_delivers_each_revision_once() {
    let mut nodes = Vec::from(ring_with_leader_first());
    let (watcher, writer) = (client(&nodes).await, client(&nodes[1..]).await);
    let all = watcher.collection("jobs");
    let mut watch = all.watch(Span::prefix("a/"), None).await.unwrap();
    let names: Vec<String> = (0..20).map(|n| format!("led-here-or-there-{n:02}")).collect();
    for name in &names {
        writer.collection(name).put("k", &Value::int(1)).await.unwrap();
    }
    let (listed, is_complete) = watcher.collections().await.unwrap();
    assert_eq!(listed.into_iter().map(|c| c.name).collect::<Vec<_>>(), names);
    assert!(is_complete);
    let jobs = writer.collection("jobs");
    let writing = tokio::spawn(async move {
        let mut revisions = Vec::new();
        for n in 0..300 {
            let (a, b) = (format!("a/{n}"), format!("a/{n}/b"));
            let edit =
                || Edit::new().put(&a, &Value::int(n)).put(&b, &Value::int(n)).put("other", &Value::int(n));
            // A write whose response was lost with the leader may have been applied, so it reaches the watch
            // too.
            while let Err(e) = jobs.edit(edit()).await {
                assert!(!matches!(e, Error::Rejected(_)), "{e}");
            }
            revisions.push(n);
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        revisions
    });
    let (mut last, mut delivered) = (0, Vec::new());
    while delivered.last() != Some(&299) {
        let revision = tokio::time::timeout(Duration::from_secs(30), watch.next()).await.unwrap().unwrap();
        assert!(revision.revision > last, "{} after {last}", revision.revision);
        last = revision.revision;
        let keys: Vec<&str> = revision.events.iter().map(|e| e.item.key.as_str()).collect();
        let n = revision.events[0].item.value.as_ref().unwrap().decode();
        let client::Data::Int(n) = n else { panic!("{n:?}") };
        let n = i64::try_from(n).unwrap();
        assert_eq!(
            keys,
            [format!("a/{n}"), format!("a/{n}/b")],
            "a revision is complete, and limited to the span"
        );
        delivered.push(n);
        if delivered.len() == 50 {
            // Kill the node that serves the watch, and leads its collection.
            nodes.remove(0).signal("KILL").unwrap();
        }
    }
    let wrote = writing.await.unwrap();
    // A write that was retried after a lost response appears twice, with two revisions.
    let history = all.range(Range::of(Span::prefix("a/")).count_only()).await.unwrap();
    assert_eq!(history.count, 600);
    delivered.dedup();
    assert_eq!(delivered, wrote);
}

#[tokio::test(flavor = "multi_thread")]
async fn ranges_edits_and_leases_work_and_invalid_ones_are_rejected() {
    let node = [launch::node()];
    let kv = client(&node).await;
    let c = kv.collection("c");
    for n in 0..5 {
        c.put(&format!("k{n}"), &Value::int(n)).await.unwrap();
    }
    let before = c.list(Span::all()).await.unwrap();
    assert_eq!(before.count, 5);
    let edit = Edit::new()
        .when(Compare::value("k1", &Value::int(1)))
        .when(Compare::absent("k9"))
        .delete(Span::from_to("k0", "k2"))
        .put("k2", &Value::string("new"))
        .otherwise(Edit::new().read(Range::of(Span::key("k1"))));
    let done = c.edit(edit.clone()).await.unwrap();
    assert!(done.succeeded && done.revision > before.revision);
    let again = c.edit(edit).await.unwrap();
    assert!(!again.succeeded && again.items().next().is_none(), "{again:?}");

    let page = c.range(Range::of(Span::prefix("k")).limit(2)).await.unwrap();
    let keys = |p: &client::Page| p.items.iter().map(|i| i.key.clone()).collect::<Vec<_>>();
    assert_eq!((keys(&page), page.is_more), (vec!["k2".to_owned(), "k3".to_owned()], true));
    let rest = c.range(Range::of(Span::prefix("k")).limit(2).after("k3").at(page.revision)).await.unwrap();
    assert_eq!((keys(&rest), rest.is_more), (vec!["k4".to_owned()], false));
    assert_eq!(c.range(Range::of(Span::all()).at(before.revision)).await.unwrap().items, before.items);

    let future = c.range(Range::of(Span::all()).at(done.revision + 100)).await.unwrap_err();
    assert_eq!(code(&future), "KV-COL-002", "{future}");
    c.compact(done.revision).await.unwrap();
    let past = c.range(Range::of(Span::all()).at(before.revision)).await.unwrap_err();
    assert_eq!(code(&past), "KV-COL-001", "{past}");
    let mut watch = c.watch(Span::all(), Some(before.revision)).await.unwrap();
    assert_eq!(code(&watch.next().await.unwrap_err()), "KV-COL-001");
    let no_lease = c.edit(Edit::new().put_with("k", &Value::int(1), 77)).await.unwrap_err();
    assert_eq!(code(&no_lease), "KV-COL-003", "{no_lease}");

    kv.put_for("brief", Value::int(1), client::Condition::Always, Duration::from_secs(1)).await.unwrap();
    assert!(kv.get("brief").await.unwrap().is_some());
    let lease = c.lease(Duration::from_secs(1)).await.unwrap();
    c.edit(Edit::new().put_with("mine", &Value::int(1), lease.id())).await.unwrap();
    tokio::time::sleep(Duration::from_millis(2500)).await;
    assert!(kv.get("brief").await.unwrap().is_none(), "it expires");
    assert!(c.get("mine").await.unwrap().is_some() && !lease.is_lost(), "it is renewed");
    lease.revoke().await.unwrap();
    assert!(c.get("mine").await.unwrap().is_none());
}

#[tokio::test(flavor = "multi_thread")]
async fn locks_are_exclusive_and_fencing_tokens_increase() {
    let node = [launch::node()];
    let (a, b) = (client(&node).await.collection("l"), client(&node).await.collection("l"));
    let ttl = Duration::from_secs(5);
    let first = a.lock("x", ttl).await.unwrap();
    let second = tokio::spawn(async move { b.lock("x", ttl).await });
    tokio::time::sleep(Duration::from_millis(500)).await;
    assert!(!second.is_finished());
    let token = first.token();
    drop(first);
    let second = second.await.unwrap().unwrap();
    assert!(second.token() > token);
    second.unlock().await.unwrap();

    let leader = a.campaign("chief", &Value::string("a"), ttl).await.unwrap();
    assert!(leader.proclaim(&Value::string("a, still")).await.unwrap());
    let seen = a.leader("chief").await.unwrap().unwrap();
    assert_eq!(seen.value, Some(Value::string("a, still")));
    leader.resign().await.unwrap();
    assert_eq!(a.leader("chief").await.unwrap(), None);
}

/// A background command. Dropping it kills the process.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn start(node: &Node, args: &[&str]) -> Running {
    let mut command = kvnode();
    command.args(args).env("KVNODE_ENDPOINT", node.ip().to_string()).env("PATH", "/usr/bin:/bin");
    Running(command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap())
}

#[test]
fn killing_a_lock_holder_releases_the_lock_and_stops_its_command() {
    let node = launch::node();
    let file = std::env::temp_dir().join(format!("kvnode-lock-{}", std::process::id()));
    let script = format!("echo $$ > {0}.new; mv {0}.new {0}; exec sleep 60", file.display());
    let mut holder = start(&node, &["lock", "job", "--ttl", "2s", "--", "sh", "-c", &script]);
    wait("the command runs", || file.exists());
    let pid = std::fs::read_to_string(&file).unwrap();
    std::fs::remove_file(&file).unwrap();
    let process = format!("/proc/{}/stat", pid.trim());
    // A zombie does not count as running.
    let runs = || std::fs::read_to_string(&process).is_ok_and(|s| !s.contains(") Z "));
    assert!(runs());
    holder.0.kill().unwrap();
    holder.0.wait().unwrap();
    wait("the command ends with its guard", || !runs());
    let next = node.run_cli(&["lock", "job", "--", "/bin/sh", "-c", "test $LOCK_TOKEN -gt 0 && exit 7"]);
    assert_eq!(next.0, Some(7), "its exit code is passed on");
}

#[test]
#[ignore = "slow"]
fn a_command_ends_when_its_lock_is_lost() {
    let node = launch::node();
    let file = std::env::temp_dir().join(format!("kvnode-lost-lock-{}", std::process::id()));
    let script = format!("touch {}; exec sleep 60", file.display());
    let mut holder =
        start(&node, &["lock", "job", "--ttl", "3s", "--timeout", "1s", "--", "sh", "-c", &script]);
    // The lock's key exists slightly before the holder learns that it has the lock.
    wait("the command runs", || std::fs::remove_file(&file).is_ok());
    drop(node);
    wait("it ends", || holder.0.try_wait().unwrap().is_some());
    assert_eq!(holder.0.wait().unwrap().code(), Some(4));
}

#[test]
fn the_command_line_lists_watches_and_writes_with_a_ttl() {
    let node = launch::node();
    let on = |args: &[&str]| {
        let (code, out) = node.run_cli(&[args, &["--collection", "c"]].concat());
        assert_eq!(code, Some(0), "{args:?}");
        out
    };
    let [first, ..] = ["a/1", "a/2", "b"].map(|key| on(&["put", key, "v", "-o", "json"]));
    let first = first.parse::<serde_json::Value>().unwrap()["version"].to_string();
    assert_eq!(on(&["ls", "a/"]), "a/1\na/2\n");
    assert_eq!(node.run_cli(&["ls"]), (Some(0), "c\n".to_owned()));
    assert_eq!(on(&["ls", "--values", "--limit", "1"]), "a/1\tv\n");
    assert_eq!(on(&["get", "b"]), "v\n");
    assert_eq!(node.run_cli(&["get", "b"]).0, Some(3), "it differs from the plain key of the same name");
    assert_eq!(node.run_cli(&["put", "b", "w", "--collection", "c", "--if-absent"]).0, Some(4));
    on(&["del", "b"]);
    let delivered = on(&["watch", "--from", &first, "--revisions", "4"]);
    assert_eq!(delivered, "put a/1 v\nput a/2 v\nput b v\ndel b\n");
    on(&["put", "brief", "v", "--ttl", "1s"]);
    assert_eq!(on(&["ls", "brief"]), "brief\n");
    wait("it expires", || on(&["ls", "brief"]).is_empty());
}

#[test]
#[ignore = "slow"]
fn a_service_is_found_while_it_is_healthy_and_its_owner_runs() {
    let node = launch::node();
    // The node itself serves as the health endpoint: the path selects success or failure.
    let page = |path: &str| format!("http://{}:8000{path}", node.ip());
    let healthy =
        start(&node, &["register", "web", "10.9.8.7:80", "--health", &page("/livez"), "--ttl", "2s"]);
    let _ill = start(&node, &["register", "web", "10.9.8.8:80", "--health", &page("/nothing")]);
    wait("it is found", || node.run_cli(&["services", "web"]).1 == "web 10.9.8.7:80\n");
    drop(healthy);
    wait("it is deregistered when its owner dies", || node.run_cli(&["services", "web"]).0 == Some(3));
    let _run = start(&node, &["register", "job", "10.9.8.7:81", "--", "sleep", "2"]);
    wait("it is found while its command runs", || node.run_cli(&["services"]).1 == "job 10.9.8.7:81\n");
    wait("it is deregistered when its command exits", || node.run_cli(&["services"]).1.is_empty());
}
