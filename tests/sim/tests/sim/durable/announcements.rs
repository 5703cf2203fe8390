//! A follower decides its gateway's writes when it and the leader have synced them.

use super::support::{
    VotingLog, assert_detects, config, finish_batch, hosts, put_item, revision, ring, step_to_reply,
    write_and_stop,
};
use messages::collections::Query;
use messages::{Reply, Request};
use sim::Machine;
use sim::hosts::{Hosts, get};
use sim::network::FaultId;
use std::assert_matches;
use store::Key;

fn count<M: Machine>(h: &mut Hosts<M>, kind: &str) -> u64 {
    h.cluster.coverage().reached().get(format!("message {kind}").as_str()).copied().unwrap_or(0)
}

/// Keeps the votes of the followers from the leader, so that only a follower can decide an entry.
fn mute_votes<M: Machine>(h: &mut Hosts<M>) -> FaultId {
    let [a, b, c] = h.roles();
    h.mute(&[b, c], &[a], "Accepted")
}

fn read_while_only_a_follower_knows_the_decision<M: Machine>(h: Hosts<M>) {
    let mut h = ring(h, 3);
    let [a, b, c] = h.roles();
    let muted = mute_votes(&mut h);
    write_and_stop(&mut h, b, "key");
    assert!(h.has_applied(b, "key") && !h.has_applied(a, "key"));
    let reads = [a, c].map(|host| h.submit(host, get("key")));
    h.advance_ms(50);
    h.reconnect(muted);
    for id in reads {
        assert_matches!(h.reply(id), Some(Reply::Value { value: Some(_), .. }), "a stale read");
    }
}

#[test]
fn a_read_waits_for_the_entries_that_the_leader_has_announced() {
    read_while_only_a_follower_knows_the_decision(hosts());
    assert_detects("announced-awaited", "a stale read", read_while_only_a_follower_knows_the_decision);
}

#[test]
fn a_query_waits_for_announced_entries_also_after_the_follower_has_restarted() {
    let mut h = ring(hosts(), 3);
    let [a, b, _] = h.roles();
    let muted = mute_votes(&mut h);
    let written = revision(h.call(b, put_item("items", "key")));
    h.cut_power(b);
    h.restart(&[b]);
    h.advance_ms(50);
    assert!(h.leads(a) && h.log(a).chosen() < written);
    let id = h.submit(a, Request::Query { collection: Key::new(b"items"), query: Query::Summary });
    h.advance_ms(50);
    h.reconnect(muted);
    let Some(Reply::Queried(result)) = h.reply(id) else { panic!("the query fails") };
    assert_eq!(result.map(|r| r.revision), Ok(written));
}

#[test]
fn a_read_does_not_wait_for_the_writes_of_the_leaders_own_gateway() {
    let mut h = ring(hosts(), 3);
    let [a, ..] = h.roles();
    mute_votes(&mut h);
    h.put(a, "key");
    finish_batch(&mut h, a);
    assert_matches!(h.call(a, get("key")), Reply::Value { value: None, .. });
}

fn write_while_a_disk_is_stalled<M: Machine>(h: Hosts<M>, role: usize) {
    let mut h = ring(h, 3);
    let roles @ [_, b, c] = h.roles();
    h.cut_power(c);
    h.cluster.stall_disk(roles[role], true);
    let id = h.put(b, "key");
    h.advance_ms(500);
    assert_eq!(h.voting_log(b).last(), h.voting_log(b).chosen() + 1, "the follower has the entry, undecided");
    assert_eq!(h.take(id), None);
    h.cluster.stall_disk(roles[role], false);
    assert_matches!(h.reply(id), Some(Reply::Changed { .. }));
}

#[test]
fn a_follower_decides_only_what_both_it_and_the_leader_have_synced() {
    (0..2).for_each(|role| write_while_a_disk_is_stalled(hosts(), role));
    assert_detects("announcement-synced", "synced votes", |h| write_while_a_disk_is_stalled(h, 0));
}

#[test]
fn a_write_that_only_a_follower_has_decided_survives_a_power_cut_with_either_copy() {
    for role in 0..2 {
        let mut h = ring(hosts(), 3);
        let roles @ [a, b, c] = h.roles();
        mute_votes(&mut h);
        h.mute(&[a], &[c], "Accept");
        write_and_stop(&mut h, b, "key");
        assert!(!h.has_applied(a, "key") && h.log(c).last() < h.log(b).chosen());
        h.cut_all_power();
        h.heal();
        h.restart(&[roles[role], c]);
        assert!(h.has(c, "key"));
    }
}

#[test]
fn a_gateway_with_a_stalled_disk_gets_its_result_from_the_leader() {
    let mut h = ring(hosts(), 3);
    let [_, b, _] = h.roles();
    h.cluster.stall_disk(b, true);
    let began = h.cluster.now();
    write_and_stop(&mut h, b, "key");
    assert!(h.cluster.now().since(began) < config().leader_tick_interval / 2);
}

#[test]
fn an_announcement_replaces_the_reply_and_a_lost_one_costs_only_ticks() {
    let mut h = ring(hosts(), 3);
    let [a, b, c] = h.roles();
    h.mute(&[c], &[a], "Accepted");
    h.mute(&[b], &[a], "Accepted");
    let counts = |h: &mut Hosts| ["Attempt", "Synced", "AttemptReply"].map(|kind| count(h, kind));
    let before = counts(&mut h);
    write_and_stop(&mut h, b, "announced");
    h.heal();
    h.mute(&[c], &[a], "Accepted");
    h.advance_ms(600);
    assert!(h.has_applied(a, "announced"));
    assert_eq!(counts(&mut h), [before[0] + 1, before[1] + 1, before[2]]);

    h.mute(&[a], &[b], "Synced");
    let id = h.put(b, "lost");
    assert_matches!(step_to_reply(&mut h, id), Some(Reply::Changed { .. }));
    assert_eq!(count(&mut h, "Attempt"), before[0] + 2, "the write needs no retry");
}
