//! The client side of a run: issues requests and records their completions.

use super::Run;
use crate::client_history::{self, ClientAction};
use crate::cluster::SimTimer;
use crate::invariants::Violation;
use crate::key_spaces::TenantClients;
use crate::machine::Machine;
use crate::operator::Operator;
use crate::run_kind::Scenario;
use crate::transactions::workload::PendingTx;
use messages::api::TxOutcome;
use messages::{Reply, Request};
use store::Key;

const READ_BACK_KEYS_MAX: usize = 8;

impl<M: Machine> Run<M> {
    pub(super) fn schedule_client(&mut self, client: usize) {
        let think = self.workload.draw().heavy_tailed(self.settings.think_time);
        // The load is spread, so that it meets each mix of releases.
        let is_spread = matches!(self.settings.scenario, Scenario::Commits | Scenario::Listings)
            && self.operator.as_ref().is_some_and(Operator::is_upgrade_running);
        let think = if is_spread { think * 8 } else { think };
        self.cluster.schedule(think, SimTimer::Client(client));
    }

    pub(super) fn issue_next(&mut self, client: usize) -> Result<(), Violation> {
        let is_mixed = self.settings.scenario == Scenario::Autoscaler;
        let is_endless = is_mixed || self.settings.scenario == Scenario::GrowShrink;
        if !self.is_loading || (self.issued >= self.settings.ops && !is_endless) {
            return Ok(());
        }
        let serving = self.cluster.serving();
        // Two thirds of the clients stick to one node; the others pick a random node for each request.
        let node = if client.is_multiple_of(3) {
            self.workload.draw().pick(&serving)
        } else {
            serving.get(client % serving.len().max(1)).copied()
        };
        let Some(node) = node else {
            self.schedule_client(client);
            return Ok(());
        };
        if self.settings.scenario == Scenario::ConsulLocks {
            return self.issue_lock_call(client, node.id);
        } else if self.settings.scenario == Scenario::Deltas {
            return self.issue_chain_call(client, node.id);
        } else if self.settings.scenario == Scenario::Listings {
            return self.issue_listing_call(client, node.id);
        }
        self.count_issued();
        // In a mix, each operation is of any kind.
        let kind = is_mixed.then(|| self.workload.draw().below(3));
        if self.settings.scenario.uses_transactions() && kind.is_none_or(|kind| kind == 0) {
            let at = self.cluster.timestamp();
            let (open, request) = self.clients.begin(client, at);
            return self.issue_tx(open, request, node.id);
        }
        if self.settings.scenario == Scenario::KeySpaces && client < TenantClients::COUNT {
            let request = self.tenant.begin(client, self.cluster.timestamp().0);
            self.open_tenant_calls.insert(self.cluster.request(node.id, request)?, client);
            return Ok(());
        }
        if self.settings.scenario.uses_collections() && kind.is_none_or(|kind| kind == 1) {
            let (open, request) = self.collections.begin(client, self.cluster.timestamp());
            let id = self.cluster.request(node.id, request)?;
            self.open_collection_calls.insert(id, open);
            return Ok(());
        }
        let (key, action) = self.workload.next(client);
        if self.workload.draw().chance(15) {
            // A burst on one key exercises queueing and batching.
            for i in 1..=12 {
                let more = if i % 3 == 0 {
                    ClientAction::Get
                } else {
                    ClientAction::Change(self.workload.plain(&key))
                };
                self.issue(self.settings.clients + i, key.clone(), more, node.id)?;
            }
        }
        self.issue(client, key, action, node.id)
    }

    pub(super) fn count_issued(&mut self) {
        let is_upgrading = self.operator.as_ref().is_some_and(Operator::is_upgrade_running);
        if is_upgrading && self.issued_extra < self.settings.ops * 2 {
            self.issued_extra += 1;
        } else {
            self.issued += 1;
        }
    }

    fn issue_lock_call(&mut self, client: usize, node: ring::NodeId) -> Result<(), Violation> {
        let request = self.locks.next_request(client, self.cluster.now());
        // Most reads only find that a lock is still taken.
        if matches!(request, Request::Edit { .. }) {
            self.count_issued();
        }
        self.open_lock_calls.insert(self.cluster.request(node, request)?, client);
        Ok(())
    }

    pub(super) fn issue(
        &mut self,
        client: usize,
        key: Key,
        action: ClientAction,
        node: ring::NodeId,
    ) -> Result<(), Violation> {
        let request = match &action {
            ClientAction::Get => Request::Get { key: key.clone() },
            ClientAction::Change(change) => Request::Change { key: key.clone(), change: change.clone() },
        };
        let at = self.cluster.timestamp();
        let op = self.history.invoke(client, key.clone(), action.clone(), at);
        let id = self.cluster.request(node, request)?;
        self.open.insert(id, (op, client, key, action));
        Ok(())
    }

    pub(super) fn is_answered(&self) -> bool {
        let has_no_txs = self.open_txs.is_empty() && self.next_calls.is_empty() && self.proxy.is_idle();
        self.open.is_empty()
            && has_no_txs
            && self.open_collection_calls.is_empty()
            && self.open_lock_calls.is_empty()
            && self.open_tenant_calls.is_empty()
            && self.open_quota_calls.is_empty()
            && self.chains.open.is_empty()
            && self.open_listing_calls.is_empty()
            && self.limit.is_none()
    }

