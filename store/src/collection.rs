//! A named collection: keys in their order, all in one partition, with one revision that rises with each change.
//!
//! The revision is the index of the entry that made the change. What a collection was at earlier revisions stays known until it
//! is compacted, and so does what each revision changed: that is what watchers are told.
//!
//! Keeps:
//! 1. Each change has one revision, which is higher than all before it; a key changes at most once in a revision.
//! 2. Nothing that was compacted is shown; nothing later is lacking.
//! 3. A key has at most one lease, and goes with it.
//!
//! Source: etcd's data model; CORE's log of a partition.

mod history;
mod item;
mod query;
mod reclaim;
#[cfg(test)]
mod tests;
mod travel;
mod txn;

use history::History;
pub use history::Version;
pub use item::{Event, Item, LeaseId, Revision, Span, Until};
pub use query::{Budget, By, Order, Page, Range, Ranged, Shows};
pub use txn::{Compare, Done, KEYS_MAX, Op, Put, Relation, SHOWN_BYTES_MAX, Target, Txn, TxnDone};

use crate::key::Key;
use crate::record::Index;
use crate::value::Value;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use txn::Changing;

/// Bytes that a key takes beside itself and its versions, about.
const KEY_BYTES: usize = 100;
/// Bytes of a key in the list of changes, about.
const CHANGE_BYTES: usize = 48;
/// Changes that one entry forgets, and the rest of their revision: all else waits for it.
const FORGOTTEN_MAX: usize = 2000;

/// The bytes by which values are compared and ordered: those of texts and bytes as they are.
fn plain(value: &Value) -> &[u8] {
    let is_plain = matches!(value.type_name(), "string" | "bytes");
    value.as_bytes().get(usize::from(is_plain)..).unwrap_or_default()
}

/// Why a collection does not do something, or show it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Fault {
    /// It was forgotten.
    #[error("everything before revision {0} was compacted")]
    Compacted(Index),
    /// It has not come yet.
    #[error("the collection is at revision {0}")]
    Future(Index),
    /// There is no such lease.
    #[error("there is no such lease")]
    NoLease,
    /// There is one of that name.
    #[error("there is a lease of that name already")]
    LeaseExists,
    /// The key whose value or lease was to be kept is not there.
    #[error("the key is not there")]
    NoKey,
    /// It goes through too many keys at once, or shows too much.
    #[error("that is more than {KEYS_MAX} keys or {SHOWN_BYTES_MAX} bytes at once")]
    TooMuch,
}

/// A change of a collection.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Edit {
    /// Changes keys.
    Txn(Txn),
    /// Makes a lease.
    Grant {
        /// Its name.
        lease: LeaseId,
        /// How long it lasts without being renewed.
        ttl_s: u64,
    },
    /// Ends a lease, and its keys.
    Revoke {
        /// Its name.
        lease: LeaseId,
    },
    /// Forgets what was before a revision.
    Compact {
        /// The first one that stays.
        revision: Index,
    },
}

impl Edit {
    /// Bytes that it carries, about.
    pub fn size_bytes(&self) -> usize {
        if let Edit::Txn(t) = self { t.size_bytes() } else { 16 }
    }

    /// Whether it is done when memory is full.
    pub fn shrinks(&self) -> bool {
        match self {
            Edit::Txn(t) => t.shrinks(),
            Edit::Grant { .. } => false,
            Edit::Revoke { .. } | Edit::Compact { .. } => true,
        }
    }
}

/// A change that was done.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Edited {
    /// The collection's revision after it: that of the change, if anything changed.
    pub revision: Index,
    /// To [`Edit::Txn`].
    pub txn: Option<TxnDone>,
}

impl Edited {
    /// Bytes of what it shows, about.
    pub fn size_bytes(&self) -> usize {
        self.txn.as_ref().map_or(0, TxnDone::size_bytes)
    }
}

/// A lease.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lease {
    /// The entry that made it.
    pub granted: Index,
    /// How long it lasts without being renewed.
    pub ttl_s: u64,
    /// The keys that end with it.
    pub keys: BTreeSet<Key>,
}

/// How much a collection may remember.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HistoryMax {
    /// Revisions.
    pub revisions: usize,
    /// Bytes of what is not the present state.
    pub bytes: usize,
}

