//! Deliberate breaches of protocol rules, to check that the oracle detects them (mutation testing). They are
//! injected from outside the replica, by tampering with messages or by misusing its API.

use super::context::Context;
use super::message::TestMessage;
use super::node::Node;
use paxos::{Ballot, Outbox, PaxosBody, PaxosMessage, ProcessState, Replica};
use ring::NodeRef;

macro_rules! breaches {
    ($($name:ident $rule:literal),* $(,)?) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Breach { None, $($name),* }

        /// Every breach, with the rule that it breaks.
        pub const ALL: &[(Breach, &str)] = &[$((Breach::$name, $rule)),*];
    };
}

breaches! {
    VoteBelowPromise "an acceptor rejects ballots below its promise",
    PromiseOmitsEntries "a promise reports the accepted entries",
    AnyBallotWins "a new leader proposes the accepted entry with the highest ballot",
    GapsAccepted "an acceptor accepts no entries after a gap",
    OldVotesCount "a vote covers only entries accepted under its ballot",
    OneVoteLess "a decision needs a quorum",
    DeadVote "dead members do not vote: without a quorum, all survivors must agree",
    ChosenIndexTrusted "the chosen index applies only to entries accepted under the leader's ballot",
    AnyMembership "a message is valid only in its own membership",
    MemoryLost "a replica that has lost its votes does not vote",
    SnapshotDropsVotes "installing a snapshot keeps promises and accepted entries",
    StaleSnapshotInstalled "a process rejects snapshots from before it dropped its replica",
    ReplicaDroppedEarly "a removed member keeps its replica until the next membership has decided an entry",
    UnsafeReconfiguration "a quorum of the next membership are responsive, caught-up current members",
    TimeoutProves "a timeout is no proof of death",
    OwnAddressUnchecked "a process checks its own address before it accepts a proof of death",
    ReadUnconfirmed "a read is confirmed by a quorum",
    ReadTooSoon "a read waits for entries that followers may know to be decided",
    StaleLeadershipCheck "a leadership check confirms only reads that arrived before it",
    LateConfirmation "a late reply confirms only its own leadership check",
    PromiseCountFrozen "the promise count for a leader grows before a promise to another node",
    ElectionOnlyAfterDeath "a leaderless member campaigns even if no node has died",
    OnlyLeaderServesCatchUp "any replica serves catch-up and snapshot requests",
}

