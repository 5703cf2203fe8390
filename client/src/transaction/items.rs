//! What one run of a transaction has done in its collection. The node evaluates the operations, and returns
//! an opaque entry of the transaction log for each key. The client sends those entries back with later calls,
//! and with the commit. Puts and additions that need no answer wait in `unsent` instead.
//!
//! Invariants:
//! 1. All reads have one revision, which the first one chooses.
//! 2. A retry reserves its keys before it chooses that revision.
//! 3. A call carries only the entries of its own keys, so it does not grow with the transaction.

use super::draft::Turn;
use super::log::{OPERATIONS_PER_CALL_MAX, Reads, check_answers, keep_reads};
use super::points::Decider;
use super::retries::Retry;
use super::unsent::{Unsent, covers, must_precede};
use crate::attempts::Effect;
use crate::batch::{Answer, Answers, Operation};
use crate::collection::Collection;
use crate::error::Error;
use bytes::Bytes;
use proto::v1;
use std::collections::{BTreeMap, BTreeSet};

/// What the previous run, which ended in a conflict, has read in a collection. This run's first read there
/// fetches those keys too.
#[derive(Clone, Debug)]
pub(super) struct ExpectedItems {
    collection: String,
    keys: BTreeSet<String>,
    prefixes: BTreeSet<String>,
    /// The size of its commit, if it has written. The keys and prefixes are then reserved.
    commit_bytes: Option<usize>,
}

/// The state of one run in its collection.
#[derive(Debug)]
pub(super) struct CollectionPart {
    pub(super) collection: Collection,
    retry: Retry,
    expected: Option<ExpectedItems>,
    /// The revision of its reads, or 0 before the first.
    revision: u64,
    /// The latest entry of each key.
    log: BTreeMap<String, Bytes>,
    /// The entries of the ranges that were read, which only the commit needs.
    further_entries: Vec<Bytes>,
    unsent: Unsent,
    /// The fetched keys, including those that only the previous run has needed.
    reads: Reads,
    /// The keys on whose stored state some result depends.
    used: BTreeSet<String>,
    /// The keys that the run has written. An unsent addition does not count yet.
    written: BTreeSet<String>,
    /// The prefixes that were listed or counted.
    prefixes: BTreeSet<String>,
}

impl CollectionPart {
    pub(super) fn new(
        collection: Collection,
        retry: Retry,
        expected: Option<ExpectedItems>,
    ) -> CollectionPart {
        let (log, further_entries, unsent, reads, used, written) = Default::default();
        let expected = expected.filter(|expected| expected.collection == collection.name());
        CollectionPart {
            collection,
            retry,
            expected,
            revision: 0,
            log,
            further_entries,
            unsent,
            reads,
            used,
            written,
            prefixes: BTreeSet::new(),
        }
    }

