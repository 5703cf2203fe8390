//! `--standby-of`, `kvnode promote` and `kvnode demote`, with directories.

mod chain_links;
mod demotions;
mod faults;
mod lines;
mod swaps;

use crate::common::folder::Folder;
use crate::common::launch::{self, Requests, wait, wait_for};
use crate::common::rooted::ROOT_TOKEN;
use client::{Client, Condition, Guard, Operation, Span, Start, Value};
use harness::address::{address, addresses};
use harness::poll::ensure;
use harness::process::Node;
use harness::ring::builder::Builder;
use serde_json::Value as Json;
use std::collections::BTreeSet;
use std::fs;
use std::net::Ipv4Addr;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use store::backup::BackupEntry;

const SOURCE_FLAGS: [&str; 4] = ["--backup-to", "saved", "--backup-every", "1s"];
const NOT_A_STANDBY: &str = "was not created as a standby";
const HOUR: Duration = Duration::from_hours(1);

fn now_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis().try_into().unwrap()
}

async fn connect(node: &Node) -> Client {
    Client::builder([node.endpoint()]).token(ROOT_TOKEN).deadline(launch::TIMEOUT).connect().await.unwrap()
}

/// A folder with the empty destination `saved`.
struct Sites(Folder);

impl Sites {
    fn new() -> Sites {
        let folder = Folder::new("standby");
        fs::create_dir(folder.path("saved")).unwrap();
        Sites(folder)
    }

    fn create(&self, destinations: &[&str]) {
        destinations.iter().for_each(|name| fs::create_dir(self.0.path(name)).unwrap());
    }

    fn source(&self) -> Node {
        let [source] = self.0.rooted_ring(&SOURCE_FLAGS);
        source
    }

    fn standby_nodes(&self, ips: &[Ipv4Addr], destination: &str) -> Builder {
        let nodes = self.0.rooted_nodes(ips).history(None);
        nodes.flags(&["--standby-of", destination, "--log", "info,service::backup::standby=debug"])
    }

    fn standby(&self, destination: &str) -> Node {
        self.standby_nodes(&[address()], destination).start_node().unwrap()
    }

    fn run(&self, node: &Node, lines: &[&str]) {
        lines.iter().for_each(|line| _ = self.0.root(node, line).ok());
    }

    fn status(&self, node: &Node) -> Json {
        serde_json::from_str(&self.0.root(node, "status -o json").out).unwrap_or_default()
    }

    /// Waits until the standby's status satisfies a condition, and returns it.
    #[track_caller]
    fn wait_status(&self, node: &Node, what: &str, condition: impl Fn(&Json) -> bool) -> Json {
        wait_for(what, || {
            std::thread::sleep(Duration::from_millis(100));
            let status = self.status(node);
            ensure(condition(&status), || {
                format!("{} {}\n{}", status["standby"], status["findings"], node.log())
            })?;
            Ok(status)
        })
    }

    #[track_caller]
    fn wait_point(&self, node: &Node) -> Json {
        self.wait_status(node, "the standby has a point", |status| status["standby"]["lag_ms"].is_u64())
    }

    /// Waits until the standby says that it has all writes before this call.
    #[track_caller]
    fn wait_current(&self, node: &Node) -> Json {
        let since_ms = now_ms();
        wait_for("the standby has the last writes", || {
            std::thread::sleep(Duration::from_millis(100));
            let (elapsed_ms, status) = (now_ms() - since_ms, self.status(node));
            let is_current = status["standby"]["lag_ms"].as_u64().is_some_and(|lag_ms| lag_ms < elapsed_ms);
            ensure(is_current, || format!("{}\n{}", status["standby"], node.log())).map(|()| status)
        })
    }

    /// Promotes the standby, and returns the name of its point.
    #[track_caller]
    fn promote(&self, node: &Node) -> String {
        let promoted: Json = serde_json::from_str(&self.0.root(node, "promote --yes -o json").ok()).unwrap();
        promoted["point"].as_str().unwrap().to_owned()
    }

