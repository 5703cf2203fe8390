//! Deviations from the computed placement: full nodes shed partitions, and the leaders of busy collections
//! spread out.

use super::memory::{delete_below, put_in, write};
use super::placement::{settle, spans_three_zones, three_zones};
use dht::Config;
use messages::api::OverrideReason;
use messages::collections::Query;
use messages::{Event, Reply, Request};
use ring::PartitionId;
use sim::hosts::Hosts;
use sim::topology::Topology;
use std::assert_matches;
use std::collections::BTreeSet;
use store::Key;

const LIMIT: usize = 128 << 10;
const VALUE_BYTES: usize = 600;
const SIX: [u16; 6] = [1, 2, 3, 4, 5, 6];

fn config() -> Config {
    let override_hold = core::time::Duration::from_secs(10);
    Config { partitions: 64, memory_bytes_max: LIMIT, override_hold, ..Config::default() }
}

/// Every second host has twice the limit.
fn unequal(seed: u64, config: Config, topology: Topology) -> Hosts {
    let mut h = Hosts::with(seed, config);
    h.cluster.set_topology(Topology { sizes: vec![1, 2], ..topology });
    h
}

fn collection(n: usize) -> String {
    format!("collection-{}", n % 20)
}

/// Grows twenty collections until a write is refused or `percent_max` of all limits is used. Returns that
/// percentage.
fn fill(h: &mut Hosts, percent_max: usize) -> usize {
    let percent = |h: &Hosts| {
        let replicas = h.cluster.processes().flat_map(|p| p.machine.partitions());
        let led = replicas.filter(|p| p.log.is_serving()).map(|p| p.records.bytes());
        led.sum::<usize>() * 3 * 100 / (9 * LIMIT)
    };
    let mut i = 0;
    while percent(h) < percent_max
        && write(h, put_in(&collection(i), &format!("key-{i}"), VALUE_BYTES)).is_some()
    {
        h.advance_ms(25);
        i += 1;
    }
    percent(h)
}

fn moves(h: &Hosts) -> Vec<OverrideReason> {
    let reason = |e: &Event| if let Event::PlacementOverridden(_, why) = e { Some(*why) } else { None };
    (1..=9).flat_map(|host| h.events(host)).filter_map(reason).collect()
}

fn overridden(h: &Hosts) -> BTreeSet<PartitionId> {
    let replicas = h.cluster.processes().flat_map(|p| p.machine.partitions());
    replicas.filter(|p| !p.records.placement_override().is_empty()).map(|p| p.id).collect()
}

#[test]
fn twenty_large_collections_fill_most_of_six_unequal_nodes() {
    for seed in 0..2 {
        let has_zones = seed % 2 == 1;
        let mut h =
            unequal(seed, config(), if has_zones { three_zones() } else { Topology::default() }).formed(6);
        settle(&mut h, &SIX);
        let percent = fill(&mut h, 100);
        println!("seed {seed}: {percent} % full after {} moves", moves(&h).len());
        assert!(percent >= 70, "seed {seed}: only {percent} %");
        assert!(!has_zones || spans_three_zones(&h));
    }
}

#[test]
fn shedding_ends_and_is_undone_when_the_data_is_deleted() {
    let mut h = unequal(2, config(), Topology::default()).formed(6);
    settle(&mut h, &SIX);
    fill(&mut h, 70);
    settle(&mut h, &SIX);
    let (before, shed) = (moves(&h), overridden(&h));
    assert!(!shed.is_empty() && before.len() <= 20, "{before:?}");
    h.advance_ms(30_000);
    assert_eq!((moves(&h), overridden(&h)), (before, shed));

    // A node that has only just joined finds every collection.
    h.start_gateway(7, &[1]);
    h.until("it has joined", |h| h.cluster.serving().len() == 7);
    for n in 0..20 {
        let reply = h.call(7, delete_below(&collection(n), "z", false));
        assert_matches!(&reply, Reply::Edited(edited) if edited.is_ok());
        // The deleted values are history from the next revision on.
        write(&mut h, put_in(&collection(n), "small", 1));
    }
    h.until("the overrides are removed", |h| overridden(h).is_empty());
    settle(&mut h, &[1, 2, 3, 4, 5, 6, 7]);
}