/// The keys of one name, and what they were.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Collection {
    histories: BTreeMap<Key, History>,
    /// The keys that each revision changed, in their order.
    changes: VecDeque<(Index, Box<[Key]>)>,
    leases: BTreeMap<LeaseId, Lease>,
    revision: Index,
    /// Earlier revisions are not shown.
    compacted: Index,
    live: usize,
    /// Bytes of the live keys and their current versions.
    live_bytes: usize,
    bytes: usize,
    /// The revision at which this replica last had no more history to free. Local: it is no part of a snapshot.
    released: Index,
}

impl Collection {
    /// A collection in which nothing has changed since that revision.
    pub fn new(revision: Index) -> Collection {
        // What the last change was is not known.
        let compacted = if revision == 0 { 0 } else { revision + 1 };
        Collection { revision, compacted, ..Collection::default() }
    }

    /// The revision of the last change. Nothing was changed at 1.
    pub fn revision(&self) -> Index {
        self.revision.max(1)
    }

    /// The first revision that is known, if others were forgotten.
    pub fn compacted(&self) -> Index {
        self.compacted
    }

    /// Keys that are there now.
    pub fn len(&self) -> usize {
        self.live
    }

    /// Whether no key is there.
    pub fn is_empty(&self) -> bool {
        self.live == 0
    }

    /// Bytes that it takes, about.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// A lease.
    pub fn lease(&self, lease: LeaseId) -> Option<&Lease> {
        self.leases.get(&lease)
    }

    /// All leases.
    pub fn leases(&self) -> impl Iterator<Item = (LeaseId, &Lease)> {
        self.leases.iter().map(|(id, l)| (*id, l))
    }

    /// The number of leases.
    pub fn lease_count(&self) -> usize {
        self.leases.len()
    }

    /// Whether there is nothing left to be told of it.
    pub fn is_over(&self) -> bool {
        self.live == 0 && self.leases.is_empty() && self.changes.is_empty()
    }

    /// Does what the entry at `index` says.
    pub(crate) fn edit(&mut self, index: Index, edit: &Edit) -> Result<Edited, Fault> {
        let mut txn = None;
        match edit {
            Edit::Txn(t) => txn = Some(self.txn(index, t)?),
            Edit::Grant { lease, ttl_s } => {
                if self.leases.contains_key(lease) {
                    return Err(Fault::LeaseExists);
                }
                self.leases.insert(*lease, Lease { granted: index, ttl_s: *ttl_s, keys: BTreeSet::new() });
                self.bytes += KEY_BYTES;
            }
            Edit::Revoke { lease } => {
                if !self.end_lease(index, *lease) {
                    return Err(Fault::NoLease);
                }
            }
            Edit::Compact { revision } => {
                if *revision > self.revision() {
                    return Err(Fault::Future(self.revision()));
                } else if *revision <= self.compacted {
                    return Err(Fault::Compacted(self.compacted));
                }
                self.compacted = *revision;
            }
        }
        Ok(Edited { revision: self.revision(), txn })
    }

    /// Ends a lease that was made by that entry; another one of the same name stays.
    pub(crate) fn expire(&mut self, index: Index, lease: LeaseId, granted: Index) {
        if self.leases.get(&lease).is_some_and(|l| l.granted == granted) {
            self.end_lease(index, lease);
        }
    }

    fn end_lease(&mut self, index: Index, lease: LeaseId) -> bool {
        let Some(Lease { keys, .. }) = self.leases.remove(&lease) else { return false };
        self.bytes = self.bytes.saturating_sub(KEY_BYTES);
        let mut changing = Changing { index, keys: Vec::new() };
        for key in keys {
            self.delete(&mut changing, key);
        }
        self.finish(changing);
        true
    }

    /// Forgets what was before a revision; what was before the next one where nothing is there any more.
    pub(crate) fn compact(&mut self, first: Index) {
        let is_left = self.live > 0 || !self.leases.is_empty();
        let last = if is_left { self.revision } else { self.revision + 1 };
        self.compacted = self.compacted.max(first.min(last));
    }

    /// Notes what a revision has changed, if it has changed anything.
    fn finish(&mut self, changing: Changing) {
        if !changing.keys.is_empty() {
            self.revision = changing.index;
            self.bytes += CHANGE_BYTES * changing.keys.len();
            self.changes.push_back((changing.index, changing.keys.into()));
        }
    }

