//! The clients of the scenario `listings`. Each runs one program at a time, one request after the other.
//!
//! A commit is repeated until its outcome is known. Single writes cannot be, so they stay out of the prefix
//! that is counted, where each would double the checker's search.

#![allow(clippy::wildcard_enum_match_arm, reason = "any other reply ends a program")]

use super::serial::{Observed, Seen, SerialOrder, Stored, search};
use super::{Listed, Lister, id_of, seen_in, value_of};
use crate::coverage::Coverage;
use crate::rng::{RngStream, SimRng};
use core::time::Duration;
use messages::api::backup::{BackupReply, BackupRequest};
use messages::api::{TxOutcome, TxRequest, TxResponse};
use messages::commit::{CommitPoint, OnceCommit, PointRequest};
use messages::cut::{ClientSnapshotReply, ClientSnapshotRequest, ClientSnapshotTerms};
use messages::scan::{At, Scan, Shows};
use messages::tx::{Step, Turn, TxLog};
use messages::{Failure, Reply, Request};
use std::collections::BTreeMap;
use store::backup::BackupEntry;
use store::collection::KeyRange;
use store::{Change, CommitId, CommitSessionId, Condition, Key};

const COUNTED: &str = "a/";
const ONLY_LISTED: &str = "b/";
const UNLISTED: &str = "c/";
const KEYS_PER_PREFIX: u64 = 4;
const CONFLICTS_MAX: u32 = 4;

/// What a transaction does in each of its runs.
#[derive(Clone, Debug, Default)]
struct Plan {
    gets: Vec<Key>,
    /// Each with its prefix.
    scans: Vec<(Key, Scan)>,
    written: Vec<Key>,
    /// Whether the writes arrive only with the commit.
    writes_late: bool,
    /// Whether its commit has an id without a point.
    lacks_point: bool,
    conflicts: u32,
    place: Option<u64>,
}

/// What a program waits for.
#[derive(Debug)]
enum Stage {
    Single(Key),
    Point,
    FirstCall,
    Listing(Box<Lister>),
    Commit,
    Snapshot,
    Backup(Option<u64>, BTreeMap<Key, u64>),
}

#[derive(Debug)]
struct Program {
    plan: Plan,
    stage: Stage,
    request: Request,
    observed: Observed,
    /// The writes that the commit is to carry.
    steps: Vec<Step>,
    log: TxLog,
    turn: Option<Turn>,
    unread: Vec<Scan>,
}

#[derive(Debug)]
pub(crate) struct ListingClients {
    draw: SimRng,
    programs: BTreeMap<usize, Program>,
    /// The transactions that are to run again.
    retries: BTreeMap<usize, Plan>,
    history: Vec<Observed>,
    last_id: u64,
    /// How many transactions that list have committed.
    pub(crate) listings_committed: u64,
}

fn get(key: &Key) -> Step {
    Step { key: key.clone(), change: None }
}

fn transact(request: TxRequest) -> Request {
    Request::Transact(Box::new(request))
}

fn seen_key(key: &Key, reply: &Reply) -> Option<Seen> {
    let Reply::Value { value, .. } = reply else { return None };
    Some(Seen::Keys(
        KeyRange::one(key.clone()),
        value.iter().map(|value| (key.clone(), id_of(value))).collect(),
    ))
}

fn all_keys() -> Scan {
    Lister::scan_of(KeyRange::all(), 1000)
}

impl Program {
    fn new(stage: Stage, request: Request, invoked: u64) -> Program {
        let (plan, steps, log, unread) = Default::default();
        let observed = Observed { invoked, ..Observed::default() };
        Program { plan, stage, request, observed, steps, log, turn: None, unread }
    }

    /// Records the results of the gets in the last call. They precede the writes.
    fn record_gets(&mut self, results: &[Reply]) {
        let Request::Transact(call) = &self.request else { return };
        let gets = call.steps.iter().zip(results).filter(|(step, _)| step.change.is_none());
        self.observed.reads.extend(gets.filter_map(|(step, reply)| seen_key(&step.key, reply)));
    }
}

impl ListingClients {
    pub(crate) fn new(seed: u64) -> ListingClients {
        let (programs, retries, history) = Default::default();
        let draw = SimRng::new(seed, RngStream::Listings);
        ListingClients { draw, programs, retries, history, last_id: 0, listings_committed: 0 }
    }

