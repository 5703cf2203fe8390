//! The end of the scenario `commits`, on the healed ring: a restore or a forced recovery, the calls that were
//! held back, and a calm period.
//!
//! Checks:
//! 1. No lock, decision, commit id or job is left, and every key with a short TTL expires.
//! 2. Transactions that only read the same keys all commit, and none is asked to abort.
//! 3. Large transactions in one call commit beside a stream of small ones. No call takes long, unless a
//!    leader or a replica moves.
//! 4. The watches of the collection show each commit as one revision.

use super::{HEAL_TIME, Run};
use crate::collections;
use crate::invariants::{Violation, violated};
use crate::machine::Machine;
use crate::run_kind::Scenario;
use crate::transactions::values::is_expiring;
use crate::transactions::workload::TxKind;
use core::time::Duration;
use paxos::{Ballot, Index};
use std::collections::BTreeMap;
use store::Key;

const READERS: usize = 12;
/// The transactions that run at once while one of them is large.
const CONTENDERS: usize = 6;
/// A large transaction begins after this many small ones at the latest. A single node answers each at once,
/// so they never overlap.
const SMALL_BEFORE_LARGE_MAX: usize = 100;
/// A call in a calm period may take this many message delays and syncs, and a fixed time for backoffs.
const CALL_DELAYS_MAX: u32 = 150;
const CALL_BACKOFFS_MAX: Duration = Duration::from_millis(200);

impl<M: Machine> Run<M> {
    pub(super) fn check_promises(&mut self) -> Result<(), Violation> {
        if self.settings.scenario != Scenario::Commits {
            return Ok(());
        }
        self.cluster.drop_late_messages(self.settings.network.delay * 30);
        self.until_idle()?;
        self.remove_quota()?;
        self.check_revisions()?;
        self.until_replicas_have_caught_up()?;
        if self.operator.is_none() {
            self.repetitions.ledger.on_ids_lost();
            match self.workload.draw().below(5) {
                0 | 1 => self.restore_into_new_ring()?,
                2 => self.restore_into_same_ring()?,
                _ => self.lose_quorums_and_salvage()?,
            }
            self.clients.on_recovered(self.cluster.now());
        }
        self.release_held_calls()?;
        self.until_idle()?;
        self.repetitions.ledger.check()?;
        self.check_nothing_is_left()?;
        self.cluster.coverage().count("calm period");
        self.check_shared_reads()?;
        self.check_large_transactions()?;
        self.until_idle()
    }

    /// Lets the watcher catch up, and checks the collection's history. A restore would end that history.
    fn check_revisions(&mut self) -> Result<(), Violation> {
        let end = self.cluster.now() + self.settings.scaled(HEAL_TIME);
        self.clients.take_is_watcher_current();
        while !self.clients.take_is_watcher_current() {
            if self.cluster.now() > end {
                return violated("I6", "the watcher of the collection does not catch up".to_owned());
            }
            self.begin_tx(TxKind::Watch)?;
            self.until_idle()?;
        }
        collections::check(&self.clients.collection, 0, Duration::ZERO)
            .or_else(|text| violated("collections", text))
    }

    /// Waits until no transaction runs.
    fn until_idle(&mut self) -> Result<(), Violation> {
        self.until(self.settings.scaled(HEAL_TIME), "the ring did not become idle", |r| {
            r.is_answered() && r.cluster.unfinished().or_else(|| r.why_not_converged()).is_none()
        })
    }

    /// Waits until every replica has what is decided now. The logs keep growing, because leaders record the
    /// ages of TTLs.
    fn until_replicas_have_caught_up(&mut self) -> Result<(), Violation> {
        let replicas = self.cluster.processes().flat_map(|p| p.machine.partitions());
        let ends: BTreeMap<_, _> =
            replicas.filter(|p| p.log.is_serving()).map(|p| (p.id, p.log.chosen())).collect();
        self.until(self.settings.scaled(HEAL_TIME), "a replica did not catch up", |r| {
            let mut replicas = r.cluster.processes().flat_map(|p| p.machine.partitions());
            replicas.all(|p| ends.get(&p.id) <= Some(&p.log.chosen())) && r.why_not_converged().is_none()
        })
    }

