//! A promise or vote counts only once it is on disk, and stays there.

use super::support::{
    ALL, VotingLog, assert_detects, assert_has_all, config, finish_batch, hosts, on_both_logs, ring,
    step_to_reply, write_and_stop, write_keys,
};
use dht::Config;
use messages::Reply;
use sim::Machine;
use sim::hosts::{Hosts, get};
use std::assert_matches;
use storage::memory_disk::Loss;

fn learn_a_decided_entry_then_restart<M: Machine>(h: Hosts<M>) {
    let mut h = ring(h, 3);
    let [a, b, c] = h.roles();
    let cut = h.isolate(a);
    h.put(a, "never chosen");
    let index = h.voting_log(a).last();
    h.write(b, "chosen");
    assert!(
        h.voting_log(a).chosen() < index && h.voting_log(b).chosen() >= index,
        "the logs differ at one index"
    );

    // Without these messages, `a` can learn only from `Decided`, and cannot retry its write.
    h.mute(&[b, c], &[a], "Accept");
    h.mute(&[a], &[b, c], "Prepare");
    h.mute(&[a], &[b, c], "Attempt");
    h.reconnect(cut);
    h.step_until("the old leader learns the decision", |h| h.has_applied(a, "chosen"));
    h.advance_ms(50);
    h.cut_power(a);
    h.restart(&[a]);
    assert!(h.has_applied(a, "chosen") && !h.has_applied(a, "never chosen"));
}

#[test]
fn an_entry_learnt_as_decided_replaces_the_stored_vote() {
    on_both_logs(learn_a_decided_entry_then_restart);
    assert_detects("decided-stored", "restart", learn_a_decided_entry_then_restart);
}

#[test]
fn a_power_cut_while_an_election_rewrites_the_log_erases_no_vote() {
    let mut cuts_as_leader = 0;
    for operations in 0..10 {
        let mut h = ring(hosts(), 3);
        let [a, b, c] = h.roles();
        let cut = h.isolate(c);
        write_and_stop(&mut h, a, "acknowledged");
        h.cut_power(a);
        assert!(!h.has_applied(b, "acknowledged"), "the only other copy is an undecided entry");

        let muted = h.mute(&[c], &[b], "Prepare");
        h.reconnect(cut);
        h.step_until("the follower wins", |h| h.voting_log(b).is_leader());
        h.volume(b).cut_power_after(operations, Loss::Random);
        h.advance_ms(30);
        cuts_as_leader += u32::from(!h.is_running(b));
        h.volume(b).cancel_faults();
        h.cut_all_power();
        h.reconnect(muted);
        h.restart(&[b, c]);
        assert!(h.has(c, "acknowledged"), "after {operations} disk operations");
    }
    assert!(cuts_as_leader >= 2, "the power failed before the write and before the sync");
}

fn vote_after_a_snapshot_then_cut_power<M: Machine>(mut h: Hosts<M>) {
    *h.cluster.config_mut() = Config { log_bytes_max: 0, shares_logs: false, ..config() };
    let mut h = ring(h, 3);
    let [a, b, c] = h.roles();
    let cut = h.isolate(b);
    let keys = write_keys(&mut h, a, "missed", 40);
    h.isolate(c);
    h.reconnect(cut);
    h.mute(&[b], &[a], "Prepare");
    let behind = h.log(b).chosen();
    h.step_until("the follower installs a snapshot", |h| h.log(b).chosen() > behind);
    h.cluster.stall_disk(b, true);
    assert_eq!(h.stats(b).totals.snapshots_installed, 1);

    let id = h.put(a, "acknowledged");
    h.advance_ms(500);
    assert_eq!(h.take(id), None, "the follower cannot vote before its snapshot is synced");
    h.cluster.stall_disk(b, false);
    assert_matches!(step_to_reply(&mut h, id), Some(Reply::Changed { .. }));
    h.cut_all_power();
    h.heal();
    h.restart(&[b, c]);
    assert!(h.has(c, "acknowledged"));
    assert_has_all(&mut h, c, &keys);
}

/// ZOOKEEPER-3911 and ZOOKEEPER-4646.
#[test]
fn a_follower_that_caught_up_by_snapshot_votes_only_once_that_is_synced() {
    vote_after_a_snapshot_then_cut_power(hosts());
    assert_detects("snapshot-synced", "synced votes", vote_after_a_snapshot_then_cut_power);
}

