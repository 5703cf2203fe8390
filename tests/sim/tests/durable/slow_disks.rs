//! Disks that are slow, or stall for good.

use crate::support::{ALL, assert_has_all, config, ring, write_keys};
use core::time::Duration;
use dht::Config;
use sim::hosts::Hosts;
use std::collections::BTreeSet;

#[test]
fn elections_end_on_disks_that_are_slower_than_the_election_delay() {
    const PARTITIONS: u32 = 32;
    let are_all_led = |h: &Hosts| {
        let replicas = h.cluster.processes().flat_map(|p| p.machine.partitions());
        let led: BTreeSet<_> = replicas.filter(|p| p.log.is_serving()).map(|p| p.id).collect();
        u32::try_from(led.len()) == Ok(PARTITIONS)
    };
    for latency in [100, 200, 700].map(Duration::from_millis) {
        let mut h = Hosts::with_sync_latency(1, Config { partitions: PARTITIONS, ..config() }, latency);
        for host in ALL {
            h.start_durable(host, &ALL);
        }
        let at_bootstrap = h.until("every partition has a leader", are_all_led);
        let keys = write_keys(&mut h, 1, "key", 2);
        h.cut_all_power();
        h.restart(&[2, 3]);
        let at_restart = h.until("every partition has a leader again", are_all_led);
        assert!(
            at_bootstrap.max(at_restart) < latency * 60,
            "{at_bootstrap:?}, {at_restart:?} at {latency:?}"
        );
        assert_has_all(&mut h, 2, &keys);
    }
}

#[test]
fn a_node_whose_disk_stays_stalled_holds_back_a_bounded_number_of_messages() {
    let mut h = ring(Hosts::with(1, Config { partitions: 256, ..config() }), 3);
    h.cluster.stall_disk(2, true);
    // Without a quorum, the first node keeps asking for promises: about 6,000 in this time.
    h.cut_power(3);
    h.advance_ms(35_000);
    let promises =
        |h: &mut Hosts| h.cluster.coverage().reached().get("message Promise").copied().unwrap_or(0);
    let before = promises(&mut h);
    h.isolate(2);
    h.cluster.stall_disk(2, false);
    h.advance_ms(100);
    let released = promises(&mut h) - before;
    assert!((3000..=4096).contains(&released), "{released} promises waited for the disk");
    h.heal();
    h.write(1, "key");
}
