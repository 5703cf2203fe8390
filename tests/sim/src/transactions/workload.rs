//! The transaction workload: list appends, registers and bank transfers.
//!
//! It is designed for contention: few keys, overlapping reads and writes, write skew patterns, and totals
//! over all accounts, interleaved with single-key operations. A commit of unknown outcome is retried with
//! the same transaction log at a random node.
//!
//! Invariants:
//! 1. Every write has a unique id that is stored in its value.
//! 2. Transfers preserve the total of all accounts.

use super::history::{Read, Txn, TxnOutcome, Write};
use crate::rng::SimRng;
use messages::api::{TxOutcome, TxRequest};
use messages::tx::{Step, TxLog};
use messages::{Failure, Reply, Request};
use num_bigint::BigInt;
use std::collections::{BTreeMap, BTreeSet};
use store::{Change, CommitId, CommitSessionId, Condition, Data, Key, Value};

/// Lists are replaced after this many transactions, because every read returns the whole list.
const TXNS_PER_GENERATION: u64 = 300;
const LISTS: u64 = 3;
const REGISTERS: u64 = 4;
/// Keys that are repeatedly created and deleted.
const TOGGLES: u64 = 3;
/// The number of accounts in most runs, and in the remaining ones.
const ACCOUNTS: [u64; 2] = [6, 60];
/// The initial balance of an account.
const BALANCE: i64 = 100;
const CONFLICTS_MAX: u32 = 4;
const COMMIT_RETRIES_MAX: u32 = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum TxnKind {
    /// Reads lists and adds to some of them.
    Append,
    /// Reads registers and writes one of them or another.
    Skew,
    /// Moves money.
    Transfer,
    /// Adds up all accounts.
    Total,
    /// Reads several keys.
    MultiRead,
    /// Writes several registers without reading.
    Blind,
    /// Deletes the keys that are there, and writes the others.
    Toggle,
    /// A read outside any transaction.
    Get,
    /// A write outside any transaction.
    Put,
}

/// A transaction in flight.
#[derive(Clone, Debug)]
pub struct PendingTxn {
    txn: Txn,
    plan: TxnKind,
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
    /// The contents of registers that its reads showed.
    seen: BTreeMap<Key, i64>,
}

