//! The kinds of transactions: which keys each uses, and its operations in each call.

use super::{BALANCE, PendingTx, TxClients};
use crate::transactions::recorded::Write;
use crate::transactions::values::{int, is_expiring, is_item, item, key, patch, tagged};
use core::time::Duration;
use messages::Request;
use messages::api::backup::BackupRequest;
use messages::cut::{ClientSnapshotRequest, ClientSnapshotTerms};
use messages::tx::Step;
use ring::Time;
use std::collections::BTreeSet;
use store::{Change, Condition, Data, Key, Value};

/// Lists are replaced after this many transactions, because every read returns the whole list.
const TXNS_PER_GENERATION: u64 = 300;
const LISTS: u64 = 3;
const REGISTERS: u64 = 4;
/// Keys that are repeatedly created and deleted.
const TOGGLES: u64 = 3;
/// The accounts of the second bank in each kind of key.
const MIXED_ACCOUNTS: u64 = 3;
const EXPIRING: u64 = 12;
/// The number of keys in a large transaction.
const WIDE: u64 = 48;
/// A TTL that outlasts every run.
const LONG_TTL_MS: u64 = 1 << 30;
const SNAPSHOT_TTL: Duration = Duration::from_secs(3);

/// What a transaction does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TxKind {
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
    /// In one call, adds to a list and creates keys, unless one of them exists.
    Claim,
    /// In one call, reads all accounts and fails a condition.
    Audit,
    /// Writes and patches keys with a short TTL.
    Expiring,
    /// Reads all registers, and writes a key of its own.
    SharedRead,
    /// In one call, reads and writes two of the keys of a large transaction.
    Small,
    /// In one call, reads many keys.
    LargeRead,
    /// In one call, reads and writes many keys.
    LargeWrite,
    /// Opens a snapshot, and reads many keys from it.
    ClientSnapshot,
    /// Takes a backup of the ring.
    Backup,
    /// Waits for changes of the collection, and reads a plain key that was written with them.
    Watch,
    /// Reads all keys of the collection.
    ListItems,
    /// Gets a lease and a lock, for transactions to hold.
    Acquire,
    /// Ends a lease or a lock.
    Release,
}

/// The kinds of keys that a transaction uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Scope {
    Plain,
    Collection,
    Mixed,
}

impl TxKind {
    /// Whether it can use keys of the collection, and hold a lock or a lease.
    fn can_use_collection(self) -> bool {
        use TxKind::{Append, Audit, Blind, Claim, MultiRead, Skew, Toggle, Total, Transfer};
        [Append, Audit, Blind, Claim, MultiRead, Skew, Toggle, Total, Transfer].contains(&self)
    }
}

/// What the clients of a varied workload do beside their transactions, each as often as its share.
const CHORES: &[TxKind] = &[
    TxKind::Acquire,
    TxKind::Acquire,
    TxKind::Acquire,
    TxKind::Release,
    TxKind::Release,
    TxKind::Watch,
    TxKind::Watch,
    TxKind::Watch,
    TxKind::ListItems,
    TxKind::Backup,
];

/// The further kinds of a varied workload, each as often as its share.
const VARIED_KINDS: &[TxKind] = &[
    TxKind::Toggle,
    TxKind::Toggle,
    TxKind::Toggle,
    TxKind::Claim,
    TxKind::Audit,
    TxKind::Expiring,
    TxKind::SharedRead,
    TxKind::Small,
    TxKind::Small,
    TxKind::LargeRead,
    TxKind::LargeWrite,
    TxKind::ClientSnapshot,
    TxKind::ClientSnapshot,
];

impl TxClients {
    /// The first number of the lists that are used now.
    fn lists_from(&self) -> u64 {
        self.started / TXNS_PER_GENERATION * LISTS
    }

    /// Every key that was used or may be.
    pub fn keys(&self) -> Vec<Key> {
        let all = [('l', self.lists_from() + LISTS), ('r', REGISTERS), ('b', self.accounts), ('d', TOGGLES)];
        let of_kind = |&(kind, count): &(char, u64)| (0..count).map(move |i| key(kind, i));
        let mut keys: Vec<Key> = all.iter().flat_map(of_kind).collect();
        if self.is_varied {
            keys.extend(all.iter().filter(|(kind, _)| *kind != 'b').flat_map(of_kind).map(|key| item(&key)));
            keys.extend(of_kind(&('w', WIDE)).chain(mixed_accounts()));
        }
        keys
    }