    pub(super) fn issue_tx(
        &mut self,
        mut open: PendingTx,
        request: Request,
        node: ring::NodeId,
    ) -> Result<(), Violation> {
        open.on_sent(node);
        if self.delays_first_attempt(&open, &request) {
            self.complete_tx(open, None);
            return Ok(());
        }
        let copy = self.copy_for_proxy(&request);
        let id = self.send_tx_call(node, request)?;
        if let Some(call) = copy {
            self.schedule_copy(open, id, call);
        } else if self.is_loading && open.can_retry_commit() && self.workload.draw().chance(30) {
            // Simulate a lost connection: the client retries elsewhere while this node continues the commit.
            self.complete_tx(open, None);
        } else {
            self.open_txs.insert(id, open);
        }
        Ok(())
    }

    /// Sends the follow-up calls of transactions, each to a random serving node.
    pub(super) fn issue_next_calls(&mut self) -> Result<(), Violation> {
        for (node, key) in core::mem::take(&mut self.read_backs) {
            let (open, request) =
                self.clients.final_read(self.settings.clients, vec![key], self.cluster.timestamp());
            self.issue_tx(open, request, node)?;
        }
        for (open, request) in core::mem::take(&mut self.next_calls) {
            // Delay a slow commit, and the retry of an in-doubt one, so that other transactions can run in
            // between.
            if (open.is_in_doubt() || open.is_slow()) && self.is_loading && self.workload.draw().chance(995) {
                self.next_calls.push((open, request));
                continue;
            }
            let serving = self.cluster.serving();
            match open.required_node().or_else(|| Some(self.workload.draw().pick(&serving)?.id)) {
                Some(node) => self.issue_tx(open, request, node)?,
                None => {
                    let client = open.client();
                    self.clients.give_up(open);
                    // A durable ring is often down as a whole, which would otherwise end every client.
                    if self.operator.is_some() && client < self.settings.clients && self.is_loading {
                        self.schedule_client(client);
                    }
                }
            }
        }
        Ok(())
    }

    pub(super) fn complete_tx(&mut self, open: PendingTx, reply: Option<Reply>) {
        let at = self.cluster.timestamp();
        let client = open.client();
        let reply = self.reply_for_client(&open, reply);
        if matches!(&reply, Some(Reply::Transacted(t)) if matches!(t.outcome, TxOutcome::Committed(_))) {
            self.read_back(&open);
        }
        match self.clients.on_reply(open, reply, at).and_then(|next| self.hold_or_return(next)) {
            Some(next) => self.next_calls.push(next),
            None if client < self.settings.clients && self.is_loading => self.schedule_client(client),
            None => {}
        }
    }

    /// Reads the keys of an acknowledged commit where they are most likely to be outdated: at the nodes that
    /// lag.
    fn read_back(&mut self, committed: &PendingTx) {
        if committed.written_keys().count() > 1 {
            self.nemesis.on_commit(&mut self.cluster);
        }
        for node in self.nemesis.lagging_nodes() {
            self.read_backs
                .extend(committed.written_keys().take(READ_BACK_KEYS_MAX).map(|key| (node, key.clone())));
        }
    }

    pub(super) fn complete(&mut self) {
        while let Some(done) = self.cluster.poll_completion() {
            if let Some(operator) = &mut self.operator {
                operator.on_reply(done.id, done.reply.as_ref());
            }
            if let Some(slot) = self.awaited.get_mut(&done.id) {
                *slot = Some(done.reply);
                continue;
            }
            if self.is_watcher_request(done.id) {
                self.on_watcher_reply(done.id, done.reply);
                continue;
            }
            if self.is_consumer_request(done.id) {
                self.on_consumer_reply(done.id, done.reply);
                continue;
            }
            let now = self.cluster.now();
            self.repetitions.ledger.on_reply(now, done.id, done.reply.as_ref(), self.cluster.coverage());
            self.open_quota_calls.remove(&done.id);
            self.on_first_sending_ended(done.id);
            self.on_stale_reply(done.id, done.reply.as_ref());
            if let Some(Reply::Recovered(report)) = done.reply {
                self.recovery_report = Some(*report);
                continue;
            }
            if let Some(open) = self.open_txs.remove(&done.id) {
                self.complete_tx(open, done.reply);
                continue;
            }
            let at = self.cluster.timestamp();
            if let Some(open) = self.open_collection_calls.remove(&done.id) {
                self.are_queries_answered &= self.collections.on_reply(&open, done.reply, at);
                if open.client() < self.settings.clients && self.is_loading {
                    self.schedule_client(open.client());
                }
                continue;
            }
            if let Some(client) = self.open_tenant_calls.remove(&done.id) {
                self.tenant.on_reply(client, done.reply, at);
                self.schedule_client(client);
                continue;
            }
            if let Some(client) = self.chains.open.remove(&done.id) {
                self.on_chain_reply(client, done.reply);
                continue;
            }
            if let Some(client) = self.open_listing_calls.remove(&done.id) {
                self.on_listing_reply(client, done.reply, at.0);
                continue;
            }
            if let Some(client) = self.open_lock_calls.remove(&done.id) {
                let pause = self.locks.on_reply(client, done.reply, at.1);
                self.cluster.schedule(pause, SimTimer::Client(client));
                continue;
            }
            let Some((op, client, key, action)) = self.open.remove(&done.id) else { continue };
            let outcome = client_history::ClientOutcome::of(done.reply);
            self.workload.saw(client, &key, &action, &outcome);
            self.history.complete(op, outcome, at);
            if client < self.settings.clients && self.is_loading {
                self.schedule_client(client);
            }
        }
    }
}
