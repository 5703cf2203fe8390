//! Consul's flags in a backup or an export. Consul gives each key a number, its *flags*. The collection
//! stores a Consul key as several keys, which are several records of the file: its `Value`, a `Meta` record
//! with the flags, and a `Lock` and a `Delay` while it is locked. An import attaches the flags to the record
//! of the value.
//!
//! Invariant: flags are imported exactly if their key is. The records are in no order, so the first pass over
//! the file collects them.

use super::consul_flags::is_valid_key;
use crate::transfer::Record;
use consul_keys::layout::{Kind, MetaRecord};
use std::collections::{BTreeMap, BTreeSet};
use store::Key;

pub(super) struct SavedFlags {
    /// The collection that holds Consul's keys.
    collection: String,
    is_backup: bool,
    flags: BTreeMap<Key, u64>,
    /// The keys whose lock is in the file. Their records belong together, and are imported as they are.
    locked: BTreeSet<Key>,
}

impl SavedFlags {
    pub(super) fn new(collection: &str, is_backup: bool) -> SavedFlags {
        SavedFlags {
            collection: collection.to_owned(),
            is_backup,
            flags: BTreeMap::new(),
            locked: BTreeSet::new(),
        }
    }

    /// The Consul key to which a record belongs, and the record's kind. `None` for any other record.
    fn split(&self, record: &Record) -> Option<(Key, Kind)> {
        record.collection.as_ref().filter(|name| **name == self.collection)?;
        Kind::split(&Key::new(&record.key)).filter(|(key, _)| is_valid_key(key.as_bytes()))
    }

    /// Takes a record of the first pass.
    pub(super) fn collect(&mut self, record: &Record) {
        match self.split(record) {
            Some((key, Kind::Meta)) => {
                let meta =
                    record.value.as_str().and_then(|text| serde_json::from_str::<MetaRecord>(text).ok());
                self.flags.insert(key, meta.unwrap_or_default().flags);
            }
            Some((key, Kind::Lock)) => _ = self.locked.insert(key),
            Some((_, Kind::Value | Kind::Delay)) | None => {}
        }
    }

    /// Takes a record of the second pass. A value gets its flags, and a `Meta` record is dropped (`None`). An
    /// export without any `Meta` record says nothing about flags, so its keys keep those that they have in
    /// the ring. In a backup, a missing one means 0.
    pub(super) fn apply(&self, record: Record) -> Option<Record> {
        let knows_flags = self.is_backup || !self.flags.is_empty();
        match self.split(&record).filter(|(key, _)| knows_flags && !self.locked.contains(key)) {
            Some((_, Kind::Meta)) => None,
            Some((key, Kind::Value)) => {
                let saved = self.flags.get(&key).copied().unwrap_or(0);
                Some(Record { flags: record.flags.or(Some(saved)), ..record })
            }
            Some((_, Kind::Lock | Kind::Delay)) | None => Some(record),
        }
    }
}
