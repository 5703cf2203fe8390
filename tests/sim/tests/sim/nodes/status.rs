//! What a node reports about partitions of which it has no replica, and about members that it cannot reach.

use core::time::Duration;
use dht::Config;
use sim::hosts::{Hosts, durable_config};
use sim::release::Release;

#[test]
fn an_isolated_node_claims_no_quorum_for_remote_partitions() {
    let mut h = Hosts::ring(1, 5);
    h.write(1, "first");
    h.isolate(5);
    h.advance_ms(5000);
    let status = h.status(5);
    assert_eq!(status.members_alive, 1, "it is alone in its hash ring");
    assert!(status.replicas + 2 <= status.partitions, "several partitions are remote");
    assert_eq!(status.partitions_without_quorum, status.partitions);
}

#[test]
fn no_node_reports_full_replication_while_a_replacement_awaits_its_snapshot() {
    let all = [1, 2, 3, 4, 5];
    let config = Config { partitions: 1, replace_after: Duration::from_secs(2), ..durable_config() };
    let mut h = Hosts::with(1, config).formed_durable(5);
    h.write(1, "first");
    h.advance_ms(3000);
    let follower = all.into_iter().find(|host| h.replica(*host).is_some() && !h.leads(*host));
    let absent = follower.expect("the partition has a follower");
    let running: Vec<u16> = all.into_iter().filter(|host| *host != absent).collect();
    let snapshots = h.mute(&all, &all, "SnapshotChunk");
    h.cut_power(absent);
    h.advance_ms(8000);

    let statuses: Vec<_> = running.iter().map(|host| h.status(*host)).collect();
    assert_eq!(statuses.iter().filter(|s| s.partitions_awaited == 1).count(), 1, "one node is to replace it");
    assert_eq!(statuses.iter().filter(|s| s.replicas == 0).count(), 2, "the snapshot has not arrived");
    for status in statuses {
        assert!(!status.is_fully_replicated && status.tolerated_failures == 0, "{status:?}");
    }

    h.reconnect(snapshots);
    h.advance_ms(8000);
    assert!(running.iter().all(|host| h.status(*host).is_fully_replicated));
}

/// Host 5 loses host 1 last, and meanwhile hears from it that the others are alive. If it trusted those
/// again, they would keep reviving each other in its member table.
#[test]
fn gossip_does_not_revive_the_members_that_a_node_cannot_send_to() {
    for seed in 1..=3 {
        let mut h = Hosts::ring(seed, 5);
        h.write(1, "first");
        // The deadline below is for members whose round trips are known.
        h.advance_ms(500);
        h.cut(&[5], &[2, 3, 4]);
        h.mute(&[1], &[2, 3, 4], "Relay");
        h.advance_ms(1000 + seed * 300);
        h.cut(&[5], &[1]);
        assert!(h.status(5).members_alive > 1, "seed {seed}: it still trusts a member");
        for round in 1..=50 {
            // Writes change the members' entries, which gives gossip something new to report.
            h.put(1, &format!("key {round}"));
            h.advance_ms(200);
            let status = h.status(5);
            let knows = status.members_alive == 1 && status.partitions_without_quorum == status.partitions;
            assert!(knows || round < 25, "seed {seed}, round {round}: {status:?}");
        }
    }
}

#[test]
fn a_third_node_tolerates_no_failure_until_it_has_its_replicas() {
    for release in [Release::Previous, Release::Current] {
        let mut h = Hosts::new(1);
        h.install(&[1, 2], release);
        let mut h = h.formed(2);
        h.write(1, "first");
        h.advance_ms(2000);
        let snapshots = h.mute(&[1, 2], &[3], "SnapshotChunk");
        h.start(3, &[1], false);
        for _ in 0..200 {
            assert_eq!(h.status(3).tolerated_failures, 0, "{release:?}");
            h.advance_ms(20);
        }
        assert_eq!(h.status(3).partitions_without_quorum, 0);
        h.reconnect(snapshots);
        h.advance_ms(5000);
        assert_eq!(h.status(3).tolerated_failures, 1);
    }
}

#[test]
fn every_node_counts_the_partitions_that_two_simultaneous_restarts_have_cost() {
    let all = [1, 2, 3, 4, 5, 6, 7];
    let mut h = Hosts::with(1, Config { partitions: 64, ..Config::default() }).formed(7);
    h.write(1, "first");
    h.advance_ms(2000);
    let (one, other) = (h.at(6), h.at(7));
    let lost = h.cluster.memberships().values().filter(|m| m.contains(one) && m.contains(other)).count();
    assert!(lost > 0);
    h.start(6, &[1], false);
    h.start(7, &[1], false);
    h.advance_ms(8000);
    for host in all {
        let status = h.status(host);
        assert_eq!((status.partitions_without_quorum, status.tolerated_failures), (lost, 0), "host {host}");
        assert!(status.is_serving());
        assert!(host < 6 || !status.is_filled() && !status.is_excused_from_filling(), "{status:?}");
    }
}

