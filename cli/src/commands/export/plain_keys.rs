//! Streams the plain keys of a ring with their values, which are read from a quorum.
//!
//! The listing and the reads run ahead of the caller. They are tasks of their own, so that a caller that is blocked by a full pipe
//! does not make them miss their deadlines.
//!
//! Invariants:
//! 1. Records are returned in the order of the listing.
//! 2. At most two ranges of keys are held, and the values that are read ahead are bounded in count and in bytes.

use crate::bulk::lister::{ListedRange, Lister};
use crate::bulk::listing::{Expiry, ListedKey};
use crate::client_error::diagnose;
use crate::options::ClientOptions;
use crate::transfer::Record;
use client::{Client, Entry, Error, Operation};
use errors::Diagnostic;
use std::collections::VecDeque;
use tokio::task::{JoinError, JoinHandle};
use tokio::time::Instant;

/// Limits on the values of one read. The last value may exceed the byte limit.
const BATCH_KEYS_MAX: usize = 500;
const BATCH_BYTES_MAX: u64 = 2 << 20;
/// No further read starts while this many are in flight, or their values have this size.
const READS_MAX: usize = 4;
const READING_BYTES_MAX: u64 = 2 << 20;

/// Returns the next range, and the lister for the one after it.
type ListingTask = JoinHandle<(Lister, Result<Option<ListedRange>, Diagnostic>)>;

pub(super) struct PlainKeys<'a> {
    client: &'a Client,
    /// None after the last range.
    listing: Option<ListingTask>,
    /// The keys of the current range whose read has not started.
    unread: VecDeque<(String, ListedKey)>,
    /// The reads in flight, each with the listed size of its values.
    reads: VecDeque<(u64, JoinHandle<Result<Vec<Record>, Error>>)>,
}

impl<'a> PlainKeys<'a> {
    pub(super) fn new(client: &'a Client, target: &ClientOptions, prefix: &str) -> PlainKeys<'a> {
        let listing = Some(list_next(Lister::new(client, target, prefix)));
        PlainKeys { client, listing, unread: VecDeque::new(), reads: VecDeque::new() }
    }

    /// The next keys with their values, or `None` at the end.
    pub(super) async fn next_batch(&mut self) -> Result<Option<Vec<Record>>, Diagnostic> {
        while self.reads.len() < READS_MAX
            && self.reads.iter().map(|(bytes, _)| bytes).sum::<u64>() < READING_BYTES_MAX
        {
            if self.start_read() {
                continue;
            }
            // A listing can take long or fail, and must not hold back the values of earlier keys.
            let Some(listing) = self.listing.take_if(|_| self.reads.is_empty()) else { break };
            let (lister, range) = listing.await.map_err(task_failed)?;
            if let Some(keys) = range? {
                self.unread = keys.into();
                self.listing = Some(list_next(lister));
            }
        }
        let Some((_, read)) = self.reads.pop_front() else { return Ok(None) };
        read.await.map_err(task_failed)?.map(Some).map_err(diagnose)
    }

    /// Returns false if no listed key is left.
    fn start_read(&mut self) -> bool {
        if self.unread.is_empty() {
            return false;
        }
        let (mut batch, mut bytes) = (Vec::new(), 0);
        while batch.len() < BATCH_KEYS_MAX
            && bytes < BATCH_BYTES_MAX
            && let Some((key, listed)) = self.unread.pop_front()
        {
            bytes += listed.bytes;
            batch.push((key, listed));
        }
        let read = read_values(self.client.clone(), batch);
        self.reads.push_back((bytes, tokio::spawn(read)));
        true
    }
}

fn list_next(mut lister: Lister) -> ListingTask {
    tokio::spawn(async move {
        let range = lister.next_range().await;
        (lister, range)
    })
}

async fn read_values(client: Client, batch: Vec<(String, ListedKey)>) -> Result<Vec<Record>, Error> {
    let gets: Vec<Operation> = batch.iter().map(|(key, _)| Operation::get(key)).collect();
    let answers = client.batch(&gets).await?;
    let mut records = Vec::with_capacity(batch.len());
    for ((key, listed), answer) in batch.into_iter().zip(answers) {
        let entry = match answer {
            Ok(a) => a.value.map(|value| Entry { value, version: a.version }),
            Err(Error::NotFound(_)) => None,
            // The partition may have briefly lacked a quorum, or the response may have been too large.
            Err(_) => client.get(&key).await?,
        };
        let Some(Entry { value, version }) = entry else { continue };
        // A write since the listing may have changed the TTL.
        let (value, expiry) = if version <= listed.version {
            (value, listed.expiry)
        } else {
            let Some(current) = client.describe(&key).await? else { continue };
            (current.value, Expiry::of(current.ttl))
        };
        let ttl = if let Expiry::At(at) = expiry { Some(at - Instant::now()) } else { None };
        records.push(Record { collection: None, key: key.into_bytes(), value, ttl, flags: None });
    }
    Ok(records)
}

fn task_failed(e: JoinError) -> Diagnostic {
    Diagnostic::new(errors::INTERNAL, "an export task failed", e.to_string(), "report this as a bug")
}
