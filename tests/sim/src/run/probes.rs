//! The requests of the scripts that follow the safety phase: probes of partitions, and calls whose reply is
//! awaited.

use super::Run;
use crate::client_history::ClientAction;
use crate::invariants::Violation;
use crate::machine::Machine;
use core::time::Duration;
use messages::{Reply, Request, RequestId};
use ring::{NodeId, NodeRef, PartitionId, Time};
use store::Key;

/// A read or write that shows whether a node serves a partition. It is part of the history.
#[derive(Clone, Copy, Debug)]
pub(super) struct Probe {
    op: usize,
    pub(super) node: NodeRef,
    pub(super) partition: PartitionId,
    pub(super) sent_at: Time,
}

impl<M: Machine> Run<M> {
    pub(super) fn probe(
        &mut self,
        node: NodeRef,
        (partition, key): &(PartitionId, Key),
        is_write: bool,
    ) -> Result<Probe, Violation> {
        let action =
            if is_write { ClientAction::Change(self.workload.plain(key)) } else { ClientAction::Get };
        let probe =
            Probe { op: self.history.len(), node, partition: *partition, sent_at: self.cluster.now() };
        self.issue(self.settings.clients, key.clone(), action, node.id)?;
        Ok(probe)
    }

    /// The latency of a probe that has succeeded within `limit`, or why it has not. `None` while it still
    /// may.
    pub(super) fn verdict(&self, probe: &Probe, limit: Duration) -> Option<Result<Duration, String>> {
        let op = self.history.get(probe.op)?;
        let latency = op.times.1.unwrap_or(self.cluster.now()).since(probe.sent_at);
        if latency <= limit && (op.completed.is_none() || op.outcome.is_answered()) {
            return op.completed.map(|_| Ok(latency));
        }
        Some(Err(format!("{} did not serve {} within {limit:?}: {op}", probe.node, probe.partition)))
    }

    /// Submits a request whose reply [`Run::take_reply`] will return.
    pub(super) fn call(&mut self, node: NodeId, request: Request) -> Result<RequestId, Violation> {
        let id = self.cluster.request(node, request)?;
        self.awaited.insert(id, None);
        self.complete();
        Ok(id)
    }

    /// Takes the completion of a call, if there is one. `Some(None)` means that the process died.
    pub(super) fn take_reply(&mut self, id: RequestId) -> Option<Option<Reply>> {
        self.awaited.get(&id)?.as_ref()?;
        self.awaited.remove(&id).flatten()
    }
}