    /// All entries with their versions, and the users, roles, indexes and rules. Of a TTL, it has only
    /// whether there is one.
    fn content(&self, node: &Node) -> BTreeSet<String> {
        wait_for("the ring is saved", || {
            _ = fs::remove_file(self.0.path("content.backup"));
            let ran = self.0.root(node, "backup content.backup");
            ensure(ran.code == Some(0), || format!("{ran:?}\n{}", node.log()))
        });
        let mut file = fs::File::open(self.0.path("content.backup")).unwrap();
        let mut reader = backup::Reader::open(&mut file, "").unwrap();
        let records =
            backup::ring_records::decode(reader.header().unwrap().ring_records.clone()).map(Result::unwrap);
        let prefixes = ["auth/user/", "auth/role/", "index/", "history/"];
        let records =
            records.filter(|record| prefixes.iter().any(|prefix| record.key.starts_with(prefix.as_bytes())));
        let mut content: BTreeSet<String> = records.map(|record| format!("{record:?}")).collect();
        while let Some(block) = reader.next_block().unwrap() {
            for mut entry in block.entries().unwrap() {
                if let BackupEntry::Key { ttl_ms: Some(ttl_ms), .. } = &mut entry {
                    *ttl_ms = 0;
                } else if let BackupEntry::Lease { lease, ttl_s, .. } = &mut entry
                    && lease.is_for_ttl()
                {
                    *ttl_s = 0;
                }
                content.insert(format!("{entry:?}"));
            }
        }
        content
    }

    /// Demands that a ring holds exactly what a restore of this point gives.
    #[track_caller]
    fn assert_equals_point(&self, node: &Node, point: &str) {
        let [restored] = self.0.rooted_ring(&[]);
        self.run(&restored, &[&format!("restore saved --at {point} --with-users")]);
        assert_same(&self.content(node), &self.content(&restored));
    }
}

#[track_caller]
fn assert_same(found: &BTreeSet<String>, expected: &BTreeSet<String>) {
    let (extra, lacking): (Vec<_>, Vec<_>) =
        (found.difference(expected).take(5).collect(), expected.difference(found).take(5).collect());
    assert!(extra.is_empty() && lacking.is_empty(), "it has {extra:#?}, and lacks {lacking:#?}");
    assert!(!expected.is_empty());
}

fn metric(node: &Node, name: &str) -> f64 {
    let token = format!("Bearer {ROOT_TOKEN}");
    let page = node.http("GET", "/metrics", &[("authorization", &token)], "").body;
    page.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')).unwrap().parse().unwrap()
}

#[test]
#[ignore = "slow, but in the gate"]
fn a_standby_of_another_size_equals_its_source_and_is_promoted_without_it() {
    let sites = Sites::new();
    let (folder, source) = (&sites.0, sites.source());
    let nodes = sites.standby_nodes(&addresses::<3>(), "saved").spawn_nodes().unwrap();
    let standby = &nodes[1];
    sites.wait_status(standby, "the empty destination is named", |s| {
        s["findings"].to_string().contains("no backup was found")
    });
    folder.root(standby, "promote --yes").fails(4, "no whole point");

    sites.run(
        &source,
        &["put changed old", "put deleted old", "put expiring v --ttl 1h", "put k old --collection jobs"],
    );
    sites.run(
        &source,
        &["put k v --collection gone", "collection quota jobs 1MiB", "collection quota gone --keys 5"],
    );
    sites.run(
        &source,
        &["index add city --prefix user/", "keep-history old/ --for 1h", "user role set reader --read ''"],
    );
    let former = folder.root(&source, "user add former --role reader").ok();
    sites.wait_current(standby);
    sites.run(
        &source,
        &["put changed new", "del deleted", "put k new --collection jobs", "collection delete gone --yes"],
    );
    sites.run(
        &source,
        &[
            "collection quota jobs --keys 7",
            "index remove city --prefix user/",
            "index add age name --prefix user/",
        ],
    );
    sites.run(
        &source,
        &["user remove former", "keep-history old/ --remove --yes", "keep-history doc/ --for 1h"],
    );
    let token = folder.root(&source, "user add shop --role reader").ok();
    folder.wait_healthy(ROOT_TOKEN, &nodes);
    let status = sites.wait_current(standby);
    assert_eq!(
        (&status["standby"]["problem"], &status["findings"]),
        (&Json::from(""), &Json::Array(Vec::new())),
        "{status}"
    );
    assert!(metric(standby, "kvnode_standby") > 0.5 && metric(standby, "kvnode_standby_lag_seconds") < 30.0);
    for line in ["get changed --timeout 1s", "put k v --collection jobs --timeout 1s"] {
        let refused = folder.root(standby, line);
        assert!(!refused.err.contains("restore") && refused.err.contains("the source"), "{refused:?}");
        refused.fails(5, "kvnode promote");
    }
    for line in ["open", "restore saved", "user add local", "index add local", "keep-history local/ --for 1h"]
    {
        folder.root(standby, line).fails(4, "KV-BAK-017");
    }

    let expected = sites.content(&source);
    source.kill().unwrap();
    fs::remove_dir_all(folder.path("saved")).unwrap();
    let unconfirmed = folder.root(standby, "promote");
    assert!(unconfirmed.code != Some(0) && unconfirmed.err.contains("last sign of life"), "{unconfirmed:?}");
    let promoted = folder.root(standby, "promote --yes");
    assert!(promoted.code == Some(0) && promoted.err.contains("may have a newer point"), "{promoted:?}");
    assert_same(&sites.content(standby), &expected);
    wait("the users are in force", || folder.run_as(&token, standby, "get changed").out == "new");
    assert_ne!(folder.run_as(&former, standby, "get changed").code, Some(0));
    sites.run(&nodes[0], &["put after promotion"]);
    assert!(folder.root(&nodes[0], "promote --yes").ok().contains("nothing was changed"));
    assert!(sites.status(standby)["standby"].is_null() && metric(standby, "kvnode_standby") < 0.5);
}

