//! Scripted schedules in which the log would lose entries, diverge or stall if a protocol rule were missing.

use crate::support::scripted::{A, B, C, D, ScriptedGroup, node};
use paxos::{
    Ballot, ElectionDelay, Entry, EntryPayload, Outbox, PaxosBody, PaxosMessage, ReconfigError, ReplicaEvent,
    SharedOp,
};
use std::assert_matches;
use std::sync::Arc;

#[test]
fn a_command_is_applied_everywhere_once_a_quorum_has_it() {
    let mut s = ScriptedGroup::new(3, 3);
    s.elect(A);
    assert!(s.replicas[A].is_serving());
    s.isolated = vec![C];
    s.write(A, "xy");
    assert_eq!(s.applied[A], "xy");
    s.isolated.clear();
    s.tick(A);
    assert_eq!(s.applied, ["xy", "xy", "xy"]);
    assert!(s.replicas.iter().all(|r| r.retained_entries() == 0), "fully replicated entries are truncated");
}

#[test]
fn decided_entries_override_those_of_a_deposed_leader() {
    let mut s = ScriptedGroup::new(3, 3);
    s.elect(A);
    s.isolated = vec![A];
    s.write(A, "123");
    s.elect(B);
    s.write(B, "x");
    s.isolated = vec![B];
    s.tick(A);
    assert!(!s.replicas[A].is_leader(), "C has promised a higher ballot");
    s.elect(A);
    s.write(A, "y");
    s.isolated.clear();
    s.tick(A);
    // The 3 was never acknowledged, so it may or may not be applied.
    assert_eq!(s.applied, ["x3y", "x3y", "x3y"]);
}

/// Elections recover each index by itself, so they can keep a leader's second entry and replace its first
/// with an older one.
#[test]
fn a_shared_log_skips_the_entries_of_a_leader_that_follow_one_which_was_replaced() {
    let mut s = ScriptedGroup::new(3, 3);
    let entry = |round, command| Arc::new(Entry { created_by: Ballot { round, node: node(A).id }, command });
    let first = |round| entry(round, EntryPayload::NewLeader);
    let parts = |round| entry(round, EntryPayload::Shared(SharedOp::Parts(Vec::new())));
    let entries = [first(2), parts(2), parts(1), parts(2), first(4), parts(4)].into_iter().collect();
    let message = PaxosMessage { membership: 0, body: PaxosBody::Decided { after: 0, entries, chosen: 6 } };
    let replica = &mut s.replicas[B];
    replica.handle(&mut s.processes[B], node(A), message, &mut Outbox::default());
    let is_skipped =
        core::iter::from_fn(|| replica.next_decided().map(|(_, entry)| replica.is_stale(&entry)));
    assert_eq!(is_skipped.collect::<Vec<_>>(), [false, false, true, true, false, false]);
}

#[test]
fn entries_after_a_gap_are_not_accepted() {
    let mut s = ScriptedGroup::new(3, 3);
    s.elect(A);
    s.isolated = vec![C];
    s.propose(A, "x");
    s.sent.clear();
    s.propose(A, "y");
    let (_, to, late) = s.sent.pop().expect("only y is in flight");
    s.call(to, |r, p, out| r.handle(p, node(A), late, out));
    let answer = &s.sent.last().expect("an answer").2.body;
    assert_matches!(answer, PaxosBody::Accepted { has_gap: true, up_to: 1, .. });
    assert_eq!(s.applied[A], "");
    s.run();
    assert_eq!(s.applied[A], "xy", "the missing entry is retransmitted immediately");
}

#[test]
fn a_lost_retransmission_is_retried() {
    let mut s = ScriptedGroup::new(3, 3);
    s.elect(A);
    s.isolated = vec![C];
    s.propose(A, "x");
    s.sent.clear();
    s.propose(A, "y");
    s.run_dropping(|body| matches!(body, PaxosBody::Accept { after: 1, .. }));
    assert_eq!(s.applied[A], "");
    // Under continuous writes the tick never sees a stalled follower, so gap reports must trigger the retry.
    s.write(A, "z");
    assert_eq!(s.applied[A], "xyz");
}

#[test]
fn a_leader_serves_once_its_own_entry_is_decided() {
    let mut s = ScriptedGroup::new(3, 3);
    s.call(A, |r, p, out| r.campaign(p, out));
    s.run_dropping(|body| matches!(body, PaxosBody::Accepted { .. }));
    assert!(s.replicas[A].is_leader() && !s.replicas[A].is_serving());
    assert!(!s.replicas[A].is_confirmed(&s.processes[A], 0));
    s.tick(A);
    assert!(s.replicas[A].is_serving());
}

