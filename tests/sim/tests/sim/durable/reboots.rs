//! The nodes of one machine are one zone, whose name changes when the machine reboots.

use dht::Config;
use ring::{NodeId, PartitionId, Zone};
use sim::hosts::{Hosts, durable_config};
use sim::network::address;
use std::collections::BTreeSet;

const HOSTS: [u16; 6] = [1, 2, 3, 4, 5, 6];

fn start(h: &mut Hosts, host: u16, boot_id: &str) {
    h.cluster.config_mut().machine_zone = Zone::of_machine(boot_id);
    h.start_durable(host, &HOSTS);
}

/// Hosts 1 to 3 share a machine, and each of the others has its own.
fn ring() -> Hosts {
    let mut h = Hosts::with(1, Config { partitions: 32, ..durable_config() });
    for (host, boot_id) in HOSTS.into_iter().zip(["a", "a", "a", "b", "c", "d"]) {
        start(&mut h, host, boot_id);
    }
    h.until("the ring has formed", |h| h.is_fully_replicated(6));
    h.write(4, "first");
    h.advance_ms(20_000);
    h
}

fn partitions_at(h: &Hosts, host: u16) -> BTreeSet<PartitionId> {
    h.cluster.process_at(address(host)).expect("it runs").machine.partitions().map(|p| p.id).collect()
}

/// The members of each replica at the other machines, with the index of the entry that has set them.
fn memberships(h: &Hosts) -> Vec<(PartitionId, u64, Vec<NodeId>)> {
    let replicas =
        (4..=6).flat_map(|host| h.cluster.process_at(address(host)).expect("it runs").machine.partitions());
    replicas
        .map(|p| (p.id, p.log.members().index, p.log.members().nodes.iter().map(|n| n.id).collect()))
        .collect()
}

#[test]
fn a_machine_holds_one_copy_of_a_partition_and_its_reboot_moves_nothing() {
    let mut h = ring();
    let shared: Vec<_> = (1..=3).flat_map(|host| partitions_at(&h, host)).collect();
    assert_eq!(shared.iter().collect::<BTreeSet<_>>().len(), shared.len());
    assert_eq!(h.status(4).zones.tolerated_failures, Some(1));

    let before = memberships(&h);
    (1..=3).for_each(|host| h.cut_power(host));
    for host in 1..=3 {
        h.advance_ms(15_000);
        start(&mut h, host, "e");
    }
    h.advance_ms(20_000);
    assert_eq!(memberships(&h), before);
    assert_eq!(h.status(4).zones.zones, 4);
}

#[test]
fn a_directory_that_moves_to_another_machine_takes_only_its_own_node_along() {
    let mut h = ring();
    h.cut_power(1);
    h.advance_ms(5000);
    start(&mut h, 1, "b");
    h.advance_ms(60_000);
    assert!(partitions_at(&h, 1).is_disjoint(&partitions_at(&h, 4)));

    let before = memberships(&h);
    h.cut_power(2);
    h.advance_ms(20_000);
    assert_eq!(memberships(&h), before);
}
