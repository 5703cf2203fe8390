//! Inspection of a key: asks each replica for its local state of the key.
//!
//! Invariants:
//! 1. An inspection is answered within its timeout, with the replies received by then.
//! 2. The result is each replica's own view. It serves diagnosis only, and no decision depends on it.

use crate::context::Context;
use crate::context::timing::Timing;
use crate::replication::Replicas;
use messages::api::{InspectedReplica, Reply, RequestId};
use messages::message::{Message, ReplicaKeyState};
use ring::{NodeRef, Slot, Time};
use std::collections::BTreeMap;
use store::Key;

/// The most concurrent inspections. Further ones report only the local replica.
const OPEN_MAX: usize = 64;

#[derive(Debug)]
struct Inspection {
    id: RequestId,
    deadline: Time,
    replicas: Vec<InspectedReplica>,
}

/// The inspections in progress.
#[derive(Debug, Default)]
pub(crate) struct Inspections {
    open: BTreeMap<u64, Inspection>,
}

/// The state of a key in this node's replica.
pub(crate) fn local_key_state(ctx: &Context, replicas: &Replicas, key: &Key) -> ReplicaKeyState {
    let (partition, _, _) = ctx.partitions.locate(key.as_bytes());
    let Some(p) = replicas.get(partition).filter(|p| p.log.is_member(&ctx.process)) else {
        return ReplicaKeyState::NotMember;
    };
    match p.records.lookup(key).record {
        None => ReplicaKeyState::Absent,
        Some(r) => ReplicaKeyState::Record { version: r.version, applied: p.log.chosen() },
    }
}

impl Inspections {
    pub(crate) fn begin(&mut self, ctx: &mut Context, replicas: &Replicas, id: RequestId, key: &Key) {
        let (partition, _, _) = ctx.partitions.locate(key.as_bytes());
        let members = match replicas.get(partition) {
            Some(p) => p.log.members().nodes.iter().map(|n| ctx.resolve(*n)).collect(),
            None => ctx.target_members(partition),
        };
        let own = local_key_state(ctx, replicas, key);
        let mut inspected: Vec<InspectedReplica> = Vec::new();
        let mut targets: Vec<NodeRef> = Vec::new();
        for (slot, node) in (0..Slot::MAX).zip(members) {
            let is_me = node.id == ctx.me.id;
            if !is_me && ctx.member(node.id).is_live() {
                targets.push(node);
            }
            let state = if is_me { own } else { ReplicaKeyState::NoResponse };
            inspected.push(InspectedReplica { slot, owner: Some(node), state });
        }
        if targets.is_empty() || self.open.len() >= OPEN_MAX {
            return ctx.reply(id, Reply::Inspected(inspected));
        }
        let inspection = ctx.next_id();
        for node in targets {
            ctx.send(node, Message::Inspect { inspection, key: key.clone() });
        }
        self.open.insert(
            inspection,
            Inspection { id, deadline: ctx.now + ctx.timeout(Timing::AdminReply), replicas: inspected },
        );
    }

    /// Handles a replica's reply.
    pub(crate) fn on_reply(
        &mut self,
        ctx: &mut Context,
        from: NodeRef,
        inspection: u64,
        state: ReplicaKeyState,
    ) {
        let Some(pending) = self.open.get_mut(&inspection) else { return };
        for r in pending.replicas.iter_mut().filter(|r| r.owner == Some(from)) {
            r.state = state;
        }
        let is_awaited = |r: &InspectedReplica| {
            r.state == ReplicaKeyState::NoResponse && r.owner.is_some_and(|o| ctx.member(o.id).is_live())
        };
        if !pending.replicas.iter().any(is_awaited) {
            self.finish(ctx, inspection);
        }
    }

    fn finish(&mut self, ctx: &mut Context, inspection: u64) {
        if let Some(pending) = self.open.remove(&inspection) {
            ctx.reply(pending.id, Reply::Inspected(pending.replicas));
        }
    }

    pub(crate) fn handle_timeout(&mut self, ctx: &mut Context) {
        let overdue = self.open.iter().filter(|(_, pending)| pending.deadline <= ctx.now);
        let due: Vec<u64> = overdue.map(|(inspection, _)| *inspection).collect();
        for inspection in due {
            self.finish(ctx, inspection);
        }
    }

    pub(crate) fn next_timeout(&self) -> Option<Time> {
        self.open.values().map(|pending| pending.deadline).min()
    }
}
