//! Scripted schedules in which the log would lose entries, diverge or stall if a protocol rule were missing.

mod support;

use paxos::{Body, Event, Refusal, Wait};
use support::scripted::{A, B, C, D, Stage, node};

#[test]
fn a_command_is_applied_everywhere_once_a_quorum_has_it() {
    let mut s = Stage::new(3, 3);
    s.elect(A);
    assert!(s.replicas[A].serves());
    s.away = vec![C];
    s.write(A, "xy");
    assert_eq!(s.applied[A], "xy");
    s.away.clear();
    s.tend(A);
    assert_eq!(s.applied, ["xy", "xy", "xy"]);
    assert!(s.replicas.iter().all(|r| r.kept() == 0), "fully replicated entries are truncated");
}

#[test]
fn what_is_decided_stays_whatever_an_old_leader_still_has() {
    let mut s = Stage::new(3, 3);
    s.elect(A);
    s.away = vec![A];
    s.write(A, "123");
    s.elect(B);
    s.write(B, "x");
    s.away = vec![B];
    s.tend(A);
    assert!(!s.replicas[A].is_leader(), "C has promised a higher ballot");
    s.elect(A);
    s.write(A, "y");
    s.away.clear();
    s.tend(A);
    // The 3 was never acknowledged, so it may or may not be applied.
    assert_eq!(s.applied, ["x3y", "x3y", "x3y"]);
}

#[test]
fn entries_behind_a_gap_are_no_votes() {
    let mut s = Stage::new(3, 3);
    s.elect(A);
    s.away = vec![C];
    s.propose(A, "x");
    s.sent.clear();
    s.propose(A, "y");
    let (_, to, late) = s.sent.pop().expect("only y is in flight");
    s.call(to, |r, p, out| r.handle(p, node(A), late, out));
    let answer = &s.sent.last().expect("an answer").2.body;
    assert!(matches!(answer, Body::Accepted { is_missing: true, up_to: 1, .. }), "{answer:?}");
    assert_eq!(s.applied[A], "");
    s.run();
    assert_eq!(s.applied[A], "xy", "the missing entry is retransmitted immediately");
}

#[test]
fn what_was_sent_again_may_be_lost_as_well() {
    let mut s = Stage::new(3, 3);
    s.elect(A);
    s.away = vec![C];
    s.propose(A, "x");
    s.sent.clear();
    s.propose(A, "y");
    s.run_but(|body| matches!(body, Body::Accept { after: 1, .. }));
    assert_eq!(s.applied[A], "");
    // Under continuous writes the tick never sees a stalled follower, so gap reports must trigger the retry.
    s.write(A, "z");
    assert_eq!(s.applied[A], "xyz");
}

#[test]
fn a_leader_serves_once_its_own_entry_is_decided() {
    let mut s = Stage::new(3, 3);
    s.call(A, |r, p, out| r.elect(p, out));
    s.run_but(|body| matches!(body, Body::Accepted { .. }));
    assert!(s.replicas[A].is_leader() && !s.replicas[A].serves());
    assert!(!s.replicas[A].is_confirmed(&s.processes[A], 0));
    s.tend(A);
    assert!(s.replicas[A].serves());
}

#[test]
fn a_read_waits_for_a_confirmation_that_was_asked_after_it() {
    let mut s = Stage::new(3, 3);
    s.elect(A);
    let first = s.processes[A].ask();
    assert!(!s.replicas[A].is_confirmed(&s.processes[A], first));
    let number = s.processes[B].number(node(A).id);
    s.processes[A].answered(node(B).id, first, number);
    assert!(s.replicas[A].is_confirmed(&s.processes[A], first));
    let second = s.processes[A].ask();
    assert!(
        !s.replicas[A].is_confirmed(&s.processes[A], second),
        "an earlier reply does not confirm a later read"
    );

    // B now follows C, so its reply does not confirm A.
    s.away = vec![A];
    s.elect(C);
    for n in [B, C] {
        let number = s.processes[n].number(node(A).id);
        s.processes[A].answered(node(n).id, second, number);
    }
    assert!(!s.replicas[A].is_confirmed(&s.processes[A], second));
    assert!(s.replicas[A].needs_votes(&s.processes[A]));
}