/// The host with little memory in [`about_to_shed`], and the host to which it sheds its replica.
const SMALL: u16 = 3;
const RECEIVER: u16 = 4;

/// A ring with one partition, which the follower [`SMALL`] is going to shed.
fn about_to_shed() -> Hosts {
    let ring = |seed| {
        let mut h = Hosts::with(seed, Config { partitions: 1, shed_above_per_mille: 100, ..config() });
        h.cluster.set_topology(Topology { sizes: vec![8, 8, 8, 1], ..Topology::default() });
        let mut h = h.formed(4);
        settle(&mut h, &[1, 2, 3, 4]);
        h
    };
    let is_suitable = |h: &Hosts| h.replica(RECEIVER).is_none() && !h.leads(SMALL);
    let mut h = (0..100).map(ring).find(is_suitable).expect("the small host is a follower in some ring");
    h.mute(&[SMALL], &[RECEIVER], "Balance");
    write(&mut h, put_in(&collection(0), "large", 20 << 10));
    h.advance_ms(5000);
    h.heal();
    h
}

/// Lets `host` hear nothing of the move in which `successor` replaces it, and checks that it finds out
/// afterwards.
fn assert_drops_replica_after_missed_removal(h: &mut Hosts, host: u16, successor: u16) {
    for kind in ["Accept", "Decided", "CatchUpHint", "Removed", "Balance"] {
        h.mute(&[1, 2, successor], &[host], kind);
    }
    let is_member = |h: &Hosts, at| h.replica(at).is_some_and(|p| p.log.members().contains(h.at(at)));
    h.until("the replica has moved", |h| is_member(h, successor));
    h.advance_ms(15_000);
    assert!(is_member(h, host), "the host has missed its removal");
    h.heal();
    h.advance_ms(5000);
    assert!(h.replica(host).is_none(), "the host keeps its outdated replica");
}

#[test]
fn a_member_that_missed_its_removal_drops_its_replica_when_it_learns_of_the_override() {
    assert_drops_replica_after_missed_removal(&mut about_to_shed(), SMALL, RECEIVER);
}

#[test]
fn a_member_that_missed_its_removal_drops_its_replica_when_the_override_expires() {
    let mut h = about_to_shed();
    h.until("the replica is shed", |h| h.replica(SMALL).is_none());
    write(&mut h, delete_below(&collection(0), "z", false));
    // The deleted value is history from the next revision on.
    write(&mut h, put_in(&collection(0), "small", 1));
    h.advance_ms(3000);
    assert_drops_replica_after_missed_removal(&mut h, RECEIVER, SMALL);
    assert!(overridden(&h).is_empty());
}

#[test]
#[ignore = "slow, but in the gate"]
fn zones_and_overrides_survive_a_restart_of_all_nodes() {
    let mut h = unequal(1, Config { wal_slack_bytes: 16 << 10, ..config() }, three_zones()).formed_durable(6);
    // Fuller nodes of this size have no memory for the log entries that the late host misses.
    fill(&mut h, 60);
    settle(&mut h, &SIX);
    let transfers = |h: &mut Hosts| h.cluster.coverage().reached().get("message SnapshotChunk").copied();
    let before = (overridden(&h), transfers(&mut h));
    assert!(!before.0.is_empty());
    h.cut_all_power();
    h.restart(&SIX[..5]);
    h.advance_ms(3000);
    h.restart(&SIX[5..]);
    settle(&mut h, &SIX);
    assert_eq!((overridden(&h), transfers(&mut h)), before);
}