    /// The collection's partition is the transaction's decision partition.
    pub(super) fn decider(&self) -> Decider<'_> {
        Decider { client: &self.collection.client, name: self.collection.name(), is_collection: true }
    }

    /// Runs operations in order. Unconditional puts need no call, and gets of unwritten keys are answered
    /// from `reads`. The node evaluates anything else.
    pub(super) async fn run(&mut self, operations: &[Operation], turn: &mut Turn) -> Result<Answers, Error> {
        let answers = if operations.iter().all(Operation::is_unconditional_put) {
            operations.iter().for_each(|put| self.unsent.put(put));
            // A put has no version before the commit, so these answers are placeholders.
            vec![Ok(Answer { version: 0, value: None, existed: true }); operations.len()]
        } else if operations.iter().all(|o| o.is_get() && !self.is_written(o.key())) {
            self.fetch(operations.iter().map(|get| get.key().to_owned()).collect(), turn).await?;
            operations.iter().filter_map(|get| self.reads.get(get.key()).cloned()).collect()
        } else {
            // This takes the reservation before the call chooses the revision (invariant 2).
            self.fetch(BTreeSet::new(), turn).await?;
            self.send(operations).await?
        };
        for operation in operations {
            if !operation.is_unconditional_put() && !self.written.contains(operation.key()) {
                self.used.insert(operation.key().to_owned());
            }
            if !operation.is_get() {
                self.written.insert(operation.key().to_owned());
            }
        }
        Ok(answers)
    }

    /// Buffers an addition whose result the caller does not need, so that it does not read its key.
    pub(super) fn add(&mut self, addition: &Operation) {
        self.unsent.add(addition);
    }

    fn is_written(&self, key: &str) -> bool {
        self.written.contains(key) || self.unsent.contains(key)
    }

    /// Adds the keys to `reads`. The first call of a retry also reads the expected keys. If the previous run
    /// has written, it first reserves them and waits for its turn. `turn` keeps that reservation for the
    /// commit.
    async fn fetch(&mut self, mut keys: BTreeSet<String>, turn: &mut Turn) -> Result<(), Error> {
        if let Some(ExpectedItems { keys, prefixes, commit_bytes: Some(wire_bytes), .. }) = &self.expected {
            let (keys, prefixes) = (keys.iter().cloned().collect(), prefixes.iter().cloned().collect());
            turn.reservation = Some(self.decider().reserve(keys, prefixes, self.retry, *wire_bytes).await?);
        }
        keys.extend(self.expected.take().into_iter().flat_map(|expected| expected.keys));
        keys.retain(|key| !self.reads.contains_key(key) && !self.is_written(key));
        while !keys.is_empty() {
            let gets: Vec<_> =
                keys.iter().take(OPERATIONS_PER_CALL_MAX).map(|key| Operation::get(key)).collect();
            let answers = self.send(&gets).await?;
            keep_reads(&mut self.reads, &gets, answers);
            keys.retain(|key| !self.reads.contains_key(key));
        }
        Ok(())
    }

    /// Has the node evaluate operations, after the unsent writes of their keys.
    async fn send(&mut self, operations: &[Operation]) -> Result<Answers, Error> {
        let keys: BTreeSet<&str> = operations.iter().map(Operation::key).collect();
        let mut unsent = Vec::from_iter(keys.into_iter().flat_map(|key| self.unsent.of_key(key)).cloned());
        // An addition that `operations` overwrite is never sent, so that it cannot fail.
        unsent.retain(|write| must_precede(write, operations));
        let mut answers = self.evaluate(&unsent, operations).await?;
        self.unsent.remove_overwritten(operations, &mut answers);
        Ok(answers)
    }

    /// Moves unsent writes into the log, and returns the results of the operations that follow them.
    async fn evaluate(&mut self, unsent: &[Operation], operations: &[Operation]) -> Result<Answers, Error> {
        for write in unsent {
            // Unless a write precedes it, an addition now reads its key.
            if self.written.insert(write.key().to_owned()) {
                self.used.insert(write.key().to_owned());
            }
        }
        let (all, mut answers) = (Vec::from_iter(unsent.iter().chain(operations)), Vec::new());
        for part in all.chunks(OPERATIONS_PER_CALL_MAX) {
            let keys: BTreeSet<&str> = part.iter().map(|operation| operation.key()).collect();
            let log = keys.iter().filter_map(|key| self.log.get(*key).cloned()).collect();
            let items = part.iter().map(|operation| operation.to_item()).collect();
            let sent = unsent.iter().skip(answers.len()).take(part.len());
            answers.extend(self.call(log, items).await?.0);
            sent.for_each(|write| self.unsent.remove_first(write.key()));
        }
        check_answers(unsent, &answers)?;
        Ok(answers.split_off(unsent.len()))
    }

    /// Lists one page of keys, or counts them.
    pub(super) async fn read_range(
        &mut self,
        range: v1::ItemRange,
        turn: &mut Turn,
    ) -> Result<v1::ItemRangeResult, Error> {
        // The reservation comes first (invariant 2). The node then needs this run's writes in the range, to
        // merge them with the stored keys.
        self.fetch(BTreeSet::new(), turn).await?;
        self.evaluate(&self.unsent.select(|key| covers(&range, key)), &[]).await?;
        self.prefixes.insert(range.prefix.clone());
        let following = self.written.range(range.prefix.clone()..);
        let written = following.take_while(|key| key.starts_with(&range.prefix));
        let log = written.filter_map(|key| self.log.get(key).cloned()).collect();
        let (_, mut ranges) =
            self.call(log, vec![v1::ItemOperation { range: Some(range), ..Default::default() }]).await?;
        ranges.pop().ok_or_else(|| Error::malformed_response("the server", "no result of a range"))
    }

    /// Sends operations with entries of the log, and keeps the new entries.
    async fn call(
        &mut self,
        log: Vec<Bytes>,
        items: Vec<v1::ItemOperation>,
    ) -> Result<(Answers, Vec<v1::ItemRangeResult>), Error> {
        let results = items.iter().filter(|item| item.range.is_none()).count();
        let mut operations = vec![v1::Operation::from(v1::ItemOperation { log, ..Default::default() })];
        operations.extend(items.into_iter().map(v1::Operation::from));
        let request = v1::ExecuteRequest { operations, revision: self.revision, ..Default::default() };
        let (results, response) = self.collection.execute(request, results, Effect::Read).await?;
        self.revision = response.revision;
        for v1::ItemLogEntry { key, entry } in response.item_log {
            // The decoded bytes would keep the whole response in memory.
            let entry = Bytes::copy_from_slice(&entry);
            match key {
                Some(key) => drop(self.log.insert(key, entry)),
                None => self.further_entries.push(entry),
            }
        }
        Ok((results, response.ranges))
    }

    pub(super) fn has_reads(&self) -> bool {
        !self.used.is_empty() || !self.prefixes.is_empty()
    }

    pub(super) fn has_writes(&self) -> bool {
        !self.written.is_empty() || !self.unsent.is_empty()
    }

    /// What a commit needs to check its reads, and unless it `only_reads`, to apply its writes.
    pub(super) fn to_commit(&self, only_reads: bool) -> Vec<v1::Operation> {
        // A key that was fetched only because the last run has read it must cause no conflict.
        let needed =
            self.log.iter().filter(|(key, _)| self.used.contains(*key) || self.written.contains(*key));
        let log: Vec<Bytes> = needed.map(|(_, entry)| entry).chain(&self.further_entries).cloned().collect();
        let mut items = Vec::new();
        if !log.is_empty() {
            items.push(v1::ItemOperation { log, only_reads, ..Default::default() }.into());
        }
        if !only_reads {
            items.extend(self.unsent.iter().map(Operation::to_wire));
        }
        items
    }

    /// What the next run should fetch. `commit_bytes` is the size of this run's commit, if it has written.
    pub(super) fn into_expected(self, commit_bytes: Option<usize>) -> Option<ExpectedItems> {
        if !self.has_reads() {
            // This run has not read the collection, so what an earlier one has read is still the best guess.
            return self.expected;
        }
        Some(ExpectedItems {
            collection: self.collection.name().to_owned(),
            keys: self.used,
            prefixes: self.prefixes,
            commit_bytes,
        })
    }
}
