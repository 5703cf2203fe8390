//! The faults between clients and nodes in the scenario `commits`: lost replies, late repetitions, and first
//! attempts that arrive after their repetition.

use super::Run;
use crate::invariants::Violation;
use crate::machine::Machine;
use crate::operator::Operator;
use crate::run_kind::Scenario;
use crate::settings::Settings;
use crate::settings::commits::RETENTION_MAX;
use crate::transactions::ledger::{CommitLedger, commit_id};
use crate::transactions::workload::PendingTx;
use messages::api::backup::BackupReply;
use messages::api::{TxOutcome, TxRequest};
use messages::cut::ClientSnapshotReply;
use messages::{Failure, Reply, Request, RequestId};
use ring::{NodeId, Time};

/// The transactions that start together with `kvnode upgrade finish`.
const BURST: usize = 24;

#[derive(Debug)]
enum HeldCall {
    /// A first sending or a proxy's copy, which no client waits for.
    FirstAttempt(Box<TxRequest>),
    FollowUp(Box<(PendingTx, Request)>),
}

/// The calls that are held back, and the outcomes of all commits.
#[derive(Debug)]
pub(super) struct Repetitions {
    /// Each call with its time. One without a time waits for [`Run::release_held_calls`].
    held: Vec<(Option<Time>, HeldCall)>,
    has_contended: bool,
    pub(super) ledger: CommitLedger,
}

impl Repetitions {
    pub(super) fn new(settings: &Settings) -> Repetitions {
        let ledger = CommitLedger::new(settings.commit_id_retention_min(), settings.keeps_commit_ids());
        Repetitions { held: Vec::new(), has_contended: false, ledger }
    }
}

impl<M: Machine> Run<M> {
    pub(super) fn disturbs_clients(&mut self, per_mille: u64) -> bool {
        self.settings.scenario == Scenario::Commits
            && self.is_loading
            && self.workload.draw().chance(per_mille)
    }

    /// An id is forgotten after one or two retention times, so about half of the calls come later than that.
    fn hold_call(&mut self, call: HeldCall) {
        let percent = u32::try_from(self.workload.draw().below(300)).unwrap_or(0);
        let at =
            self.cluster.now() + self.settings.config.commit_id_retention.min(RETENTION_MAX) * percent / 100;
        self.repetitions.held.push((self.workload.draw().chance(750).then_some(at), call));
    }

    /// Sometimes holds back the first sending of a commit, and then returns true.
    pub(super) fn delays_first_attempt(&mut self, open: &PendingTx, request: &Request) -> bool {
        let Request::Transact(call) = request else { return false };
        let is_delayed = open.can_retry_commit() && !open.is_in_doubt() && self.disturbs_clients(120);
        if is_delayed {
            self.repetitions.ledger.on_sent(call);
            self.hold_call(HeldCall::FirstAttempt(call.clone()));
        }
        is_delayed
    }

    /// Sometimes holds back a proxy's copy of a commit with a point, and otherwise returns it.
    pub(super) fn hold_or_return_copy(&mut self, call: Box<TxRequest>) -> Option<Box<TxRequest>> {
        if call.once.is_none() || !self.disturbs_clients(300) {
            return Some(call);
        }
        self.hold_call(HeldCall::FirstAttempt(call));
        None
    }

    /// Sometimes holds back a repetition or the read of a snapshot, while its client goes on with other
    /// transactions.
    pub(super) fn hold_or_return(&mut self, mut next: (PendingTx, Request)) -> Option<(PendingTx, Request)> {
        let may_be_late = next.0.is_in_doubt() || matches!(next.1, Request::ScanKeys(_));
        if !may_be_late || !self.disturbs_clients(600) {
            return Some(next);
        }
        next.0.hand_over(self.settings.clients);
        self.hold_call(HeldCall::FollowUp(Box::new(next)));
        None
    }

