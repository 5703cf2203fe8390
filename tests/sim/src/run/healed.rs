//! The checks of the healed ring, and of the histories.

use super::{HEAL_TIME, Run, TRIES_MAX};
use crate::client_history::{ClientAction, ClientOutcome};
use crate::collections;
use crate::invariants::{Violation, violated};
use crate::machine::Machine;
use crate::run_kind::Profile;
use crate::workload::Workload;
use core::time::Duration;
use store::Key;

/// An idle ring is watched for this long, in which a partition may be released twice: for an earlier fault,
/// and to move.
const REST_TIME: Duration = Duration::from_secs(8);
const RELEASES_AT_REST_MAX: usize = 2;
/// With a longer `sharing_delay`, a partition could hardly join and leave more often in that time.
const WATCHED_SHARING_DELAY_MAX: Duration = Duration::from_millis(100);

impl<M: Machine> Run<M> {
    /// After healing, reads every key on its own and all accounts in one transaction.
    pub(super) fn final_transaction_reads(&mut self) -> Result<(), Violation> {
        if !self.settings.scenario.uses_transactions() {
            return Ok(());
        }
        for _ in 0..TRIES_MAX {
            let before = self.clients.outcome_counts;
            let key_sets = self.clients.keys().into_iter().map(|k| vec![k]).chain(self.clients.banks());
            let mut issued = 0;
            for keys in key_sets {
                let at = self.cluster.timestamp();
                let next = self.clients.final_read(self.settings.clients, keys, at);
                self.next_calls.push(next);
                issued += 1;
            }
            self.issue_next_calls()?;
            let limit = self.settings.config.operation_deadline * 6;
            self.until(limit, "a transaction was never answered", Run::<M>::is_answered_now)?;
            if self.clients.outcome_counts[0] - before[0] == issued {
                return Ok(());
            }
        }
        violated("I6", "transactions still fail after all faults were healed".to_owned())
    }

    /// After healing, waits for all leases to expire, then reads and checks each collection's history.
    pub(super) fn check_collections(&mut self) -> Result<(), Violation> {
        if !self.settings.scenario.uses_collections() {
            return Ok(());
        }
        // Each release restarts a query that waits for changes, so with forced ones it may never end.
        self.cluster.stop_forced_releases();
        for _ in 0..TRIES_MAX {
            // Wait in every round, because a new leader restarts the lease timers.
            self.run_for(self.collections.lease_expiry_wait())?;
            self.are_queries_answered = true;
            let at = self.cluster.timestamp();
            for (open, request) in self.collections.final_reads(self.settings.clients, at) {
                let serving = self.cluster.serving();
                let Some(node) = self.workload.draw().pick(&serving) else { break };
                let id = self.cluster.request(node.id, request)?;
                self.open_collection_calls.insert(id, open);
            }
            let limit = self.settings.config.operation_deadline * 6;
            self.until(limit, "a query was never answered", Run::<M>::is_answered_now)?;
            if self.are_queries_answered
                && !self.collections.seen.values().any(collections::CollectionHistory::has_lease)
            {
                let drift = self.settings.clock_drift_per_mille;
                let jump = self.settings.undetected_clock_jump();
                let check = |seen| {
                    collections::check(seen, drift, jump).or_else(|text| violated("collections", text))
                };
                return self.collections.seen.values().try_for_each(check);
            }
        }
        violated("I6", "after healing, collections are unavailable or leases do not expire".to_owned())
    }

    /// After healing, checks that no partition keeps joining and leaving a shared log, unless the run asks
    /// for releases.
    pub(super) fn check_sharing_rests(&mut self) -> Result<(), Violation> {
        let config = &self.settings.config;
        let joins_quickly = config.shares_logs && config.sharing_delay <= WATCHED_SHARING_DELAY_MAX;
        if !M::IS_REPLICATED || !joins_quickly || self.settings.release_interval.is_some() {
            return Ok(());
        }
        self.cluster.shared_log_checker().take_releases();
        self.run_for(self.settings.scaled(REST_TIME))?;
        let releases = self.cluster.shared_log_checker().take_releases();
        match releases.into_iter().find(|(_, count)| *count > RELEASES_AT_REST_MAX) {
            Some((id, count)) => {
                violated("sharing at rest", format!("{id} was released {count} times in an idle ring"))
            }
            None => Ok(()),
        }
    }

