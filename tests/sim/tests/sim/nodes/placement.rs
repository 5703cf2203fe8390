//! The computed placement: zones, virtual nodes, convergence, and the change of rule at
//! `kvnode upgrade finish`.

use dht::Config;
use dht::partition::Partition;
use messages::{Reply, Request};
use ring::{NodeRef, PartitionId};
use sim::hosts::Hosts;
use sim::topology::Topology;
use std::assert_matches;
use std::collections::{BTreeMap, BTreeSet};

const PARTITIONS: u32 = 64;

/// Host n is in zone n mod 3.
pub(crate) fn three_zones() -> Topology {
    Topology { zones: vec![Some(0), Some(1), Some(2)], sizes: Vec::new() }
}

fn hosts(seed: u64, topology: Topology) -> Hosts {
    let mut h = Hosts::with(seed, Config { partitions: PARTITIONS, ..Config::default() });
    h.cluster.set_topology(topology);
    h
}

/// The latest members of each partition, and the index of that membership.
pub(crate) fn memberships(h: &Hosts) -> BTreeMap<PartitionId, (u64, BTreeSet<NodeRef>)> {
    let mut latest = BTreeMap::new();
    for p in h.cluster.processes().flat_map(|p| p.machine.partitions()) {
        let members = (p.log.members().index, p.log.members().nodes.iter().copied().collect());
        let known = latest.entry(p.id).or_default();
        if members > *known {
            *known = members;
        }
    }
    latest
}

/// Whether the members of every partition are in three zones of [`three_zones`].
pub(crate) fn spans_three_zones(h: &Hosts) -> bool {
    let topology = three_zones();
    let zones =
        |nodes: &BTreeSet<NodeRef>| nodes.iter().map(|n| topology.zone_at(n.addr)).collect::<BTreeSet<_>>();
    memberships(h).values().all(|(_, nodes)| nodes.len() == 3 && zones(nodes).len() == 3)
}

/// Waits until nothing has moved for some seconds, and checks that every node reports the actual members and
/// leaders.
pub(crate) fn settle(h: &mut Hosts, hosts: &[u16]) {
    let mut before = BTreeMap::new();
    for round in 0.. {
        assert!(round < 20, "replicas keep moving");
        h.advance_ms(2500);
        if core::mem::replace(&mut before, memberships(h)) == before && h.is_fully_replicated(hosts.len()) {
            break;
        }
    }
    for host in hosts {
        let Reply::Ring(views) = h.call(*host, Request::Ring) else { panic!("host {host} has no view") };
        for view in views {
            let members: Vec<NodeRef> = view.members.iter().map(|m| m.0).collect();
            assert_eq!(
                members.iter().copied().collect::<BTreeSet<_>>(),
                before[&view.partition].1,
                "at host {host}"
            );
            let preferred = ring::pick_preferred_leader(view.partition, &members);
            // A shared log has its own preferred leader.
            let is_joined = |p: &Partition| p.id == view.partition && p.log.shared_log().is_some();
            let is_shared = h.cluster.processes().any(|process| process.machine.partitions().any(is_joined));
            assert!(
                view.leader.is_none() || view.leader == preferred || is_shared,
                "{view:?} at host {host}"
            );
        }
    }
}

pub(crate) fn write_keys(h: &mut Hosts, host: u16) -> Vec<String> {
    let keys: Vec<String> = (0..300).map(|i| format!("key-{i}")).collect();
    let puts: Vec<_> = keys.iter().map(|key| h.put(host, key)).collect();
    puts.into_iter().for_each(|id| assert_matches!(h.reply(id), Some(Reply::Changed { .. })));
    keys
}

fn up_to(last: u16) -> Vec<u16> {
    (1..=last).collect()
}

fn assert_balanced(h: &Hosts) {
    let counts: Vec<usize> = h.cluster.processes().map(|p| p.machine.partitions().count()).collect();
    let mean = counts.iter().sum::<usize>().div_ceil(counts.len());
    assert!(counts.iter().all(|count| count * 10 <= mean * 11), "{counts:?}");
}

