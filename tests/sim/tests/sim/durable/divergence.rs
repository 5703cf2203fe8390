//! A replica that was corrupted in memory is repaired from a majority, or reported if there is none.

use super::support::{ALL, back_up, config, put_item, ring, segments, write_keys};
use core::time::Duration;
use dht::Config;
use messages::verify::{ComparisonState, DifferenceReport, DiskCheck, VerifyMessage, VerifyReport};
use messages::{Message, Reply, Request};
use ring::PartitionId;
use sim::hosts::Hosts;
use sim::network::NetworkConditions;
use sim::rng::{RngStream, SimRng};
use std::assert_matches;
use store::backup::BackupEntry;
use store::{Change, Condition, Key, Value};

pub(super) const ONLY: PartitionId = PartitionId(0);

pub(super) fn sliced() -> Config {
    Config { comparison_slice_bytes: 1000, ..config() }
}

/// A ring with one partition of several slices, whose first comparison has ended.
pub(super) fn filled() -> Hosts {
    let mut h = ring(Hosts::with(1, sliced()), 3);
    write_keys(&mut h, 1, "key", 40);
    h.call(1, put_item("jobs", "job"));
    assert_eq!(verify(&mut h, 1).states, [Some(ComparisonState::Equal)]);
    h
}

pub(super) fn corrupt(h: &mut Hosts, host: u16, text: &str) {
    assert_eq!(h.cluster.corrupt(h.at(host), text), [ONLY]);
}

pub(super) fn verify(h: &mut Hosts, host: u16) -> VerifyReport {
    let mut run = 0;
    for _ in 0..1000 {
        let Reply::Verified(report) = h.call(host, Request::Verify { run }) else { panic!("no report") };
        if report.states.iter().all(|state| !matches!(state, None | Some(ComparisonState::Pending)))
            && report.disks.iter().all(|disk| disk.1 != DiskCheck::Pending)
        {
            return *report;
        }
        run = report.run;
        h.advance_ms(100);
    }
    panic!("the verification does not end");
}

pub(super) fn assert_repaired(h: &mut Hosts, nodes: usize) {
    h.until("the replicas are back", |h| h.is_fully_replicated(nodes));
    h.advance_ms(2000);
    h.cluster.check_repaired().expect("all replicas are equal");
    let report = verify(h, 1);
    assert!(report.states.iter().all(|state| *state == Some(ComparisonState::Equal)), "{report:?}");
}

/// The reports that a host has kept.
pub(super) fn reports(h: &mut Hosts, host: u16) -> Vec<DifferenceReport> {
    let Reply::Differences(kept) = h.call(host, Request::Differences) else { panic!("no reports") };
    kept.into_iter().map(|kept| kept.report).collect()
}

/// Each differing item's kind and key, and whether each group has it.
fn outline(report: &DifferenceReport) -> Vec<(&str, &[u8], Vec<bool>)> {
    let present = |states: &[Option<_>]| states.iter().map(Option::is_some).collect();
    report
        .items
        .iter()
        .map(|item| (item.name.kind(), item.name.key.as_bytes(), present(&item.states)))
        .collect()
}

#[test]
fn every_node_can_show_what_a_repair_has_discarded() {
    let mut h = filled();
    let [leader, victim, _] = h.roles();
    corrupt(&mut h, victim, "item");
    // The changed key is the last of its kind, so that the keys stay in order.
    h.write(leader, "x last");
    h.advance_ms(1000);
    corrupt(&mut h, victim, "x last");
    // Writes go on, and are no difference.
    (0..20).for_each(|i| _ = h.put(leader, &format!("key {i:03}")));
    verify(&mut h, leader);
    for host in ALL {
        let [report] = &reports(&mut h, host)[..] else { panic!("host {host} has not one report") };
        let expected: [(_, &[u8], _); 3] = [
            ("key", b"x last", vec![true, false]),
            ("key", b"y last", vec![false, true]),
            ("collection_key", b"job", vec![true, true]),
        ];
        assert_eq!((outline(report), report.is_complete), (expected.into(), true));
        let values = report.items[2].states.iter().flatten().map(|state| state.value.clone());
        assert_eq!(values.collect::<Vec<_>>(), ["item", "htem"].map(|text| Some(Value::string(text))));
        let discarded = report.groups.iter().flatten().filter(|replica| replica.is_discarded);
        assert_eq!(discarded.map(|replica| replica.node.id).collect::<Vec<_>>(), [h.at(victim)]);
    }
}