    /// Whether the client's next request begins a program.
    pub(crate) fn is_idle(&self, client: usize) -> bool {
        !self.programs.contains_key(&client)
    }

    /// Makes an idle client list all keys next.
    pub(crate) fn plan_full_listing(&mut self, client: usize) {
        self.retries.insert(client, Plan { scans: vec![(Key::new(b""), all_keys())], ..Plan::default() });
    }

    pub(crate) fn next_request(&mut self, client: usize, at: u64) -> Request {
        let program = self.programs.remove(&client).unwrap_or_else(|| self.begin(client, at));
        self.programs.entry(client).or_insert(program).request.clone()
    }

    fn key(&mut self, prefixes: &[&str]) -> Key {
        let prefix = self.draw.pick(prefixes).unwrap_or(UNLISTED);
        Key::new(format!("{prefix}{}", self.draw.below(KEYS_PER_PREFIX)).as_bytes())
    }

    fn keys(&mut self, count_min: u64, count_max: u64) -> Vec<Key> {
        let count = self.draw.between(count_min, count_max);
        let mut keys: Vec<Key> = (0..count).map(|_| self.key(&[COUNTED, ONLY_LISTED, UNLISTED])).collect();
        keys.sort();
        keys.dedup();
        keys
    }

    fn scan(&mut self) -> (Key, Scan) {
        let prefix = if self.draw.chance(600) { COUNTED } else { ONLY_LISTED };
        let limit = if self.draw.chance(400) { self.draw.between(1, 2) } else { 100 };
        let mut scan = Lister::scan_of(KeyRange::prefix(prefix.as_bytes()), limit);
        scan.is_reversed = self.draw.chance(300);
        if prefix == COUNTED && self.draw.chance(400) {
            (scan.shows, scan.budget.keys_max) = (Shows::Count, 100);
        }
        if self.draw.chance(300) {
            let bound = self.key(&[prefix]);
            if self.draw.chance(500) { scan.pass(&bound) } else { scan.stop_before(&bound) }
        }
        (Key::new(prefix.as_bytes()), scan)
    }

    /// Draws a write, and adds it to `observed`.
    fn write(&mut self, key: &Key, may_expire: bool, observed: &mut Observed) -> Change {
        self.last_id += 1;
        let (id, condition) = (self.last_id, Condition::Always);
        let (change, stored) = if self.draw.chance(350) {
            (Change::Delete { condition }, None)
        } else if may_expire && self.draw.chance(250) {
            let ttl_ms = self.draw.between(5, 400);
            (Change::PutFor { value: value_of(id), condition, ttl_ms }, Some(Stored { id, has_ttl: true }))
        } else {
            (Change::Put { value: value_of(id), condition }, Some(Stored { id, has_ttl: false }))
        };
        observed.writes.insert(key.clone(), stored);
        change
    }

    fn begin(&mut self, client: usize, at: u64) -> Program {
        if let Some(plan) = self.retries.remove(&client) {
            return self.begin_run(plan, at);
        }
        let (writes_late, lacks_point) = (self.draw.chance(500), self.draw.chance(300));
        let plan = match self.draw.below(100) {
            0..45 => {
                let scans = (0..self.draw.between(1, 2)).map(|_| self.scan()).collect();
                let (gets, written) = (self.keys(0, 2), self.keys(0, 3));
                Plan { gets, scans, written, writes_late, lacks_point, ..Plan::default() }
            }
            45..55 => {
                Plan { gets: self.keys(1, 3), written: self.keys(0, 2), writes_late, ..Plan::default() }
            }
            55..70 => Plan { written: self.keys(1, 3), writes_late: true, ..Plan::default() },
            70..78 => {
                let (key, mut observed) =
                    (self.key(&[ONLY_LISTED]), Observed { invoked: at, ..Observed::default() });
                let may_expire = false;
                let change = self.write(&key, may_expire, &mut observed);
                return Program {
                    observed,
                    ..Program::new(Stage::Single(key.clone()), Request::Change { key, change }, at)
                };
            }
            78..92 => {
                let key = self.key(&[COUNTED, ONLY_LISTED, UNLISTED]);
                return Program::new(Stage::Single(key.clone()), Request::Get { key }, at);
            }
            92..98 => {
                let terms = ClientSnapshotTerms { ttl: Duration::from_secs(2), user: None };
                return Program::new(
                    Stage::Snapshot,
                    Request::ClientSnapshot(ClientSnapshotRequest::Open(terms)),
                    at,
                );
            }
            _ => {
                let request = Request::Backup(Box::new(BackupRequest::Begin));
                return Program::new(Stage::Backup(None, BTreeMap::new()), request, at);
            }
        };
        self.begin_run(plan, at)
    }