#[test]
fn a_member_confirms_the_leader_by_asking_it_and_may_know_more_than_it() {
    let mut s = Stage::new(3, 3);
    s.elect(A);
    s.write(A, "x");
    let asks = |s: &Stage, n: usize| {
        let number = s.processes[n].number(node(A).id);
        s.replicas[A].is_confirmed_by(&s.processes[A], node(n).id, number)
    };
    assert!(asks(&s, B) && asks(&s, C));
    assert!(!asks(&s, A), "a leader alone is no quorum");
    s.propose(A, "y");
    let index = s.replicas[A].last();
    s.run_but(|body| matches!(body, Body::Accepted { .. }));
    assert_eq!((s.applied[A].as_str(), s.applied[B].as_str()), ("x", "xy"));
    assert!(s.replicas[A].chosen() < index && s.replicas[A].sent() == index, "a read has to wait for y");
    assert!(s.replicas[A].is_learnt_by(node(B).id, index));

    // A is isolated and C is elected. B and C no longer confirm A.
    s.away = vec![A];
    s.elect(C);
    assert!(!asks(&s, B) && !asks(&s, C));
}

#[test]
fn an_old_proposal_of_members_does_nothing_behind_another_leaders_own_entry() {
    let mut s = Stage::new(4, 3);
    s.elect(A);
    s.fill(A, D);
    // Only A has the following proposals.
    s.away = vec![A];
    s.write(A, "xy");
    s.proposes_members(A, &[A, B, D]).expect("A does not know yet that it is isolated");
    s.elect(B);
    s.away = vec![B, D];
    s.tend(A);
    s.elect(A);
    s.write(A, "z");
    s.tend(A);
    assert_eq!(s.replicas[A].members().index, 0, "the members are the same");
    assert_eq!(s.applied[A], s.applied[C]);
    assert!(s.applied[A].ends_with('z'));
}

#[test]
fn members_change_and_the_log_goes_on() {
    let mut s = Stage::new(4, 3);
    s.elect(A);
    s.write(A, "x");
    assert_eq!(s.proposes_members(A, &[A, B, D]), Err(Refusal::NotFilled(node(D).id)));
    s.fill(A, D);
    s.write(A, "y");
    s.proposes_members(A, &[A, B, D]).expect("D has a snapshot");
    assert_eq!(
        s.call(A, |r, _, _| r.propose('!')),
        None,
        "nothing is proposed after a reconfiguration"
    );
    s.run();
    assert!(s.events.contains(&(A, Event::Leaderless(Wait::None))));
    assert!(!s.replicas[A].is_leader(), "a ballot is valid in only one membership");
    s.elect(A);
    s.write(A, "z");
    s.tend(A);
    assert_eq!(s.applied[D], "xyz");
    let over = s.replicas[A].members().clone();
    assert!(s.events.contains(&(C, Event::Over(over))), "C may drop its replica");
}

#[test]
fn whoever_has_entries_gives_them_to_the_next_members() {
    let mut s = Stage::new(4, 3);
    s.elect(A);
    s.fill(A, D);
    s.write(A, "x");
    // D misses everything decided after its snapshot, including the new membership.
    s.away = vec![D];
    s.proposes_members(A, &[A, B, D]).expect("D is nearly caught up");
    s.run();
    // The leader is gone: B needs D's vote, and D needs B's entries.
    s.away = vec![A];
    s.elect(B);
    s.tend(B);
    assert!(s.replicas[B].serves());
    assert_eq!(s.applied[D], "x");
}

#[test]
fn a_member_that_is_filled_keeps_its_votes() {
    let mut s = Stage::new(3, 3);
    s.elect(A);
    s.away = vec![C];
    s.write(A, "x");
    s.propose(A, "y");
    s.run_but(|body| matches!(body, Body::Accepted { .. }));
    // B has accepted y, and installs a snapshot in which y is not yet decided.
    s.write(A, "");
    let promised = s.replicas[B].promised();
    let last = s.replicas[B].last();
    s.replicas[A].shorten(0);
    let snapshot = s.replicas[A].snapshot();
    s.call(B, |r, _, out| r.refill(snapshot, out));
    assert_eq!((s.replicas[B].promised(), s.replicas[B].last()), (promised, last));
    s.away = vec![A];
    s.elect(B);
    s.elect(B);
    s.tend(B);
    assert!(s.applied[B].ends_with('y') || s.replicas[B].last() > last, "y is proposed again");
}