#[test]
fn a_report_of_much_damage_is_bounded_and_says_so() {
    let mut h = ring(Hosts::with(1, config()), 3);
    for (i, bytes) in [20_000].into_iter().chain([5000; 20]).enumerate() {
        let value = Value::string(&format!("marker{}", "v".repeat(bytes)));
        let change = Change::Put { value, condition: Condition::Always };
        h.call(1, Request::Change { key: Key::new(format!("{i:02}").as_bytes()), change });
    }
    verify(&mut h, 1);
    corrupt(&mut h, 2, "marker");
    verify(&mut h, 1);
    let [report] = &reports(&mut h, 3)[..] else { panic!("there is not one report") };
    assert!(!report.is_complete && report.items.len() > 4 && report.wire_bytes() < 65 << 10);
    assert!(report.items[0].states.iter().flatten().all(|s| s.value.is_none() && s.value_bytes > 20_000));
    assert_repaired(&mut h, 3);
}

#[test]
fn a_replica_is_repaired_even_if_its_items_cannot_be_listed() {
    let mut h = filled();
    corrupt(&mut h, 2, "item");
    h.cluster
        .network()
        .mute_matching(|m| matches!(m, Message::Verify(m) if matches!(**m, VerifyMessage::Listed { .. })));
    assert_eq!(verify(&mut h, 1).states, [Some(ComparisonState::Equal)]);
    assert_matches!(&reports(&mut h, 1)[..], [report] if !report.is_complete && report.has_discarded());
}

#[test]
fn a_verification_finds_damage_in_a_wal_which_is_then_repaired() {
    let mut h = filled();
    let damaged = |h: &mut Hosts| {
        let disks = verify(h, 1).disks;
        assert_eq!(disks.len(), 3);
        disks
            .into_iter()
            .filter(|disk| disk.1 != DiskCheck::Intact)
            .map(|(n, s)| (n.id, s))
            .collect::<Vec<_>>()
    };
    assert_eq!(damaged(&mut h), []);
    let newest = segments(&mut h, 2).pop().expect("a segment");
    h.volume(2).disk().flip_bit(&newest, 12 * 8);
    assert_eq!(damaged(&mut h), [(h.at(2), DiskCheck::Damaged)]);
    h.advance_ms(2000);
    assert_eq!(damaged(&mut h), []);
}

#[test]
fn a_diverged_follower_is_repaired_within_two_minutes_and_without_an_election() {
    let mut h = filled();
    let [leader, victim, other] = h.roles();
    let ballot = h.log(leader).promised();
    corrupt(&mut h, victim, "item");
    h.advance_ms(120_000);
    let diverged = h.status(other).availability.diverged;
    assert_eq!(diverged.iter().map(|(_, node)| node.id).collect::<Vec<_>>(), [h.at(victim)]);
    assert_repaired(&mut h, 3);
    assert_eq!(h.log(leader).promised(), ballot);
}

#[test]
fn a_verification_reports_the_repair_of_a_leader() {
    let mut h = filled();
    let [leader, other, _] = h.roles();
    corrupt(&mut h, leader, "key 020");
    assert!(!h.has(other, "key 020"));
    let report = verify(&mut h, other);
    assert_eq!((report.states, report.diverged.len()), (vec![Some(ComparisonState::Equal)], 1));
    assert!(h.has(other, "key 020"));
    assert_repaired(&mut h, 3);
}

#[test]
fn a_diverged_leader_serves_nothing_until_its_repair_and_keeps_its_votes_over_a_restart() {
    let mut h = filled();
    let [leader, other, _] = h.roles();
    let votes = (h.log(leader).promised(), h.log(leader).last());
    corrupt(&mut h, leader, "key 020");
    h.mute(&ALL, &ALL, "SnapshotChunk");
    assert_eq!(verify(&mut h, other).states, [Some(ComparisonState::Incomplete)]);
    assert!(h.has(leader, "key 020"));
    let entries = back_up(&mut h, leader).expect("the majority serves");
    assert!(
        entries.iter().any(|e| matches!(e, BackupEntry::Key { key, .. } if key.as_bytes() == b"key 020"))
    );
    h.cut_power(leader);
    let stored: Vec<_> =
        h.stored(leader).damaged_logs().map(|(_, log)| (log.promised(), log.last())).collect();
    assert_eq!(stored, [votes]);
    h.restart(&[leader]);
    assert!(h.replica(leader).is_none());
    h.heal();
    assert_repaired(&mut h, 3);
}

#[test]
fn a_member_that_lags_behind_a_repaired_leader_gets_a_snapshot_from_the_majority() {
    let mut h = ring(Hosts::with(1, Config { log_bytes_max: 1000, ..config() }).with_own_logs(), 3);
    let [leader, lagging, other] = h.roles();
    corrupt(&mut h, leader, "first");
    verify(&mut h, other);
    assert_repaired(&mut h, 3);
    h.until("the repaired replica leads again", |h| h.leads(leader));
    h.mute(&[leader], &[lagging], "Accept");
    write_keys(&mut h, leader, "key", 40);
    h.advance_ms(1500);
    h.heal();
    // The verdict is so recent that the leader must not be the source.
    h.mute(&[leader], &[lagging], "SnapshotChunk");
    h.advance_ms(3000);
    assert!(h.leads(leader) && h.has_applied(lagging, "key 039"));
    assert_eq!(h.stats(lagging).totals.snapshots_installed, 1);
}

