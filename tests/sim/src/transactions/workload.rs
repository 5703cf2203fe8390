//! The transaction workload: list appends, registers and bank transfers.
//!
//! It is designed for contention: few keys, overlapping reads and writes, write skew patterns, and totals
//! over all accounts, interleaved with single-key operations. A commit of unknown outcome is retried with
//! the same transaction log at a random node.
//!
//! A *varied* workload adds commit ids in one call, conditions, patches, TTLs, large values, large transactions and
//! snapshots. Its logs may omit their values, or lack the trailer like those of release 0.5.
//!
//! Invariants:
//! 1. Every write has a unique id that is stored in its value.
//! 2. Transfers preserve the total of all accounts.

mod programs;
mod snapshots;

pub use programs::TxKind;

use super::history::{ObservedOutcome, RecordedTx};
use super::values::{decode_writes, is_deletable, read_of};
use crate::rng::SimRng;
use messages::api::{TxOutcome, TxRequest, TxResponse};
use messages::tx::{Step, TxLog, TxLogTrailer};
use messages::{Failure, Reply, Request};
use std::collections::BTreeMap;
use store::{CommitId, CommitSessionId, Key};

/// The number of accounts in most runs, and in the remaining ones.
const ACCOUNTS: [u64; 2] = [6, 60];
/// The initial balance of an account.
const BALANCE: i64 = 100;
const CONFLICTS_MAX: u32 = 4;
const COMMIT_RETRIES_MAX: u32 = 3;

/// A transaction in flight.
#[derive(Clone, Debug)]
pub struct PendingTx {
    txn: RecordedTx,
    plan: TxKind,
    keys: Vec<Key>,
    log: TxLog,
    steps: Vec<Step>,
    op: CommitId,
    is_committing: bool,
    conflicts: u32,
    commit_retries: u32,
    /// Whether an earlier commit request had an unknown outcome.
    is_in_doubt: bool,
    /// Whether the commit has an id, so that a retry is idempotent.
    is_retryable: bool,
    /// Whether the ring has refused a commit id with keys that are not in the log.
    is_id_refused: bool,
    /// Whether it says that it only reads, which may be wrong. Its first reads are then consistent.
    is_read_only: bool,
    /// The contents of registers that its reads showed.
    seen: BTreeMap<Key, i64>,
}

impl PendingTx {
    /// The client that runs it.
    pub fn client(&self) -> usize {
        self.txn.client
    }

    /// Passes it to another client.
    pub fn hand_over(&mut self, client: usize) {
        self.txn.client = client;
    }

    /// What it does.
    pub fn kind(&self) -> TxKind {
        self.plan
    }

    /// The keys that it gives a value.
    pub fn written_keys(&self) -> impl Iterator<Item = &Key> {
        self.txn.writes.iter().map(|write| &write.key)
    }

    /// The id of its commit.
    pub fn commit_id(&self) -> CommitId {
        self.op
    }

    /// Whether it is retrying a commit of unknown outcome.
    pub fn is_in_doubt(&self) -> bool {
        self.is_in_doubt
    }

    /// Whether it is committing and the commit can be retried.
    pub fn can_retry_commit(&self) -> bool {
        self.is_committing && self.is_retryable
    }
}

/// The transactional clients of a run.
#[derive(Debug)]
pub struct TxClients {
    draw: SimRng,
    is_varied: bool,
    accounts: u64,
    last_write: u64,
    started: u64,
    txns: Vec<RecordedTx>,
    /// By outcome: committed, aborted, unknown.
    pub outcome_counts: [u64; 3],
    /// The number of bank totals checked, and the first wrong one.
    pub totals: (u64, Option<String>),
}

impl TxClients {
    /// Creates clients with an empty history.
    pub fn new(draw: SimRng, is_varied: bool) -> TxClients {
        let accounts = ACCOUNTS[usize::from(draw.clone().chance(250))];
        let txns = Vec::new();
        TxClients {
            draw,
            is_varied,
            accounts,
            last_write: 0,
            started: 0,
            txns,
            outcome_counts: [0; 3],
            totals: (0, None),
        }
    }

    /// All finished transactions.
    pub fn txns(&self) -> &[RecordedTx] {
        &self.txns
    }

    /// Whether a varied workload departs from the plain one this time.
    fn varies(&mut self, per_mille: u64) -> bool {
        self.is_varied && self.draw.chance(per_mille)
    }

    /// Starts a read of one key, or a read-only transaction over several.
    pub fn final_read(&mut self, client: usize, keys: Vec<Key>, at: u64) -> (PendingTx, Request) {
        let plan = if keys.len() == 1 { TxKind::Get } else { TxKind::Total };
        self.attempt(client, plan, keys, 0, at)
    }