#[test]
#[ignore = "slow, but in the gate"]
fn nine_nodes_in_three_zones_lose_any_one_zone() {
    for zone in 0..3 {
        let mut h = hosts(zone.into(), three_zones()).formed(9);
        settle(&mut h, &up_to(9));
        let (lost, left): (Vec<u16>, Vec<u16>) = (1..=9).partition(|host| host % 3 == zone);
        let keys = write_keys(&mut h, lost[0]);
        let zones = h.status(left[0]).zones;
        assert_eq!((zones.zones, zones.tolerated_failures), (3, Some(1)));
        lost.iter().for_each(|host| h.crash(*host));
        assert!(h.time_to_read(left[0], &keys).as_secs() < 3);
        settle(&mut h, &left);
        write_keys(&mut h, left[1]);
        let status = h.status(left[0]);
        assert_eq!((status.tolerated_failures, status.zones.tolerated_failures), (1, Some(0)));
        lost.iter().for_each(|host| _ = h.start(*host, &left, false));
        h.until("the zone has its replicas again", spans_three_zones);
    }
}

#[test]
fn founders_create_their_replicas_at_the_target_placement() {
    let mut h = hosts(1, Topology { sizes: vec![1, 2], ..three_zones() });
    // Joining a shared log begins a membership too.
    h.cluster.config_mut().shares_logs = false;
    h.cluster.config_mut().memory_bytes_max = 1 << 30;
    (1..=9).for_each(|host| _ = h.start(host, &[1], false));
    settle(&mut h, &up_to(9));
    assert!(spans_three_zones(&h));
    assert!(memberships(&h).values().all(|(index, _)| *index == 0), "a partition was reconfigured");
}

#[test]
fn no_step_of_a_move_puts_two_replicas_into_one_zone() {
    let mut h = hosts(1, three_zones()).formed(3);
    write_keys(&mut h, 1);
    (4..=9).for_each(|host| _ = h.start(host, &[1], false));
    for step in 0..1000 {
        if step == 500 {
            (1..=3).for_each(|host| _ = h.submit(host, Request::Leave));
        }
        h.advance_ms(3);
        assert!(spans_three_zones(&h), "{:?}", memberships(&h));
    }
    settle(&mut h, &[4, 5, 6, 7, 8, 9]);
    assert_balanced(&h);
}

#[test]
fn a_node_without_a_zone_voids_the_zone_tolerance() {
    let mut h =
        hosts(1, Topology { zones: vec![None, Some(1), Some(2), Some(3)], sizes: Vec::new() }).formed(3);
    assert_eq!(h.status(1).zones.tolerated_failures, Some(1));
    h.start(4, &[1], false);
    settle(&mut h, &up_to(4));
    let zones = h.status(1).zones;
    assert_eq!((zones.zones, zones.members_without_zone, zones.tolerated_failures), (3, 1, None));
}

#[test]
fn a_process_with_virtual_nodes_can_be_lost() {
    let mut h = hosts(1, Topology::default()).formed(3);
    h.cluster.config_mut().process = Some(h.at(1));
    (4..=6).for_each(|host| _ = h.start(host, &[1], false));
    settle(&mut h, &up_to(6));
    let keys = write_keys(&mut h, 2);
    assert!(h.node(5).partitions().count() > 0);
    [1, 4, 5, 6].into_iter().for_each(|host| h.crash(host));
    h.time_to_read(2, &keys);
}

#[test]
fn the_placement_converges_after_views_have_diverged() {
    let mut h = hosts(2, Topology::default()).formed(7);
    settle(&mut h, &up_to(7));
    let keys = write_keys(&mut h, 1);
    let members = |h: &Hosts| memberships(h).into_values().map(|m| m.1).collect::<Vec<_>>();
    let before = members(&h);
    h.separate(&[1, 2, 3], &[4, 5, 6, 7]);
    h.advance_ms(5000);
    assert_ne!(members(&h), before);
    h.heal();
    settle(&mut h, &up_to(7));
    assert_eq!(members(&h), before);
    h.time_to_read(7, &keys);
}
