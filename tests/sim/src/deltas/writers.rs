//! Clients that change plain keys, collections, leases, TTLs and quotas in every way, and pause now and then.
//!
//! They never repeat a request, and most of their writes are not checked by themselves. The exceptions show
//! that a link is one instant: a transaction gives all keys of a *group* the same value or deletes them, and
//! a *counter* is never deleted.

use super::state::ChainState;
use crate::rng::SimRng;
use core::time::Duration;
use messages::api::TxRequest;
use messages::api::backup::{BackupReply, BackupRequest};
use messages::collections::Query;
use messages::commit::{CommitPoint, OnceCommit, PointRequest};
use messages::tx::Step;
use messages::{Reply, Request};
use ring::Time;
use std::collections::BTreeMap;
use store::admin::AdminStep;
use store::backup::{BackupEntry, BackupPosition};
use store::change::ValueChange;
use store::collection::{CollectionItem, KeyRange, Op, Put, Txn};
use store::transaction::once::CollectionPart;
use store::{Change, CollectionEdit, CommitId, CommitSessionId, Condition, Index, Key, LeaseId, Value};

/// The groups with an odd number also have a key in the collection [`MIXED`].
const GROUPS: u64 = 4;
const GROUP_KEYS: u64 = 3;
pub(super) const MIXED: &[u8] = b"mixed";
const COUNTERS: u64 = 3;
const FREE_KEYS: u64 = 16;
const COLLECTIONS: u64 = 3;
const ITEMS: u64 = 6;
const LEASES: u64 = 3;

fn key(kind: &str, number: u64) -> Key {
    Key::new(format!("{kind}{number}").as_bytes())
}

fn group_keys(group: u64) -> impl Iterator<Item = Key> {
    (0..GROUP_KEYS).map(move |n| key(&format!("g{group}."), n))
}

/// What a client does with the reply to its request.
#[derive(Clone, Debug)]
enum Awaited {
    Counter(Key),
    Revision(Key),
    /// It commits this group.
    Point(u64),
    /// It loads this collection.
    RestoreBegun(Key),
    /// It finishes this restore.
    Loaded(Key, Index),
}

#[derive(Debug)]
pub(crate) struct Writers {
    draw: SimRng,
    written: i64,
    awaited: BTreeMap<usize, Awaited>,
    /// The requests that continue an operation, by client.
    prepared: BTreeMap<usize, Request>,
    /// The last revision that was seen of each collection.
    revisions: BTreeMap<Key, Index>,
    /// The highest acknowledged version of each counter.
    pub(super) acknowledged: BTreeMap<Key, Index>,
    quiet_until: Time,
}

impl Writers {
    pub(crate) fn new(draw: SimRng) -> Writers {
        let (awaited, prepared, revisions, acknowledged) = Default::default();
        Writers { draw, written: 0, awaited, prepared, revisions, acknowledged, quiet_until: Time(0) }
    }

    /// How long all clients have yet to pause. After a pause, single changes are often all that a probe can
    /// find.
    pub(crate) fn quiet_time(&mut self, now: Time) -> Duration {
        if now >= self.quiet_until && self.draw.chance(15) {
            self.quiet_until = now + self.draw.millis(500, 3000);
        }
        self.quiet_until.since(now)
    }

    pub(crate) fn next_request(&mut self, client: usize) -> Request {
        if let Some(request) = self.prepared.remove(&client) {
            return request;
        }
        match self.draw.below(20) {
            0..=3 => Request::Change { key: key("k", self.draw.below(FREE_KEYS)), change: self.change() },
            4..=6 => {
                let first = self.draw.below(FREE_KEYS);
                let keys = (0..self.draw.between(2, 4)).map(|n| key("k", (first + n) % FREE_KEYS));
                commit(keys.map(|key| Step { key, change: Some(self.change()) }).collect(), None)
            }
            7..=10 => {
                let group = self.draw.below(GROUPS);
                if group.is_multiple_of(2) {
                    return self.write_group(group, None);
                }
                self.awaited.insert(client, Awaited::Point(group));
                Request::Point(Box::new(PointRequest::new(Key::new(MIXED), true)))
            }
            11 => {
                let key = key("n", self.draw.below(COUNTERS));
                self.awaited.insert(client, Awaited::Counter(key.clone()));
                Request::Change { key, change: Change::AddOnNumber { by: Value::int(1) } }
            }
            12 => self.administer(client),
            _ => self.edit(client),
        }
    }

