//! Fills a ring with values of a given size, and deletes most of them again.

use client::{Answer, Client, Condition, Error, Operation, Value};
use futures_util::future::join_all;
use harness::Res;
use harness::poll::ensure;
use std::time::{Duration, Instant};
use tokio::runtime::Runtime;

/// The operations that are sent at once, in so many batches. A durable node needs about the same number of
/// syncs for all of them as for one.
const BURST_BYTES: usize = 8 << 20;
const BURST_KEYS_MAX: usize = 8000;
const BATCHES: usize = 16;
/// The keys that [`Filler::verify`] reads.
const SAMPLES: usize = 200;
/// A ring that is neither full nor accepts an operation for this long has failed.
const STALL_MAX: Duration = Duration::from_mins(1);
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// A key's number, and the size of its value.
#[derive(Clone, Copy)]
struct Entry {
    number: usize,
    value_bytes: usize,
}

impl Entry {
    /// It is long enough to have an allocation of its own.
    fn key(self) -> String {
        format!("filler/with/a/long/name/{}", self.number)
    }

    fn value(self) -> Value {
        Value::bytes(&vec![self.number.to_le_bytes()[0]; self.value_bytes])
    }
}

pub(super) struct Filler {
    kv: Client,
    stored: Vec<Entry>,
    next_number: usize,
    runtime: Runtime,
}

fn is_full(result: &Result<Answer, Error>) -> bool {
    result.as_ref().err().and_then(Error::detail).is_some_and(|detail| detail.code == "KV-OP-004")
}

impl Filler {
    pub(super) fn connect(endpoints: &[String]) -> Res<Filler> {
        let runtime = Runtime::new().map_err(|e| e.to_string())?;
        let kv = runtime.block_on(Client::connect(endpoints.to_vec())).map_err(|e| e.to_string())?;
        Ok(Filler { kv, stored: Vec::new(), next_number: 0, runtime })
    }

    /// The size of all values.
    pub(super) fn stored_bytes(&self) -> usize {
        self.stored.iter().map(|entry| entry.value_bytes).sum()
    }

    /// Repeats an operation for each entry until it succeeds, or the ring is full. Returns the entries with
    /// their answers.
    fn run(&self, entries: &[Entry], operation: fn(Entry) -> Operation) -> Res<Vec<(Entry, Answer)>> {
        let (mut left, mut done, began) = (entries.to_vec(), Vec::new(), Instant::now());
        loop {
            let operations: Vec<Operation> = left.iter().copied().map(operation).collect();
            let batches = operations.chunks(operations.len().div_ceil(BATCHES)).map(|batch| async move {
                self.kv.batch(batch).await.unwrap_or_else(|error| vec![Err(error); batch.len()])
            });
            let results = self.runtime.block_on(join_all(batches)).into_iter().flatten();
            let mut failure = None;
            for (entry, result) in core::mem::take(&mut left).into_iter().zip(results) {
                match result {
                    Ok(answer) => done.push((entry, answer)),
                    Err(_) if is_full(&result) => {}
                    Err(error) => {
                        left.push(entry);
                        failure = Some(error);
                    }
                }
            }
            let Some(error) = failure else { return Ok(done) };
            ensure(began.elapsed() < STALL_MAX, || format!("an operation keeps failing: {error}"))?;
            std::thread::sleep(RETRY_PAUSE);
        }
    }

    /// Writes new keys until one is refused because a node is full.
    pub(super) fn fill(&mut self, value_bytes: usize) -> Res<()> {
        let count = (BURST_BYTES / value_bytes).clamp(1, BURST_KEYS_MAX);
        loop {
            let entries: Vec<Entry> =
                (self.next_number..).take(count).map(|number| Entry { number, value_bytes }).collect();
            self.next_number += count;
            let written = self.run(&entries, |e| Operation::put(&e.key(), &e.value(), Condition::Always))?;
            self.stored.extend(written.iter().map(|(entry, _)| *entry));
            if written.len() < count {
                return Ok(());
            }
        }
    }

    /// Deletes three of every four keys.
    pub(super) fn thin_out(&mut self) -> Res<()> {
        let deleted: Vec<Entry> = self.stored.chunks(4).flat_map(|four| &four[1..]).copied().collect();
        self.stored = self.stored.iter().step_by(4).copied().collect();
        deleted.chunks(BURST_KEYS_MAX).try_for_each(|entries| {
            let done = self.run(entries, |entry| Operation::delete(&entry.key(), Condition::Always))?;
            ensure(done.len() == entries.len(), || "a full node has refused a delete".to_owned())
        })
    }

    /// Reads keys of all ages, and compares their values.
    pub(super) fn verify(&self) -> Res<()> {
        self.stored.iter().step_by(self.stored.len() / SAMPLES + 1).try_for_each(|entry| {
            let value =
                self.run(&[*entry], |entry| Operation::get(&entry.key()))?.pop().and_then(|(_, a)| a.value);
            ensure(value == Some(entry.value()), || format!("{} has another value", entry.key()))
        })
    }
}
