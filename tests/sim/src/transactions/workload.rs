//! The transaction workload: list appends, registers and bank transfers.
//!
//! It is designed for contention: few keys, overlapping reads and writes, write skew patterns, and totals
//! over all accounts, interleaved with single-key operations. A commit of unknown outcome is retried with
//! the same transaction log at a random node.
//!
//! Half of the transactions commit with a point. The others use `Execute`, as Scalaris' clients and generated
//! stubs do.
//!
//! A *varied* workload adds commit ids in one call, conditions, patches, TTLs, large values, large
//! transactions, snapshots and backups. Its logs may omit their values, or lack the trailer. It also uses
//! keys of a collection beside the plain ones, with locks, leases and a watcher.
//!
//! Invariants:
//! 1. Every write has a unique id that is stored in its value.
//! 2. Transfers preserve the total of each bank's accounts.
//! 3. The commit ids of all attempts of one call of the application have the same session.

mod backups;
mod edits;
mod holds;
mod items;
mod points;
mod programs;
mod snapshots;
mod watches;

pub use programs::TxKind;

use super::recorded::{ObservedOutcome, RecordedTx};
use super::values::{decode_writes, is_deletable, is_item, read_of};
use crate::collections::CollectionHistory;
use crate::coverage::Coverage;
use crate::invariants::{Violation, violated};
use crate::mutation::Rule;
use crate::rng::{RngStream, SimRng};
use crate::run_kind::Scenario;
use crate::settings::Settings;
use core::time::Duration;
use holds::Hold;
use items::ItemDraft;
use messages::api::{Denial, TxOutcome, TxRequest, TxResponse};
use messages::tx::{Step, TxLog, TxLogTrailer};
use messages::{Failure, Reply, Request};
use points::{KnownPoint, PointState};
use ring::{NodeId, Time};
use std::collections::BTreeMap;
use store::transaction::once::{CollectionDenial, Guard};
use store::{CommitId, CommitSessionId, Key, Value};
use watches::ExpectedRevision;

/// The number of accounts in most runs, and in the remaining ones.
const ACCOUNTS: [u64; 2] = [6, 60];
/// The initial balance of an account.
const BALANCE: i64 = 100;
const CONFLICTS_MAX: u32 = 4;
const COMMIT_RETRIES_MAX: u32 = 3;

/// A client's follow-up request, if it has one.
type Next = Option<(PendingTx, Request)>;

/// The request that a transaction is waiting for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// An `Execute`, or the request of a kind that has no other stage.
    Executing,
    /// The point that reserves its keys of the collection.
    Reserving,
    ReadingItems,
    AwaitingPoint,
    /// The commit with a point.
    Committing,
    /// The edit that commits without a point.
    Editing,
    /// The commit that only ends its reservation.
    Releasing,
}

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
    /// Whether it says that it only reads, which may be wrong. Its first reads are then consistent.
    is_read_only: bool,
    /// The contents of registers that its reads showed.
    seen: BTreeMap<Key, i64>,
    stage: Stage,
    /// Whether its reads are complete.
    has_read: bool,
    /// Whether its client sends commit points, as the libraries do.
    knows_points: bool,
    point: PointState,
    items: ItemDraft,
    /// Whether it has yet to reserve its keys of the collection.
    reserves_items: bool,
    /// What it must hold, and whether its commit deletes the lock's key.
    hold: Option<Hold>,
    releases_hold: bool,
    /// The revision after which it watches.
    watched_after: u64,
    /// The backup that it reads, and the node of its last request.
    backup: Option<u64>,
    node: Option<NodeId>,
}

