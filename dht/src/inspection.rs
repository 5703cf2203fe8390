//! Inspection of a key: asks each replica for its local state of the key.
//!
//! Invariants:
//! 1. An inspection is answered within its timeout, with the replies received by then.
//! 2. The result is each replica's own view. It serves diagnosis only, and no decision depends on it.

use crate::api::{InspectedReplica, ReplicaSight, Reply, RequestId};
use crate::context::Context;
use crate::message::Message;
use crate::replicas::Replicas;
use core::time::Duration;
use ring::{NodeRef, Slot, Time};
use std::collections::BTreeMap;
use store::Key;

/// How long replicas may take to reply.
const WAIT: Duration = Duration::from_millis(700);
/// The most concurrent inspections. Further ones report only the local replica.
const OPEN_MAX: usize = 64;

#[derive(Debug)]
struct Inspection {
    id: RequestId,
    until: Time,
    replicas: Vec<InspectedReplica>,
}

/// The inspections in progress.
#[derive(Debug, Default)]
pub(crate) struct Inspections {
    open: BTreeMap<u64, Inspection>,
}

/// The state of a key in this node's replica.
pub(crate) fn sight(ctx: &Context, replicas: &Replicas, key: &Key) -> ReplicaSight {
    let (partition, _, _) = ctx.partitions.locate(key.as_bytes());
    let Some(p) = replicas.get(partition).filter(|p| p.log.is_member(&ctx.process)) else {
        return ReplicaSight::Refused;
    };
    match p.records.look(key).record {
        None => ReplicaSight::Nothing,
        Some(r) => ReplicaSight::Record { version: r.version, applied: p.log.chosen() },
    }
}

impl Inspections {
    pub(crate) fn begin(&mut self, ctx: &mut Context, replicas: &Replicas, id: RequestId, key: &Key) {
        let (partition, _, _) = ctx.partitions.locate(key.as_bytes());
        let members = match replicas.get(partition) {
            Some(p) => p.log.members().nodes.clone(),
            None => ctx.shown(partition),
        };
        let own = sight(ctx, replicas, key);
        let mut seen: Vec<InspectedReplica> = Vec::new();
        let mut asked: Vec<NodeRef> = Vec::new();
        for (slot, node) in (0..Slot::MAX).zip(members) {
            let is_me = node.id == ctx.me.id;
            if !is_me && ctx.is_live(node.id) {
                asked.push(node);
            }
            let sight = if is_me { own } else { ReplicaSight::Silent };
            seen.push(InspectedReplica { slot, owner: Some(node), sight });
        }
        if asked.is_empty() || self.open.len() >= OPEN_MAX {
            return ctx.reply(id, Reply::Inspected(seen));
        }
        let inspection = ctx.draw_number();
        for node in asked {
            ctx.send(node, Message::Inspect { inspection, key: key.clone() });
        }
        self.open.insert(inspection, Inspection { id, until: ctx.now + WAIT, replicas: seen });
    }

    /// Handles a replica's reply.
    pub(crate) fn on_inspected(
        &mut self,
        ctx: &mut Context,
        from: NodeRef,
        inspection: u64,
        sight: ReplicaSight,
    ) {
        let Some(i) = self.open.get_mut(&inspection) else { return };
        for r in i.replicas.iter_mut().filter(|r| r.owner == Some(from)) {
            r.sight = sight;
        }
        let is_open = |r: &InspectedReplica| {
            r.sight == ReplicaSight::Silent && r.owner.is_some_and(|o| ctx.is_live(o.id))
        };
        if !i.replicas.iter().any(is_open) {
            self.finish(ctx, inspection);
        }
    }

    fn finish(&mut self, ctx: &mut Context, inspection: u64) {
        if let Some(i) = self.open.remove(&inspection) {
            ctx.reply(i.id, Reply::Inspected(i.replicas));
        }
    }

    pub(crate) fn handle_timeout(&mut self, ctx: &mut Context) {
        let due: Vec<u64> = self.open.iter().filter(|(_, i)| i.until <= ctx.now).map(|(n, _)| *n).collect();
        for inspection in due {
            self.finish(ctx, inspection);
        }
    }

    pub(crate) fn next_timeout(&self) -> Option<Time> {
        self.open.values().map(|i| i.until).min()
    }
}
