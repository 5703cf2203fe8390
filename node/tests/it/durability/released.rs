//! Starts the data directories that earlier releases have written. `data/released/README.md` describes them.

use super::process::Process;
use crate::common::folder::Folder;
use crate::common::launch::{Requests, wait, wait_for};
use harness::address::addresses;
use harness::release::FEATURE_LEVEL;
use messages::compat::Level;
use messages::storage::WalRecord;
use paxos::{EntryPayload, Index};
use ring::PartitionId;
use serde_json::{Value as Json, json};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use storage::{DataDir, Found, OsDisk};
use store::{Action, Command};

/// What each pair of accounts holds together.
const BALANCE: i64 = 1000;

/// The stored log entries of a node's partitions.
type Logs = BTreeMap<PartitionId, BTreeMap<Index, EntryPayload<Command>>>;

fn read_logs(folder: &Folder, dir: &str) -> Logs {
    let dir = DataDir::open_read_only(Arc::new(OsDisk::default()), &folder.path(dir)).unwrap();
    let mut logs = Logs::new();
    let scanned = dir.scan(|found| {
        let Found::Batch { batch, .. } = found else { panic!("the directory is damaged") };
        for record in batch.records {
            if let WalRecord::Log { partition, update } | WalRecord::Checkpoint { partition, update, .. } =
                record
            {
                let log = logs.entry(partition).or_default();
                log.retain(|index, _| *index <= update.after);
                log.extend(
                    (update.after + 1..).zip(update.entries.iter().map(|(_, entry)| entry.command.clone())),
                );
            }
        }
    });
    scanned.unwrap();
    logs
}

/// Whether a transaction has asked for locks in this log, and has not been finished there.
fn has_unfinished_transaction(log: &BTreeMap<Index, EntryPayload<Command>>) -> bool {
    let mut unfinished = BTreeSet::new();
    for entry in log.values() {
        let EntryPayload::Apply(command) = entry else { continue };
        if let Command::Execute { action: Action::Lock { tx, .. } | Action::Prepare { tx, .. }, .. } = command
        {
            unfinished.insert(*tx);
        } else if let Command::FinishTx { tx, .. } = command {
            unfinished.remove(tx);
        }
    }
    !unfinished.is_empty()
}

/// Checks that the ring was killed with locks, and with entries that the second node lacks.
fn assert_killed_at_work(folder: &Folder) {
    let [first, second, third] = ["data-0", "data-1", "data-2"].map(|dir| read_logs(folder, dir));
    let end = |logs: &Logs, partition| logs.get(partition)?.keys().next_back().copied();
    assert!(second.values().any(has_unfinished_transaction), "no lock is held");
    assert!(first.keys().any(|p| end(&first, p) > end(&second, p)), "the first node has no undecided entry");
    let is_only_at_third = |p| end(&third, p) > end(&first, p).max(end(&second, p));
    assert!(third.keys().any(is_only_at_third), "the third node has no entry of its own");
}

fn json_of(node: &Process<'_>, args: &[&str]) -> Json {
    serde_json::from_str(&node.ok(&[args, &["-o", "json"]].concat())).unwrap()
}

/// The plain keys with their values.
fn plain_keys(node: &Process<'_>) -> BTreeMap<String, String> {
    let pair =
        |line: &str| line.split_once(char::is_whitespace).map(|(key, value)| (key.into(), value.into()));
    node.ok(&["ls", "", "--values"]).lines().map(|line| pair(line).unwrap()).collect()
}

/// Writes every account without changing it, which needs all their locks.
fn write_all_accounts(node: &Process<'_>, clients: usize) {
    let accounts = (0..clients).flat_map(|client| [format!("from/{client}"), format!("to/{client}")]);
    let steps = accounts
        .chain(["rate".to_owned()])
        .flat_map(|key| [format!("incr {key} 1"), format!("incr {key} -1")]);
    let steps: Vec<String> = steps.collect();
    node.ok(&Vec::from_iter(["txn"].into_iter().chain(steps.iter().map(String::as_str))));
}

fn assert_transfers_are_whole(keys: &BTreeMap<String, String>, acknowledged: &[i64]) {
    for (client, &count) in acknowledged.iter().enumerate() {
        let [from, to] = ["from", "to"].map(|side| keys[&format!("{side}/{client}")].parse::<i64>().unwrap());
        // The outcome of each client's last transfer is unknown.
        assert!(from + to == BALANCE && (count..=count + 1).contains(&to), "{client} made {count}: {keys:?}");
    }
}

fn assert_leases_and_ttls_run(node: &Process<'_>) {
    for (number, key_in_base64) in [(1, "bGVhc2VkLzE="), (2, "bGVhc2VkLzI=")] {
        let request = json!({ "ID": number, "keys": true }).to_string();
        let lease: Json = wait_for("the lease is read", || {
            let response = node.node.http("POST", "/v3/lease/timetolive", &[], &request);
            if response.status == 200 { Ok(response.body.parse().unwrap()) } else { Err(response.body) }
        });
        assert_eq!((&lease["grantedTTL"], &lease["keys"]), (&json!("3600"), &json!([key_in_base64])));
        let expiring = json_of(node, &["get", &format!("expiring/{number}")]);
        assert!(expiring["ttl_milliseconds"].as_u64().is_some_and(|ttl_ms| ttl_ms > 3_000_000), "{expiring}");
    }
}

/// The number of transfers that each client had seen committed.
fn acknowledged(folder: &Folder) -> Vec<i64> {
    serde_json::from_slice(&std::fs::read(folder.path("acknowledged.json")).unwrap()).unwrap()
}