#[test]
#[ignore = "slow, but in the gate"]
fn an_old_site_with_a_new_standby_of_serves_only_if_that_shows_no_other_ring() {
    let sites = Sites::new();
    sites.create(&["next", "foreign"]);
    let (first, second) = (address(), address());
    let spawn = |ip: Ipv4Addr, flags: &[&str]| {
        let nodes = sites.0.rooted_nodes(&[ip]).history(None);
        nodes.flags(&["--data-dir", &ip.to_string()]).flags(flags).spawn_node(0).unwrap()
    };
    let old_site = |other: &str| spawn(first, &[&SOURCE_FLAGS[..], &["--standby-of", other]].concat());
    let assert_closed = |node: Node, finding: &str| {
        sites.wait_problem(&node, &[finding]);
        sites.0.root(&node, "get k --timeout 1s").fails(5, "closed to clients");
        node.kill().unwrap();
    };
    let old = launch::ready(spawn(first, &SOURCE_FLAGS));
    wait("the source serves", || sites.0.root(&old, "put k v").code == Some(0));
    sites.run(&old, &["backup --now"]);
    let [foreign] = sites.0.rooted_ring(&["--backup-to", "foreign"]);
    sites.run(&foreign, &["put other ring", "backup --now"]);
    old.kill().unwrap();
    assert_closed(old_site("missing"), "cannot list missing");
    assert_closed(old_site("foreign"), "not known to be of this ring's line");

    // Once a value has fitted, the loss of that destination does not keep the ring closed.
    let old = launch::ready(old_site("next"));
    wait("the value is recorded", || sites.0.path(&format!("{first}/secured-standby")).exists());
    sites.0.wait_healthy(ROOT_TOKEN, core::slice::from_ref(&old));
    old.kill().unwrap();
    fs::remove_dir(sites.0.path("next")).unwrap();
    let old = launch::ready(old_site("next"));
    assert_eq!(sites.0.root(&old, "get k").ok(), "v");

    // A standby may get another destination.
    let waiting = launch::ready(spawn(second, &["--standby-of", "saved"]));
    sites.wait_current(&waiting);
    waiting.kill().unwrap();
    sites.create(&["next"]);
    let moved = sites.0.path("saved").display().to_string();
    let promoted = launch::ready(spawn(second, &["--standby-of", &moved, "--backup-to", "next"]));
    sites.wait_current(&promoted);
    old.kill().unwrap();
    sites.promote(&promoted);
    assert_closed(old_site("next"), "replaces it");
}

#[test]
#[ignore = "slow, but in the gate"]
fn a_node_for_a_standby_that_has_joined_an_ordinary_ring_reports_that() {
    let sites = Sites::new();
    let source = sites.source();
    sites.run(&source, &["put k v"]);
    let node = launch::ready(sites.standby_nodes(&[address()], "saved").join(&[source.ip()]).unwrap());
    sites.wait_status(&node, "a finding says so", |s| s["findings"].to_string().contains(NOT_A_STANDBY));
    node.wait_log(NOT_A_STANDBY, launch::TIMEOUT).unwrap();
}

