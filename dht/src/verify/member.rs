//! A member's side of the comparison of replicas: answers a leader's requests for hashes and listings.
//!
//! To find damaged replicas, a leader compares its partition's replicas one slice at a time (see `verify`).
//! In each numbered *round*, all members hash a slice at the same log index, or *list* its items if the
//! hashes have differed. The replica does that itself (`Partition::hashing`) when it reaches the index. This
//! file passes the request on, and polls until the results are there.

use super::examination::LISTING_BYTES_MAX;
use crate::context::Context;
use crate::context::timing::Timing;
use crate::replication::Replicas;
use core::time::Duration;
use messages::verify::{Provenance, StateSlice, VerifyMessage};
use ring::{NodeId, NodeRef, PartitionId, Time};
use std::collections::BTreeMap;

/// The most slices in one request.
pub(super) const SLICES_MAX: usize = 128;
/// A request for larger slices is ignored, because they would block the event loop.
const SLICE_BYTES_MAX: usize = 4 << 20;
/// The first wait for replicas that have not reached their indexes. Each further one is twice as long.
const POLL_DELAY_MIN: Duration = Duration::from_millis(2);

/// What a leader asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Wanted {
    /// The hash of each slice.
    Hashes,
    /// The items of its one slice.
    Listing,
}

/// A leader's request that waits for local replicas to reach its log indexes.
#[derive(Debug)]
struct SliceRequest {
    leader: NodeRef,
    round: u64,
    partitions: Vec<PartitionId>,
    wanted: Wanted,
    arrived: Time,
    next_poll: Time,
}

impl SliceRequest {
    fn new(now: Time, leader: NodeRef, round: u64, slices: &[StateSlice], wanted: Wanted) -> SliceRequest {
        let partitions = slices.iter().map(|slice| slice.partition).collect();
        SliceRequest { leader, round, partitions, wanted, arrived: now, next_poll: now }
    }

    /// Sends the answer if all replicas are ready or the time is up, and returns whether it did.
    fn try_answer(&mut self, ctx: &mut Context, replicas: &mut Replicas) -> bool {
        let is_waiting = |id: &PartitionId| replicas.get(*id).is_some_and(|p| p.hashing.is_waiting());
        let deadline = self.arrived + ctx.timeout(Timing::Reply);
        if ctx.now < deadline && self.partitions.iter().any(is_waiting) {
            // Waiting as long again as so far doubles the delay each time.
            self.next_poll = deadline.min(ctx.now + POLL_DELAY_MIN.max(ctx.now.since(self.arrived)));
            return false;
        }
        let answer = if self.wanted == Wanted::Listing {
            let p = self.partitions.first().and_then(|id| replicas.get_mut(*id));
            let listing = p.and_then(|p| p.hashing.take_listing(self.leader.id));
            VerifyMessage::Listed { round: self.round, listing }
        } else {
            self.hashes(replicas)
        };
        ctx.send(self.leader, answer.into());
        true
    }

    /// The answer with one hash for each slice, or `None` for a replica that is missing or has not hashed it.
    fn hashes(&self, replicas: &Replicas) -> VerifyMessage {
        let (round, asked) = (self.round, self.partitions.iter().map(|id| replicas.get(*id)));
        let hashes = asked.clone().map(|p| Some(p?.hashing.digest(self.leader.id, round)?.hash)).collect();
        // A copy of another replica agrees with its source whether or not that is right, so the leader must
        // know of it.
        let dependent = asked.flatten().filter(|p| p.provenance != Provenance::Independent);
        VerifyMessage::WitnessedHashes {
            round,
            hashes,
            dependent: dependent.map(|p| (p.id, p.provenance)).collect(),
        }
    }
}

/// Handles a leader's confirmation that these replicas agreed in a comparison, which ended in the given
/// round. They count as witnesses from now on, and the node stores that.
pub(super) fn on_confirmed(
    ctx: &mut Context,
    replicas: &mut Replicas,
    leader: NodeId,
    rounds: &[(PartitionId, u64)],
) {
    for (id, round) in rounds {
        // The confirmation is about the records that were hashed, which a snapshot may have replaced since.
        if let Some(p) = replicas.get_mut(*id).filter(|p| p.hashing.was_compared_whole(leader, *round)) {
            p.provenance = Provenance::Independent;
            ctx.store_node();
        }
    }
}

/// The unanswered request of each leader, which may be this node.
#[derive(Debug, Default)]
pub(super) struct SliceRequests(BTreeMap<NodeId, SliceRequest>);

impl SliceRequests {
    /// Handles a request for the hashes of slices of up to `bytes_max` each.
    pub(super) fn on_hash(
        &mut self,
        ctx: &mut Context,
        replicas: &mut Replicas,
        leader: NodeRef,
        round: u64,
        bytes_max: usize,
        slices: Vec<StateSlice>,
    ) {
        if self.is_repeated(leader.id, round) || slices.len() > SLICES_MAX || bytes_max > SLICE_BYTES_MAX {
            return;
        }
        let request = SliceRequest::new(ctx.now, leader, round, &slices, Wanted::Hashes);
        for slice in slices {
            if let Some(p) = replicas.get_mut(slice.partition) {
                p.request_hash(leader.id, round, slice, bytes_max);
            }
        }
        self.begin(ctx, replicas, request);
    }

    /// Handles a request for the items of one slice.
    pub(super) fn on_list(
        &mut self,
        ctx: &mut Context,
        replicas: &mut Replicas,
        leader: NodeRef,
        round: u64,
        bytes_max: usize,
        slice: StateSlice,
    ) {
        if self.is_repeated(leader.id, round) {
            return;
        }
        let request =
            SliceRequest::new(ctx.now, leader, round, core::slice::from_ref(&slice), Wanted::Listing);
        if let Some(p) = replicas.get_mut(slice.partition) {
            p.request_listing(leader.id, round, slice, bytes_max.min(LISTING_BYTES_MAX));
        }
        self.begin(ctx, replicas, request);
    }

    /// Whether a request is a duplicate of the one that is waiting, or older.
    fn is_repeated(&self, leader: NodeId, round: u64) -> bool {
        self.0.get(&leader).is_some_and(|open| open.round >= round)
    }

    /// Answers a request at once, or keeps it. It replaces the leader's previous request, whose round has
    /// ended.
    fn begin(&mut self, ctx: &mut Context, replicas: &mut Replicas, mut request: SliceRequest) {
        self.0.remove(&request.leader.id);
        if !request.try_answer(ctx, replicas) {
            self.0.insert(request.leader.id, request);
        }
    }

    pub(super) fn handle_timeout(&mut self, ctx: &mut Context, replicas: &mut Replicas) {
        self.0.retain(|_, request| ctx.now < request.next_poll || !request.try_answer(ctx, replicas));
    }

    pub(super) fn next_timeout(&self) -> Option<Time> {
        self.0.values().map(|request| request.next_poll).min()
    }
}