fn win_again_with_a_stalled_disk<M: Machine>(h: Hosts<M>) {
    let mut h = ring(h, 3);
    let [a, b, c] = h.roles();
    let cut = h.isolate(a);
    let id = h.put(a, "under the first ballot");
    let index = h.voting_log(a).last();
    finish_batch(&mut h, a);

    // `c` wins the second ballot, and only its own disk has its entry at that index.
    h.mute(&[b], &[a, c], "Prepare");
    h.mute(&[c], &[b], "Accept");
    h.step_until("the second leader wins", |h| h.voting_log(c).is_leader());
    h.advance_ms(50);
    assert_eq!((h.voting_log(c).last(), h.voting_log(b).last()), (index, index - 1));
    h.isolate(c);

    h.reconnect(cut);
    let second = h.voting_log(c).promised();
    h.step_until("the first leader wins again", |h| {
        h.voting_log(a).is_leader() && h.voting_log(a).promised() > second
    });
    h.cluster.stall_disk(a, true);
    h.advance_ms(300);
    assert!(h.voting_log(b).last() >= index, "the follower has voted");
    assert!(h.voting_log(a).chosen() < index, "the leader's old vote was counted");
    assert_matches!(h.take(id), None | Some(Some(Reply::Failed(_))), "the write waits or has timed out");

    h.cut_all_power();
    h.cluster.stall_disk(a, false);
    h.heal();
    h.restart(&[a, c]);
    assert!(!h.has(a, "under the first ballot"), "the entry of the second ballot wins");
}

#[test]
fn a_leaders_synced_vote_under_an_earlier_ballot_does_not_count() {
    on_both_logs(win_again_with_a_stalled_disk);
    assert_detects("own-vote-synced", "synced quorum", win_again_with_a_stalled_disk);
}

fn repeat_an_accept_during_a_sync<M: Machine>(h: Hosts<M>) {
    let mut h = ring(h, 3);
    let [a, b, c] = h.roles();
    h.cut_power(c);
    h.cluster.stall_disk(b, true);
    let id = h.put(a, "key");
    // The leader sends an empty `Accept` at every other tick.
    h.advance_ms(650);
    assert_eq!(h.voting_log(b).last(), h.voting_log(a).last(), "the follower has the entry in memory");
    assert_eq!(h.take(id), None);
    h.cluster.stall_disk(b, false);
    assert_matches!(h.reply(id), Some(Reply::Changed { .. }));
}

#[test]
fn the_reply_to_an_empty_accept_waits_for_earlier_writes() {
    on_both_logs(repeat_an_accept_during_a_sync);
    assert_detects("accepted-synced", "synced votes", repeat_an_accept_during_a_sync);
}

fn campaign_during_syncs<M: Machine>(h: Hosts<M>) {
    let mut h = ring(h, 3);
    let [a, b, c] = h.roles();
    let first = h.voting_log(a).promised();
    h.mute(&[b], &[c], "Prepare");
    h.cut_power(a);
    h.step_until("a follower campaigns", |h| h.voting_log(c).is_candidate());
    h.cluster.stall_disk(c, true);
    h.advance_ms(300);
    assert_ne!(h.voting_log(b).promised().node, h.at(c), "a `Prepare` left before its ballot was synced");

    h.cluster.stall_disk(c, false);
    let candidate = h.at(c);
    h.step_until("the other follower promises", |h| h.voting_log(b).promised().node == candidate);
    h.cluster.stall_disk(b, true);
    h.advance_ms(900);
    assert!(
        h.voting_log(b).promised() > first && !h.voting_log(c).is_leader(),
        "a promise left before it was synced"
    );
    h.cluster.stall_disk(b, false);
    h.write(c, "key");
}

#[test]
fn an_election_waits_for_the_disks_of_the_candidate_and_of_its_voters() {
    on_both_logs(campaign_during_syncs);
    assert_detects("prepare-synced", "synced votes", campaign_during_syncs);
    assert_detects("promise-synced", "synced votes", campaign_during_syncs);
}

fn promise_while_a_vote_waits_for_its_sync<M: Machine>(h: Hosts<M>) {
    let mut h = ring(h, 3);
    let [a, b, c] = h.roles();
    h.separate(&[a], &[c]);
    h.mute(&[a, c], &[b], "Relay");
    for kind in ["Nack", "Prepare", "Accept"] {
        h.mute(&[b], &[a], kind);
    }
    h.cluster.stall_disk(b, true);
    let id = h.put(a, "old");
    h.step_until("the follower accepts", |h| h.voting_log(b).last() == h.voting_log(a).last());
    // A restarted member campaigns when no leader contacts it.
    h.restart(&[c]);
    let candidate = h.at(c);
    h.step_until("the follower promises", |h| h.voting_log(b).promised().node == candidate);
    h.cluster.stall_disk(b, false);
    assert_matches!(h.reply(id), Some(Reply::Changed { .. }), "the held vote arrives");

    h.write(c, "new");
    assert!(h.leads(a), "the first leader does not know that it was deposed");
    let read = h.call(a, get("new"));
    assert!(!matches!(read, Reply::Value { value: None, .. }), "a stale read");
}

#[test]
fn a_vote_that_waited_for_its_sync_does_not_confirm_a_leader_deposed_meanwhile() {
    on_both_logs(promise_while_a_vote_waits_for_its_sync);
    assert_detects("reads-confirmed", "a stale read", promise_while_a_vote_waits_for_its_sync);
}

#[test]
fn the_leader_answers_a_followers_gateway_without_waiting_for_a_tick() {
    let mut h = ring(hosts(), 3);
    for host in ALL {
        let began = h.cluster.now();
        write_and_stop(&mut h, host, "key");
        assert!(h.cluster.now().since(began) < config().leader_tick_interval / 2, "at host {host}");
    }
}