#[test]
fn a_read_needs_a_leadership_check_that_started_after_it() {
    let mut s = ScriptedGroup::new(3, 3);
    s.elect(A);
    let first = s.processes[A].start_leadership_check();
    assert!(!s.replicas[A].is_confirmed(&s.processes[A], first));
    let number = s.processes[B].promise_count(node(A).id);
    s.processes[A].on_check_reply(node(B).id, first, number);
    assert!(s.replicas[A].is_confirmed(&s.processes[A], first));
    let second = s.processes[A].start_leadership_check();
    assert!(
        !s.replicas[A].is_confirmed(&s.processes[A], second),
        "an earlier reply does not confirm a later read"
    );

    // B now follows C, so its reply does not confirm A.
    s.isolated = vec![A];
    s.elect(C);
    for n in [B, C] {
        let number = s.processes[n].promise_count(node(A).id);
        s.processes[A].on_check_reply(node(n).id, second, number);
    }
    assert!(!s.replicas[A].is_confirmed(&s.processes[A], second));
    assert!(s.replicas[A].needs_fresh_votes(&s.processes[A]));
}

#[test]
fn a_follower_read_confirms_the_leader_and_waits_for_sent_entries() {
    let mut s = ScriptedGroup::new(3, 3);
    s.elect(A);
    s.write(A, "x");
    let is_confirmed = |s: &ScriptedGroup, n: usize| {
        let number = s.processes[n].promise_count(node(A).id);
        s.replicas[A].is_confirmed_by(&s.processes[A], node(n).id, number)
    };
    assert!(is_confirmed(&s, B) && is_confirmed(&s, C));
    assert!(!is_confirmed(&s, A), "a leader alone is no quorum");
    s.propose(A, "y");
    let index = s.replicas[A].last();
    s.run_dropping(|body| matches!(body, PaxosBody::Accepted { .. }));
    assert_eq!((s.applied[A].as_str(), s.applied[B].as_str()), ("x", "xy"));
    assert!(
        s.replicas[A].chosen() < index && s.replicas[A].highest_sent() == index,
        "a read has to wait for y"
    );
    assert!(s.replicas[A].is_learnt_by(&s.processes[A], node(B).id, index));

    // A is isolated and C is elected. B and C no longer confirm A.
    s.isolated = vec![A];
    s.elect(C);
    assert!(!is_confirmed(&s, B) && !is_confirmed(&s, C));
}

#[test]
fn a_stale_reconfiguration_is_ignored_after_a_new_leaders_first_entry() {
    let mut s = ScriptedGroup::new(4, 3);
    s.elect(A);
    s.send_snapshot(A, D);
    // Only A has the following proposals.
    s.isolated = vec![A];
    s.write(A, "xy");
    s.propose_members(A, &[A, B, D]).expect("A does not know yet that it is isolated");
    s.elect(B);
    s.isolated = vec![B, D];
    s.tick(A);
    s.elect(A);
    s.write(A, "z");
    s.tick(A);
    assert_eq!(s.replicas[A].members().index, 0, "the members are the same");
    assert_eq!(s.applied[A], s.applied[C]);
    assert!(s.applied[A].ends_with('z'));
}

#[test]
fn the_log_continues_after_a_reconfiguration() {
    let mut s = ScriptedGroup::new(4, 3);
    s.elect(A);
    s.write(A, "x");
    assert_eq!(s.propose_members(A, &[A, B, D]), Err(ReconfigError::LearnerNotReady(node(D).id)));
    s.send_snapshot(A, D);
    s.write(A, "y");
    s.propose_members(A, &[A, B, D]).expect("D has a snapshot");
    assert_eq!(s.call(A, |r, _, _| r.propose('!')), None, "nothing is proposed after a reconfiguration");
    s.run();
    assert!(s.events.contains(&(A, ReplicaEvent::Leaderless(ElectionDelay::None))));
    assert!(!s.replicas[A].is_leader(), "a term ends with its membership");
    s.elect(A);
    s.write(A, "z");
    s.tick(A);
    assert_eq!(s.applied[D], "xyz");
    let over = s.replicas[A].members().clone();
    assert!(s.events.contains(&(C, ReplicaEvent::Removed(over))), "C may drop its replica");
}

/// A has replaced C with D, and has yet to campaign.
fn after_a_replacement() -> ScriptedGroup {
    let mut s = ScriptedGroup::new(4, 3);
    s.elect(B);
    s.elect(A);
    s.send_snapshot(A, D);
    s.propose_members(A, &[A, B, D]).expect("D has a snapshot");
    s.run();
    s
}