impl PendingTxn {
    /// The client that runs it.
    pub fn client(&self) -> usize {
        self.txn.client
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
pub struct TxnClients {
    draw: SimRng,
    accounts: u64,
    last_write: u64,
    started: u64,
    txns: Vec<Txn>,
    /// By outcome: committed, aborted, unknown.
    pub outcome_counts: [u64; 3],
    /// The number of bank totals checked, and the first wrong one.
    pub totals: (u64, Option<String>),
}

fn key(kind: char, n: u64) -> Key {
    Key::new(format!("t{kind}{n}").as_bytes())
}

fn int(n: u64) -> Data {
    Data::Int(BigInt::from(n))
}

fn tagged(content: i64, write: u64) -> Value {
    Value::encode(&Data::List(vec![Data::Int(BigInt::from(content)), int(write)]))
}

/// Decodes a value into its write ids, newest first, and the content of a register.
fn decode_writes(key: &Key, value: &Value) -> (Vec<u64>, i64) {
    let number = |d: &Data| if let Data::Int(i) = d { i64::try_from(i).unwrap_or(-1) } else { -1 };
    let Data::List(items) = value.decode() else { return (Vec::new(), 0) };
    let ints: Vec<i64> = items.iter().map(number).collect();
    let write = |i: &i64| u64::try_from(*i).unwrap_or(u64::MAX);
    match (key.as_bytes().get(1), ints.as_slice()) {
        (Some(b'l'), all) => (all.iter().map(write).collect(), 0),
        (_, [content, last]) => (vec![write(last)], *content),
        (_, _) => (Vec::new(), 0),
    }
}

/// Whether the workload deletes this key, in which case its absence identifies no write.
fn is_deletable(key: &Key) -> bool {
    key.as_bytes().get(1) == Some(&b'd')
}

fn read_of(key: &Key, value: Option<&Value>, version: u64) -> Read {
    let is_list = key.as_bytes().get(1) == Some(&b'l');
    let writes = value.map(|v| decode_writes(key, v).0).unwrap_or_default();
    let list = is_list.then(|| writes.iter().rev().copied().collect());
    Read { key: key.clone(), write: writes.first().copied(), version, list }
}

impl TxnClients {
    /// Creates clients with an empty history.
    pub fn new(draw: SimRng) -> TxnClients {
        let accounts = ACCOUNTS[usize::from(draw.clone().chance(250))];
        let txns = Vec::new();
        TxnClients {
            draw,
            accounts,
            last_write: 0,
            started: 0,
            txns,
            outcome_counts: [0; 3],
            totals: (0, None),
        }
    }

    /// All finished transactions.
    pub fn txns(&self) -> &[Txn] {
        &self.txns
    }

    /// The first number of the lists that are used now.
    fn lists_from(&self) -> u64 {
        self.started / TXNS_PER_GENERATION * LISTS
    }

    /// Every key that was used or may be.
    pub fn keys(&self) -> Vec<Key> {
        let all = [('l', self.lists_from() + LISTS), ('r', REGISTERS), ('b', self.accounts), ('d', TOGGLES)];
        all.iter().flat_map(|(kind, n)| (0..*n).map(|i| key(*kind, i))).collect()
    }

    /// The keys that are used now.
    fn present_keys(&self) -> Vec<Key> {
        let lists = self.lists_from();
        let all = [('l', lists, LISTS), ('r', 0, REGISTERS), ('b', 0, self.accounts)];
        all.iter().flat_map(|(kind, from, n)| (*from..from + n).map(|i| key(*kind, i))).collect()
    }

    /// The accounts.
    pub fn accounts(&self) -> Vec<Key> {
        (0..self.accounts).map(|i| key('b', i)).collect()
    }

    fn some(&mut self, kind: char, key_count: u64, least: u64, most: u64) -> Vec<Key> {
        let from = if kind == 'l' { self.lists_from() } else { 0 };
        let n = self.draw.between(least, most.min(key_count));
        let mut out = BTreeSet::new();
        while u64::try_from(out.len()).unwrap_or(n) < n {
            out.insert(self.draw.below(key_count));
        }
        out.into_iter().map(|i| key(kind, from + i)).collect()
    }

    /// The next transaction of a client, and its first request.
    pub fn begin(&mut self, client: usize, at: u64) -> (PendingTxn, Request) {
        let plan = match self.draw.below(20) {
            0..=4 => TxnKind::Append,
            5..=8 => TxnKind::Skew,
            9..=11 => TxnKind::Transfer,
            12 => TxnKind::Total,
            13..=14 => TxnKind::MultiRead,
            15 => TxnKind::Blind,
            16 => TxnKind::Toggle,
            17 => TxnKind::Get,
            _ => TxnKind::Put,
        };
        let present = self.present_keys();
        self.started += 1;
        let keys = match plan {
            TxnKind::Append => self.some('l', LISTS, 1, 3),
            TxnKind::Skew => self.some('r', REGISTERS, 1, 3),
            TxnKind::Transfer => self.some('b', self.accounts, 2, 2),
            TxnKind::Total => self.accounts(),
            TxnKind::Blind => self.some('r', REGISTERS, 1, 3),
            TxnKind::Toggle => self.some('d', TOGGLES, 1, 3),
            TxnKind::Put => self.some('r', REGISTERS, 1, 1),
            TxnKind::MultiRead => {
                let n = self.draw.between(2, 5);
                let some: BTreeSet<Key> = (0..n).filter_map(|_| self.draw.pick(&present)).collect();
                some.into_iter().collect()
            }
            TxnKind::Get => self.draw.pick(&present).into_iter().collect(),
        };
        self.attempt(client, plan, keys, 0, at)
    }

    /// Starts a read of one key, or a read-only transaction over several.
    pub fn final_read(&mut self, client: usize, keys: Vec<Key>, at: u64) -> (PendingTxn, Request) {
        let plan = if keys.len() == 1 { TxnKind::Get } else { TxnKind::Total };
        self.attempt(client, plan, keys, 0, at)
    }

    fn attempt(
        &mut self,
        client: usize,
        plan: TxnKind,
        keys: Vec<Key>,
        conflicts: u32,
        at: u64,
    ) -> (PendingTxn, Request) {
        let txn = Txn {
            client,
            invoked: at,
            completed: None,
            outcome: TxnOutcome::Unknown,
            reads: Vec::new(),
            writes: Vec::new(),
        };
        let op = CommitId { session: CommitSessionId(self.draw.bits()), seq: 1 };
        let log = TxLog::default();
        let (is_committing, is_in_doubt, is_retryable) = (false, false, false);
        let mut open = PendingTxn {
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
            seen: BTreeMap::new(),
        };
        let gets = |keys: &[Key]| keys.iter().map(|k| Step { key: k.clone(), change: None }).collect();
        let request = match (plan, open.keys.first().cloned()) {
            (TxnKind::Get, Some(key)) => Request::Get { key },
            (TxnKind::Put, Some(key)) => {
                let step = self.write(&mut open, key.clone(), None);
                Request::Change {
                    key,
                    change: step.change.unwrap_or(Change::Delete { condition: Condition::Always }),
                }
            }
            (TxnKind::Blind, _) => {
                open.steps = open.keys.clone().into_iter().map(|k| self.write(&mut open, k, None)).collect();
                self.call(&mut open, true)
            }
            (TxnKind::Append, _) if self.draw.chance(400) => {
                let keys = open.keys.clone();
                open.steps = gets(&keys);
                for k in keys {
                    if self.draw.chance(700) {
                        let step = self.write(&mut open, k, None);
                        open.steps.push(step);
                    }
                }
                self.call(&mut open, true)
            }
            (TxnKind::Total | TxnKind::MultiRead, _) if self.draw.chance(600) => {
                open.steps = gets(&open.keys);
                self.call(&mut open, true)
            }
            (_, _) => {
                open.steps = gets(&open.keys);
                self.call(&mut open, false)
            }
        };
        (open, request)
    }

    fn call(&mut self, open: &mut PendingTxn, commit: bool) -> Request {
        open.is_committing = commit;
        let is_known = |s: &Step| open.log.entries.contains_key(&s.key);
        let has_log = !open.log.entries.is_empty() && open.steps.iter().all(is_known);
        let op = (commit && has_log).then_some(open.op);
        open.is_retryable = op.is_some();
        Request::Transact(Box::new(TxRequest {
            log: open.log.clone(),
            steps: open.steps.clone(),
            commit,
            op,
            is_retry: open.is_in_doubt,
            conflicts: open.conflicts,
            is_read_only: open.conflicts > 0 && matches!(open.plan, TxnKind::Total | TxnKind::MultiRead),
        }))
    }

    /// A write with a new unique id.
    fn write(&mut self, open: &mut PendingTxn, key: Key, content: Option<i64>) -> Step {
        self.last_write += 1;
        let write = self.last_write;
        let is_append = key.as_bytes().get(1) == Some(&b'l');
        for w in open.txn.writes.iter_mut().filter(|w| w.key == key && !is_append) {
            w.is_overwritten = true;
        }
        open.txn.writes.push(Write {
            key: key.clone(),
            write,
            version: None,
            is_append,
            is_overwritten: false,
        });
        let change = if is_append {
            let add = Value::encode(&Data::List(vec![int(write)]));
            Change::AddDelOnList { add, remove: Value::encode(&Data::List(Vec::new())) }
        } else {
            Change::Put { value: tagged(content.unwrap_or(0), write), condition: Condition::Always }
        };
        Step { key, change: Some(change) }
    }

    /// The steps after the reads.
    fn second_half(&mut self, open: &mut PendingTxn, seen: &BTreeMap<Key, i64>) -> Vec<Step> {
        let keys = open.keys.clone();
        match open.plan {
            TxnKind::Transfer => {
                let amount = i64::try_from(self.draw.between(1, 30)).unwrap_or(1);
                let [from, to] = keys.as_slice() else { return Vec::new() };
                let balance = |k: &Key| seen.get(k).copied().unwrap_or(BALANCE);
                let (a, b) = (balance(from) - amount, balance(to) + amount);
                vec![self.write(open, from.clone(), Some(a)), self.write(open, to.clone(), Some(b))]
            }
            TxnKind::Append => {
                let some: Vec<Key> = keys.into_iter().filter(|_| self.draw.chance(700)).collect();
                some.into_iter().map(|k| self.write(open, k, None)).collect()
            }
            TxnKind::Skew => {
                let Some(k) = self.draw.pick(&keys) else { return Vec::new() };
                let k = if self.draw.chance(300) { key('r', self.draw.below(REGISTERS)) } else { k };
                let mut steps = vec![self.write(open, k.clone(), None)];
                if self.draw.chance(150) {
                    steps.push(self.write(open, k, None));
                }
                steps
            }
            TxnKind::Toggle => {
                let delete = || Some(Change::Delete { condition: Condition::Always });
                let step =
                    |this: &mut TxnClients, open: &mut PendingTxn, key: Key| match seen.contains_key(&key) {
                        true => Step { key, change: delete() },
                        false => this.write(open, key, None),
                    };
                keys.into_iter().map(|k| step(self, open, k)).collect()
            }
            TxnKind::Total | TxnKind::MultiRead | TxnKind::Blind | TxnKind::Get | TxnKind::Put => Vec::new(),
        }
    }

    /// Handles a reply and returns the client's follow-up request, if any.
    pub fn on_reply(
        &mut self,
        mut open: PendingTxn,
        reply: Option<Reply>,
        at: u64,
    ) -> Option<(PendingTxn, Request)> {
        match reply {
            Some(Reply::Value { value, version }) => {
                let key = open.keys.first()?.clone();
                if value.is_some() || !is_deletable(&key) {
                    open.txn.reads.push(read_of(&key, value.as_ref(), version));
                }
                self.end(open, TxnOutcome::Committed, at)
            }
            Some(Reply::Changed { version, .. }) => {
                if let Some(w) = open.txn.writes.first_mut() {
                    w.version = Some(version);
                }
                self.end(open, TxnOutcome::Committed, at)
            }
            Some(Reply::Transacted(t)) => match t.outcome {
                TxOutcome::Open => {
                    let seen = self.take_reads(&mut open, &t.results);
                    open.log = t.log;
                    open.steps = self.second_half(&mut open, &seen);
                    open.seen = seen;
                    let request = self.call(&mut open, true);
                    Some((open, request))
                }
                TxOutcome::Committed(versions) => {
                    let mut seen = self.take_reads(&mut open, &t.results);
                    seen.extend(core::mem::take(&mut open.seen));
                    for w in open.txn.writes.iter_mut().filter(|w| !w.is_overwritten) {
                        w.version = versions.iter().find(|v| v.0 == w.key).map(|v| v.1);
                    }
                    self.add_up(&open, &seen);
                    self.end(open, TxnOutcome::Committed, at)
                }
                TxOutcome::Failed(_) => self.end(open, TxnOutcome::Aborted, at),
                TxOutcome::Conflict(_) => {
                    let (client, plan, keys) = (open.txn.client, open.plan, open.keys.clone());
                    let conflicts = open.conflicts + 1;
                    self.end(open, TxnOutcome::Aborted, at);
                    (conflicts < CONFLICTS_MAX).then(|| self.attempt(client, plan, keys, conflicts, at))
                }
            },
            Some(Reply::Refused { .. }) => self.end(open, TxnOutcome::Aborted, at),
            Some(Reply::Failed(f)) if !matches!(f, Failure::Unknown { .. }) && !open.is_in_doubt => {
                self.end(open, TxnOutcome::Aborted, at)
            }
            // A retried commit also reports the outcome of the first request.
            Some(Reply::Failed(_)) | None if open.is_committing && open.is_retryable => {
                open.commit_retries += 1;
                open.is_in_doubt = true;
                if open.commit_retries > COMMIT_RETRIES_MAX || self.draw.chance(300) {
                    return self.end(open, TxnOutcome::Unknown, at);
                }
                let request = self.call(&mut open, true);
                Some((open, request))
            }
            _ => self.end(open, TxnOutcome::Unknown, at),
        }
    }

    /// Records the external reads of a call, and returns the register contents that it observed.
    fn take_reads(&mut self, open: &mut PendingTxn, results: &[Reply]) -> BTreeMap<Key, i64> {
        let mut seen = BTreeMap::new();
        for (step, reply) in open.steps.iter().zip(results) {
            let (None, Reply::Value { value, version }) = (&step.change, reply) else { continue };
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
    fn add_up(&mut self, open: &PendingTxn, seen: &BTreeMap<Key, i64>) {
        if open.plan != TxnKind::Total || !open.keys.iter().all(|k| k.as_bytes().get(1) == Some(&b'b')) {
            return;
        }
        let total: i64 = open.keys.iter().map(|k| seen.get(k).copied().unwrap_or(BALANCE)).sum();
        self.totals.0 += 1;
        let expected = BALANCE * i64::try_from(self.accounts).unwrap_or(0);
        if total != expected && self.totals.1.is_none() {
            self.totals.1 = Some(format!("accounts add up to {total}, not {expected}: {}", open.txn));
        }
    }

    fn end(&mut self, mut open: PendingTxn, outcome: TxnOutcome, at: u64) -> Option<(PendingTxn, Request)> {
        let [committed, aborted, unknown] = &mut self.outcome_counts;
        *match outcome {
            TxnOutcome::Committed => committed,
            TxnOutcome::Aborted => aborted,
            TxnOutcome::Unknown => unknown,
        } += 1;
        open.txn.outcome = outcome;
        open.txn.completed = (outcome != TxnOutcome::Unknown).then_some(at);
        self.txns.push(open.txn);
        None
    }

    /// Records a transaction as unknown because it will never be answered.
    pub fn give_up(&mut self, open: PendingTxn) {
        self.end(open, TxnOutcome::Unknown, 0);
    }
}