    fn begin_run(&mut self, plan: Plan, at: u64) -> Program {
        let mut observed = Observed { invoked: at, ..Observed::default() };
        let (mut first, mut steps): (Vec<Step>, Vec<Step>) =
            (plan.gets.iter().map(get).collect(), Vec::new());
        if plan.writes_late && self.draw.chance(300) {
            // The commit also reads a key that it writes.
            steps.extend(plan.written.first().map(get));
        }
        let may_expire = true;
        for key in &plan.written {
            let step = Step { key: key.clone(), change: Some(self.write(key, may_expire, &mut observed)) };
            if plan.writes_late { steps.push(step) } else { first.push(step) }
        }
        let program = if let (true, Some(key)) =
            (first.is_empty() && plan.scans.is_empty(), plan.written.first())
        {
            Program::new(Stage::Point, Request::Point(Box::new(PointRequest::new(key.clone(), false))), at)
        } else {
            let listed_prefixes = plan.scans.iter().map(|(prefix, _)| prefix.clone()).collect();
            let mut call = TxRequest {
                steps: first,
                listed_prefixes,
                conflicts: plan.conflicts,
                ..TxRequest::default()
            };
            call.log.trailer.started_us = plan.place;
            call.reserve(|_| true);
            Program::new(Stage::FirstCall, transact(call), at)
        };
        let unread = plan.scans.iter().map(|(_, scan)| scan.clone()).collect();
        Program { plan, observed, steps, unread, ..program }
    }

    /// Goes on to the next listing, or to the commit.
    fn proceed(&mut self, mut program: Program, point: Option<CommitPoint>) -> Program {
        if let Some(scan) = program.unread.pop() {
            let lister = Lister::new(scan, program.turn);
            return Program { request: lister.request(), stage: Stage::Listing(Box::new(lister)), ..program };
        }
        self.last_id += 1;
        let id = CommitId { session: CommitSessionId(self.last_id), seq: 1 };
        let (log, steps, conflicts) = (program.log.clone(), program.steps.clone(), program.plan.conflicts);
        let mut commit = TxRequest { log, steps, commit: true, conflicts, ..TxRequest::default() };
        if program.plan.lacks_point {
            commit.op = Some(id);
        } else {
            commit.once = Some(Box::new(OnceCommit { id, point, collection: None }));
        }
        Program { request: transact(commit), stage: Stage::Commit, ..program }
    }

    /// Handles the reply to a client's request. `None` means that the node has died.
    pub(crate) fn on_reply(&mut self, client: usize, reply: Option<Reply>, at: u64, coverage: &mut Coverage) {
        let Some(mut program) = self.programs.remove(&client) else { return };
        let next = match (&mut program.stage, reply) {
            (Stage::Single(key), Some(reply @ (Reply::Value { .. } | Reply::Changed { .. }))) => {
                program.observed.reads.extend(seen_key(key, &reply));
                self.end(program, Some(at))
            }
            // The key was missing, which is also what the deletion would have left.
            (Stage::Single(_), Some(Reply::Refused { .. })) => self.end(program, Some(at)),
            (Stage::Single(_), None | Some(Reply::Failed(Failure::Unknown { .. }))) => {
                self.end(program, None)
            }
            (Stage::Point, Some(Reply::Point { point, .. })) => Some(self.proceed(program, Some(*point))),
            (Stage::FirstCall, Some(Reply::Transacted(done))) if done.outcome == TxOutcome::Open => {
                let TxResponse { log, results, turn, .. } = *done;
                program.record_gets(&results);
                program.plan.place = log.trailer.started_us;
                Some(self.proceed(Program { log, turn, ..program }, None))
            }
            (Stage::FirstCall, Some(Reply::Failed(Failure::Queued { place }))) => {
                self.retries.insert(client, Plan { place: Some(place), ..program.plan });
                None
            }
            (Stage::FirstCall, Some(Reply::Failed(Failure::UpgradeNotFinished))) => {
                coverage.count("listing refused before the upgrade");
                None
            }
            (Stage::Listing(lister), reply) => match lister.on_reply(reply) {
                Listed::Unfinished => {
                    coverage.count("listing reads a partition singly");
                    program.request = lister.request();
                    Some(program)
                }
                Listed::Page { seen, guard, rest } => {
                    program.observed.reads.push(seen);
                    program.log.record_range(guard);
                    if self.draw.chance(500) {
                        program.unread.extend(rest.map(|rest| *rest));
                    }
                    Some(self.proceed(program, None))
                }
                Listed::Failed => None,
            },
            (Stage::Commit, reply) => self.on_commit_reply(client, program, reply, at, coverage),
            (Stage::Snapshot, Some(Reply::ClientSnapshot(ClientSnapshotReply::Opened(id)))) => {
                program.observed.completed = Some(at);
                program.request = Request::ScanKeys(Box::new(Scan { at: At::Snapshot(id), ..all_keys() }));
                Some(program)
            }
            (Stage::Snapshot, Some(Reply::Swept(swept))) => {
                coverage.count("snapshot beside listings");
                program.observed.reads.push(seen_in(&all_keys(), &swept.page).0);
                self.history.push(program.observed);
                None
            }
            (Stage::Backup(..), Some(Reply::Backup(result))) => {
                (*result).ok().and_then(|reply| self.on_backup_reply(program, reply, at, coverage))
            }
            _ => None,
        };
        self.programs.extend(next.map(|program| (client, program)));
    }

