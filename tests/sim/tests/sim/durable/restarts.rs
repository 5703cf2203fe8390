//! A restarted node: its counters, its catch-up, and its address.

use super::support::{
    ALL, assert_detects, assert_has_all, hosts, put_item, revision, ring, write_and_stop, write_keys,
};
use dht::Config;
use messages::collections::{Query, QueryData};
use messages::{Reply, Request};
use paxos::BOOT_SHIFT;
use sim::Machine;
use sim::hosts::{Hosts, durable_config, get};
use std::assert_matches;
use store::{Change, Condition, Key, Value};

#[test]
fn a_restarted_follower_does_not_confirm_the_leader_that_it_deposed() {
    let mut h = ring(hosts(), 3);
    let [a, b, c] = h.roles();
    let cut = h.isolate(a);
    h.write(c, "new");
    h.cut_power(b);
    h.restart(&[b]);
    h.separate(&[a], &[c]);
    for kind in ["Nack", "Prepare", "Accept"] {
        h.mute(&[b], &[a], kind);
    }
    h.reconnect(cut);
    let id = h.submit(a, get("new"));
    h.advance_ms(2000);
    assert_eq!(h.status(a).members_alive, 3, "the first leader hears the follower");
    assert!(h.leads(a), "the first leader does not know that it was deposed");
    assert!(!matches!(h.reply(id), Some(Reply::Value { value: None, .. })), "a stale read");
}

fn write_in_each_boot<M: Machine>(h: Hosts<M>) {
    let mut h = ring(h, 3);
    let [a, b, _] = h.roles();
    let gateway = h.at(b);
    for boot in 1..=3 {
        h.restart(&[b]);
        // The same session nonce and sequence number would get the stored result of an earlier write.
        let key = format!("boot {boot}");
        h.write(b, &key);
        assert!(h.has(a, &key), "{key} was acknowledged and not applied");
        h.advance_ms(100);
        let sessions = h.replica(a).expect("it leads").records.sessions();
        let own = sessions.iter().filter(|(_, s)| s.gateway == gateway);
        assert_eq!(own.map(|(_, s)| s.nonce >> BOOT_SHIFT).collect::<Vec<_>>(), [boot]);
    }
}

#[test]
fn each_boot_opens_a_new_session_and_the_leader_closes_the_earlier_ones() {
    write_in_each_boot(hosts());
    assert_detects("boot-stored", "restart", write_in_each_boot);
}

#[test]
fn the_reply_to_a_watch_of_an_earlier_boot_answers_no_other_operation() {
    let mut h = ring(hosts(), 3);
    let [a, b, _] = h.roles();
    // Each watch is the first operation of its boot.
    let [_, second] = ["old", "new"].map(|collection| {
        let after = revision(h.call(a, put_item(collection, "first")));
        h.restart(&[b]);
        h.advance_ms(200);
        let query = Query::Changes { after, include_previous: false };
        let id = h.submit(b, Request::Query { collection: Key::new(collection.as_bytes()), query });
        h.advance_ms(100);
        id
    });
    let replies = |h: &mut Hosts| h.cluster.coverage().reached().get("message AttemptReply").copied();
    let before = replies(&mut h);
    h.call(a, put_item("old", "second"));
    h.advance_ms(100);
    assert!(replies(&mut h) > before, "the leader answered the parked watch");
    assert_eq!(h.take(second), None);

    let expected = revision(h.call(a, put_item("new", "second")));
    let Some(Reply::Queried(result)) = h.reply(second) else { panic!("the watch failed") };
    let data = result.expect("nothing is compacted").data;
    assert_matches!(data, QueryData::Changes { revisions, up_to } if revisions.len() == 1 && up_to >= expected);
}

#[test]
fn a_follower_restarted_with_undecided_entries_catches_up_without_an_election() {
    let mut h = ring(hosts().with_own_logs(), 3);
    let [a, b, c] = h.roles();
    let ballot = h.log(a).promised();
    h.cut_power(c);
    write_and_stop(&mut h, a, "before");
    h.cut_power(b);
    h.restart(&[b]);
    assert!(h.log(b).chosen() < h.log(a).chosen() && h.log(b).last() == h.log(a).last());
    h.until("the follower learns the decision", |h| h.has_applied(b, "before"));
    h.write(a, "after");
    assert_eq!(h.log(a).promised(), ballot);
}