/// Applies the active breach to a message in transit. `None` if it is dropped or gets a forged reply.
pub fn tamper(from: NodeRef, payload: TestMessage, to: &mut Node, cx: &mut Context) -> Option<TestMessage> {
    let breach = cx.breach;
    let (p, PaxosMessage { mut membership, mut body }) = match payload {
        TestMessage::Log(p, message) => (p, message),
        TestMessage::LeadershipCheckReply(_, promise_count) if breach == Breach::LateConfirmation => {
            return Some(TestMessage::LeadershipCheckReply(to.process.check_id(), promise_count));
        }
        TestMessage::LeadershipCheckReply(check_id, _) if breach == Breach::PromiseCountFrozen => {
            return Some(TestMessage::LeadershipCheckReply(check_id, 0));
        }
        TestMessage::SnapshotRequest(p) if breach == Breach::OnlyLeaderServesCatchUp && !leads(to, p) => {
            return None;
        }
        other => return Some(other),
    };
    let Some(replica) = &to.partitions[p].replica else {
        return Some(TestMessage::Log(p, PaxosMessage { membership, body }));
    };
    if breach == Breach::AnyMembership {
        membership = replica.members().index;
    }
    match &mut body {
        PaxosBody::Accept { ballot, after, entries, check_id, chosen, .. } => {
            if breach == Breach::ChosenIndexTrusted
                && *ballot >= replica.promised()
                && membership == replica.members().index
            {
                let from_here = replica.chosen();
                let accepted = &mut to.partitions[p].accepted;
                accepted.extend((*after + 1..).zip(entries.iter().cloned()));
                let known = (from_here + 1..=*chosen).map_while(|i| accepted.get(&i).cloned()).collect();
                let known = PaxosBody::Decided { after: from_here, entries: known, chosen: 0 };
                to.on_message(from, TestMessage::Log(p, PaxosMessage { membership, body: known }), cx);
                return Some(TestMessage::Log(p, PaxosMessage { membership, body }));
            }
            let up_to = *after + entries.len() as u64;
            let is_falsified = breach == Breach::VoteBelowPromise && *ballot < replica.promised()
                || breach == Breach::GapsAccepted && *ballot >= replica.promised() && *after > replica.last();
            if is_falsified && membership == replica.members().index {
                let (chosen, promise_count) = (replica.chosen(), to.process.promise_count(from.id));
                let vote = PaxosBody::Accepted {
                    ballot: *ballot,
                    up_to,
                    chosen,
                    has_gap: false,
                    promise_count,
                    check_id: *check_id,
                };
                cx.sent.push((
                    to.process.me,
                    from,
                    TestMessage::Log(p, PaxosMessage { membership, body: vote }),
                ));
                return None;
            }
        }
        PaxosBody::Promise { entries, .. } if breach == Breach::PromiseOmitsEntries => entries.clear(),
        PaxosBody::Promise { entries, chosen, .. } if breach == Breach::AnyBallotWins => {
            *chosen = 0;
            for (ballot, _) in entries {
                *ballot = Ballot { round: (1 << 40) - ballot.round, ..*ballot };
            }
        }
        PaxosBody::Accepted { .. } if breach == Breach::OneVoteLess => {
            // Count the first member's vote for the second member too.
            let mut others = replica.members().nodes.iter().filter(|n| n.id != to.process.me.id);
            if let (Some(first), Some(second)) = (others.next(), others.next())
                && first.id == from.id
            {
                cx.sent.push((
                    *second,
                    to.process.me,
                    TestMessage::Log(p, PaxosMessage { membership, body: body.clone() }),
                ));
            }
        }
        PaxosBody::Accepted { up_to, .. } if breach == Breach::OldVotesCount => {
            // Claim a vote for all of the leader's entries, including those accepted under other ballots.
            *up_to = (*up_to).max(replica.last());
        }
        PaxosBody::Accepted { check_id, .. } if breach == Breach::LateConfirmation => {
            *check_id = to.process.check_id()
        }
        PaxosBody::Accepted { promise_count, .. } if breach == Breach::PromiseCountFrozen => {
            *promise_count = 0
        }
        PaxosBody::CatchUpRequest { .. } if breach == Breach::OnlyLeaderServesCatchUp && !leads(to, p) => {
            return None;
        }
        _ => {}
    }
    Some(TestMessage::Log(p, PaxosMessage { membership, body }))
}

/// Forges promises and votes from the members that are proved dead.
pub fn vote_for_dead(replica: &mut Replica<u32>, process: &mut ProcessState, out: &mut Outbox<u32>) {
    let (membership, ballot) = (replica.members().index, replica.promised());
    let mut members = replica.members().nodes.clone();
    members.retain(|n| process.is_dead(n.id));
    for dead in members {
        let (chosen, up_to, check_id) = (replica.chosen(), replica.last(), process.check_id());
        let promise = PaxosBody::Promise { ballot, chosen: 0, after: chosen, entries: Vec::new() };
        let vote =
            PaxosBody::Accepted { ballot, up_to, chosen: 0, has_gap: false, promise_count: 0, check_id };
        for body in [promise, vote] {
            replica.handle(process, dead, PaxosMessage { membership, body }, out);
        }
    }
}

fn leads(node: &Node, p: usize) -> bool {
    node.partitions[p].replica.as_ref().is_some_and(|r| r.is_leader())
}
