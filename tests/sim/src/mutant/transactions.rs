//! Mutations of the rules of transactions.

use super::{MutantNode, Rule};
use messages::api::{TxOutcome, TxRequest, TxResponse};
use messages::cut::CutMessage;
use messages::message::{AttemptResult, PartitionOp};
use messages::{Failure, Message, Reply, RequestId};
use paxos::EntryPayload;
use ring::{NodeRef, PartitionId};
use std::collections::BTreeSet;
use store::collection::{Collection, KeyRange, PageBudget, RangeQuery};
use store::transaction::access::{Access, Accesses, Evaluation};
use store::transaction::once::{Guard, OnceTicket};
use store::{Action, Command, CommandResult, Intent, ObservedState, SessionSeq, TxId, TxStatus};

/// The status checks that a node makes for its blocked reads.
#[derive(Debug, Default)]
pub(super) struct StatusChecks {
    /// The transactions that this node coordinates. Their checks keep their answers.
    own: BTreeSet<TxId>,
    operations: BTreeSet<u64>,
}

impl StatusChecks {
    fn observe_outbound(&mut self, message: &Message) {
        let Message::Attempt { operation, op, .. } = message else { return };
        match op {
            PartitionOp::Execute(_, action) => self.own.extend(action.lock_holder()),
            PartitionOp::TxStatus(tx) if !self.own.contains(tx) => _ = self.operations.insert(*operation),
            _ => {}
        }
    }

    /// Makes the reads return the old value at once, which is right unless the decision was forgotten.
    pub(super) fn mutate_inbound(&mut self, message: &mut Message) {
        if let Message::AttemptReply { operation, result: AttemptResult::TxStatus(status), .. } = message
            && self.operations.remove(operation)
            && *status == TxStatus::Aborted
        {
            *status = TxStatus::Pending;
        }
    }
}

impl MutantNode {
    /// Mutates a client's call.
    pub(super) fn mutate_call(&mut self, id: RequestId, call: &mut TxRequest) {
        let has_old_log = !call.log.entries.is_empty() && call.log.trailer.read_points.is_empty();
        match self.rule {
            Rule::RingChecked => call.log.trailer.ring = None,
            Rule::RecoveryIdChecked => {
                for (id, point) in &mut call.log.trailer.read_points {
                    let current = self.partition(*id).map(|p| p.records.read_point(p.log.chosen()));
                    point.recovery_id = current.unwrap_or(*point).recovery_id;
                }
            }
            Rule::RestoreChecked => {
                for (id, point) in &mut call.log.trailer.read_points {
                    let restored = self.partition(*id).filter(|p| p.records.version_at(0) > point.version);
                    point.version = restored.map_or(point.version, |p| p.records.version_at(p.log.chosen()));
                }
            }
            Rule::GuardsConcluded => self.read_guards_early(call),
            Rule::OneCallResolved if call.log.entries.is_empty() => call.is_retry = false,
            Rule::OldLogsResolved if has_old_log => call.is_retry = false,
            Rule::DenialProved if has_old_log => _ = self.to_deny.insert(id),
            _ => {}
        }
    }

    /// Drops the guards that are held now, if this node leads their partition.
    fn read_guards_early(&self, call: &mut TxRequest) {
        let Some(once) = &mut call.once else { return };
        let replica = once.point.and_then(|point| self.partition(point.partition));
        if let (Some(part), Some(p)) = (&mut once.collection, replica.filter(|p| p.log.is_serving())) {
            let collection = p.records.collections().get(&part.name);
            part.guards.retain(|guard| !is_held(&collection, guard));
        }
    }

    /// Mutates the id and point of a commit that reach a leader.
    pub(super) fn mutate_once_ticket(&self, message: &mut Message) {
        let Message::Attempt { partition, op: PartitionOp::Execute(_, action), .. } = message else { return };
        let Some(p) = self.partition(*partition) else { return };
        let is_concluded = |ticket: &OnceTicket| {
            p.log.retained().any(|(_, entry)| {
                matches!(&entry.command, EntryPayload::Apply(Command::Execute { action: Action::ConcludeOnce(c), .. })
                    if c.ticket == *ticket)
            })
        };
        let current = p.records.read_point(p.log.chosen());
        match (self.rule, action) {
            (Rule::PointChecked, Action::ConcludeOnce(conclusion)) => conclusion.ticket.point = current,
            (Rule::PointChecked, Action::FenceOnce(ticket)) => ticket.point = current,
            (Rule::DenialFenced, Action::FenceOnce(ticket)) if !is_concluded(ticket) => {
                ticket.id.seq += 1 << 32
            }
            _ => {}
        }
    }

    pub(super) fn deny_without_proof(&mut self, id: RequestId, reply: Reply) -> Reply {
        if !self.to_deny.remove(&id) || reply != Reply::Failed(Failure::CommitUnknown) {
            return reply;
        }
        TxResponse::ended(TxOutcome::Conflict(Vec::new())).into()
    }