#[test]
fn a_partition_that_elects_no_leader_is_unavailable_everywhere_and_all_nodes_keep_serving() {
    let all = [1, 2, 3, 4, 5];
    let mut h = Hosts::ring(1, 5);
    h.write(1, "first");
    h.advance_ms(2000);
    let led = h.node(5).partitions().filter(|p| p.log.is_leader()).count();
    assert!(led > 0);
    let elections = h.mute(&all, &all, "Prepare");
    // The failure also moves leaders, which would leave further partitions without one at any time.
    h.mute(&all, &all, "TransferLeadership");
    h.crash(5);
    h.advance_ms(9000);
    let has_leader = |host| h.node(host).partitions().filter(|p| p.log.is_serving()).count();
    let leaderless = 16 - (1..=4).map(has_leader).sum::<usize>();
    assert!(leaderless >= led);
    for host in 1..=4 {
        let status = h.status(host);
        assert_eq!(status.availability.partitions_unclaimed, leaderless, "host {host}");
        assert!(status.partitions_without_quorum == leaderless && status.is_serving(), "{status:?}");
    }
    h.reconnect(elections);
    h.advance_ms(5000);
    assert!((1..=4).all(|host| h.status(host).tolerated_failures == 1));
}

#[test]
fn a_join_to_a_whole_ring_raises_no_alarm() {
    let mut h = Hosts::ring(1, 5);
    h.write(1, "first");
    h.advance_ms(5000);
    h.start(6, &[1], false);
    for _ in 0..250 {
        h.advance_ms(20);
        let status = h.status(2);
        assert!(status.is_fully_replicated && status.tolerated_failures == 1, "{status:?}");
    }
    assert!(h.status(6).is_filled() && h.status(6).tolerated_failures == 1);
}

/// The new node has no grace period for a member that was already absent, so its target placement is ahead of
/// the leader's.
#[test]
fn a_node_that_joins_an_older_ring_does_not_presume_that_an_absent_member_was_replaced() {
    let (all, mut rings_waiting) = ([1, 2, 3, 4, 5], 0);
    for seed in 1..=8 {
        let config = Config { partitions: 1, replace_after: Duration::from_secs(20), ..durable_config() };
        let mut h = Hosts::with(seed, config);
        h.install(&all, Release::Previous);
        let mut h = h.formed_durable(5);
        h.write(1, "first");
        h.advance_ms(3000);
        let absent = all.into_iter().find(|host| h.replica(*host).is_some()).expect("there is a replica");
        let absent_id = h.at(absent);
        h.cut_power(absent);
        h.advance_ms(3000);
        h.start_durable(6, &all);
        h.advance_ms(8000);
        let status = h.status(6);
        if h.cluster.memberships().values().any(|m| m.contains(absent_id)) {
            rings_waiting += 1;
            assert!(!status.is_fully_replicated && status.tolerated_failures == 0, "seed {seed}: {status:?}");
        }
        h.advance_ms(20_000);
        assert_eq!(h.status(6).tolerated_failures, 1, "seed {seed}");
    }
    assert!(rings_waiting > 0, "each join has replaced the absent member");
}

#[test]
fn a_surplus_replica_does_not_hide_a_missing_one_in_an_older_ring() {
    let durable = [1, 3, 4, 5];
    let mut h =
        Hosts::with(1, Config { partitions: 1, replace_after: Duration::from_secs(30), ..durable_config() });
    h.install(&[1, 2, 3, 4, 5], Release::Previous);
    let mut h = h.formed_durable(1);
    h.write(1, "first");
    h.start(2, &[1], false);
    h.start_durable(3, &[1]);
    h.until("the memory-only node has a replica", |h| h.is_fully_replicated(3));
    for kind in ["Accept", "Decided", "Removed"] {
        h.mute(&durable, &[2], kind);
    }
    h.start_durable(4, &[1]);
    h.start_durable(5, &[1]);
    h.advance_ms(10_000);
    let follower = durable.into_iter().find(|host| h.replica(*host).is_some() && !h.leads(*host));
    h.cut_power(follower.expect("the partition has a follower"));
    h.advance_ms(3000);
    h.start_gateway(6, &durable);
    h.advance_ms(5000);

    let holders = (1..=5).filter(|host| h.is_running(*host) && h.replica(*host).is_some());
    assert!(holders.count() == 3 && h.replica(2).is_some(), "host 2 has missed its removal");
    let status = h.status(6);
    assert!(!status.is_fully_replicated && status.tolerated_failures == 0, "{status:?}");
    h.advance_ms(30_000);
    assert_eq!(h.status(6).tolerated_failures, 1);
}
