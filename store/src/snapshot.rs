//! Snapshots of a partition, sent in chunks while writes continue.
//!
//! The sender iterates over the keys in order. If a key changes after it was sent, the sender sends it again
//! in the same stream. The last chunk carries the metadata, and the snapshot equals the sender's state at the
//! moment when that chunk was built. The sender keeps no frozen copy, and no write waits.
//!
//! Invariants:
//! 1. After the last chunk, the receiver has exactly the sender's state at that moment.
//! 2. Chunks are applied once and in order, so a late duplicate cannot restore old data.

use crate::collections::{Frame, Patch};
use crate::key::Key;
use crate::record::{Index, Record};
use crate::records::Records;
use crate::sessions::{Table, Tables};
use crate::transaction::{Decision, Locked, OpId};
use core::ops::Bound;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// A snapshot that this replica is sending.
#[derive(Debug)]
pub(crate) struct Outgoing {
    id: u64,
    /// Everything up to this position has been sent.
    given: Option<Place>,
    /// Keys that changed after they were sent, each with the index of its first such change.
    changed: BTreeMap<Place, Index>,
    next: u32,
}

/// A position in a snapshot. Plain keys are sent before the keys of collections.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Place {
    /// A plain key.
    Key(Key),
    /// A collection's name and one of its keys.
    In(Key, Key),
}

impl Outgoing {
    /// Records that the entry at `index` changed a key, which must be sent again if it was sent already.
    pub(crate) fn note(&mut self, place: Place, index: Index) {
        if self.given.as_ref().is_some_and(|g| place <= *g) {
            self.changed.entry(place).or_insert(index);
        }
    }
}

/// Approximate bytes that still fit into a chunk.
struct Room(usize);

impl Room {
    fn is_left(&self) -> bool {
        self.0 > 0
    }

    fn take(&mut self, bytes: usize) {
        self.0 = self.0.saturating_sub(bytes);
    }
}

fn size(key: &Key, record: Option<&Record>) -> usize {
    40 + key.as_bytes().len() + record.and_then(|r| r.value.as_ref()).map_or(0, |v| v.as_bytes().len())
}

/// One chunk of a snapshot.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Part {
    /// The chunk's sequence number, from 0.
    pub number: u32,
    /// Plain keys with their records. `None` means that the key was deleted.
    pub records: Vec<(Key, Option<Record>)>,
    /// Histories of keys in collections.
    pub patches: Vec<Patch>,
    /// The rest of the partition's state. Only the last chunk has it.
    pub rest: Option<Box<Rest>>,
}

impl Part {
    /// Approximate bytes of its keys and values.
    pub fn size_bytes(&self) -> usize {
        let value = |r: &Record| r.value.as_ref().map_or(0, |v| v.as_bytes().len());
        let records = self.records.iter().map(|(k, r)| 24 + k.as_bytes().len() + r.as_ref().map_or(0, value));
        records.chain(self.patches.iter().map(Patch::size_bytes)).sum()
    }
}

/// The state of a partition other than its keys and values.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Rest {
    tables: Vec<(Index, Table)>,
    locks: Vec<Locked>,
    decisions: Vec<((Index, u64), Decision)>,
    commits: Vec<(OpId, (Index, bool))>,
    removed: Index,
    mortal: Vec<(Key, (Index, u64))>,
    collections: Vec<Frame>,
    collections_dropped: Index,
}

impl Records {
    /// Starts sending a snapshot. The caller chooses `id`.
    pub fn begin_filling(&mut self, id: u64) {
        self.end_filling(id);
        self.outgoing.push(Outgoing { id, given: None, changed: BTreeMap::new(), next: 0 });
    }

    /// Cancels an outgoing snapshot.
    pub fn end_filling(&mut self, id: u64) {
        self.outgoing.retain(|o| o.id != id);
    }

    /// Builds the next chunk, of about `bytes_max`. The last one completes the snapshot at the current state.
    pub fn next_part(&mut self, id: u64, bytes_max: usize) -> Option<Part> {
        let at = self.outgoing.iter().position(|o| o.id == id)?;
        let mut out = self.outgoing.swap_remove(at);
        let mut part = Part { number: out.next, records: Vec::new(), patches: Vec::new(), rest: None };
        out.next += 1;
        let mut room = Room(bytes_max);
        let is_last = self.give_changed(&mut out, &mut part, &mut room)
            && self.give_keys(&mut out, &mut part, &mut room)
            && self.give_collections(&mut out, &mut part, &mut room);
        if is_last {
            part.rest = Some(Box::new(self.rest()));
        } else {
            self.outgoing.push(out);
        }
        Some(part)
    }