#[test]
fn a_leader_resumes_without_phase_one_and_no_lower_ballot_wins_meanwhile() {
    let mut s = after_a_replacement();
    s.isolated = vec![A];
    s.elect(D);
    assert!(s.replicas[D].promised() < s.replicas[A].promised() && !s.replicas[D].is_leader());
    s.isolated.clear();
    s.call(A, |r, p, out| r.campaign(p, out));
    s.write(A, "x");
    assert_eq!(s.applied, ["x", "x", "", "x"]);
}

#[test]
fn a_leader_that_resumes_after_a_higher_ballot_decides_nothing() {
    let mut s = after_a_replacement();
    s.isolated = vec![A];
    s.elect(B);
    s.write(B, "x");
    s.isolated.clear();
    s.call(A, |r, p, out| r.campaign(p, out));
    assert!(s.replicas[A].is_leader());
    s.write(A, "!");
    s.tick(B);
    assert_eq!(s.applied, ["x", "x", "", "x"]);
}

#[test]
fn a_leader_needs_phase_one_if_its_voters_are_no_majority_of_the_next_members() {
    let mut s = ScriptedGroup::new(2, 1);
    s.elect(A);
    s.send_snapshot(A, B);
    s.propose_members(A, &[A, B]).expect("a sole member may add a second");
    s.call(A, |r, p, out| r.campaign(p, out));
    assert!(s.replicas[A].is_candidate());
}

#[test]
fn any_replica_can_catch_up_a_new_member() {
    let mut s = ScriptedGroup::new(4, 3);
    s.elect(A);
    s.send_snapshot(A, D);
    s.write(A, "x");
    // D misses everything decided after its snapshot, including the new membership.
    s.isolated = vec![D];
    s.propose_members(A, &[A, B, D]).expect("D is nearly caught up");
    s.run();
    // The leader is gone: B needs D's vote, and D needs B's entries.
    s.isolated = vec![A];
    s.elect(B);
    s.tick(B);
    assert!(s.replicas[B].is_serving());
    assert_eq!(s.applied[D], "x");
}

#[test]
fn installing_a_snapshot_keeps_promises_and_accepted_entries() {
    let mut s = ScriptedGroup::new(3, 3);
    s.elect(A);
    s.isolated = vec![C];
    s.write(A, "x");
    s.propose(A, "y");
    s.run_dropping(|body| matches!(body, PaxosBody::Accepted { .. }));
    // B has accepted y, and installs a snapshot in which y is not yet decided.
    s.write(A, "");
    let promised = s.replicas[B].promised();
    let last = s.replicas[B].last();
    s.replicas[A].truncate_log(0);
    let snapshot = s.replicas[A].snapshot();
    s.call(B, |r, _, out| r.install_snapshot(snapshot, out));
    assert_eq!((s.replicas[B].promised(), s.replicas[B].last()), (promised, last));
    s.isolated = vec![A];
    s.elect(B);
    s.elect(B);
    s.tick(B);
    assert!(s.applied[B].ends_with('y') || s.replicas[B].last() > last, "y is proposed again");
}

#[test]
fn survivors_make_progress_while_fewer_than_a_quorum_are_proved_dead() {
    for size in [1, 2, 3, 4, 5, 7] {
        for dead in 0..size {
            let mut s = ScriptedGroup::new(size, size);
            s.elect(size - 1);
            s.write(size - 1, "x");
            s.tick(size - 1);
            s.isolated = (0..dead).collect();
            for process in &mut s.processes[dead..size] {
                for gone in 0..dead {
                    assert!(process.prove_dead(node(gone).id));
                }
            }
            s.call(size - 1, |r, _, out| r.suspect_leader(out));
            s.write(size - 1, "y");
            s.tick(size - 1);
            let makes_progress = dead < size / 2 + 1;
            assert_eq!(s.applied[size - 1] == "xy", makes_progress, "{dead} of {size} dead");
            if makes_progress && dead > 0 {
                let target_nodes: Vec<_> = (dead..size).map(node).collect();
                let next = s.call(size - 1, |r, p, _| r.reconfigure_towards(p, &target_nodes, |_| true));
                assert_eq!(next, Some(target_nodes), "dead members are removed immediately");
            }
        }
    }
}

