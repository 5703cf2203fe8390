//! Confirms that this node still leads many partitions, for a linearizable read of all of them, without
//! queueing a read in each.
//!
//! Two requests need this: a page of the keys of all partitions, and a consistent snapshot of the cluster.
//! Their handler calls `begin`, takes each partition from `pop` once it is *proved*, and calls `retry` on a
//! timer. A partition is proved when a quorum has confirmed the leader, and the entries that it had sent
//! before the request are decided.
//!
//! A follower answers a leadership check for all partitions with one number, its promise count. Its *votes*,
//! the replies to `Accept` messages, carry the count too. If the last vote in a partition had count 4 and the
//! answer has 4, the follower has promised no other leader since. If the answer has 5, the vote is
//! *outdated*, and the leader needs a new one.
//!
//! Every node gets each such request, so the check first goes only to a few followers that complete a quorum
//! of each partition. The others are asked if that takes too long. Which followers are asked affects only
//! liveness.
//!
//! Invariant: a partition is proved under the same conditions as a read of it that arrived with the request
//! (`partition::reads`), and only in the term in which that request arrived.

use super::Replicas;
use super::flush::{Peers, add_peers, followers, lacks_near_vote};
use crate::context::Context;
use crate::context::timing::{NEGLIGIBLE, Timing};
use crate::partition::Partition;
use core::cmp::Reverse;
use messages::counters::RoundKind;
use messages::message::Message;
use paxos::{Ballot, Index};
use ring::{NodeId, NodeRef, PartitionId, Time};
use std::collections::{BTreeMap, BTreeSet};

/// Up to this many followers are all asked at once, so that a silent one delays nothing.
const ASKED_AT_ONCE_MAX: usize = 2;

/// Tells the terms apart in which one node has led a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct TermId {
    /// The ballot in the log that decides the partition's entries. A joined partition's own ballot never
    /// changes.
    ballot: Ballot,
    /// The index of its `Join`, because it can leave a shared log and return under the same ballot.
    join: Option<Index>,
}

impl TermId {
    fn of(replicas: &Replicas, replica: &Partition) -> TermId {
        match replica.log.shared_log().and_then(|id| replicas.get(id)) {
            Some(shared) => TermId { ballot: shared.log.promised(), join: Some(replica.log.members().index) },
            None => TermId { ballot: replica.log.promised(), join: None },
        }
    }
}

/// A partition that has yet to be proved.
#[derive(Debug)]
struct Awaited {
    id: PartitionId,
    /// The term in which this node led it when the request arrived.
    term: TermId,
    /// Followers may already know the entries up to this index as decided, so the proof waits until the
    /// leader does too.
    after: Index,
    /// Whether a quorum has yet to confirm the leader. False if the request itself has done so (see `begin`).
    needs_confirmation: bool,
}

/// What is known of one partition's proof.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    Proved,
    /// It waits for a quorum, or for entries to be decided.
    Open,
    /// The term in which the request arrived has ended.
    Deposed,
}

/// The proofs for one request.
#[derive(Debug)]
pub(crate) struct LeadershipProofs {
    awaited: Vec<Awaited>,
    check_id: u64,
    retry_at: Time,
}

impl LeadershipProofs {
    /// Starts the proofs for the wanted partitions that this node leads. `caller` has sent the request, with
    /// its promise count.
    pub(crate) fn begin(
        ctx: &mut Context,
        replicas: &mut Replicas,
        (caller, promise_count): (NodeId, u64),
        is_wanted: impl Fn(&Partition) -> bool,
    ) -> LeadershipProofs {
        let mut awaited = Vec::new();
        let mut peers = Peers::new();
        // Each partition is confirmed in one of three ways: by the request itself, by new votes (`outdated`),
        // or by the check.
        let mut outdated = Vec::new();
        let mut checked = Vec::new();
        for replica in replicas.iter().filter(|replica| replica.log.is_leader() && is_wanted(replica)) {
            // The request carries its sender's promise count, so it serves as that node's answer to the
            // check. With three members, for example, a request from a follower whose last vote has the same
            // count completes the quorum.
            let needs_confirmation = !replica.log.is_confirmed_by(&ctx.process, caller, promise_count);
            // `needs_fresh_votes`: so many votes are outdated that the check cannot reach a quorum.
            // `lacks_near_vote`: it can, but only through a far follower, and getting a new vote from a near
            // one is faster.
            if needs_confirmation
                && (replica.log.needs_fresh_votes(&ctx.process) || lacks_near_vote(ctx, replica))
            {
                outdated.push(replica.id);
            } else if needs_confirmation {
                add_peers(&mut peers, followers(ctx, replica));
                checked.push(replica);
            }
            awaited.push(Awaited {
                id: replica.id,
                term: TermId::of(replicas, replica),
                after: replica.log.highest_sent(),
                needs_confirmation,
            });
        }
        let check_id = ctx.process.start_leadership_check();
        if peers.len() > ASKED_AT_ONCE_MAX {
            let few = few_followers(ctx, &checked);
            peers.retain(|peer| few.contains(&peer.id));
        }
        if !peers.is_empty() {
            ctx.rounds.record(RoundKind::LeadershipCheck);
        }
        for peer in peers {
            ctx.send(peer, Message::LeadershipCheck { check_id });
        }
        // `request_votes` queues an internal read in the partition, which gets and retries the votes like any
        // other read.
        for id in outdated {
            replicas.change(id, |replica| replica.request_votes(ctx));
        }
        let retry_at = ctx.now + ctx.timeout(Timing::LeadershipCheck);
        LeadershipProofs { awaited, check_id, retry_at }
    }

