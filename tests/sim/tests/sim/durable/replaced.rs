//! Absent members that no partition needs any more.

use super::support::{assert_has_all, config, put_item, revision, ring, write_keys};
use core::time::Duration;
use dht::Config;
use messages::api::RemoveOutcome;
use messages::{Reply, Request};
use ring::NodeId;
use sim::hosts::Hosts;
use sim::release::Release;
use std::assert_matches;
use store::Key;

fn hosts() -> Hosts {
    Hosts::with(1, Config { partitions: 16, replace_after: Duration::from_secs(2), ..config() })
}

/// Stops hosts 5 to 9 of a ring of nine one at a time, and returns their ids.
fn replace_five(h: &mut Hosts) -> Vec<NodeId> {
    let ids = (5..=9).map(|host| h.at(host)).collect();
    for host in (5..=9).rev() {
        h.stop(host);
        h.until("the node is replaced", |h| h.is_fully_replicated(usize::from(host) - 1));
    }
    h.advance_ms(5000);
    ids
}

#[test]
fn a_member_is_absent_until_it_is_replaced_and_returns_with_its_id() {
    let mut h = ring(hosts(), 4);
    let (keys, id) = (write_keys(&mut h, 1, "key", 16), h.at(4));
    h.stop(4);
    h.advance_ms(1500);
    assert_eq!(h.status(1).durability.absent.len(), 1);
    h.advance_ms(5000);
    let status = h.status(1);
    assert!(status.durability.absent.is_empty() && status.members_lost == 0, "{status:?}");

    h.restart(&[4]);
    assert_eq!(h.at(4), id);
    h.until("it has replicas again", |h| h.cluster.memberships().values().any(|m| m.contains(id)));
    assert_has_all(&mut h, 4, &keys);
}

#[test]
fn history_is_compacted_although_members_are_replaced_more_often_than_its_retention() {
    let (replace_after, history_retention) = (Duration::from_secs(2), Duration::from_secs(20));
    let mut h = ring(Hosts::with(1, Config { replace_after, history_retention, ..config() }), 3);
    let [replaced, one, other] = h.roles();
    let mut written = Vec::new();
    for _ in 0..8 {
        let item = revision(h.call(one, put_item("items", "item")));
        written.push((h.cluster.now(), item));
        h.cluster.wipe(replaced);
        h.start_durable(replaced, &[one, other]);
        let took = h.until("the node is replaced", |h| h.is_fully_replicated(3));
        assert!(took < history_retention / 2);
        h.advance_ms(3000);
    }
    let replica = h.replica(one).expect("a replica");
    let compacted = replica.records.collections().get(&Key::new(b"items")).compacted();
    let age = |at| h.cluster.now().since(at);
    assert!(compacted > written[0].1, "a revision of {:?} ago is kept", age(written[0].0));
    assert!(written.iter().all(|(at, item)| *item > compacted || age(*at) >= history_retention));
}

#[test]
fn a_member_that_has_no_replacement_stays_absent() {
    let mut h = ring(hosts(), 3);
    h.stop(3);
    h.advance_ms(10_000);
    assert_eq!(h.status(1).durability.absent.len(), 1);
}

#[test]
#[ignore = "slow, but in the gate"]
fn replaced_members_can_be_removed_even_if_they_are_the_majority_but_only_with_the_quorums() {
    let mut h = ring(hosts(), 9);
    let replaced = replace_five(&mut h);
    assert_matches!(h.remove(1, replaced[0]), RemoveOutcome::Removed(_));

    // The claims are still there, but no quorum confirms them.
    let mute = h.mute(&[2, 3, 4], &[1], "RecoverySurveyReply");
    assert_matches!(h.remove(1, replaced[1]), RemoveOutcome::Pending(_));
    h.advance_ms(15_000);
    assert_eq!(h.status(1).durability.pending_removals.len(), 1);
    h.reconnect(mute);
    h.advance_ms(15_000);
    assert_eq!(h.remove(2, replaced[1]), RemoveOutcome::AlreadyGone);
}

#[test]
#[ignore = "slow, but in the gate"]
fn a_forced_recovery_waits_for_replaced_members_and_the_status_names_them_again() {
    let mut h = ring(hosts(), 9);
    replace_five(&mut h);
    [3, 4].into_iter().for_each(|host| h.cut_power(host));
    h.advance_ms(8000);
    assert_eq!(h.status(1).durability.absent.len(), 7);
    let Reply::Recovered(report) = h.call(1, Request::ForceRecovery { is_dry_run: false }) else {
        panic!("there is no report")
    };
    assert_eq!(report.absent.len(), 7);
}

#[test]
fn a_replaced_member_does_not_block_an_upgrade() {
    let (mut h, all) = (hosts(), [1, 2, 3, 4]);
    h.install(&all, Release::Previous);
    let mut h = ring(h, 4);
    h.install(&all[..3], Release::Current);
    for host in 1..=3 {
        h.restart(&[host]);
        h.advance_ms(3000);
    }
    h.stop(4);
    h.advance_ms(1500);
    let report = h.finish_upgrade(1, false);
    assert_eq!(report.level, report.level_before);
    h.advance_ms(5000);
    let report = h.finish_upgrade(1, false);
    assert!(report.level == report.level_max && report.level != report.level_before, "{report:?}");
}