    fn begin_tx(&mut self, kind: TxKind) -> Result<(), Violation> {
        let at = self.cluster.timestamp();
        self.next_calls.push(self.clients.begin_kind(self.settings.clients, kind, at));
        self.issue_next_calls()
    }

    fn uncommitted(&self) -> u64 {
        let [_, aborted, unknown] = self.clients.outcome_counts;
        // The clients have checked that the points of late commits were older than the shortened retention.
        aborted + unknown - self.clients.late_commits
    }

    fn check_shared_reads(&mut self) -> Result<(), Violation> {
        let aborts = |r: &mut Run<M>| r.uncommitted() + r.cluster.coverage().get("abort requested");
        let before = aborts(self);
        (0..READERS).try_for_each(|_| self.begin_tx(TxKind::SharedRead))?;
        self.until_idle()?;
        match aborts(self) - before {
            0 => Ok(()),
            count => violated("real conflicts", format!("{count} aborts among readers of the same keys")),
        }
    }

    /// The ballot and membership of each replica.
    fn roles(&self) -> Vec<(Ballot, Index)> {
        let replicas = self.cluster.processes().flat_map(|p| p.machine.partitions());
        replicas.map(|p| (p.log.promised(), p.log.members().index)).collect()
    }

    fn check_large_transactions(&mut self) -> Result<(), Violation> {
        let sync = if self.operator.is_some() { self.settings.disk.sync_latency } else { Duration::ZERO };
        let limit = (self.settings.network.delay + sync) * CALL_DELAYS_MAX + CALL_BACKOFFS_MAX;
        let (before, roles) = (self.uncommitted(), self.roles());
        let mut large = vec![TxKind::LargeRead, TxKind::LargeWrite];
        let mut small_count = 0;
        loop {
            let has_large = self.open_txs.values().any(|open| open.kind() != TxKind::Small);
            let is_contended = self.open_txs.len() >= CONTENDERS;
            let is_large_due = !has_large && (is_contended || small_count >= SMALL_BEFORE_LARGE_MAX);
            if let Some(kind) = large.pop_if(|_| is_large_due) {
                small_count = 0;
                self.begin_tx(kind)?;
            } else if !is_contended && (has_large || !large.is_empty()) {
                small_count += 1;
                self.begin_tx(TxKind::Small)?;
            } else if self.is_answered() {
                return Ok(());
            }
            self.advance()?;
            if let Some((id, _)) =
                self.cluster.all_overdue(limit).find(|(id, _)| !self.is_consumer_request(*id))
                && self.roles() == roles
            {
                return violated("large transactions", format!("request {} took more than {limit:?}", id.0));
            } else if self.uncommitted() > before
                || self.cluster.overdue(self.settings.scaled(HEAL_TIME)).is_some()
            {
                return violated("large transactions", "a transaction in one call did not commit".to_owned());
            }
        }
    }

    fn check_nothing_is_left(&mut self) -> Result<(), Violation> {
        self.is_in_time(self.settings.scaled(HEAL_TIME), |r| {
            r.cluster.transaction_residue().is_none() && r.unexpired_key().is_none()
        })?;
        match (self.cluster.transaction_residue(), self.unexpired_key()) {
            (Some(residue), _) => violated("residue", format!("{residue}\n{}", self.cluster.describe())),
            (None, Some(key)) => violated("expiry", format!("{key:?} has outlived its TTL")),
            (None, None) => Ok(()),
        }
    }

    fn unexpired_key(&self) -> Option<&Key> {
        let led = self.cluster.processes().flat_map(|p| p.machine.partitions()).filter(|p| p.log.is_leader());
        led.flat_map(|p| p.records.iter()).map(|(key, _)| key).find(|key| is_expiring(key))
    }
}