impl PendingTx {
    /// The first attempt of a call by a client that uses no points.
    fn new(client: usize, call: u64, plan: TxKind, keys: Vec<Key>, at: u64) -> PendingTx {
        let (outcome, reads, writes) = (ObservedOutcome::Unknown, Vec::new(), Vec::new());
        PendingTx {
            txn: RecordedTx { client, call, invoked: at, completed: None, outcome, reads, writes },
            plan,
            keys,
            log: TxLog::default(),
            steps: Vec::new(),
            op: CommitId { session: CommitSessionId(call), seq: 1 },
            is_committing: false,
            conflicts: 0,
            commit_retries: 0,
            is_in_doubt: false,
            is_retryable: false,
            is_read_only: false,
            seen: BTreeMap::new(),
            stage: Stage::Executing,
            has_read: false,
            knows_points: false,
            point: PointState::default(),
            items: ItemDraft::default(),
            reserves_items: false,
            hold: None,
            releases_hold: false,
            watched_after: 0,
            backup: None,
            node: None,
        }
    }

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

    /// Whether other clients should get time to change what it has read in the collection. That holds for
    /// half of the calls.
    pub fn is_slow(&self) -> bool {
        self.has_read && self.uses_collection() && self.commit_retries == 0 && self.txn.call.is_multiple_of(2)
    }

    /// Whether it has sent a commit with a point.
    pub fn has_point(&self) -> bool {
        self.stage == Stage::Committing
    }

    /// Records the node that gets its request.
    pub fn on_sent(&mut self, node: NodeId) {
        self.node = Some(node);
    }

    /// The node that must get its next request, if that matters.
    pub fn required_node(&self) -> Option<NodeId> {
        self.backup.and(self.node)
    }

    fn may_write(&self) -> bool {
        let has_changes = self.steps.iter().any(|step| step.change.is_some()) || self.items.has_changes();
        has_changes || self.releases_hold || self.log.written_keys().next().is_some()
    }

    /// Records a read, if it is the first of its key.
    fn record_read(&mut self, key: &Key, value: Option<&Value>, version: u64) {
        if let Some(value) = value {
            self.seen.entry(key.clone()).or_insert_with(|| decode_writes(key, value).1);
        }
        let identifies_write = value.is_some() || !is_deletable(key);
        if identifies_write && !self.txn.reads.iter().any(|r| r.key == *key) {
            self.txn.reads.push(read_of(key, value, version));
        }
    }

    /// Records the reads of a call's steps.
    fn take_reads(&mut self, results: &[Reply]) {
        for (step, reply) in core::mem::take(&mut self.steps).iter().zip(results) {
            if let Reply::Value { value, version } | Reply::Refused { value, version, .. } = reply {
                self.record_read(&step.key, value.as_ref(), *version);
            }
        }
    }
}

/// The transactional clients of a run.
#[derive(Debug)]
pub struct TxClients {
    draw: SimRng,
    is_varied: bool,
    has_upgrade: bool,
    /// The rule that the run violates, which may be one for clients.
    broken: Option<Rule>,
    /// The time for which the ring certainly keeps commit ids.
    retention: Duration,
    now: Time,
    /// The end of the last restore or forced recovery.
    recovered_at: Option<Time>,
    accounts: u64,
    last_write: u64,
    started: u64,
    /// The cached points, by the collection or the plain key that decides.
    points: BTreeMap<Key, KnownPoint>,
    /// The latest leases, newest first.
    holds: Vec<Hold>,
    /// The last revision that the watcher has received, and whether it was the current one.
    followed: u64,
    is_watcher_current: bool,
    /// The commit of each write in the collection.
    expected: BTreeMap<u64, ExpectedRevision>,
    txns: Vec<RecordedTx>,
    violation: Option<Violation>,
    /// What the clients have seen of the collection.
    pub collection: CollectionHistory,
    /// The cases that they have reached.
    pub coverage: Coverage,
    /// By outcome: committed, aborted, unknown.
    pub outcome_counts: [u64; 3],
    /// The outcomes that are unknown because a point was too old.
    pub late_commits: u64,
}