    fn attempt(
        &mut self,
        client: usize,
        plan: TxKind,
        keys: Vec<Key>,
        conflicts: u32,
        at: u64,
    ) -> (PendingTx, Request) {
        let txn = RecordedTx {
            client,
            invoked: at,
            completed: None,
            outcome: ObservedOutcome::Unknown,
            reads: Vec::new(),
            writes: Vec::new(),
        };
        let op = CommitId { session: CommitSessionId(self.draw.bits()), seq: 1 };
        let log = TxLog::default();
        let (is_committing, is_in_doubt, is_retryable) = (false, false, false);
        let mut open = PendingTx {
            txn,
            plan,
            keys,
            log,
            steps: Vec::new(),
            op,
            is_committing,
            conflicts,
            commit_retries: 0,
            is_in_doubt,
            is_retryable,
            is_id_refused: false,
            is_read_only: conflicts > 0 && matches!(plan, TxKind::Total | TxKind::MultiRead)
                || self.varies(200),
            seen: BTreeMap::new(),
        };
        let request = self.first_request(&mut open);
        (open, request)
    }

    fn call(&mut self, open: &mut PendingTx, commit: bool) -> Request {
        open.is_committing = commit;
        let is_known = |s: &Step| open.log.entries.contains_key(&s.key);
        let has_log = !open.log.entries.is_empty() && open.steps.iter().all(is_known);
        let tries_id = self.is_varied && !open.is_id_refused && !open.txn.writes.is_empty();
        let op = (commit && (has_log || tries_id)).then_some(open.op);
        open.is_retryable = op.is_some();
        let mut request = TxRequest {
            log: open.log.clone(),
            steps: open.steps.clone(),
            commit,
            op,
            is_retry: open.is_in_doubt,
            conflicts: open.conflicts,
            is_read_only: open.is_read_only,
            ..TxRequest::default()
        };
        request.reserve(|_| true);
        Request::Transact(Box::new(request))
    }

    /// Handles a reply and returns the client's follow-up request, if any.
    pub fn on_reply(
        &mut self,
        mut open: PendingTx,
        reply: Option<Reply>,
        at: u64,
    ) -> Option<(PendingTx, Request)> {
        match reply {
            _ if open.plan == TxKind::ClientSnapshot => self.on_snapshot_reply(open, reply, at),
            Some(Reply::Value { value, version }) => {
                let key = open.keys.first()?.clone();
                if value.is_some() || !is_deletable(&key) {
                    open.txn.reads.push(read_of(&key, value.as_ref(), version));
                }
                self.end(open, ObservedOutcome::Committed, at)
            }
            Some(Reply::Changed { version, .. }) => {
                if let Some(w) = open.txn.writes.first_mut() {
                    w.version = Some(version);
                }
                self.end(open, ObservedOutcome::Committed, at)
            }
            Some(Reply::Transacted(t)) => match t.outcome {
                TxOutcome::Open => Some(self.on_open(open, *t, at)),
                TxOutcome::Committed(versions) => {
                    let mut seen = self.take_reads(&mut open, &t.results);
                    seen.extend(core::mem::take(&mut open.seen));
                    for w in open.txn.writes.iter_mut().filter(|w| !w.is_overwritten) {
                        w.version = versions.iter().find(|v| v.0 == w.key).map(|v| v.1);
                    }
                    self.add_up(&open, &seen);
                    self.end(open, ObservedOutcome::Committed, at)
                }
                TxOutcome::Failed(_) => {
                    if open.log.entries.is_empty() {
                        let seen = self.take_reads(&mut open, &t.results);
                        self.require_consistent_reads(&open, &seen, at);
                    }
                    self.end(open, ObservedOutcome::Aborted, at)
                }
                TxOutcome::Conflict(_) | TxOutcome::Denied(_) => {
                    let (client, plan, keys) = (open.txn.client, open.plan, open.keys.clone());
                    let conflicts = open.conflicts + 1;
                    self.end(open, ObservedOutcome::Aborted, at);
                    (conflicts < CONFLICTS_MAX).then(|| self.attempt(client, plan, keys, conflicts, at))
                }
            },
            Some(Reply::Refused { .. }) => self.end(open, ObservedOutcome::Aborted, at),
            Some(Reply::Failed(Failure::CommitUnknown)) => self.end(open, ObservedOutcome::Unknown, at),
            Some(Reply::Failed(Failure::KeyNotInLog)) if !open.is_in_doubt && !open.is_id_refused => {
                open.is_id_refused = true;
                let request = self.call(&mut open, true);
                Some((open, request))
            }
            Some(Reply::Failed(f)) if !matches!(f, Failure::Unknown { .. }) && !open.is_in_doubt => {
                self.end(open, ObservedOutcome::Aborted, at)
            }
            // A retried commit also reports the outcome of the first request.
            Some(Reply::Failed(_)) | None if open.is_committing && open.is_retryable => {
                open.commit_retries += 1;
                open.is_in_doubt = true;
                if open.commit_retries > COMMIT_RETRIES_MAX
                    || self.draw.chance(if self.is_varied { 50 } else { 300 })
                {
                    return self.end(open, ObservedOutcome::Unknown, at);
                }
                let request = self.call(&mut open, true);
                Some((open, request))
            }
            _ => self.end(open, ObservedOutcome::Unknown, at),
        }
    }