/// An election would restart the partition's leases.
#[test]
fn a_follower_restarted_in_an_idle_ring_causes_no_election() {
    let mut h = ring(hosts(), 3);
    let [a, b, c] = h.roles();
    let ballot = h.log(a).promised();
    for (host, downtime_ms) in [(b, 0), (c, 0), (b, 3000), (c, 3000)] {
        h.cut_power(host);
        h.advance_ms(downtime_ms);
        h.restart(&[host]);
        h.advance_ms(3000);
        assert_eq!((h.log(host).promised(), h.log(host).leader().map(|l| l.id)), (ballot, Some(h.at(a))));
    }
}

#[test]
fn a_restarted_follower_waits_for_a_leader_whose_messages_are_late() {
    let mut h = ring(hosts(), 3);
    let [a, b, c] = h.roles();
    let ballot = h.log(a).promised();
    for host in [b, c] {
        h.cut_power(host);
        h.mute(&[a], &[host], "Accept");
        h.restart(&[host]);
        h.advance_ms(1500);
        h.heal();
        h.advance_ms(3000);
        assert_eq!((h.log(host).promised(), h.log(host).leader().map(|l| l.id)), (ballot, Some(h.at(a))));
    }
}

#[test]
fn a_restarted_node_reports_its_replicas_as_recovering_until_they_have_caught_up() {
    let mut h = ring(hosts(), 3);
    let [a, b, c] = h.roles();
    h.cut_power(b);
    let keys = write_keys(&mut h, a, "missed", 10);
    h.cut_all_power();
    h.restart(&[b]);
    h.advance_ms(3000);
    assert_eq!(h.status(b).durability.partitions_recovering, 1, "without a quorum");

    h.mute(&[b], &[c], "Prepare");
    h.mute(&[a, c], &[b], "Accept");
    h.mute(&[b], &[a], "Prepare");
    h.restart(&[a, c]);
    assert_has_all(&mut h, b, &keys);
    assert_eq!(h.status(b).durability.partitions_recovering, 1, "while it is behind");
    h.heal();
    h.step_until("it has recovered", |h| h.status(b).durability.partitions_recovering == 0);
    assert!(keys.iter().all(|key| h.has_applied(b, key)));
}

/// Consul #1580.
#[test]
fn a_ring_returns_at_new_addresses_and_at_swapped_ones() {
    let mut h = Hosts::durable_ring(1, 3);
    let ids = ALL.map(|host| h.at(host));
    let mut keys = write_keys(&mut h, 1, "key", 20);
    let moves: [([u16; 3], &[u16]); 4] =
        [([4, 5, 6], &[4]), ([5, 4, 6], &[]), ([4, 5, 6], &[]), ([6, 4, 5], &[])];
    for (addresses, seeds) in moves {
        h.cut_all_power();
        let started = [0, 1, 2].map(|i| h.start_from(addresses[i], ALL[i], seeds).expect("the node starts"));
        assert_eq!(started, ids);
        for host in addresses {
            keys.extend(write_keys(&mut h, host, &format!("round {}", keys.len()), 4));
        }
        assert_has_all(&mut h, addresses[0], &keys);
        h.until("the ring is whole", |h| h.is_fully_replicated(3));
    }
}

#[test]
fn replay_keeps_the_order_of_deletes_among_more_puts_than_it_collects_at_once() {
    // No checkpoint is written, so all 20 MiB are replayed as entries.
    let config = Config { wal_slack_bytes: 64 << 20, ..durable_config() };
    let mut h = Hosts::with_segment_bytes(1, config, 4 << 20).formed_durable(1);
    let condition = Condition::Always;
    for n in 0..160 {
        let put = Change::Put { value: Value::bytes(&vec![n; 128 << 10]), condition };
        let delete = (n % 7 == 0).then_some(Change::Delete { condition });
        for change in [put].into_iter().chain(delete) {
            let reply = h.call(1, Request::Change { key: Key::new(&[n % 50]), change });
            assert_matches!(reply, Reply::Changed { .. });
        }
    }
    let read_all = |h: &mut Hosts| -> Vec<Reply> {
        (0..50).map(|n| h.call(1, Request::Get { key: Key::new(&[n]) })).collect()
    };
    let before = read_all(&mut h);
    assert!(before.iter().all(|reply| matches!(reply, Reply::Value { .. })));
    h.cut_power(1);
    h.restart(&[1]);
    assert!(read_all(&mut h) == before);
}
