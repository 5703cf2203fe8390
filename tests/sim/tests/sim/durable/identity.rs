//! A durable node serves only the ring that it was meant for.

use super::support::{ALL, config, hosts, install_recovered, ring};
use dht::{Config, DhtNode};
use messages::api::RemoveOutcome;
use messages::{Effect, Event, Reply, Request, RequestId};
use ring::{NodeId, NodeRef, Time};
use sim::hosts::Hosts;
use sim::network::address;
use sim::volume::Exit;
use std::assert_matches;

/// Cuts host 1 off, and asks it to remove the nodes at these hosts.
fn remove_at_cut_off_host(h: &mut Hosts, others: &[u16]) -> Vec<NodeId> {
    let nodes: Vec<NodeId> = others.iter().map(|host| h.at(*host)).collect();
    h.isolate(1);
    h.advance_ms(3000);
    for node in &nodes {
        assert_matches!(h.remove(1, *node), RemoveOutcome::Pending(_));
    }
    assert_eq!(h.status(1).durability.pending_removals.len(), nodes.len());
    nodes
}

/// Runs `kvnode salvage --yes` at host 1. Returns how many members block it.
fn salvage(h: &mut Hosts) -> usize {
    let Reply::Recovered(report) = h.call(1, Request::ForceRecovery { is_dry_run: false }) else {
        panic!("there is no report on the recovery")
    };
    report.absent.len()
}

/// Runs `kvnode data recover` on an intact volume.
fn recover(h: &mut Hosts, volume: u16, node: NodeId) {
    let replay = h.stored(volume);
    install_recovered(h, volume, node, replay);
}

#[test]
fn a_removal_at_a_cut_off_node_is_cancelled_by_contact() {
    let mut h = ring(hosts(), 3);
    remove_at_cut_off_host(&mut h, &[2, 3]);
    h.write(2, "late");
    h.heal();
    h.advance_ms(3000);
    assert!(h.is_fully_replicated(3) && h.has(1, "late"));
    assert_eq!(h.status(1).durability.pending_removals, []);
    assert_eq!(h.events(1).iter().filter(|e| matches!(e, Event::RemovalCancelled(_))).count(), 2);

    h.isolate(1);
    h.advance_ms(3000);
    assert_eq!(salvage(&mut h), 2, "a cancelled removal does not count later");
}

#[test]
fn a_pending_removal_becomes_final_after_the_other_members_return() {
    let mut h = ring(hosts(), 3);
    let lost = h.at(2);
    h.cut_power(2);
    h.cut_power(3);
    h.advance_ms(3000);
    assert_matches!(h.remove(1, lost), RemoveOutcome::Pending(_));
    h.advance_ms(15_000);
    assert_eq!(h.status(1).durability.pending_removals.len(), 1, "time alone does not make it final");

    h.restart(&[3]);
    h.advance_ms(5000);
    assert_eq!(h.status(1).durability.pending_removals.len(), 1, "the member may still make contact");
    h.advance_ms(10_000);
    assert_eq!(h.remove(3, lost), RemoveOutcome::AlreadyGone);
}

#[test]
fn a_node_that_holds_no_replica_cannot_remove_the_members_that_it_is_cut_off_from() {
    let mut h = hosts();
    [2, 3, 4].into_iter().for_each(|host| _ = h.start_durable(host, &[2, 3, 4]));
    h.write(2, "key");
    h.start_gateway(1, &[2]);
    assert!(h.has(1, "key"));
    h.isolate(1);
    h.advance_ms(2 * u64::try_from(config().replace_after.as_millis()).expect("it is short"));
    remove_at_cut_off_host(&mut h, &[2]);
}

#[test]
fn a_minority_of_two_cannot_remove_the_other_three() {
    let mut h = ring(Hosts::with(1, Config { partitions: 8, ..config() }), 5);
    h.separate(&[1, 2], &[3, 4, 5]);
    h.advance_ms(3000);
    for host in [3, 4, 5] {
        assert_matches!(h.remove(1, h.at(host)), RemoveOutcome::Pending(_));
    }
    h.heal();
    h.advance_ms(3000);
    h.until("the ring is whole", |h| h.is_fully_replicated(5));
}