#[test]
fn two_replicas_that_are_damaged_in_different_slices_are_reported_and_kept() {
    let mut h = filled();
    corrupt(&mut h, 1, "first");
    corrupt(&mut h, 2, "item");
    assert_eq!(verify(&mut h, 1).states, [Some(ComparisonState::Disputed)]);
    h.advance_ms(60_000);
    for host in ALL {
        assert_eq!(h.status(host).availability.disputed, [ONLY]);
        assert_eq!(h.stats(host).totals.replicas_diverged, 0);
    }
    assert!(h.has(1, "key 020"));
}

#[test]
fn a_dispute_between_two_members_ends_when_the_third_returns() {
    let mut h = filled();
    let [leader, victim, absent] = h.roles();
    h.stop(absent);
    corrupt(&mut h, victim, "key 020");
    assert_eq!(verify(&mut h, leader).states, [Some(ComparisonState::Disputed)]);
    assert!(h.replica(victim).is_some());
    h.restart(&[absent]);
    h.advance_ms(120_000);
    ALL.into_iter().for_each(|host| assert_eq!(h.status(host).availability.disputed, []));
    assert_repaired(&mut h, 3);
}

#[test]
fn a_lost_result_ends_the_verification_and_the_next_one_repairs() {
    let mut h = filled();
    let [leader, victim, _] = h.roles();
    corrupt(&mut h, victim, "key 020");
    h.cluster
        .network()
        .mute_matching(|m| matches!(m, Message::Verify(m) if matches!(**m, VerifyMessage::Verdict(_))));
    assert_eq!(verify(&mut h, leader).states, [Some(ComparisonState::Incomplete)]);
    h.heal();
    verify(&mut h, leader);
    assert_repaired(&mut h, 3);
}

#[test]
fn an_idle_ring_is_compared_without_a_log_entry() {
    let mut h = filled();
    let [leader, ..] = h.roles();
    let (last, verified) = (h.log(leader).last(), h.stats(leader).totals.partitions_verified);
    h.advance_ms(120_000);
    assert_eq!((h.log(leader).last(), h.stats(leader).totals.partitions_verified), (last, verified + 1));
}

/// Corrupts a minority of the replicas, while clients write over a faulty network and durable nodes lose
/// power.
fn corrupt_a_minority(seed: u64) {
    let mut d = SimRng::new(seed, RngStream::Disks);
    let (nodes, is_durable) = (if d.chance(500) { 3 } else { 5 }, d.chance(500));
    let config = Config {
        replication_factor: nodes,
        partitions: d.pick(&[1, 4]).unwrap_or(1),
        comparison_interval: Duration::from_secs(2),
        comparison_pause: Duration::from_millis(50),
        ..sliced()
    };
    let (h, hosts) = (Hosts::with(seed, config), Vec::from_iter(1..=u16::from(nodes)));
    let mut h = if is_durable { h.formed_durable(nodes.into()) } else { h.formed(nodes.into()) };
    write_keys(&mut h, 1, "key", 30);
    h.call(1, put_item("jobs", "job"));
    h.advance_ms(2000);
    let first = d.pick(&hosts).unwrap_or(1);
    for victim in (0..u16::from(nodes / 2)).map(|nth| (first + nth) % u16::from(nodes) + 1) {
        let text = d.pick(&["key 007", "key 02", "write", "item", "jobs"]).unwrap_or("write");
        assert_ne!(h.cluster.corrupt(h.at(victim), text), []);
    }
    let reliable = NetworkConditions::reliable(d.millis(1, 30));
    let faults = NetworkConditions {
        loss_per_mille: d.between(0, 30),
        duplicate_per_mille: 50,
        is_ordered: d.chance(500),
        ..reliable
    };
    h.cluster.network().set_conditions(faults);
    for step in 0..200 {
        h.put(first, &format!("later {}", step % 10));
        if is_durable && d.chance(5) {
            h.cut_power(first);
            h.restart(&[first]);
        }
        h.advance_ms(50);
    }
    h.heal();
    h.advance_ms(15_000);
    assert_repaired(&mut h, nodes.into());
    assert!(hosts.iter().any(|host| h.stats(*host).totals.replicas_diverged > 0));
}

fn run_seeds(seeds: core::ops::Range<u64>) {
    let failed: Vec<u64> =
        seeds.filter(|seed| std::panic::catch_unwind(|| corrupt_a_minority(*seed)).is_err()).collect();
    assert!(failed.is_empty(), "these seeds fail: {failed:?}");
}

#[test]
fn a_corrupted_minority_is_repaired_under_writes_and_faults() {
    run_seeds(0..8);
}

#[test]
#[ignore = "slow"]
fn a_corrupted_minority_is_repaired_with_many_seeds() {
    run_seeds(8..100);
}