    /// Mutates a message of this node. Returns false to drop it.
    pub(super) fn mutate_for_transactions(&mut self, to: NodeRef, message: &mut Message) -> bool {
        if self.rule == Rule::AbortApplied {
            self.status_checks.observe_outbound(message);
        }
        match message {
            Message::Attempt {
                partition,
                op: PartitionOp::Execute(_, Action::Prepare { accesses, .. }),
                ..
            } if self.rule == Rule::ExpiryWaits => {
                let Some(records) = self.partition(*partition).map(|p| &p.records) else { return true };
                // The local replica validates these keys instead.
                accesses.keys.retain(|k| {
                    let is_valid = k.access == Access::Read
                        && !k.wants_value
                        && k.seen.matches(records.lookup(&k.key).record);
                    !(is_valid && records.expiring().contains_key(&k.key))
                });
            }
            Message::Attempt {
                operation,
                attempt,
                op: PartitionOp::Execute(_, Action::Abort { .. }),
                ..
            } if self.rule == Rule::WoundRecorded => {
                let result = AttemptResult::Applied(CommandResult::Aborted);
                let reply = Message::AttemptReply { operation: *operation, attempt: *attempt, result };
                self.injected_inbound.push_back((to, reply));
                return false;
            }
            Message::Attempt { partition, op: PartitionOp::Execute(seq, action), .. } => {
                mutate_action(self.rule, *partition, seq, action)
            }
            Message::Attempt { partition, op: PartitionOp::FinishTx(tx, commits), .. }
                if self.rule == Rule::CommitApplied =>
            {
                *commits &= tx.partition == *partition
            }
            Message::Attempt { op: PartitionOp::CommitStatus(id), .. }
                if self.rule == Rule::SendingsAsked =>
            {
                id.seq += 1
            }
            Message::Cut(cut) if self.rule == Rule::CutsResolved => {
                if let CutMessage::Confirm(_, confirmation) = &mut **cut {
                    confirmation.committed.clear();
                }
            }
            Message::AttemptReply { result, .. } => mutate_result(self.rule, result),
            _ => {}
        }
        true
    }
}

fn is_held(collection: &Collection, guard: &Guard) -> bool {
    match guard {
        Guard::Lease(lease) => collection.lease(*lease).is_some(),
        Guard::Range(read) => collection.is_unchanged(read),
        Guard::Lock { key, token } => {
            let one = PageBudget { keys_max: 1, bytes_max: u64::MAX };
            let page = collection.page(&RangeQuery::of(KeyRange::one(key.clone())), one);
            page.is_ok_and(|page| page.items.iter().any(|item| item.create_revision == *token))
        }
    }
}

fn mutate_action(rule: Rule, partition: PartitionId, seq: &mut SessionSeq, action: &mut Action) {
    match (rule, action) {
        (Rule::DecisionsAcked, Action::Commit { keys, .. }) if keys.is_empty() => seq.acked_up_to = 0,
        (Rule::ForgottenUnknown, Action::Fence { read: Some(read), .. }) => read.version = u64::MAX,
        (Rule::RepetitionMarked, Action::Conclude(conclusion)) => {
            conclusion.ticket.iter_mut().for_each(|ticket| ticket.is_repeated = false);
        }
        (Rule::SendingsAsked, Action::Resolve { op }) => op.seq += 1,
        (Rule::IdsRecorded, Action::Conclude(conclusion)) => conclusion.ticket = None,
        (Rule::HorizonChecked | Rule::FencesOutlast, Action::Conclude(conclusion)) => {
            if let Some(ticket) = &mut conclusion.ticket
                && ticket.is_repeated == (rule == Rule::HorizonChecked)
            {
                ticket.read = None;
            }
        }
        (_, Action::Conclude(conclusion)) => mutate_accesses(rule, partition, &mut conclusion.accesses),
        (_, Action::ConcludeOnce(conclusion)) => mutate_accesses(rule, partition, &mut conclusion.accesses),
        (_, Action::Prepare { accesses, .. }) => mutate_accesses(rule, partition, accesses),
        _ => {}
    }
}

fn mutate_accesses(rule: Rule, partition: PartitionId, accesses: &mut Accesses) {
    match rule {
        Rule::ReadsLocked => accesses.keys.retain(|k| k.access != Access::Read || k.wants_value),
        Rule::AgesAgreed if partition.0.is_multiple_of(2) => accesses.started_us = !accesses.started_us,
        _ => {}
    }
    for k in &mut accesses.keys {
        match (rule, &k.access) {
            (Rule::VersionsCompared, _) => k.seen = ObservedState::Any,
            (Rule::ReadsShared, Access::Read) => k.access = Access::Reserve,
            (Rule::TtlInstalled, Access::Write(Intent::PutFor(value, _)))
            | (Rule::TtlRestarted, Access::Rewrite(value) | Access::Write(Intent::PutKeepingTtl(value))) => {
                k.access = Access::Write(Intent::Put(value.clone()));
            }
            _ => {}
        }
    }
}

fn mutate_result(rule: Rule, result: &mut AttemptResult) {
    match (rule, result) {
        (Rule::AbortWritten, AttemptResult::TxStatus(status @ TxStatus::Pending)) => {
            *status = TxStatus::Aborted
        }
        (Rule::LocksConfirmed, AttemptResult::TxStatus(status @ TxStatus::Aborted)) => {
            *status = TxStatus::Pending
        }
        (Rule::RefusalHeeded, AttemptResult::Applied(CommandResult::Evaluated(evaluated)))
            if evaluated.evaluation == Evaluation::Refused =>
        {
            evaluated.evaluation = Evaluation::Complete;
        }
        _ => {}
    }
}