#[test]
fn a_salvage_that_is_blocked_or_a_dry_run_makes_no_removal_final() {
    let mut h = ring(hosts(), 3);
    let nodes = [h.at(2), h.at(3)];
    remove_at_cut_off_host(&mut h, &[2]);
    assert_eq!(salvage(&mut h), 1);
    h.remove(1, nodes[1]);
    h.call(1, Request::ForceRecovery { is_dry_run: true });
    h.heal();
    h.advance_ms(3000);
    assert!(h.is_fully_replicated(3));
}

#[test]
fn a_majority_that_a_salvage_has_retired_keeps_its_data_and_can_be_recovered() {
    let mut h = ring(hosts(), 3);
    let (salvaged, majority) = (h.at(1), remove_at_cut_off_host(&mut h, &[2, 3]));
    h.write(2, "late");
    assert_eq!(salvage(&mut h), 0);
    assert!(!h.has(1, "late"));
    h.heal();
    h.until("the majority stops", |h| !h.is_running(2) && !h.is_running(3));
    assert_eq!([h.exit(2), h.exit(3)], [Some(Exit::Retired), Some(Exit::Retired)]);

    h.cut_power(1);
    for (host, node) in [2, 3].into_iter().zip(majority) {
        assert_eq!(h.start_from(host, host, &ALL), Err(Exit::Retired));
        recover(&mut h, host, node);
        h.start_durable(host, &ALL);
    }
    assert!(h.has(2, "late"));
    h.advance_ms(2000);
    assert_matches!(h.remove(2, salvaged), RemoveOutcome::Removed(_));
}

/// The two sides diverge, which the simulator's checkers forbid, so each core runs outside it.
#[test]
fn two_nodes_that_have_both_salvaged_the_ring_report_the_split() {
    let mut h = ring(hosts(), 2);
    let refs = [1, 2].map(|host| NodeRef { id: h.at(host), addr: address(host) });
    let mut nodes = [(1, refs[0]), (2, refs[1])].map(|(volume, me)| {
        DhtNode::durable(config(), me, None, u64::from(volume), Time(0), h.stored(volume))
            .expect("the node starts")
    });
    let mut reports = [0, 0];
    for step in 0..900 {
        let now = Time(step * 10_000);
        for (own, other) in [(0, 1), (1, 0)] {
            let seeds = vec![refs[other].addr];
            let request = match step {
                0 => Some(Request::Start { seeds, skip_probation: false, replication_factor: None }),
                400 => Some(Request::Remove { node: refs[other].id }),
                410 => Some(Request::ForceRecovery { is_dry_run: false }),
                _ => None,
            };
            request.into_iter().for_each(|request| nodes[own].handle_request(now, RequestId(step), request));
            nodes[own].handle_timeout(now);
            while let Some(effect) = nodes[own].poll_effect() {
                match effect {
                    // The network heals after the removals.
                    Effect::Send { message, .. } if step > 450 => {
                        nodes[other].handle_message(now, refs[own], message)
                    }
                    Effect::Emit(Event::ForeignRing { .. }) => reports[own] += 1,
                    Effect::Send { .. } | Effect::Reply { .. } | Effect::Emit(_) => {}
                }
            }
            if nodes[own].poll_write().is_some() {
                nodes[own].handle_synced(now, 0);
            }
        }
    }
    assert_eq!(reports, [1, 1]);
}

#[test]
fn a_log_that_was_recovered_from_old_copies_issues_no_version_again() {
    let clock_origin_ms = Some(sim::settings::CLOCK_ORIGIN_MS);
    let mut h = ring(Hosts::with(1, Config { clock_origin_ms, ..config() }), 3);
    let write = |h: &mut Hosts| {
        h.write(1, "key");
        let Reply::Value { version, .. } = h.call(1, sim::hosts::get("key")) else { panic!("no value") };
        version
    };
    // The history forks on purpose, so one index has two states.
    h.cluster.set_records_check_interval(u64::MAX);
    let old = [1, 2, 3].map(|host| (host, h.at(host), h.copy(host)));
    let lost = (0..50).map(|_| write(&mut h)).max().unwrap();
    h.cut_all_power();
    for (host, node, disk) in old {
        h.volume(host).restore(disk);
        recover(&mut h, host, node);
    }
    h.restart(&[1, 2, 3]);
    assert!(!h.has(1, "key"));
    assert!(write(&mut h) > lost);
}