    /// After healing, waits until every partition is spread over the zones.
    pub(super) fn check_zones(&mut self) -> Result<(), Violation> {
        let is_spread = |r: &mut Run<M>| r.cluster.crowded_partition().is_none();
        if self.settings.topology.zones.is_empty()
            || self.is_in_time(self.settings.scaled(HEAL_TIME), is_spread)?
        {
            return Ok(());
        }
        violated("zones", self.cluster.crowded_partition().unwrap_or_default())
    }

    /// After healing a durable ring, waits until nothing is left that restarts could have leaked.
    pub(super) fn check_durable_leaks(&mut self) -> Result<(), Violation> {
        let limit = self.settings.scaled(HEAL_TIME);
        if self.operator.is_none() || self.is_in_time(limit, |r| r.cluster.durable_leak().is_none())? {
            return Ok(());
        }
        let nodes = self.cluster.describe();
        violated("residue", format!("{}\n{nodes}", self.cluster.durable_leak().unwrap_or_default()))
    }

    pub(super) fn check_serializability(&self) -> Result<(), Violation> {
        self.repetitions.ledger.check()?;
        self.clients.check()?;
        self.repetitions
            .ledger
            .guards
            .check(&self.clients.collection)
            .or_else(|text| violated("guards", text))?;
        match crate::transactions::check(self.clients.txns()) {
            Ok(()) => Ok(()),
            Err(a) => violated("I5", a.to_string()),
        }
    }

    /// Runs one operation on every key from a dedicated client, retrying until it is answered. Retries last
    /// for at least the operation deadline: a busy leader rejects immediately, while the messages that it is
    /// waiting for may have been lost before healing and are retransmitted only after a timeout.
    pub(super) fn require_success(
        &mut self,
        keys: &[Key],
        action: impl Fn(&mut Workload, &Key) -> ClientAction,
    ) -> Result<(), Violation> {
        let mut todo: Vec<Key> = keys.to_vec();
        let deadline = self.cluster.now() + self.settings.config.operation_deadline;
        let mut tries = 0;
        while tries < TRIES_MAX || self.cluster.now() < deadline {
            tries += 1;
            let first = self.history.len();
            for key in &todo {
                let action = action(&mut self.workload, key);
                let serving = self.cluster.serving();
                let Some(node) = self.workload.draw().pick(&serving) else {
                    return violated("I6", "no node is serving".to_owned());
                };
                self.issue(self.settings.clients, key.clone(), action, node.id)?;
            }
            self.complete();
            let limit = self.settings.config.operation_deadline * 3;
            self.until(limit, "a request was never answered", |r| r.open.is_empty())?;
            todo = self
                .history
                .iter()
                .skip(first)
                .filter(|(_, op)| !op.outcome.is_answered())
                .map(|(k, _)| k.clone())
                .collect();
            if todo.is_empty() {
                return Ok(());
            }
        }
        let last = self.history.iter().last().map(|(k, op)| format!("{k:?} {op}")).unwrap_or_default();
        let nodes = self.cluster.describe();
        violated(
            "I6",
            format!("{} keys are unavailable after healing, for example: {last}\n{nodes}", todo.len()),
        )
    }

    pub(super) fn fault_free_operations(&self) -> (u64, u64) {
        let now = self.cluster.now();
        let (mut all, mut answered) = (0, 0);
        // A ring that was shrunk below its data rightly refuses growth.
        let may_be_full = self.settings.scaling.as_ref().is_some_and(|s| s.strain.is_short_of_memory());
        let is_refused =
            |outcome: &ClientOutcome| matches!(outcome, ClientOutcome::Failed(why) if why == "Full");
        for (_, op) in self.history.iter().filter(|(_, op)| !(may_be_full && is_refused(&op.outcome))) {
            if op.client < self.settings.clients
                && !self.nemesis.overlaps_outage(op.times.0, op.times.1.unwrap_or(now))
            {
                all += 1;
                answered += u64::from(op.outcome.is_answered());
            }
        }
        (all, answered)
    }

    pub(super) fn check_availability(&self) -> Result<(), Violation> {
        let (all, answered) = self.fault_free_operations();
        let required_tenths =
            if self.settings.profile == Profile::Steady && !self.settings.is_harsh { 9 } else { 5 };
        if all >= 20 && answered * 10 < all * required_tenths {
            return violated(
                "progress",
                format!("{answered} of {all} operations outside of outages succeeded"),
            );
        }
        Ok(())
    }
}
