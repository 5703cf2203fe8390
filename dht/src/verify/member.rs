//! Answers the leaders' requests for hashes, once the replicas have reached the requested indexes.

use crate::context::Context;
use crate::context::timing::Timing;
use crate::replication::Replicas;
use core::time::Duration;
use messages::verify::{StateSlice, VerifyMessage};
use ring::{NodeId, NodeRef, PartitionId, Time};
use std::collections::BTreeMap;

/// The most slices in one request.
pub(super) const SLICES_MAX: usize = 128;
/// A request for larger slices is ignored, because they would block the event loop.
const SLICE_BYTES_MAX: usize = 4 << 20;
/// The first wait for replicas that have not reached their indexes. Each further one is twice as long.
const POLL_DELAY_MIN: Duration = Duration::from_millis(2);

#[derive(Debug)]
struct HashRequest {
    leader: NodeRef,
    round: u64,
    partitions: Vec<PartitionId>,
    arrived: Time,
    next_poll: Time,
}

impl HashRequest {
    /// Sends the hashes if all are ready or the time is up, and returns whether it did.
    fn answer(&mut self, ctx: &mut Context, replicas: &Replicas) -> bool {
        let asked = || self.partitions.iter().map(|id| replicas.get(*id).map(|p| &p.hashing));
        let deadline = self.arrived + ctx.timeout(Timing::Reply);
        if ctx.now < deadline && asked().flatten().any(|hashing| hashing.is_waiting()) {
            self.next_poll = deadline.min(ctx.now + POLL_DELAY_MIN.max(ctx.now.since(self.arrived)));
            return false;
        }
        let hashes = asked().map(|hashing| Some(hashing?.digest(self.leader.id, self.round)?.hash)).collect();
        ctx.send(self.leader, VerifyMessage::Hashes { round: self.round, hashes }.into());
        true
    }
}

/// The unanswered request of each leader, which may be this node.
#[derive(Debug, Default)]
pub(super) struct HashRequests(BTreeMap<NodeId, HashRequest>);

impl HashRequests {
    pub(super) fn on_request(
        &mut self,
        ctx: &mut Context,
        replicas: &mut Replicas,
        leader: NodeRef,
        round: u64,
        bytes_max: usize,
        slices: Vec<StateSlice>,
    ) {
        let is_repeated = self.0.get(&leader.id).is_some_and(|open| open.round >= round);
        if is_repeated || slices.len() > SLICES_MAX || bytes_max > SLICE_BYTES_MAX {
            return;
        }
        let partitions = slices.iter().map(|slice| slice.partition).collect();
        for slice in slices {
            if let Some(p) = replicas.get_mut(slice.partition) {
                p.request_hash(leader.id, round, slice, bytes_max);
            }
        }
        let mut request = HashRequest { leader, round, partitions, arrived: ctx.now, next_poll: ctx.now };
        if !request.answer(ctx, replicas) {
            self.0.insert(leader.id, request);
        }
    }

    pub(super) fn handle_timeout(&mut self, ctx: &mut Context, replicas: &Replicas) {
        self.0.retain(|_, request| ctx.now < request.next_poll || !request.answer(ctx, replicas));
    }

    pub(super) fn next_timeout(&self) -> Option<Time> {
        self.0.values().map(|request| request.next_poll).min()
    }
}