    /// Makes each proof also wait for the entries that are proposed, but not sent yet.
    pub(crate) fn await_proposals(&mut self, replicas: &Replicas) {
        for awaited in &mut self.awaited {
            awaited.after =
                awaited.after.max(replicas.get(awaited.id).map_or(0, |replica| replica.log.last()));
        }
    }

    /// The number of partitions that are left.
    pub(crate) fn count(&self) -> usize {
        self.awaited.len()
    }

    fn verdict(&self, ctx: &Context, replicas: &Replicas, awaited: &Awaited) -> Verdict {
        let leads =
            |replica: &&Partition| replica.log.is_leader() && TermId::of(replicas, replica) == awaited.term;
        let Some(replica) = replicas.get(awaited.id).filter(leads) else { return Verdict::Deposed };
        let is_confirmed =
            !awaited.needs_confirmation || replica.log.is_confirmed(&ctx.process, self.check_id);
        if is_confirmed && awaited.after <= replica.log.chosen() { Verdict::Proved } else { Verdict::Open }
    }

    /// Takes the next partition if it is proved. Those that this node has ceased to lead are dropped.
    pub(crate) fn pop(&mut self, ctx: &Context, replicas: &Replicas) -> Option<PartitionId> {
        loop {
            match self.verdict(ctx, replicas, self.awaited.last()?) {
                Verdict::Proved => return self.awaited.pop().map(|awaited| awaited.id),
                Verdict::Open => return None,
                Verdict::Deposed => _ = self.awaited.pop(),
            }
        }
    }

    /// When to call `pop` and `retry` next.
    pub(crate) fn next_timeout(&self, ctx: &Context, replicas: &Replicas) -> Time {
        let waits =
            self.awaited.last().is_some_and(|next| self.verdict(ctx, replicas, next) == Verdict::Open);
        if waits { self.retry_at } else { ctx.now }
    }

    /// Asks for votes if the check is overdue. It may be lost, a follower may be silent, or a reply may have
    /// outdated the last votes.
    pub(crate) fn retry(&mut self, ctx: &Context, replicas: &mut Replicas) {
        if ctx.now < self.retry_at {
            return;
        }
        self.retry_at = ctx.now + ctx.timeout(Timing::LeadershipCheck);
        for awaited in self.awaited.iter().filter(|awaited| awaited.needs_confirmation) {
            if self.verdict(ctx, replicas, awaited) == Verdict::Open {
                replicas.change(awaited.id, |replica| replica.request_votes(ctx));
            }
        }
    }
}

/// The followers that one partition may ask, and how many of them it needs for a quorum.
struct Candidates {
    nodes: Peers,
    needed: usize,
}

/// The followers among which a quorum answers soonest. If too few are expected to confirm the leader, all
/// followers are candidates, and `needed` exceeds their number, so that all are asked.
fn candidates(ctx: &Context, replica: &Partition) -> Candidates {
    let is_useful =
        |n: &NodeRef| ctx.member(n.id).is_responsive() && replica.log.can_confirm(&ctx.process, n.id);
    let mut useful: Peers = followers(ctx, replica).filter(is_useful).collect();
    useful.sort_unstable_by_key(|n| ctx.round_trip(n.id));
    // The leader itself is one of the quorum.
    let needed = replica.log.members().quorum() - 1;
    let Some(last) = useful.get(needed.saturating_sub(1)) else {
        return Candidates {
            nodes: followers(ctx, replica).collect(),
            needed: replica.log.members().nodes.len(),
        };
    };
    // Followers that are about as near are all candidates, so that partitions can share them.
    let round_trip_max = ctx.round_trip(last.id) + NEGLIGIBLE;
    useful.retain(|n| ctx.round_trip(n.id) <= round_trip_max);
    Candidates { nodes: useful, needed }
}

/// A small set of followers that completes a quorum of each partition. It is a greedy cover: each step adds
/// the follower that is a candidate of the most partitions which still lack one.
fn few_followers(ctx: &Context, partitions: &[&Partition]) -> BTreeSet<NodeId> {
    let mut lacking: Vec<Candidates> = partitions.iter().map(|replica| candidates(ctx, replica)).collect();
    let mut chosen = BTreeSet::new();
    loop {
        lacking.retain(|partition| partition.needed > 0);
        let mut counts = BTreeMap::<NodeId, usize>::new();
        let nodes = lacking.iter().flat_map(|partition| &partition.nodes);
        for node in nodes.filter(|node| !chosen.contains(&node.id)) {
            *counts.entry(node.id).or_default() += 1;
        }
        let Some((best, _)) = counts.into_iter().min_by_key(|(_, count)| Reverse(*count)) else {
            return chosen;
        };
        chosen.insert(best);
        for partition in &mut lacking {
            if partition.nodes.iter().any(|node| node.id == best) {
                partition.needed -= 1;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::TermId;
    use crate::partition::Partition;
    use crate::replication::Replicas;
    use crate::replication::shared::tests::{joined, shared_log};
    use paxos::shared::TableRow;

    fn term(join: u64, shared_round: u64) -> TermId {
        let mut replicas = Replicas::default();
        let shared: Partition = shared_log(shared_round, TableRow { index: join, is_joined: true });
        replicas.all.insert(shared.id, shared);
        TermId::of(&replicas, &joined(join, join, 3))
    }

    #[test]
    fn the_term_of_a_joined_partition_ends_with_that_of_its_shared_log_and_with_its_release() {
        assert_eq!(term(10, 1), term(10, 1));
        assert_ne!(term(10, 1), term(10, 2));
        assert_ne!(term(10, 1), term(20, 1));
    }
}