#[test]
fn all_others_go_on_while_fewer_than_a_quorum_are_proved_dead() {
    for size in [1, 2, 3, 4, 5, 7] {
        for dead in 0..size {
            let mut s = Stage::new(size, size);
            s.elect(size - 1);
            s.write(size - 1, "x");
            s.tend(size - 1);
            s.away = (0..dead).collect();
            for n in dead..size {
                for gone in 0..dead {
                    assert!(s.processes[n].prove_dead(node(gone).id));
                }
            }
            s.call(size - 1, |r, _, out| r.lose_leader(out));
            s.write(size - 1, "y");
            s.tend(size - 1);
            let goes_on = dead < size / 2 + 1;
            assert_eq!(s.applied[size - 1] == "xy", goes_on, "{dead} of {size} dead");
            if goes_on && dead > 0 {
                let wanted: Vec<_> = (dead..size).map(node).collect();
                let next = s.call(size - 1, |r, p, _| r.move_towards(p, &wanted, |_| true));
                assert_eq!(next, Some(wanted), "dead members are removed immediately");
            }
        }
    }
}

#[test]
fn two_of_three_restart_one_after_the_other() {
    let mut s = Stage::new(3, 3);
    s.elect(A);
    s.write(A, "x");
    for (gone, left) in [(B, vec![node(A), node(C)]), (C, vec![node(A)])] {
        s.away.push(gone);
        for n in [A, C] {
            s.processes[n].prove_dead(node(gone).id);
        }
        let next = s.call(A, |r, p, out| {
            let next = r.move_towards(p, &left, |_| true);
            r.replicate(p, out);
            next
        });
        assert_eq!(next, Some(left));
        s.run();
        s.tend(A);
        s.elect(A);
        s.tend(A);
        assert!(s.replicas[A].serves());
    }
    s.write(A, "y");
    assert_eq!(s.applied[A], "xy");
}

#[test]
fn who_does_not_answer_is_sent_no_entries_until_it_does() {
    let mut s = Stage::new(3, 3);
    s.elect(A);
    s.away = vec![C];
    s.write(A, "x");
    s.tend(A);
    s.away.clear();
    s.propose(A, "y");
    assert!(s.sent.iter().all(|m| m.1 == B), "{:?}", s.sent);
    s.run();
    s.tend(A);
    assert_eq!(s.applied[C], "xy");
}

#[test]
fn leadership_is_handed_to_a_member_that_keeps_up() {
    let mut s = Stage::new(3, 3);
    s.elect(A);
    s.write(A, "x");
    assert!(s.call(A, |r, _, out| r.hand_over(node(B).id, out)));
    s.run();
    assert!(s.replicas[B].serves());
    assert_eq!(s.replicas[A].leader(), Some(node(B)));
    s.away = vec![C];
    s.write(B, "y");
    assert!(!s.call(B, |r, _, out| r.hand_over(node(C).id, out)), "C lacks decided entries");
}

#[test]
fn who_is_handed_the_lead_has_another_try_ahead_of_it() {
    let mut s = Stage::new(3, 3);
    s.elect(A);
    s.write(A, "x");
    s.events.clear();
    assert!(s.call(A, |r, _, out| r.hand_over(node(B).id, out)));
    s.run_but(|body| matches!(body, Body::Prepare { .. }));
    assert_eq!(s.replicas[B].leader(), None);
    assert_eq!(s.events, [(B, Event::Leaderless(Wait::Random))]);
}

#[test]
fn who_was_out_and_is_filled_again_is_not_told_to_forget() {
    let mut s = Stage::new(3, 3);
    s.elect(A);
    s.proposes_members(A, &[A, B]).expect("both are caught up");
    s.tend(A);
    s.elect(A);
    let is_told = |s: &Stage| s.events.iter().any(|e| matches!(e, (C, Event::Over(_))));
    assert!(is_told(&s));
    s.fill(A, C);
    s.events.clear();
    (0..32).for_each(|_| s.tend(A));
    assert!(!is_told(&s));
}

#[test]
fn a_replica_at_rest_is_small() {
    let bytes = size_of::<paxos::Replica<Box<[u8]>>>();
    assert!(bytes <= 384, "{bytes} bytes, for each of a thousand partitions");
}