impl TxClients {
    /// Creates clients with an empty history.
    pub fn new(settings: &Settings) -> TxClients {
        let draw = SimRng::new(settings.seed, RngStream::Transactions);
        TxClients {
            accounts: ACCOUNTS[usize::from(draw.clone().chance(250))],
            draw,
            is_varied: settings.scenario == Scenario::Commits,
            has_upgrade: settings.plan.as_ref().is_some_and(|plan| plan.upgrade_from.is_some()),
            broken: settings.mutation.map(|mutation| mutation.rule),
            retention: settings.commit_id_retention_min(),
            now: Time(0),
            recovered_at: None,
            last_write: 0,
            started: 0,
            points: BTreeMap::new(),
            holds: Vec::new(),
            followed: 0,
            is_watcher_current: false,
            expected: BTreeMap::new(),
            txns: Vec::new(),
            violation: None,
            collection: CollectionHistory::default(),
            coverage: Coverage::default(),
            outcome_counts: [0; 3],
            late_commits: 0,
        }
    }

    /// Whether the ring was restored, salvaged or replaced.
    pub(crate) fn has_recovered(&self) -> bool {
        self.recovered_at.is_some()
    }

    /// All finished transactions.
    pub fn txns(&self) -> &[RecordedTx] {
        &self.txns
    }

    /// Returns the first violation that a client has noticed by itself.
    pub fn check(&self) -> Result<(), Violation> {
        self.violation.clone().map_or(Ok(()), Err)
    }

    fn complain(&mut self, invariant: &'static str, text: String) {
        self.violation = self.violation.take().or(violated::<()>(invariant, text).err());
    }

    /// Whether a varied workload departs from the plain one this time.
    fn varies(&mut self, per_mille: u64) -> bool {
        self.is_varied && self.draw.chance(per_mille)
    }

    fn next_write(&mut self) -> u64 {
        self.last_write += 1;
        self.last_write
    }

    /// Starts a read of one key, or a read-only transaction over several.
    pub fn final_read(&mut self, client: usize, keys: Vec<Key>, at: (u64, Time)) -> (PendingTx, Request) {
        self.now = at.1;
        self.read_keys(client, keys, at.0)
    }

    fn read_keys(&mut self, client: usize, keys: Vec<Key>, at: u64) -> (PendingTx, Request) {
        let plan = if matches!(&keys[..], [key] if !is_item(key)) { TxKind::Get } else { TxKind::Total };
        let mut open = PendingTx::new(client, self.draw.bits(), plan, keys, at);
        open.knows_points = open.is_mixed();
        self.start(open)
    }

    fn start(&mut self, mut open: PendingTx) -> (PendingTx, Request) {
        let is_retried_read = open.conflicts > 0 && matches!(open.plan, TxKind::Total | TxKind::MultiRead);
        // The hint covers only plain keys.
        open.is_read_only = (is_retried_read || self.varies(200)) && !open.keys.iter().any(is_item);
        let request = self.first_request(&mut open);
        (open, request)
    }

    /// The next attempt of the same call, unless it has had too many.
    fn rerun(&mut self, last: &PendingTx, at: u64) -> Next {
        let conflicts = last.conflicts + 1;
        if conflicts >= CONFLICTS_MAX {
            return None;
        }
        let open = PendingTx {
            op: CommitId { seq: last.op.seq + 1, ..last.op },
            conflicts,
            knows_points: last.knows_points,
            reserves_items: last.knows_points && (last.may_write() || !last.txn.writes.is_empty()),
            hold: last.hold.clone(),
            releases_hold: last.releases_hold,
            ..PendingTx::new(last.client(), last.txn.call, last.plan, last.keys.clone(), at)
        };
        Some(self.start(open))
    }

    /// The request that runs the steps, or the first of several.
    fn call(&mut self, open: &mut PendingTx, commit: bool) -> Request {
        open.items.take_steps(&mut open.steps);
        if !commit {
            let reads_items = !open.items.gets.is_empty() && (open.steps.is_empty() || self.draw.chance(500));
            return if reads_items { self.read_items(open) } else { self.execute(open, false) };
        }
        let needs_point = open.may_write() || open.is_mixed();
        if open.knows_points && (needs_point || !open.uses_collection() && self.draw.chance(250)) {
            self.commit_with_point(open)
        } else if open.uses_collection() {
            self.commit_by_edit(open)
        } else {
            self.execute(open, true)
        }
    }