    /// The next call of an open transaction.
    fn on_open(&mut self, mut open: PendingTx, response: TxResponse, at: u64) -> (PendingTx, Request) {
        let is_first = core::mem::replace(&mut open.log, response.log).entries.is_empty();
        if is_first {
            let seen = self.take_reads(&mut open, &response.results);
            if open.is_read_only {
                self.require_consistent_reads(&open, &seen, at);
            }
            open.seen = seen.clone();
            open.steps = self.second_half(&mut open, &seen);
        } else {
            open.steps.clear();
        }
        if self.varies(250) {
            open.log.entries.values_mut().for_each(|entry| entry.value = None);
        }
        // Some clients send their writes before the commit.
        let commits = !is_first || !self.varies(250);
        if commits && open.log.trailer.ttls.is_empty() && self.varies(150) {
            open.log.trailer = TxLogTrailer::default();
        }
        let request = self.call(&mut open, commits);
        (open, request)
    }

    /// Records the reads so far as a transaction of their own, so that they must be of one state even without a commit.
    fn require_consistent_reads(&mut self, open: &PendingTx, seen: &BTreeMap<Key, i64>, at: u64) {
        self.add_up(open, seen);
        self.txns.push(RecordedTx {
            completed: Some(at),
            outcome: ObservedOutcome::Committed,
            writes: Vec::new(),
            ..open.txn.clone()
        });
    }

    /// Records the external reads of a call, and returns the register contents that it observed.
    fn take_reads(&mut self, open: &mut PendingTx, results: &[Reply]) -> BTreeMap<Key, i64> {
        let mut seen = BTreeMap::new();
        for (step, reply) in open.steps.iter().zip(results) {
            let (Reply::Value { value, version } | Reply::Refused { value, version, .. }) = reply else {
                continue;
            };
            if let Some(v) = value {
                seen.insert(step.key.clone(), decode_writes(&step.key, v).1);
            }
            let identifies_write = value.is_some() || !is_deletable(&step.key);
            if identifies_write && !open.txn.reads.iter().any(|r| r.key == step.key) {
                open.txn.reads.push(read_of(&step.key, value.as_ref(), *version));
            }
        }
        seen
    }

    /// Checks that a committed bank total equals the initial total.
    fn add_up(&mut self, open: &PendingTx, seen: &BTreeMap<Key, i64>) {
        if !matches!(open.plan, TxKind::Total | TxKind::Audit | TxKind::ClientSnapshot)
            || !open.keys.iter().all(|k| k.as_bytes().get(1) == Some(&b'b'))
        {
            return;
        }
        let total: i64 = open.keys.iter().map(|k| seen.get(k).copied().unwrap_or(BALANCE)).sum();
        self.totals.0 += 1;
        let expected = BALANCE * i64::try_from(self.accounts).unwrap_or(0);
        if total != expected && self.totals.1.is_none() {
            self.totals.1 = Some(format!("accounts add up to {total}, not {expected}: {}", open.txn));
        }
    }

    fn end(
        &mut self,
        mut open: PendingTx,
        outcome: ObservedOutcome,
        at: u64,
    ) -> Option<(PendingTx, Request)> {
        let [committed, aborted, unknown] = &mut self.outcome_counts;
        *match outcome {
            ObservedOutcome::Committed => committed,
            ObservedOutcome::Aborted => aborted,
            ObservedOutcome::Unknown => unknown,
        } += 1;
        open.txn.outcome = outcome;
        open.txn.completed = (outcome != ObservedOutcome::Unknown).then_some(at);
        self.txns.push(open.txn);
        None
    }

    /// Records a transaction as unknown because it will never be answered.
    pub fn give_up(&mut self, open: PendingTx) {
        self.end(open, ObservedOutcome::Unknown, 0);
    }
}
