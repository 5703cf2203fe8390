//! What one attempt of a transaction has read and written in its collection. Writes stay in the client until the commit.
//!
//! Invariants:
//! 1. All reads have one revision, which the first one chooses.
//! 2. A retry reserves its keys before it chooses that revision.

use super::draft::Turn;
use super::failure::{not_committed, operation_failed};
use super::item_changes::{Written, apply, is_blind};
use super::log::{Answers, OPERATIONS_PER_CALL_MAX};
use super::points::Decider;
use crate::attempts::Effect;
use crate::batch::{Answer, Operation};
use crate::collection::{Collection, Edit, Range, Span};
use crate::error::{Error, THE_CLIENT};
use proto::v1;
use std::collections::{BTreeMap, BTreeSet};
use store::Record;

/// The revision is compacted, or lies in the future because the collection was deleted or the ring restored.
const REVISION_GONE: [&errors::Code; 2] = [errors::REVISION_COMPACTED, errors::REVISION_FUTURE];
/// The request or the response of a read is too large.
const TOO_LARGE: [&errors::Code; 3] =
    [errors::CHANGE_TOO_LARGE, errors::TOO_MANY_OPERATIONS, errors::VALUE_TOO_LONG];

/// What the last attempt has read in a collection. The first read there fetches those keys too.
#[derive(Debug)]
pub(super) struct ExpectedItems {
    pub(super) collection: String,
    keys: BTreeSet<String>,
    /// The size of its commit, if it has written. The keys are then reserved.
    commit_bytes: Option<usize>,
}

#[derive(Debug)]
pub(super) struct CollectionPart {
    pub(super) collection: Collection,
    conflicts: u32,
    expected: Option<ExpectedItems>,
    /// The revision of its reads, or 0 before the first.
    revision: u64,
    fetched: BTreeMap<String, Record>,
    /// The keys on whose stored state some result depends.
    used: BTreeSet<String>,
    written: BTreeMap<String, Written>,
    /// The key of the first write that has failed.
    failed_key: Option<String>,
}

impl CollectionPart {
    pub(super) fn new(
        collection: Collection,
        conflicts: u32,
        expected: Option<ExpectedItems>,
    ) -> CollectionPart {
        CollectionPart {
            expected: expected.filter(|expected| expected.collection == collection.name()),
            collection,
            conflicts,
            revision: 0,
            fetched: BTreeMap::new(),
            used: BTreeSet::new(),
            written: BTreeMap::new(),
            failed_key: None,
        }
    }

    pub(super) fn decider(&self) -> Decider<'_> {
        Decider { client: &self.collection.client, name: self.collection.name(), is_collection: true }
    }

    /// Runs operations in order, after one read of all keys that they need.
    pub(super) async fn run(&mut self, operations: &[Operation], turn: &mut Turn) -> Result<Answers, Error> {
        let (mut seen, mut needed) = (BTreeSet::new(), BTreeSet::new());
        for operation in operations {
            let key = operation.key();
            if seen.insert(key) && !is_blind(operation) && !self.written.contains_key(key) {
                needed.insert(key.to_owned());
            }
        }
        self.fetch(needed.clone(), turn).await?;
        self.used.append(&mut needed);
        Ok(operations.iter().map(|operation| self.apply(operation)).collect())
    }

    fn apply(&mut self, operation: &Operation) -> Result<Answer, Error> {
        let (key, earlier) = (operation.key(), self.written.get(operation.key()));
        let record = match earlier {
            Some(written) => Record { version: 0, value: written.value.clone() },
            None => self.fetched.get(key).cloned().unwrap_or_default(),
        };
        let (answer, written) = apply(operation, &record, earlier).inspect_err(|_| {
            if !operation.is_get() {
                self.failed_key.get_or_insert_with(|| key.to_owned());
            }
        })?;
        self.written.extend(written.map(|written| (key.to_owned(), written)));
        Ok(answer)
    }

    async fn fetch(&mut self, mut keys: BTreeSet<String>, turn: &mut Turn) -> Result<(), Error> {
        keys.retain(|key| !self.fetched.contains_key(key));
        if !keys.is_empty()
            && let Some(mut expected) = self.expected.take()
        {
            if let Some(size_bytes) = expected.commit_bytes {
                let reserved = expected.keys.iter().cloned().collect();
                turn.reservation = self.decider().reserve(reserved, self.conflicts, size_bytes).await?;
            }
            keys.append(&mut expected.keys);
        }
        let keys = Vec::from_iter(keys);
        let (mut rest, mut batch_keys) = (keys.as_slice(), OPERATIONS_PER_CALL_MAX);
        while !rest.is_empty() {
            let (batch, later) = rest.split_at(batch_keys.min(rest.len()));
            match self.read(batch).await {
                Ok(()) => rest = later,
                Err(e) if e.detail().is_some_and(|d| d.is_any_of(&REVISION_GONE)) => {
                    return Err(not_committed("the revision that it was reading is no longer kept"));
                }
                Err(e) if batch.len() > 1 && e.detail().is_some_and(|d| d.is_any_of(&TOO_LARGE)) => {
                    batch_keys = batch.len() / 2;
                }
                Err(e) => return Err(e),
            }
        }
        Ok(())
    }

    async fn read(&mut self, keys: &[String]) -> Result<(), Error> {
        let mut edit = Edit::new();
        for key in keys {
            edit = edit.read(Range::of(Span::key(key)).at(self.revision));
        }
        let read = self.collection.edit_as(edit, Effect::Read).await?;
        if self.revision == 0 {
            self.revision = read.revision;
        }
        self.fetched.extend(keys.iter().map(|key| (key.clone(), Record::default())));
        for item in read.items() {
            self.fetched
                .insert(item.key.clone(), Record { version: item.changed, value: item.value.clone() });
        }
        Ok(())
    }

    pub(super) fn has_reads(&self) -> bool {
        !self.used.is_empty()
    }

    pub(super) fn has_writes(&self) -> bool {
        !self.written.is_empty()
    }

    pub(super) fn reads(&self) -> Vec<v1::ItemRead> {
        let read = self.fetched.iter().filter(|(key, _)| self.used.contains(*key));
        read.map(|(key, record)| v1::ItemRead { key: key.clone(), changed: record.version }).collect()
    }

    /// One write for each key, or an error if a write has failed.
    pub(super) fn writes(&self) -> Result<Vec<Operation>, Error> {
        if let Some(key) = &self.failed_key {
            return Err(operation_failed(key.clone(), THE_CLIENT.to_owned()));
        }
        let read = |key: &String| if self.used.contains(key) { self.fetched.get(key) } else { None };
        Ok(self.written.iter().map(|(key, written)| written.to_operation(key, read(key))).collect())
    }

    /// What the next attempt should fetch. `commit_bytes` is the size of this attempt's commit, if it has written.
    pub(super) fn into_expected(self, commit_bytes: Option<usize>) -> Option<ExpectedItems> {
        if self.used.is_empty() {
            return self.expected;
        }
        Some(ExpectedItems { collection: self.collection.name().to_owned(), keys: self.used, commit_bytes })
    }
}