    fn execute(&mut self, open: &mut PendingTx, commit: bool) -> Request {
        (open.stage, open.is_committing) = (Stage::Executing, commit);
        open.point.on_execute(self.now);
        let is_known = |s: &Step| open.log.entries.contains_key(&s.key);
        let has_log = !open.log.entries.is_empty() && open.steps.iter().all(is_known);
        let tries_id = self.is_varied && !open.txn.writes.is_empty();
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
    pub fn on_reply(&mut self, open: PendingTx, reply: Option<Reply>, at: (u64, Time)) -> Next {
        self.now = at.1;
        match (open.plan, open.stage) {
            (TxKind::ClientSnapshot, _) => self.on_snapshot_reply(open, reply, at.0),
            (TxKind::Backup, _) => self.on_backup_reply(open, reply, at.0),
            (TxKind::Watch | TxKind::ListItems, _) => self.on_query_reply(open, reply, at.0),
            (TxKind::Acquire, _) => self.on_acquire_reply(open, reply),
            (TxKind::Release, _) => None,
            (_, Stage::Executing) => self.on_executed(open, reply, at.0),
            (_, Stage::Reserving) => self.on_reserved(open, reply),
            (_, Stage::ReadingItems) => self.on_items_read(open, reply, at.0),
            (_, Stage::AwaitingPoint) => self.on_point(open, reply, at.0),
            (_, Stage::Committing) => self.on_commit_reply(open, reply, at.0),
            (_, Stage::Editing) => self.on_edited(open, reply, at.0),
            (_, Stage::Releasing) => self.end(open, ObservedOutcome::Committed, at.0),
        }
    }

    fn on_executed(&mut self, mut open: PendingTx, reply: Option<Reply>, at: u64) -> Next {
        match reply {
            Some(Reply::Value { value, version }) => {
                let key = open.keys.first()?.clone();
                open.record_read(&key, value.as_ref(), version);
                self.end(open, ObservedOutcome::Committed, at)
            }
            Some(Reply::Changed { version, .. }) => {
                if let Some(w) = open.txn.writes.first_mut() {
                    w.version = Some(version);
                }
                self.end(open, ObservedOutcome::Committed, at)
            }
            Some(Reply::Transacted(response)) => self.on_outcome(open, *response, at),
            Some(Reply::Refused { .. }) => self.end(open, ObservedOutcome::Aborted, at),
            Some(Reply::Failed(Failure::CommitUnknown)) => self.end(open, ObservedOutcome::Unknown, at),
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
                let request = self.execute(&mut open, true);
                Some((open, request))
            }
            _ => self.end(open, ObservedOutcome::Unknown, at),
        }
    }

    /// Handles the response to an `Execute` or to a commit with a point.
    fn on_outcome(&mut self, mut open: PendingTx, response: TxResponse, at: u64) -> Next {
        match response.outcome {
            TxOutcome::Open => self.on_open(open, response, at),
            TxOutcome::Committed(versions) => {
                open.take_reads(&response.results);
                for w in open.txn.writes.iter_mut().filter(|w| !w.is_overwritten) {
                    w.version = versions.iter().find(|v| v.0 == w.key).map(|v| v.1);
                }
                if let Some(edited) = &response.edited {
                    self.on_items_committed(&mut open, edited, at);
                }
                self.add_up(&open);
                self.end(open, ObservedOutcome::Committed, at)
            }
            TxOutcome::Failed(_) => {
                if !open.has_read {
                    open.take_reads(&response.results);
                    self.require_consistent_reads(&open, at);
                }
                self.end(open, ObservedOutcome::Aborted, at)
            }
            TxOutcome::Conflict(_) | TxOutcome::Denied(Denial::Collection(CollectionDenial::Changed(_))) => {
                self.on_conflict(open, at)
            }
            TxOutcome::Denied(Denial::Collection(CollectionDenial::ConditionFailed(edited))) => {
                self.on_condition_failed(open, &edited, at)
            }
            TxOutcome::Denied(Denial::Collection(CollectionDenial::GuardLost(guard))) => {
                self.holds.retain(|hold| hold.guard != guard && Guard::Lease(hold.lease) != guard);
                self.end(open, ObservedOutcome::Aborted, at)
            }
            TxOutcome::Denied(_) => self.end(open, ObservedOutcome::Aborted, at),
        }
    }

