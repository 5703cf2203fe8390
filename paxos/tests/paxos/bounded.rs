//! Scripted schedules with more entries than fit into a message.

use crate::support::scripted::{A, B, C, ScriptedGroup, node};
use paxos::{MessageLimits, PaxosBody, ReplicaEvent};

const BACKLOG: &str = "abcdefghijklmnopqrstuvwxyz";

/// Three replicas with leader A. A message takes two entries, and a window six.
fn group() -> ScriptedGroup {
    let mut s = ScriptedGroup::new(3, 3);
    s.limits = MessageLimits { batch_bytes: 70, window_bytes: 190 };
    s.elect(A);
    s
}

fn entries(body: &PaxosBody<char>) -> usize {
    if let PaxosBody::Accept { entries, .. } | PaxosBody::Decided { entries, .. } = body {
        entries.len()
    } else if let PaxosBody::Promise { entries, .. } | PaxosBody::PartialPromise { entries, .. } = body {
        entries.len()
    } else {
        0
    }
}

/// Delivers messages as a transport that drops those with more than two entries.
fn run_with_small_frames(s: &mut ScriptedGroup) {
    s.run_dropping(|body| entries(body) > 2);
}

/// A and B have decided the backlog without C, and A is gone.
fn group_with_lagging_member() -> ScriptedGroup {
    let mut s = group();
    s.isolated = vec![C];
    s.write(A, BACKLOG);
    assert_eq!(s.applied, [BACKLOG, BACKLOG, ""]);
    s.isolated = vec![A];
    s
}

#[test]
fn a_backlog_is_sent_in_batches_within_a_window() {
    let mut s = group();
    s.propose(A, BACKLOG);
    let in_flight: usize = s.sent.iter().filter(|m| m.1 == B).map(|m| entries(&m.2.body)).sum();
    assert_eq!(in_flight, 6);
    run_with_small_frames(&mut s);
    assert_eq!(s.applied, [BACKLOG; 3]);
}

#[test]
fn a_window_that_is_lost_is_sent_again() {
    let mut s = group();
    s.propose(A, BACKLOG);
    s.sent.clear();
    assert!(s.replicas[A].has_waiting_follower());
    s.tick(A);
    assert_eq!(s.applied, [BACKLOG; 3]);
}

#[test]
fn an_expensive_entry_travels_alone() {
    let mut s = group();
    s.call(A, |r, p, out| {
        for c in "xy".chars() {
            let index = r.propose(c).unwrap();
            r.set_work(index, 40);
        }
        r.replicate(p, out);
    });
    assert_eq!(s.sent.iter().map(|m| entries(&m.2.body)).collect::<Vec<_>>(), [1; 4]);
}

#[test]
fn a_member_catches_up_in_batches() {
    let mut s = group_with_lagging_member();
    s.call(C, |r, _, out| r.request_catch_up(node(B), out));
    run_with_small_frames(&mut s);
    assert_eq!(s.applied[C], BACKLOG);
}

#[test]
fn a_candidate_collects_decided_entries_in_parts() {
    let mut s = group_with_lagging_member();
    s.call(C, |r, p, out| r.campaign(p, out));
    run_with_small_frames(&mut s);
    assert!(
        s.replicas[C].is_serving()
            && s.events.iter().any(|e| matches!(e, (C, ReplicaEvent::ElectionProgress(_))))
    );
    assert_eq!(s.applied[C], BACKLOG);
}

#[test]
fn a_candidate_collects_undecided_entries_in_parts() {
    let mut s = group();
    s.isolated = vec![B, C];
    s.write(A, BACKLOG);
    s.isolated = vec![B];
    s.call(C, |r, p, out| r.campaign(p, out));
    run_with_small_frames(&mut s);
    assert_eq!(s.applied, [BACKLOG, "", BACKLOG]);
}

#[test]
fn a_promise_without_its_last_part_elects_no_leader() {
    let mut s = group_with_lagging_member();
    s.call(C, |r, p, out| r.campaign(p, out));
    s.run_dropping(|body| matches!(body, PaxosBody::Promise { .. }));
    assert!(s.replicas[C].is_candidate() && !s.applied[C].is_empty());
    s.tick(C);
    assert!(s.replicas[C].is_serving());
    assert_eq!(s.applied[C], BACKLOG);
}

#[test]
fn a_second_decision_for_an_index_is_a_violation() {
    let mut s = group_with_lagging_member();
    let mut other = ScriptedGroup::new(3, 3);
    other.isolated = vec![B];
    other.elect(C);
    other.write(C, "123");
    other.isolated.clear();
    other.call(B, |r, _, out| r.request_catch_up(node(A), out));
    let (_, _, request) = other.sent.remove(0);
    other.call(A, |r, p, out| r.handle(p, node(B), request, out));
    let (_, _, decided) = other.sent.remove(0);
    assert_eq!(s.replicas[B].violation(&s.processes[B]), None);
    s.call(B, |r, p, out| r.handle(p, node(A), decided, out));
    assert_eq!(s.replicas[B].violation(&s.processes[B]), Some("at most one entry is decided for each index"));
}

#[test]
fn a_read_waits_for_all_that_was_sent_before_a_retransmission() {
    let mut s = group();
    s.isolated = vec![C];
    s.processes[A].prove_dead(node(C).id);
    s.propose(A, BACKLOG);
    let sent = s.replicas[A].highest_sent();
    // The second batch arrives first, and the retransmission has a smaller window.
    let (_, _, second) = s.sent.remove(1);
    s.sent.clear();
    s.limits.window_bytes = 1;
    s.call(B, |r, p, out| r.handle(p, node(A), second, out));
    let (_, _, gap) = s.sent.remove(0);
    s.call(A, |r, p, out| r.handle(p, node(B), gap, out));
    assert_eq!((s.sent.len(), s.replicas[A].highest_sent()), (1, sent));
}