#[test]
fn the_leaders_of_busy_collections_spread_out() {
    let mut h =
        Hosts::with(1, Config { busy_operations_per_second: 10, ..config() }).with_own_logs().formed(3);
    settle(&mut h, &[1, 2, 3]);
    let mut partition_of = |name: &String| match h.call(1, Request::Locate { key: Key::new(name.as_bytes()) })
    {
        Reply::Located(location) => location.partition,
        other => panic!("{other:?}"),
    };
    let mut names: Vec<(PartitionId, String)> =
        (0..20).map(collection).map(|n| (partition_of(&n), n)).collect();
    let leads = |h: &Hosts, host, id| h.node(host).partitions().any(|p| p.id == id && p.log.is_serving());
    names.sort();
    names.dedup_by_key(|name| name.0);
    names.retain(|(id, _)| leads(&h, 1, *id));
    names.truncate(3);
    let led = |h: &Hosts| [1, 2, 3].map(|host| names.iter().filter(|(id, _)| leads(h, host, *id)).count());
    assert_eq!(led(&h), [3, 0, 0]);
    for _ in 0..600 {
        names.iter().for_each(|(_, name)| _ = write(&mut h, put_in(name, "key", 1)));
        h.advance_ms(35);
    }
    assert_eq!((led(&h), moves(&h).len()), ([1, 1, 1], 2));
    h.until("the leaders return when the collections are idle", |h| led(h) == [3, 0, 0]);
}

#[test]
#[ignore = "slow"]
fn a_hundred_key_spaces_and_their_leaders_spread_over_new_nodes() {
    // The busy rate is the real one. Rates are whole numbers, so the error of a lower one would exceed the
    // margin of a move.
    let config = Config { partitions: 256, spread_bytes_min: 4 << 10, ..Config::default() };
    let mut h = Hosts::with(1, config).formed(3);
    let names: Vec<String> = (0..100).map(|n| format!("tenant-{n}")).collect();
    names.iter().for_each(|name| _ = write(&mut h, put_in(name, "data", 20 << 10)));
    // Reads each key space 25 times a second. Returns the most that any node then holds, and leads.
    let load = |h: &mut Hosts, seconds| {
        let read =
            |name: &String| Request::Query { collection: Key::new(name.as_bytes()), query: Query::Leases };
        let mut reads = Vec::new();
        for _ in 0..seconds * 25 {
            // In one burst, the reads would raise or lower all rates of a measurement together.
            for some in names.chunks(5) {
                reads.extend(some.iter().map(|name| h.submit(1, read(name))));
                h.advance_ms(2);
            }
        }
        // The load would not be constant if each pass waited for its replies.
        reads.into_iter().for_each(|id| assert_matches!(h.reply(id), Some(Reply::Queried(_))));
        let most = |only_led: bool| {
            let counts = h.cluster.processes().map(|node| {
                let replicas = node.machine.partitions().filter(|p| !only_led || p.log.is_serving());
                replicas.map(|p| p.records.collections().iter().count()).sum::<usize>()
            });
            counts.max().unwrap_or(0)
        };
        (most(false), most(true))
    };
    let before = load(&mut h, 10);
    (4..=9).for_each(|host| _ = h.start(host, &[1], false));
    let after = load(&mut h, 60);
    println!("most key spaces held and led: {before:?} on 3 nodes, {after:?} on 9");
    assert!(before.0 * 2 >= after.0 * 5 && before.1 * 2 >= after.1 * 5, "{before:?} {after:?}");

    // Nothing moves back and forth, under load or when idle.
    let settled = moves(&h).len();
    assert_eq!((load(&mut h, 15), moves(&h).len()), (after, settled));
    h.advance_ms(120_000);
    let idle = moves(&h).len();
    h.advance_ms(130_000);
    assert_eq!(moves(&h).len(), idle);
    assert!(load(&mut h, 0).0 <= after.0);
}
