//! Writes the keys of collections, with the remaining times of their leases.
//!
//! Many collections have only a few keys, so the first pages of several are read at once, and their calls
//! share the client's stream to each node. No call is in flight while the output is written, because a full
//! pipe would make the call miss its deadline.

use super::sink::Sink;
use crate::backups::ttls::now_ms;
use crate::bulk::reader::{Item, Reader};
use crate::client_error::diagnose;
use crate::transfer::Record;
use client::v1::LeasesRequest;
use client::{Client, Error};
use errors::Diagnostic;
use futures_util::future::{join_all, try_join_all};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

/// The limits on the first pages that are read at once. Each batch has as many as would have fitted into
/// `BATCH_BYTES` last time, and grows by at most the factor `BATCH_GROWTH`.
const BATCH_COLLECTIONS_MAX: usize = 128;
const BATCH_BYTES: usize = 4 << 20;
const BATCH_GROWTH: usize = 4;
/// How many leases of a collection are read at once, and how many are cached.
const LEASE_CALLS_MAX: usize = 64;
const LEASES_MAX: usize = 10_000;

/// What is left of a lease unless it has ended, and the Unix time in milliseconds at which that was read.
type LeaseTime = (Option<Duration>, u64);

/// A collection that is being read.
struct Cursor<'a> {
    client: &'a Client,
    name: &'a str,
    revision: u64,
    reader: Reader<'a>,
    /// The keys that are read and not written yet. It is empty only at the end.
    page: Vec<Item>,
    leases: BTreeMap<i64, LeaseTime>,
}

impl<'a> Cursor<'a> {
    async fn open(
        client: &'a Client,
        name: &'a str,
        revision: u64,
        prefix: &'a str,
    ) -> Result<Cursor<'a>, Diagnostic> {
        let reader = Reader::with_prefix(client, name, prefix).at(revision);
        let mut cursor = Cursor { client, name, revision, reader, page: Vec::new(), leases: BTreeMap::new() };
        cursor.read_page().await?;
        Ok(cursor)
    }

    async fn read_page(&mut self) -> Result<(), Diagnostic> {
        self.reader.peek().await?;
        self.page = std::iter::from_fn(|| self.reader.take()).collect();
        if self.leases.len() >= LEASES_MAX {
            self.leases.clear();
        }
        let leases = self.page.iter().map(|item| item.lease);
        let unknown: BTreeSet<i64> = leases.filter(|id| *id != 0 && !self.leases.contains_key(id)).collect();
        for ids in Vec::from_iter(unknown).chunks(LEASE_CALLS_MAX) {
            let times = try_join_all(ids.iter().map(|id| lease_time(self.client, self.name, *id))).await?;
            self.leases.extend(ids.iter().copied().zip(times));
        }
        Ok(())
    }

    /// Writes the rest of the collection, and returns the number of its keys.
    async fn write(mut self, sink: &mut Sink) -> Result<u64, Diagnostic> {
        let mut keys = 0;
        while !self.page.is_empty() {
            for Item { key, value, lease, .. } in std::mem::take(&mut self.page) {
                let (left, read_at_ms) = self.leases.get(&lease).copied().unzip();
                let ttl = match left {
                    // The key belongs to the snapshot, and expires as soon as it is imported.
                    Some(None) if self.revision != 0 => Some(Duration::ZERO),
                    // The lease has just ended, and the key with it.
                    Some(None) => continue,
                    ttl => ttl.flatten(),
                };
                let collection = Some(self.name.to_owned());
                let record = Record { collection, key, value, ttl, expires_at_ms: None, flags: None };
                sink.write(record.timed(read_at_ms.unwrap_or_default()))?;
                keys += 1;
            }
            self.read_page().await?;
        }
        Ok(keys)
    }
}

async fn lease_time(client: &Client, collection: &str, lease: i64) -> Result<LeaseTime, Diagnostic> {
    let request = LeasesRequest { collection: collection.to_owned(), lease, ..Default::default() };
    let left = match client.leases(request).await {
        Ok(found) => found.leases.first().map(|lease| Duration::from_millis(lease.left_milliseconds)),
        Err(Error::NotFound(_)) => None,
        Err(e) => return Err(diagnose(e)),
    };
    Ok((left, now_ms()))
}

/// The collections that an export has yet to write.
pub(super) struct Collections<'a> {
    client: &'a Client,
    prefix: &'a str,
    /// The collections that are not opened yet, with their revisions.
    unread: &'a [(String, u64)],
    /// Those whose first page has been read, or has failed.
    opened: VecDeque<(&'a str, Result<Cursor<'a>, Diagnostic>)>,
    batch_count: usize,
}

impl<'a> Collections<'a> {
    /// Each collection has its name, and the revision to read it at, where 0 is the latest. `prefix` selects
    /// keys.
    pub(super) fn new(client: &'a Client, all: &'a [(String, u64)], prefix: &'a str) -> Collections<'a> {
        Collections { client, prefix, unread: all, opened: VecDeque::new(), batch_count: BATCH_GROWTH }
    }

    /// Writes the next collection, and returns its name with the number of its keys.
    pub(super) async fn write_next(&mut self, sink: &mut Sink) -> Option<(&'a str, Result<u64, Diagnostic>)> {
        if self.opened.is_empty() {
            self.open_batch().await;
        }
        let (name, cursor) = self.opened.pop_front()?;
        Some((name, async { cursor?.write(sink).await }.await))
    }

    async fn open_batch(&mut self) {
        let (batch, unread) = self.unread.split_at(self.batch_count.min(self.unread.len()));
        let cursors = batch.iter().map(|(name, at)| Cursor::open(self.client, name, *at, self.prefix));
        let cursors = join_all(cursors).await;
        let bytes: usize = cursors.iter().flatten().flat_map(|c| &c.page).map(Item::data_bytes).sum();
        let fitting = BATCH_BYTES * batch.len() / bytes.max(1);
        self.batch_count = fitting.clamp(1, BATCH_COLLECTIONS_MAX.min(BATCH_GROWTH * self.batch_count));
        self.opened = batch.iter().map(|(name, _)| name.as_str()).zip(cursors).collect();
        self.unread = unread;
    }
}