    fn on_backup_reply(
        &mut self,
        mut program: Program,
        reply: BackupReply,
        at: u64,
        coverage: &mut Coverage,
    ) -> Option<Program> {
        let Stage::Backup(id, keys) = &mut program.stage else { return None };
        match reply {
            BackupReply::Begun { backup, .. } => (*id, program.observed.completed) = (Some(backup), Some(at)),
            BackupReply::Entries { entries, is_last, .. } => {
                for entry in entries {
                    if let BackupEntry::Key { key, value, .. } = entry {
                        keys.insert(key, id_of(&value));
                    }
                }
                if is_last {
                    coverage.count("backup beside listings");
                    program.observed.reads.push(Seen::Keys(KeyRange::all(), core::mem::take(keys)));
                    self.history.push(program.observed);
                    return None;
                }
            }
            _ => return None,
        }
        program.request = Request::Backup(Box::new(BackupRequest::Next { backup: (*id)? }));
        Some(program)
    }

    fn on_commit_reply(
        &mut self,
        client: usize,
        mut program: Program,
        reply: Option<Reply>,
        at: u64,
        coverage: &mut Coverage,
    ) -> Option<Program> {
        let lists = program.log.has_ranges();
        match reply {
            Some(Reply::Transacted(done)) if matches!(done.outcome, TxOutcome::Committed(_)) => {
                program.record_gets(&done.results);
                if lists {
                    self.listings_committed += 1;
                    coverage.count(match (program.turn, program.observed.writes.is_empty()) {
                        (Some(_), _) => "listing commits in its turn",
                        (None, true) => "listing only reads",
                        (None, false) => "listing commits",
                    });
                }
                self.end(program, Some(at))
            }
            Some(Reply::Transacted(_)) => {
                if lists {
                    coverage.count("listing conflicts");
                }
                if program.plan.conflicts < CONFLICTS_MAX {
                    self.retries
                        .insert(client, Plan { conflicts: program.plan.conflicts + 1, ..program.plan });
                }
                None
            }
            Some(Reply::Failed(Failure::CommitUnknown)) => self.end(program, None),
            _ => {
                if let Request::Transact(commit) = &mut program.request {
                    commit.is_retry = commit.op.is_some();
                }
                Some(program)
            }
        }
    }

    /// Records a program that has taken effect, or may have. No request follows.
    fn end(&mut self, program: Program, completed: Option<u64>) -> Option<Program> {
        if completed.is_some() || !program.observed.writes.is_empty() {
            self.history.push(Observed { completed, ..program.observed });
        }
        None
    }

    /// Checks the history. The commits that are still being repeated may have taken effect.
    pub(crate) fn check(&self) -> SerialOrder {
        let in_doubt = self.programs.values().filter(|program| matches!(program.stage, Stage::Commit));
        search(
            &self
                .history
                .iter()
                .chain(in_doubt.map(|program| &program.observed))
                .cloned()
                .collect::<Vec<_>>(),
        )
    }
}
