//! A running node finds damage on its disk, and writes that data again from memory.

use super::support::{ALL, assert_has_all, populate, ring, write_keys};
use sim::hosts::{Hosts, durable_config};

/// Flips a bit in a byte that is in use. `choice` selects the file and the byte.
fn rot(h: &mut Hosts, volume: u16, choice: usize) {
    // The volume does not count as tampered with, so a restart has to find every vote.
    let disk = h.volume(volume).disk();
    let mut files = disk.files();
    files.retain(|(path, _)| path.extension().is_none_or(|extension| extension == "wal"));
    let path = &files[choice % files.len()].0;
    let contents = disk.contents(path).expect("the file exists");
    let used: Vec<u64> = (0..).zip(contents).filter(|(_, byte)| *byte != 0).map(|(at, _)| at).collect();
    disk.flip_bit(path, used[choice * 7919 % used.len()] * 8);
}

#[test]
#[ignore = "slow, but in the gate"]
fn rot_on_every_disk_costs_nothing_after_a_scrub() {
    let (mut found, mut choice) = (0, 0);
    for seed in 0..12 {
        let mut h = ring(Hosts::with(seed, durable_config()), 3);
        populate(&mut h);
        let mut keys = write_keys(&mut h, 1, "before", 20);
        for round in 0..3 {
            h.until("the disks are idle", Hosts::are_disks_idle);
            for host in ALL {
                assert_eq!(h.cluster.scrub(host), 0, "seed {seed}");
                choice += 1;
                rot(&mut h, host, choice);
                found += h.cluster.scrub(host);
            }
            // The ring is idle during the first repair.
            keys.extend(write_keys(&mut h, 2, &format!("round {round}"), round * 5));
            h.advance_ms(2000);
        }
        h.cut_all_power();
        h.restart(&ALL);
        assert_has_all(&mut h, 3, &keys);
    }
    assert!(found > choice * 9 / 10, "{found} of {choice} flipped bits were damage");
}

#[test]
fn a_single_node_repairs_each_of_its_files_and_then_stops_writing() {
    for choice in 0..8 {
        let mut h = ring(Hosts::with(1, dht::Config { replication_factor: 1, ..durable_config() }), 1);
        let keys = write_keys(&mut h, 1, "key", 10);
        h.advance_ms(2000);
        rot(&mut h, 1, choice);
        assert_eq!(h.cluster.scrub(1), 1);
        h.advance_ms(3000);
        let operations = h.volume(1).disk().operations();
        h.advance_ms(3000);
        assert_eq!((h.cluster.scrub(1), h.volume(1).disk().operations()), (0, operations));
        h.cut_all_power();
        h.restart(&[1]);
        assert_has_all(&mut h, 1, &keys);
    }
}
