//! A watcher of all plain keys, which keeps a copy of them as a client's mirror does.
//!
//! Checks:
//! 1. No key goes back to an earlier version, not even after a new listing.
//! 2. A position never passes an acknowledged write that was invoked after its key was last read.

use crate::client_history::{ClientAction, ClientOutcome, History};
use dht::Config;
use messages::key_watch::{KeyWatch, WatchPosition, WatchSource};
use messages::scan::{Scan, ScanPage, ScanSpace, Shows};
use messages::{Reply, Request};
use paxos::Index;
use ring::{PartitionId, Partitions, Space};
use std::collections::{BTreeMap, BTreeSet};
use store::collection::{KeyRange, PageBudget};
use store::recovery::recovery_id;
use store::{Change, Key, Value};

/// How much the watchers of a run have done.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WatchCounts {
    /// The changes that they were told of.
    pub changes: u64,
    /// How often they had to list the keys again.
    pub lost_positions: u64,
}

/// The state of a watcher. It has one request in flight.
#[derive(Debug)]
pub(crate) struct Watcher {
    partitions: Partitions,
    /// Whether acknowledged writes are safe. Forced recovery may lose some.
    is_strict: bool,
    /// Everything up to here is in the copy, once the listing and the unread keys are.
    position: Option<WatchPosition>,
    /// The partitions that have yet to be listed, each from some key.
    unlisted: Vec<(PartitionId, Key)>,
    unread: BTreeSet<Key>,
    copy: BTreeMap<Key, (Value, u64)>,
    highest_versions: BTreeMap<Key, u64>,
    /// The sequence numbers at which the listing ended, and at which each key was last read.
    listed_at: u64,
    read_at: BTreeMap<Key, u64>,
    pub(crate) counts: WatchCounts,
}

impl Watcher {
    pub(crate) fn new(config: &Config, is_strict: bool) -> Watcher {
        let space = Space::new(config.replication_factor).expect("the settings are valid");
        Watcher {
            partitions: Partitions::new(space, config.partitions).expect("the settings are valid"),
            is_strict,
            position: None,
            unlisted: Vec::new(),
            unread: BTreeSet::new(),
            copy: BTreeMap::new(),
            highest_versions: BTreeMap::new(),
            listed_at: 0,
            read_at: BTreeMap::new(),
            counts: WatchCounts::default(),
        }
    }

    /// Each key with its value and version.
    pub(crate) fn copy(&self) -> &BTreeMap<Key, (Value, u64)> {
        &self.copy
    }

    fn watch(&self) -> KeyWatch {
        KeyWatch {
            position: self.position.clone(),
            ..KeyWatch::new(WatchSource::Latest, [Key::new(b"")].into())
        }
    }

    /// Its next request. That stays the same until it is answered.
    pub(crate) fn request(&self) -> Request {
        if let Some((partition, from)) = self.unlisted.last() {
            let span = KeyRange { from: from.clone(), ..KeyRange::all() };
            let scan = Scan::new(
                ScanSpace::Partition(*partition),
                span,
                PageBudget { keys_max: 7, bytes_max: 1 << 10 },
            );
            Request::ScanKeys(Box::new(Scan { shows: Shows::Values, ..scan }))
        } else if let Some(key) = self.unread.first() {
            Request::Get { key: key.clone() }
        } else {
            Request::WatchKeys(Box::new(self.watch()))
        }
    }

    /// Takes the reply to that request, at a sequence number.
    pub(crate) fn on_reply(&mut self, reply: Reply, at: u64) -> Result<(), String> {
        if let Reply::KeyChanges(changes) = reply {
            if self.position.is_none() {
                self.unlisted = self.partitions.all().map(|partition| (partition, Key::new(b""))).collect();
                self.copy.clear();
            }
            self.unread = changes.events.iter().map(|(_, event)| event.name.clone()).collect();
            self.counts.changes += ring::to_u64(self.unread.len());
            self.position = Some(changes.position);
        } else if let Reply::Found(page) = reply {
            self.listed_at = at;
            self.on_page(page.map_err(|error| format!("a listing failed with {error:?}"))?)?;
        } else if let Reply::Value { value, version } = reply {
            let key = self.unread.pop_first().ok_or("a value came that was not asked for")?;
            self.read_at.insert(key.clone(), at);
            self.set(key, value, version)?;
        } else if matches!(reply, Reply::PositionLost(_)) {
            self.counts.lost_positions += 1;
            self.position = None;
        } else if !matches!(reply, Reply::Failed(_)) {
            return Err(format!("{:?} was answered {reply:?}", self.request()));
        }
        Ok(())
    }

    fn on_page(&mut self, page: ScanPage) -> Result<(), String> {
        let rest = self.unlisted.pop().map(|(partition, _)| partition).zip(page.next);
        self.unlisted.extend(rest);
        for found in page.found {
            if found.is_unresolved {
                self.unread.insert(found.item.key);
            } else {
                self.set(found.item.key, found.item.value, found.item.mod_revision)?;
            }
        }
        Ok(())
    }

    fn set(&mut self, key: Key, value: Option<Value>, version: u64) -> Result<(), String> {
        let Some(value) = value else {
            self.copy.remove(&key);
            return Ok(());
        };
        if let Some(earlier) = self.highest_versions.insert(key.clone(), version)
            && earlier > version
            && self.is_strict
        {
            return Err(format!("{key:?} went back from version {earlier} to {version}"));
        }
        self.copy.insert(key, (value, version));
        Ok(())
    }

    /// Check 2. A position has log indexes, so `index_of` has to name the entry that wrote a version.
    pub(crate) fn check_position(
        &self,
        history: &History,
        index_of: impl Fn(PartitionId, u64) -> Option<Index>,
    ) -> Result<(), String> {
        let is_current = self.is_strict && self.unlisted.is_empty() && self.unread.is_empty();
        let Some(position) = self.position.as_ref().filter(|_| is_current) else { return Ok(()) };
        for (key, op) in history.iter() {
            if let (ClientAction::Change(Change::Put { .. }), ClientOutcome::Changed { version, .. }) =
                (&op.action, &op.outcome)
                && op.invoked > self.listed_at.max(self.read_at.get(key).copied().unwrap_or(0))
                && let partition = self.partitions.locate(key.as_bytes()).0
                && let Some(written) = index_of(partition, *version)
                && let reached = position.indexes[partition.index()]
                && recovery_id(reached) == recovery_id(written)
                && reached >= written
            {
                return Err(format!("a watcher at {:?} was not told of {key:?} {op}", position.indexes));
            }
        }
        Ok(())
    }
}