#[test]
fn a_ring_that_is_no_standby_is_not_promoted() {
    let sites = Sites::new();
    let [node] = sites.0.rooted_ring(&[]);
    sites.0.root(&node, "promote --yes").fails(4, "it is not a standby");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow, but in the gate"]
async fn a_lock_holder_a_version_and_a_watch_position_from_the_old_site_are_refused() {
    let sites = Sites::new();
    let (source, standby) = (sites.source(), sites.standby("saved"));
    let (old, one) = (connect(&source).await, Value::int(1));
    sites.run(&source, &["keep-history doc/ --for 1h", "put short v --ttl 8s", "put long v --ttl 1h"]);
    let lock = old.collection("locks").lock("job", HOUR).await.unwrap();
    let lease = lock.lease().id();
    let saved_version = old.put("doc/1", one.clone()).await.unwrap();
    let revision = old.collection("jobs").put("k", &one).await.unwrap();
    let of_keys = old.watch_keys("doc/", None, Start::Now).await.unwrap().position().to_vec();
    let of_changes = old.watch_changes("doc/").start().await.unwrap().position().to_vec();
    sites.wait_current(&standby);

    // The old site goes on after the promotion, because it has no --standby-of.
    sites.promote(&standby);
    let lost_version = old.put("doc/1", Value::int(2)).await.unwrap();
    let lost_revision = old.collection("jobs").put("k", &Value::int(2)).await.unwrap();
    let new = connect(&standby).await;

    assert_eq!(new.get("doc/1").await.unwrap().unwrap().version, saved_version);
    assert!(new.put_if("doc/1", one.clone(), Condition::Version(lost_version)).await.is_err());
    assert!(new.put("doc/1", one.clone()).await.unwrap() > lost_version);

    let write = [Operation::put("fenced", &one, Condition::Always)];
    old.holding(&lock).commit(&write).await.unwrap();
    let key = format!("job/{lease:x}");
    for (guard, code) in [
        (Guard::lock("locks", &key, lock.token()), "KV-CON-002"),
        (Guard::lease("locks", lease), "KV-COL-003"),
    ] {
        let error = new.holding(guard).commit(&write).await.unwrap_err();
        assert_eq!(error.detail().unwrap().code, code, "{error}");
    }
    assert_eq!(new.get("fenced").await.unwrap(), None);
    let locks = new.collection("locks");
    assert!(locks.get(&key).await.unwrap().is_some(), "the lock stays taken until its lease ends");
    locks.delete(Span::all()).await.unwrap();
    assert!(locks.lock("job", HOUR).await.unwrap().token() > lost_revision.max(lock.token()));

    let of_keys = async { new.watch_keys("doc/", None, Start::Position(of_keys)).await?.next().await };
    let error = tokio::time::timeout(launch::TIMEOUT, of_keys).await.unwrap().unwrap_err();
    assert_eq!(error.detail().unwrap().code, "KV-COL-001", "{error}");
    let error = new.watch_changes("doc/").resume([of_changes]).start().await.map(drop).unwrap_err();
    assert!(error.detail().unwrap().cause.contains("another ring"), "{error:?}");
    for from in [revision, lost_revision] {
        let ran = sites.0.root(&standby, &format!("watch --collection jobs --from {from} --revisions 1"));
        assert!(ran.code == Some(4) && ran.err.contains("compacted"), "{ran:?}");
    }
    wait("a key expires at its time", || sites.0.root(&standby, "get short").code == Some(3));
    sites.run(&standby, &["get long"]);
}

#[test]
#[ignore = "slow, but in the gate"]
fn a_key_of_a_collection_that_expires_after_the_loss_of_the_source_is_gone_after_the_promotion() {
    let sites = Sites::new();
    let (source, standby) = (sites.source(), sites.standby("saved"));
    sites.run(&source, &["put long 1 --ttl 1h --collection c"]);
    sites.wait_current(&standby);
    sites.run(&source, &["put brief 1 --ttl 6s --collection c"]);
    let written = std::time::Instant::now();
    sites.wait_current(&standby);
    drop(source);
    std::thread::sleep(Duration::from_secs(7).saturating_sub(written.elapsed()));
    sites.promote(&standby);
    assert_eq!(sites.0.root(&standby, "ls --collection c").ok(), "long");
    let exported: Json = sites.0.root(&standby, "export --collection c").out.parse().unwrap();
    assert!(exported["ttl_ms"].as_u64().is_some_and(|ms| (3_000_000..3_595_000).contains(&ms)), "{exported}");
}