    fn unique(&mut self) -> Value {
        self.written += 1;
        Value::int(self.written)
    }

    fn change(&mut self) -> Change {
        let (value, condition, ttl_ms) = (self.unique(), Condition::Always, self.draw.between(50, 2000));
        match self.draw.below(10) {
            0..=2 => Change::Put { value, condition },
            3 | 4 => Change::PutFor { value, condition, ttl_ms },
            5 => Change::SetTtl { ttl_ms: self.draw.chance(500).then_some(ttl_ms), condition },
            6 => Change::KeepingTtl(Box::new(ValueChange::Put(value, condition))),
            _ => Change::Delete { condition },
        }
    }

    fn write_group(&mut self, group: u64, point: Option<CommitPoint>) -> Request {
        let (value, condition) = (self.unique(), Condition::Always);
        let (change, op) = if self.draw.chance(400) {
            (Change::Delete { condition }, delete(KeyRange::one(key("g", group))))
        } else {
            (Change::Put { value: value.clone(), condition }, put(key("g", group), value, LeaseId::NONE))
        };
        let edit = Some(CollectionEdit::Txn(Txn::unconditional(op)));
        let once = point.map(|point| OnceCommit {
            id: CommitId { session: CommitSessionId(self.draw.bits()), seq: 1 },
            point: Some(point),
            collection: Some(CollectionPart {
                name: Key::new(MIXED),
                guards: Vec::new(),
                reads: Vec::new(),
                edit,
            }),
        });
        commit(group_keys(group).map(|key| Step { key, change: Some(change.clone()) }).collect(), once)
    }

    fn lease(&mut self) -> LeaseId {
        LeaseId(self.draw.between(1, LEASES).cast_signed())
    }

    fn edit(&mut self, client: usize) -> Request {
        let (collection, item) = (key("c", self.draw.below(COLLECTIONS)), key("i", self.draw.below(ITEMS)));
        let (lease, ttl_s, value) = (self.lease(), self.draw.between(1, 4), self.unique());
        let txn = |op| CollectionEdit::Txn(Txn::unconditional(op));
        let edit = match self.draw.below(16) {
            0..=3 => txn(put(item, value, LeaseId::NONE)),
            6 if ttl_s > 2 => {
                let txn = Txn::unconditional(put(item, value, lease));
                CollectionEdit::GrantingTxn(Box::new(store::collection::GrantingTxn {
                    txn,
                    leases: vec![(lease, ttl_s)],
                    is_joint: false,
                }))
            }
            4..=6 => txn(put(item, value, lease)),
            7 | 8 => txn(delete(KeyRange::one(item))),
            9 => txn(delete(KeyRange::all())),
            10 | 11 => CollectionEdit::Grant { lease, ttl_s },
            12 => CollectionEdit::GrantForKeys { lease, ttl_s },
            13 => CollectionEdit::Revoke { lease },
            14 => return Request::Query { collection, query: Query::Renew(vec![lease]) },
            _ => CollectionEdit::Compact { revision: self.revisions.get(&collection).copied().unwrap_or(1) },
        };
        self.awaited.insert(client, Awaited::Revision(collection.clone()));
        Request::Edit { collection, edit }
    }

    fn administer(&mut self, client: usize) -> Request {
        let collection = key("c", self.draw.below(COLLECTIONS));
        let above = self.revisions.get(&collection).copied().unwrap_or(0) + self.draw.below(1000);
        let step = match self.draw.below(8) {
            1 if above.is_multiple_of(2) => AdminStep::SetKeyQuota { quota_keys: Some(1 + above % 50) },
            2 if above.is_multiple_of(2) => AdminStep::SetKeyQuota { quota_keys: None },
            0 | 1 => AdminStep::SetQuota { quota_bytes: Some(self.draw.between(500, 5000)) },
            2 => AdminStep::SetQuota { quota_bytes: None },
            3 | 4 => AdminStep::Delete,
            5 => return Request::Backup(Box::new(BackupRequest::RaiseRevision { collection, above })),
            _ => {
                self.awaited.insert(client, Awaited::RestoreBegun(collection.clone()));
                AdminStep::BeginRestore { first_version: above }
            }
        };
        administer(collection, step)
    }