    /// Adds the keys that changed after they were sent. Like the next two, returns whether all of them fit.
    fn give_changed(&self, out: &mut Outgoing, part: &mut Part, room: &mut Room) -> bool {
        while room.is_left()
            && let Some((place, since)) = out.changed.pop_first()
        {
            match place {
                Place::Key(key) => {
                    let record = self.records.get(&key).cloned();
                    room.take(size(&key, record.as_ref()));
                    part.records.push((key, record));
                }
                Place::In(name, key) => {
                    let patch = self.collections.get(&name).changed_key(&name, key, since);
                    room.take(patch.size_bytes());
                    part.patches.push(patch);
                }
            }
        }
        out.changed.is_empty()
    }

    fn give_keys(&self, out: &mut Outgoing, part: &mut Part, room: &mut Room) -> bool {
        let from = match &out.given {
            None => Bound::Unbounded,
            Some(Place::Key(last)) => Bound::Excluded(last.clone()),
            Some(Place::In(..)) => return true,
        };
        for (key, record) in self.records.range((from, Bound::Unbounded)) {
            if !room.is_left() {
                return false;
            }
            room.take(size(key, Some(record)));
            out.given = Some(Place::Key(key.clone()));
            part.records.push((key.clone(), Some(record.clone())));
        }
        true
    }

    fn give_collections(&self, out: &mut Outgoing, part: &mut Part, room: &mut Room) -> bool {
        let begun = if let Some(Place::In(name, key)) = &out.given {
            Some((name.clone(), key.clone()))
        } else {
            None
        };
        let from = begun.as_ref().map_or(Bound::Unbounded, |(name, _)| Bound::Included(name.clone()));
        for (name, collection) in self.collections.all.range((from, Bound::Unbounded)) {
            let after = begun.as_ref().filter(|b| b.0 == *name).map(|b| &b.1);
            for patch in collection.patches(name, after) {
                if !room.is_left() {
                    return false;
                }
                room.take(patch.size_bytes());
                out.given = Some(Place::In(name.clone(), patch.key.clone()));
                part.patches.push(patch);
            }
        }
        true
    }

    fn rest(&self) -> Rest {
        Rest {
            tables: self.tables.iter().map(|(i, t)| (i, t.clone())).collect(),
            locks: self.locks.iter().map(|(k, l)| (k.clone(), l.clone())).collect(),
            decisions: self.decisions.iter().map(|(n, d)| (*n, d.clone())).collect(),
            commits: self.commits.iter().map(|(o, c)| (*o, *c)).collect(),
            removed: self.removed,
            mortal: self.mortal.iter().map(|(k, m)| (k.clone(), *m)).collect(),
            collections: self.collections.frames(),
            collections_dropped: self.collections.dropped,
        }
    }
}

/// A snapshot that is being received. The replica keeps its old state until the snapshot is complete.
#[derive(Debug, Default)]
pub struct Filling {
    records: Records,
    next: u32,
}

impl Filling {
    /// The number of chunks received.
    pub fn parts(&self) -> u32 {
        self.next
    }

    /// Applies a chunk, and returns the complete state after the last one. Ignores chunks out of sequence.
    pub fn take(&mut self, part: Part) -> Option<Records> {
        if part.number != self.next {
            return None;
        }
        self.next += 1;
        for (key, record) in part.records {
            match record {
                Some(record) => self.records.records.insert(key, record),
                None => self.records.records.remove(&key),
            };
        }
        for patch in part.patches {
            self.records.collections.patch(patch);
        }
        let rest = part.rest?;
        let mut records = core::mem::take(&mut self.records);
        records.tables = Tables::from_parts(rest.tables);
        records.locks = rest.locks.into_iter().collect();
        records.decisions = rest.decisions.into_iter().collect();
        records.commits = rest.commits.into_iter().collect();
        records.removed = rest.removed;
        records.mortal = rest.mortal.into_iter().collect();
        records.collections.complete(rest.collections, rest.collections_dropped);
        records.weigh();
        Some(records)
    }
}