    fn on_conflict(&mut self, open: PendingTx, at: u64) -> Next {
        let next = self.rerun(&open, at);
        self.end(open, ObservedOutcome::Aborted, at);
        next
    }

    /// The next call of an open transaction.
    fn on_open(&mut self, mut open: PendingTx, response: TxResponse, at: u64) -> Next {
        open.log = response.log;
        open.point.on_log(response.point_lifetime);
        if self.varies(250) {
            open.log.entries.values_mut().for_each(|entry| entry.value = None);
        }
        if open.has_read {
            open.steps.clear();
            return self.send_writes(open, true);
        }
        open.take_reads(&response.results);
        if open.is_read_only {
            self.require_consistent_reads(&open, at);
        }
        self.on_read(open, at)
    }

    /// Continues a transaction that has read its plain keys or those of the collection.
    fn on_read(&mut self, mut open: PendingTx, at: u64) -> Next {
        if !open.steps.is_empty() || !open.items.gets.is_empty() {
            let request = self.call(&mut open, false);
            return Some((open, request));
        }
        open.has_read = true;
        // A retry may find that nothing is left to do.
        if !open.uses_collection() || open.conflicts == 0 || self.draw.chance(750) {
            open.steps = self.second_half(&mut open);
        }
        if open.uses_collection() && !open.is_mixed() && open.steps.is_empty() {
            return self.end_reads(open, at);
        }
        // Some clients send their writes before the commit.
        let commits = open.log.entries.is_empty() || !self.varies(250);
        self.send_writes(open, commits)
    }

    fn send_writes(&mut self, mut open: PendingTx, commits: bool) -> Next {
        if commits && !open.knows_points && open.log.trailer.ttls.is_empty() && self.varies(150) {
            open.log.trailer = TxLogTrailer::default();
        }
        let request = self.call(&mut open, commits);
        Some((open, request))
    }

    /// Records the reads so far as a transaction of their own, so that they must be of one state even without
    /// a commit.
    fn require_consistent_reads(&mut self, open: &PendingTx, at: u64) {
        self.add_up(open);
        self.txns.push(RecordedTx {
            completed: Some(at),
            outcome: ObservedOutcome::Committed,
            writes: Vec::new(),
            ..open.txn.clone()
        });
    }

    /// Checks the total of each bank of which a consistent read has all accounts.
    fn add_up(&mut self, open: &PendingTx) {
        // A transfer has two reads, and no bank is that small.
        if open.txn.reads.len() <= 2 {
            return;
        }
        for accounts in self.banks() {
            if accounts.iter().all(|key| open.txn.reads.iter().any(|read| read.key == *key)) {
                let total: i64 = accounts.iter().map(|k| open.seen.get(k).copied().unwrap_or(BALANCE)).sum();
                let expected: i64 = accounts.iter().map(|_| BALANCE).sum();
                if total != expected {
                    self.complain("I5", format!("accounts add up to {total}, not {expected}: {}", open.txn));
                }
            }
        }
    }

    /// Ends a transaction that has had no verdict.
    fn abandon(&mut self, open: PendingTx, at: u64) -> Next {
        let outcome = if open.is_in_doubt { ObservedOutcome::Unknown } else { ObservedOutcome::Aborted };
        self.end(open, outcome, at)
    }

    fn end(&mut self, mut open: PendingTx, outcome: ObservedOutcome, at: u64) -> Next {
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