#[test]
fn two_of_three_restart_one_after_the_other() {
    let mut s = ScriptedGroup::new(3, 3);
    s.elect(A);
    s.write(A, "x");
    for (gone, left) in [(B, vec![node(A), node(C)]), (C, vec![node(A)])] {
        s.isolated.push(gone);
        for n in [A, C] {
            s.processes[n].prove_dead(node(gone).id);
        }
        let next = s.call(A, |r, p, out| {
            let next = r.reconfigure_towards(p, &left, |_| true);
            r.replicate(p, out);
            next
        });
        assert_eq!(next, Some(left));
        s.run();
        s.tick(A);
        s.elect(A);
        s.tick(A);
        assert!(s.replicas[A].is_serving());
    }
    s.write(A, "y");
    assert_eq!(s.applied[A], "xy");
}

#[test]
fn replication_pauses_for_an_unresponsive_follower() {
    let mut s = ScriptedGroup::new(3, 3);
    s.elect(A);
    s.isolated = vec![C];
    s.write(A, "x");
    s.tick(A);
    s.isolated.clear();
    s.propose(A, "y");
    assert!(s.sent.iter().all(|m| m.1 == B), "{:?}", s.sent);
    s.run();
    s.tick(A);
    assert_eq!(s.applied[C], "xy");
}

#[test]
fn leadership_transfers_only_to_a_member_that_keeps_up() {
    let mut s = ScriptedGroup::new(3, 3);
    s.elect(A);
    s.write(A, "x");
    assert!(s.call(A, |r, _, out| r.transfer_leadership(node(B).id, out)));
    s.run();
    assert!(s.replicas[B].is_serving());
    assert_eq!(s.replicas[A].leader(), Some(node(B)));
    s.isolated = vec![C];
    s.write(B, "y");
    assert!(s.call(B, |r, _, out| r.transfer_leadership(node(C).id, out)), "the entry may be on its way");
    (0..2).for_each(|_| s.tick(B));
    assert!(!s.call(B, |r, _, out| r.transfer_leadership(node(C).id, out)), "C lacks decided entries");
}

#[test]
fn a_failed_leadership_transfer_schedules_another_election() {
    let mut s = ScriptedGroup::new(3, 3);
    s.elect(A);
    s.write(A, "x");
    s.events.clear();
    assert!(s.call(A, |r, _, out| r.transfer_leadership(node(B).id, out)));
    s.run_dropping(|body| matches!(body, PaxosBody::Prepare { .. }));
    assert_eq!(s.replicas[B].leader(), None);
    assert_eq!(s.events, [(B, ReplicaEvent::Leaderless(ElectionDelay::Random))]);
}

#[test]
fn a_removed_member_that_returns_as_a_learner_gets_no_removal_notice() {
    let mut s = ScriptedGroup::new(3, 3);
    s.elect(A);
    s.propose_members(A, &[A, B]).expect("both are caught up");
    s.tick(A);
    s.elect(A);
    let is_notified = |s: &ScriptedGroup| s.events.iter().any(|e| matches!(e, (C, ReplicaEvent::Removed(_))));
    assert!(is_notified(&s));
    s.send_snapshot(A, C);
    s.events.clear();
    (0..32).for_each(|_| s.tick(A));
    assert!(!is_notified(&s));
}

#[test]
fn a_learner_that_an_undecided_entry_names_gets_no_removal_notice_from_the_next_leader() {
    const LEARNER: usize = 5;
    let mut s = ScriptedGroup::new(6, 5);
    s.elect(A);
    s.write(A, "x");
    s.tick(A);
    s.send_snapshot(A, LEARNER);
    s.propose_members(A, &[A, B, C, D, LEARNER]).expect("the learner is ready");
    let is_vote = |body: &PaxosBody<char>| matches!(body, PaxosBody::Accepted { .. });
    s.run_dropping(is_vote);
    s.isolated = vec![A];
    s.call(B, |r, p, out| r.campaign(p, out));
    s.run_dropping(is_vote);
    assert!(s.replicas[B].is_leader() && !s.replicas[B].members().contains(node(LEARNER).id));

    s.call(LEARNER, |r, _, out| r.request_catch_up(node(B), out));
    s.run_dropping(is_vote);
    assert!(!s.events.iter().any(|e| matches!(e, (LEARNER, ReplicaEvent::Removed(_)))));
    s.tick(B);
    assert!(s.replicas[B].members().contains(node(LEARNER).id));
}

#[test]
fn an_idle_replica_is_small() {
    let bytes = size_of::<paxos::Replica<Box<[u8]>>>();
    assert!(bytes <= 384, "{bytes} bytes, for each of a thousand partitions");
}