    /// The keys that are used now.
    fn present_keys(&self) -> Vec<Key> {
        let lists = self.lists_from();
        let all = [('l', lists, LISTS), ('r', 0, REGISTERS), ('b', 0, self.accounts)];
        all.iter().flat_map(|(kind, from, n)| (*from..from + n).map(|i| key(*kind, i))).collect()
    }

    /// The accounts of each bank.
    pub fn banks(&self) -> Vec<Vec<Key>> {
        [self.accounts()].into_iter().chain(self.is_varied.then(mixed_accounts)).collect()
    }

    fn accounts(&self) -> Vec<Key> {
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
    pub fn begin(&mut self, client: usize, at: (u64, Time)) -> (PendingTx, Request) {
        self.now = at.1;
        let plan = match self.draw.below(20) {
            0..=4 => TxKind::Append,
            5..=8 => TxKind::Skew,
            9..=11 => TxKind::Transfer,
            12 => TxKind::Total,
            13..=14 => TxKind::MultiRead,
            15 => TxKind::Blind,
            16 => TxKind::Toggle,
            17 => TxKind::Get,
            _ => TxKind::Put,
        };
        let plan = if self.varies(450) { self.draw.pick(VARIED_KINDS).unwrap_or(plan) } else { plan };
        let plan = if self.varies(130) { self.draw.pick(CHORES).unwrap_or(plan) } else { plan };
        let plan = if plan == TxKind::Release && self.holds.is_empty() { TxKind::Acquire } else { plan };
        let mut open = self.first_attempt(client, plan, at.0);
        if plan.can_use_collection() && self.is_varied {
            self.add_collection(&mut open);
        }
        self.start(open)
    }

    /// Sometimes moves keys of a transaction to the collection, and makes it hold a lock or a lease.
    fn add_collection(&mut self, open: &mut PendingTx) {
        let scope = match self.draw.below(10) {
            0..=1 => Scope::Collection,
            2..=6 if open.knows_points => Scope::Mixed,
            _ => Scope::Plain,
        };
        let is_plain = scope == Scope::Plain;
        if matches!(open.plan, TxKind::Total | TxKind::Audit) {
            if scope == Scope::Mixed {
                open.keys = mixed_accounts();
            }
        } else {
            if open.plan == TxKind::Transfer && (!is_plain || self.draw.chance(300)) {
                open.keys = self.some('m', MIXED_ACCOUNTS, 2, 2);
            }
            // The first bank has only plain keys, so that snapshots can add it up.
            for key in open.keys.iter_mut().filter(|key| !is_plain && key.as_bytes()[1] != b'b') {
                if scope == Scope::Collection || self.draw.chance(500) {
                    *key = item(key);
                }
            }
            if scope == Scope::Collection {
                open.keys.retain(is_item);
                open.keys.extend(open.keys.is_empty().then(|| item(&key('r', 0))));
            }
        }
        if open.knows_points && self.draw.chance(400) {
            open.hold = self.pick_hold();
            open.releases_hold = open.hold.is_some() && self.draw.chance(100);
        }
    }

    /// A transaction of this kind without the collection, and its first request.
    pub fn begin_kind(&mut self, client: usize, plan: TxKind, at: (u64, Time)) -> (PendingTx, Request) {
        self.now = at.1;
        let open = self.first_attempt(client, plan, at.0);
        self.start(open)
    }

    fn first_attempt(&mut self, client: usize, plan: TxKind, at: u64) -> PendingTx {
        let present = self.present_keys();
        self.started += 1;
        let keys = match plan {
            TxKind::Append => self.some('l', LISTS, 1, 3),
            TxKind::Skew => self.some('r', REGISTERS, 1, 3),
            TxKind::Transfer => self.some('b', self.accounts, 2, 2),
            TxKind::ClientSnapshot if self.draw.chance(700) => {
                let plain_accounts = mixed_accounts().into_iter().filter(|key| !is_item(key));
                present.into_iter().chain(plain_accounts).chain((0..WIDE).map(|i| key('w', i))).collect()
            }
            TxKind::Total | TxKind::Audit | TxKind::ClientSnapshot => self.accounts(),
            TxKind::Claim => [self.some('d', TOGGLES, 1, 2), self.some('l', LISTS, 1, 1)].concat(),
            TxKind::Expiring => self.some('e', EXPIRING, 1, 2),
            TxKind::SharedRead => {
                [key('o', self.started)].into_iter().chain((0..REGISTERS).map(|i| key('r', i))).collect()
            }
            TxKind::Small => self.some('w', WIDE, 2, 2),
            TxKind::LargeRead | TxKind::LargeWrite => (0..WIDE).map(|i| key('w', i)).collect(),
            TxKind::Blind => self.some('r', REGISTERS, 1, 3),
            TxKind::Toggle => self.some('d', TOGGLES, 1, 3),
            TxKind::Put => self.some('r', REGISTERS, 1, 1),
            TxKind::MultiRead => {
                let n = self.draw.between(2, 5);
                let some: BTreeSet<Key> = (0..n).filter_map(|_| self.draw.pick(&present)).collect();
                some.into_iter().collect()
            }
            TxKind::Get => self.draw.pick(&present).into_iter().collect(),
            TxKind::Backup | TxKind::Watch | TxKind::ListItems | TxKind::Acquire | TxKind::Release => {
                Vec::new()
            }
        };
        PendingTx {
            knows_points: self.draw.chance(500),
            ..PendingTx::new(client, self.draw.bits(), plan, keys, at)
        }
    }

    /// The first request of a transaction.
    pub(super) fn first_request(&mut self, open: &mut PendingTx) -> Request {
        let gets = |keys: &[Key]| keys.iter().map(|k| Step { key: k.clone(), change: None }).collect();
        match (open.plan, open.keys.first().cloned()) {
            (TxKind::ClientSnapshot, _) => {
                Request::ClientSnapshot(ClientSnapshotRequest::Open(ClientSnapshotTerms {
                    ttl: SNAPSHOT_TTL,
                    user: None,
                }))
            }
            (TxKind::Backup, _) => Request::Backup(Box::new(BackupRequest::Begin)),
            (TxKind::Watch, _) => self.watch(open),
            (TxKind::ListItems, _) => TxClients::list_items(),
            (TxKind::Acquire, _) => self.grant(open),
            (TxKind::Release, _) => self.release(),
            (TxKind::Get, Some(key)) => Request::Get { key },
            (TxKind::Put, Some(key)) => {
                let step = self.write(open, key.clone(), None);
                Request::Change {
                    key,
                    change: step.change.unwrap_or(Change::Delete { condition: Condition::Always }),
                }
            }
            (TxKind::Audit | TxKind::Small | TxKind::LargeRead | TxKind::LargeWrite, _) => {
                open.steps = gets(&open.keys);
                let writes = self.second_half(open);
                open.steps.extend(writes);
                self.call(open, true)
            }
            (TxKind::Blind | TxKind::Claim, _) => {
                open.steps = open.keys.clone().into_iter().map(|k| self.write(open, k, None)).collect();
                self.call(open, true)
            }
            (TxKind::Append, _) if self.draw.chance(400) => {
                let keys = open.keys.clone();
                open.steps = gets(&keys);
                for k in keys {
                    if self.draw.chance(700) {
                        let step = self.write(open, k, None);
                        open.steps.push(step);
                    }
                }
                self.call(open, true)
            }
            (TxKind::Total | TxKind::MultiRead, _) if self.draw.chance(600) => {
                open.steps = gets(&open.keys);
                self.call(open, true)
            }
            (_, _) => {
                open.steps = gets(&open.keys);
                self.call(open, false)
            }
        }
    }

    /// A write with a new unique id.
    fn write(&mut self, open: &mut PendingTx, key: Key, content: Option<i64>) -> Step {
        let write = self.next_write();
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
        let change = if is_append && self.varies(150) {
            patch("add", "/0", write)
        } else if is_append {
            let add = Value::encode(&Data::List(vec![int(write)]));
            Change::AddDelOnList { add, remove: Value::encode(&Data::List(Vec::new())) }
        } else {
            self.register_change(open, &key, content.unwrap_or(0), write)
        };
        Step { key, change: Some(change) }
    }

    fn register_change(&mut self, open: &PendingTx, key: &Key, content: i64, write: u64) -> Change {
        let may_vary = matches!(open.plan, TxKind::Skew | TxKind::Blind | TxKind::Toggle);
        let value = tagged(content, write, may_vary && self.varies(80));
        let condition = if open.plan == TxKind::Claim {
            Condition::Absent
        } else if open.plan == TxKind::Audit {
            Condition::Version(u64::MAX)
        } else {
            Condition::Always
        };
        if is_expiring(key) && open.seen.contains_key(key) {
            patch("replace", "/0", write)
        } else if is_expiring(key) {
            Change::PutFor { value, condition, ttl_ms: self.draw.between(20, 3000) }
        } else if may_vary && self.varies(100) {
            Change::PutFor { value, condition, ttl_ms: LONG_TTL_MS }
        } else {
            Change::Put { value, condition }
        }
    }

    /// The steps after the reads.
    pub(super) fn second_half(&mut self, open: &mut PendingTx) -> Vec<Step> {
        let (keys, seen) = (open.keys.clone(), open.seen.clone());
        match open.plan {
            TxKind::Transfer => {
                let amount = i64::try_from(self.draw.between(1, 30)).unwrap_or(1);
                let [from, to] = keys.as_slice() else { return Vec::new() };
                let balance = |k: &Key| seen.get(k).copied().unwrap_or(BALANCE);
                let (a, b) = (balance(from) - amount, balance(to) + amount);
                vec![self.write(open, from.clone(), Some(a)), self.write(open, to.clone(), Some(b))]
            }
            TxKind::Append => {
                let some: Vec<Key> = keys.into_iter().filter(|_| self.draw.chance(700)).collect();
                some.into_iter().map(|k| self.write(open, k, None)).collect()
            }
            TxKind::Skew => {
                let Some(k) = self.draw.pick(&keys) else { return Vec::new() };
                let k = if self.draw.chance(300) { self.register_beside(&k) } else { k };
                let mut steps = vec![self.write(open, k.clone(), None)];
                if self.draw.chance(150) {
                    steps.push(self.write(open, k, None));
                }
                steps
            }
            TxKind::Toggle => {
                let delete = || Some(Change::Delete { condition: Condition::Always });
                let step =
                    |this: &mut TxClients, open: &mut PendingTx, key: Key| match seen.contains_key(&key) {
                        true => Step { key, change: delete() },
                        false => this.write(open, key, None),
                    };
                keys.into_iter().map(|k| step(self, open, k)).collect()
            }
            TxKind::Audit => {
                let Some(account) = self.draw.pick(&keys) else { return Vec::new() };
                let register = self.register_beside(&account);
                vec![self.write(open, register, None)]
            }
            TxKind::SharedRead => keys.into_iter().take(1).map(|k| self.write(open, k, None)).collect(),
            TxKind::Expiring | TxKind::Small | TxKind::LargeWrite => {
                keys.into_iter().map(|k| self.write(open, k, None)).collect()
            }
            TxKind::Claim
            | TxKind::LargeRead
            | TxKind::Total
            | TxKind::MultiRead
            | TxKind::Blind
            | TxKind::Get
            | TxKind::ClientSnapshot
            | TxKind::Backup
            | TxKind::Watch
            | TxKind::ListItems
            | TxKind::Acquire
            | TxKind::Release
            | TxKind::Put => Vec::new(),
        }
    }

    /// Any register that is the same kind of key as `other`.
    fn register_beside(&mut self, other: &Key) -> Key {
        let register = key('r', self.draw.below(REGISTERS));
        if is_item(other) { item(&register) } else { register }
    }
}

fn mixed_accounts() -> Vec<Key> {
    (0..MIXED_ACCOUNTS).map(|i| key('m', i)).flat_map(|plain| [item(&plain), plain]).collect()
}