    /// Sometimes loses the reply to a commit. A denial that is not binding becomes an unknown outcome.
    pub(super) fn reply_for_client(&mut self, open: &PendingTx, reply: Option<Reply>) -> Option<Reply> {
        reply.iter().for_each(|reply| self.count_cut(reply));
        let ledger = &self.repetitions.ledger;
        let is_copied = !open.is_in_doubt() && open.can_retry_commit() && ledger.is_copied(open.commit_id());
        // A node that cannot serve a sending knows nothing of the other one.
        let Some(Reply::Transacted(response)) = &reply else { return reply.filter(|_| !is_copied) };
        if open.has_point() {
            return if self.disturbs_clients(200) { None } else { reply };
        } else if is_copied
            && matches!(response.outcome, TxOutcome::Conflict(_) | TxOutcome::Failed(_))
            && !ledger.covers_all_sendings(self.cluster.now(), open.commit_id())
        {
            return Some(Reply::Failed(Failure::CommitUnknown));
        }
        let is_denial = open.is_in_doubt() && matches!(response.outcome, TxOutcome::Conflict(_));
        if !is_denial {
            reply.filter(|_| !(open.can_retry_commit() && self.disturbs_clients(200)))
        } else if self.settings.scenario != Scenario::Commits
            || self.repetitions.ledger.is_denied(open.commit_id())
        {
            reply
        } else {
            Some(Reply::Failed(Failure::CommitUnknown))
        }
    }

    /// Counts the snapshots and backups that a reply belongs to.
    fn count_cut(&mut self, reply: &Reply) {
        let is_amid_commit = || self.open_txs.values().any(|open| open.has_point() && open.is_mixed());
        let point = if matches!(reply, Reply::Swept(swept) if swept.page.next.is_none()) {
            "snapshot read"
        } else if matches!(reply, Reply::ClientSnapshot(ClientSnapshotReply::Opened(_))) && is_amid_commit() {
            "snapshot amid a mixed commit"
        } else if matches!(reply, Reply::Backup(step) if matches!(**step, Ok(BackupReply::Begun { .. })))
            && is_amid_commit()
        {
            "backup amid a mixed commit"
        } else {
            return;
        };
        self.cluster.coverage().count(point);
    }

    /// Sends any request of a transactional client.
    pub(super) fn send_tx_call(&mut self, node: NodeId, request: Request) -> Result<RequestId, Violation> {
        let Request::Transact(call) = request else { return self.cluster.request(node, request) };
        self.repetitions.ledger.on_sent(&call);
        self.deliver_tx_call(node, call)
    }

    pub(super) fn deliver_tx_call(
        &mut self,
        node: NodeId,
        call: Box<TxRequest>,
    ) -> Result<RequestId, Violation> {
        let id = self.cluster.request(node, Request::Transact(call.clone()))?;
        self.repetitions.ledger.on_arrived(self.cluster.now(), id, *call);
        Ok(id)
    }

    /// Sends the calls whose time has come. After the load, all wait for their release.
    pub(super) fn send_held_calls(&mut self) -> Result<(), Violation> {
        let now = self.cluster.now();
        let due =
            self.repetitions.held.extract_if(.., |(at, _)| self.is_loading && at.is_some_and(|at| at <= now));
        for (_, call) in due.collect::<Vec<_>>() {
            self.send_held(call)?;
        }
        Ok(())
    }

    /// Sends the remaining calls one after another.
    pub(super) fn release_held_calls(&mut self) -> Result<(), Violation> {
        while let Some((_, call)) = self.repetitions.held.pop() {
            self.send_held(call)?;
            self.sleep(self.settings.network.delay * 4)?;
        }
        Ok(())
    }

    fn send_held(&mut self, call: HeldCall) -> Result<(), Violation> {
        match call {
            HeldCall::FollowUp(next) => self.next_calls.push(*next),
            HeldCall::FirstAttempt(call) => {
                let Some(node) = self.workload.draw().pick(&self.cluster.serving()) else { return Ok(()) };
                if commit_id(&call).is_some_and(|id| self.repetitions.ledger.is_denied(id)) {
                    let form = if call.once.is_some() { "commit with a point" } else { "first attempt" };
                    self.cluster.coverage().count(&format!("{form} after its denial"));
                }
                self.deliver_tx_call(node.id, call)?;
            }
        }
        Ok(())
    }

    /// Starts many transactions just before the feature level rises, so that old and new locks meet.
    pub(super) fn contend_while_level_rises(&mut self) {
        let is_due = self.settings.scenario == Scenario::Commits
            && self.operator.as_ref().is_some_and(Operator::is_upgrade_finishing);
        if is_due && !core::mem::replace(&mut self.repetitions.has_contended, true) {
            for _ in 0..BURST {
                let at = self.cluster.timestamp();
                self.next_calls.push(self.clients.begin(self.settings.clients, at));
            }
        }
    }
}