    /// What a restore loads. Its revisions are older than any cut.
    fn restored_entries(&mut self, collection: &Key) -> Vec<BackupEntry> {
        let lease = self.lease();
        let mut entries = vec![BackupEntry::Lease { collection: collection.clone(), lease, ttl_s: 2 }];
        entries.truncate(self.draw.index(2));
        for n in 0..self.draw.below(3) {
            let (key, value) = (key("i", n), Some(self.unique()));
            let item = CollectionItem {
                key,
                value,
                create_revision: 2,
                mod_revision: 2,
                version: 1,
                lease: LeaseId::NONE,
            };
            entries.push(BackupEntry::Item { collection: collection.clone(), item });
        }
        entries
    }

    pub(crate) fn on_reply(&mut self, client: usize, reply: Option<Reply>) {
        let next = match (self.awaited.remove(&client), reply) {
            (Some(Awaited::Counter(key)), Some(Reply::Changed { version, .. })) => {
                let highest = self.acknowledged.entry(key).or_default();
                *highest = version.max(*highest);
                return;
            }
            (Some(Awaited::Revision(collection)), Some(Reply::Edited(edited))) => {
                return self.revisions.extend(edited.ok().map(|edited| (collection, edited.revision)));
            }
            (Some(Awaited::Point(group)), Some(Reply::Point { point, .. })) => {
                self.write_group(group, Some(*point))
            }
            (Some(Awaited::RestoreBegun(collection)), Some(Reply::Backup(result))) => {
                let Ok(BackupReply::Revision(restore)) = *result else { return };
                let entries = self.restored_entries(&collection);
                self.awaited.insert(client, Awaited::Loaded(collection.clone(), restore));
                administer(collection, AdminStep::Load { restore, entries })
            }
            (Some(Awaited::Loaded(collection, restore)), _) => {
                administer(collection, AdminStep::FinishRestore { restore, may_overwrite: true })
            }
            (_, _) => return,
        };
        self.prepared.insert(client, next);
    }

    /// Checks that a chain has the groups whole, and at least these versions of the counters.
    pub(super) fn check(chain: &ChainState, acknowledged: &BTreeMap<Key, Index>) -> Result<(), String> {
        let value = |name| match chain.entries.get(&name)? {
            BackupEntry::Key { value, .. } => Some(value),
            BackupEntry::Item { item, .. } => item.value.as_ref(),
            BackupEntry::Lease { .. } | BackupEntry::Quota { .. } | BackupEntry::KeyQuota { .. } => None,
        };
        for group in 0..GROUPS {
            let item =
                (!group.is_multiple_of(2)).then(|| BackupPosition::Item(Key::new(MIXED), key("g", group)));
            let values: Vec<_> = group_keys(group).map(BackupPosition::Key).chain(item).map(value).collect();
            if values.iter().any(|other| *other != values[0]) {
                return Err(format!("a link has a part of a transaction: group {group} has {values:?}"));
            }
        }
        for (key, version) in acknowledged {
            let entry = chain.entries.get(&BackupPosition::Key(key.clone()));
            if entry.is_none_or(|entry| entry.version() < *version) {
                return Err(format!(
                    "version {version} of {key:?} was acknowledged, but a later link has {entry:?}"
                ));
            }
        }
        Ok(())
    }
}

fn put(key: Key, value: Value, lease: LeaseId) -> Op {
    Op::Put(Put { key, value: Some(value), lease: Some(lease), include_previous: false })
}

fn delete(span: KeyRange) -> Op {
    Op::Delete { span, include_previous: false }
}

fn commit(steps: Vec<Step>, once: Option<OnceCommit>) -> Request {
    Request::Transact(Box::new(TxRequest {
        steps,
        commit: true,
        once: once.map(Box::new),
        ..TxRequest::default()
    }))
}

fn administer(collection: Key, step: AdminStep) -> Request {
    Request::Backup(Box::new(BackupRequest::Administer { collection, step }))
}