fn assert_replicas_are_equal(nodes: &[Process<'_>]) {
    let report = json_of(&nodes[0], &["verify"]);
    assert_eq!(report["equal"], report["partitions"], "{report}");
    // A comparison in the background may already have repaired a replica.
    for node in nodes {
        assert!(!node.log().contains("a replica differs"), "{}", node.log());
    }
}

fn serve_and_upgrade(version: &str) {
    let (folder, ips) = (Folder::new("released"), addresses::<3>());
    folder.unpack(version);
    let acknowledged = acknowledged(&folder);
    assert_killed_at_work(&folder);

    let start = |index: usize| Process::spawn(&folder, &format!("data-{index}"), ips[index], &ips, &[]);
    let [first, second] = [0, 1].map(start);
    write_all_accounts(&second, acknowledged.len());
    let keys = plain_keys(&first);
    assert_transfers_are_whole(&keys, &acknowledged);
    assert_leases_and_ttls_run(&second);
    let (code, refusal) = first.cli(&["upgrade", "finish"]);
    assert!(code != Some(0) && refusal.contains("KV-NODE-011"), "{refusal}");

    let third = start(2);
    third.wait_fully_replicated();
    wait("the third node has the level", || third.feature_level() == Level::OLDEST.number());
    assert_eq!(json_of(&first, &["upgrade", "finish"])["feature_level"], FEATURE_LEVEL);
    write_all_accounts(&third, acknowledged.len());
    assert_eq!(plain_keys(&third), keys, "the entries that only the third node had are discarded");
    assert_leases_and_ttls_run(&third);
    assert_replicas_are_equal(&[third, first, second]);
}

/// `writers` are the releases that have run the ring of five.
fn serve_scattered(archive: &str, writers: &[&str]) {
    let (folder, ips) = (Folder::new("scattered"), addresses::<5>());
    folder.unpack(archive);
    let nodes = [0, 1, 2, 3, 4].map(|i| Process::spawn(&folder, &format!("data-{i}"), ips[i], &ips, &[]));
    let wait_whole = |node: &Process<'_>| {
        let status = node.wait_status("the ring is whole", |s| {
            s["tolerated_failures"] == 1 && s["durability"]["absent"].as_array().is_some_and(Vec::is_empty)
        });
        assert_eq!(status["placement"], "scattered", "{status}");
        node.wait_ready();
    };
    nodes.iter().for_each(wait_whole);
    let (acknowledged, keys) = (acknowledged(&folder), plain_keys(&nodes[4]));
    assert_transfers_are_whole(&keys, &acknowledged);
    for (writer, number) in writers.iter().flat_map(|writer| (0..20).map(move |number| (writer, number))) {
        assert_eq!(keys.get(&format!("{writer}/{number}")), Some(&number.to_string()), "{keys:?}");
    }
    assert_leases_and_ttls_run(&nodes[3]);
    assert_replicas_are_equal(&nodes);
    for node in &nodes {
        let metrics = node.page("/metrics");
        for line in ["kvnode_partitions_misplaced 0", "kvnode_snapshots_received_total 0"] {
            assert!(metrics.lines().any(|found| found == line), "replicas move: no {line}\n{}", node.log());
        }
    }

    assert_eq!(json_of(&nodes[0], &["upgrade", "finish"])["feature_level"], FEATURE_LEVEL);
    write_all_accounts(&nodes[1], acknowledged.len());
    nodes.iter().for_each(wait_whole);
    assert_eq!(plain_keys(&nodes[2]), keys);
}

#[test]
#[ignore = "slow, but in the gate"]
fn a_scattered_ring_of_0_6_with_five_nodes_keeps_its_replicas_where_they_are() {
    serve_scattered("scattered/0.5-0.6", &["0.6"]);
}

#[test]
#[ignore = "slow, but in the gate"]
fn a_ring_that_four_releases_have_written_keeps_its_replicas_where_they_are() {
    serve_scattered("scattered/0.5-0.8", &["0.6", "0.7", "0.8"]);
}

#[test]
#[ignore = "slow, but in the gate"]
fn a_killed_ring_of_0_9_serves_without_one_member_and_finishes_its_upgrade() {
    serve_and_upgrade("0.9");
}

#[test]
#[ignore = "slow, but in the gate"]
fn a_killed_ring_of_0_8_serves_without_one_member_and_finishes_its_upgrade() {
    serve_and_upgrade("0.8");
}

#[test]
#[ignore = "slow, but in the gate"]
fn a_killed_ring_of_0_7_serves_without_one_member_and_finishes_its_upgrade() {
    serve_and_upgrade("0.7");
}

#[test]
#[ignore = "slow, but in the gate"]
fn a_killed_ring_of_0_6_serves_without_one_member_and_finishes_its_upgrade() {
    serve_and_upgrade("0.6");
}

#[test]
#[ignore = "slow, but in the gate"]
fn a_killed_ring_of_0_5_serves_without_one_member_and_finishes_its_upgrade() {
    serve_and_upgrade("0.5");
}

#[test]
#[ignore = "slow, but in the gate"]
fn a_killed_ring_of_0_4_serves_without_one_member_and_finishes_its_upgrade() {
    serve_and_upgrade("0.4");
}

#[test]
#[ignore = "slow, but in the gate"]
fn a_killed_ring_of_0_3_serves_without_one_member_and_finishes_its_upgrade() {
    serve_and_upgrade("0.3");
}