    fn write(
        &mut self,
        changing: &mut Changing,
        key: &Key,
        (created, puts): (Index, u32),
        lease: LeaseId,
        value: Option<Value>,
    ) {
        let turn = u32::try_from(changing.keys.len()).unwrap_or(u32::MAX);
        let version = Version { changed: changing.index, created, puts, turn, lease, value };
        changing.keys.push(key.clone());
        let size = version.size_bytes();
        self.bytes += size;
        let history = match self.histories.get_mut(key) {
            Some(h) => h,
            None => {
                self.bytes += KEY_BYTES + key.as_bytes().len();
                self.histories.entry(key.clone()).or_default()
            }
        };
        if let Some(before) = history.live() {
            self.live -= 1;
            self.live_bytes = self.live_bytes.saturating_sub(key.as_bytes().len() + before.size_bytes());
            if before.lease != lease
                && let Some(l) = self.leases.get_mut(&before.lease)
            {
                l.keys.remove(key);
            }
        }
        if version.value.is_some() {
            self.live += 1;
            self.live_bytes += key.as_bytes().len() + size;
            if let Some(l) = self.leases.get_mut(&lease) {
                l.keys.insert(key.clone());
            }
        }
        history.push(version);
    }

    fn delete(&mut self, changing: &mut Changing, key: Key) -> Option<Item> {
        let before = self.histories.get(&key)?.live()?.item(&key);
        self.write(changing, &key, (0, 0), LeaseId::NONE, None);
        Some(before)
    }

    /// What has changed after a revision, of about so many bytes; a revision is never in two parts.
    pub fn changes(
        &self,
        after: Index,
        shows_before: bool,
        bytes_max: usize,
    ) -> Result<Vec<Revision>, Fault> {
        if after + 1 < self.compacted {
            return Err(Fault::Compacted(self.compacted));
        }
        let from = self.changes.partition_point(|(r, _)| *r <= after);
        let mut bytes = 0;
        let mut all = Vec::new();
        for (revision, keys) in self.changes.range(from..) {
            if bytes >= bytes_max {
                break;
            }
            let event = |key: &Key| {
                let (version, before) = self.histories.get(key)?.at(*revision)?;
                let is_live = |v: &&Version| shows_before && v.value.is_some();
                Some(Event { now: version.item(key), before: before.filter(is_live).map(|v| v.item(key)) })
            };
            let events: Vec<Event> = keys.iter().filter_map(event).collect();
            let revision = Revision { revision: *revision, events };
            bytes += revision.size_bytes();
            all.push(revision);
        }
        Ok(all)
    }

    /// The revision that should become the first one, if more is remembered than that.
    pub fn excess(&self, max: HistoryMax) -> Option<Index> {
        let len = self.changes.len();
        let over = if len > max.revisions {
            len - max.revisions / 10 * 9
        } else if self.bytes.saturating_sub(self.live_bytes)
            > max.bytes + self.live * (KEY_BYTES + CHANGE_BYTES)
        {
            len / 2
        } else {
            return None;
        };
        self.changes.get(over).or(self.changes.back()).map(|c| c.0).filter(|r| *r > self.compacted)
    }

    /// Whether something that was compacted still takes memory.
    pub fn has_leftovers(&self) -> bool {
        self.changes.front().is_some_and(|(r, _)| *r < self.compacted)
    }

    /// Frees the memory of what was compacted, or some of it. Gives the keys of which nothing is left.
    pub(crate) fn forget(&mut self) -> Vec<Key> {
        let mut gone = Vec::new();
        let mut left = FORGOTTEN_MAX;
        while left > 0
            && let Some((_, keys)) = self.changes.pop_front_if(|(r, _)| *r < self.compacted)
        {
            left = left.saturating_sub(keys.len());
            self.bytes = self.bytes.saturating_sub(CHANGE_BYTES * keys.len());
            for key in keys {
                let Some(history) = self.histories.get_mut(&key) else { continue };
                self.bytes = self.bytes.saturating_sub(history.forget(self.compacted));
                if history.is_empty() {
                    self.bytes = self.bytes.saturating_sub(KEY_BYTES + key.as_bytes().len());
                    self.histories.remove(&key);
                    gone.push(key);
                }
            }
        }
        gone
    }

    /// The keys that the last change has changed.
    pub(crate) fn last_changed(&self) -> &[Key] {
        self.changes.back().map_or(&[], |(_, keys)| keys)
    }
}
