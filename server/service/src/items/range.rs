//! Reads a range of a collection for a transaction (`ranges`), and makes its guard. `log` is the transaction
//! log. A key's `read` in it is the revision that was seen: 0 for a missing key, and `None` if it was not
//! read.
//!
//! Invariant: the guard that a read leaves in the log, with the reads of the written keys, determines the
//! read's result.

use super::{read_error, read_keys, revision_gone};
use crate::Api;
use crate::ranges::{OwnWrite, RangeRead, RangeView};
use crate::scan::ScanQuery;
use messages::item_log::{ItemLog, ItemWrite};
use messages::scan::Shows;
use proto::error::ApiError;
use std::collections::BTreeMap;
use store::Key;
use store::collection::{KeyRange, Projection, RangeGuard, RangeQuery};

/// The transaction's writes in a range.
fn writes_in(log: &ItemLog, span: &KeyRange) -> BTreeMap<Key, OwnWrite> {
    let entries = log.keys.range(span.from.clone()..).take_while(|(key, _)| span.contains(key));
    let writes = entries.filter_map(|(key, entry)| {
        let value = match entry.write.as_ref()? {
            ItemWrite::Put(value, _) => Some(value.clone()),
            ItemWrite::Delete => None,
        };
        Some((key.clone(), OwnWrite { value, was_stored: entry.read != Some(0) }))
    });
    writes.collect()
}

/// Like `read_error`, for the error of a scan.
fn scan_error(error: ApiError) -> ApiError {
    let code = error.diagnostic().code;
    if code == errors::REVISION_COMPACTED || code == errors::REVISION_FUTURE {
        revision_gone()
    } else {
        error
    }
}

/// Reads ranges at the revision of a transaction.
pub(super) struct RangeReader<'a> {
    pub(super) api: &'a Api,
    pub(super) name: &'a Key,
    /// It is 0 until the transaction's first read.
    pub(super) revision: u64,
    /// The written keys that a count had to read, whose entries have therefore changed.
    pub(super) counted_keys: Vec<Key>,
}

impl RangeReader<'_> {
    /// Reads a range, and enters that into the log.
    pub(super) async fn read(&mut self, query: &ScanQuery, log: &mut ItemLog) -> Result<RangeView, ApiError> {
        let span = query.first_scan(self.api).span;
        // The guard has to count all keys of the range, including those that a filter rejects, and the hidden
        // records of Consul's keys.
        let is_selective = query.filter.is_some() || self.api.is_consul_collection(self.name);
        if query.shows == Shows::Count && query.filter.is_none() {
            self.read_written_keys(&span, log).await?;
        }
        let at_revision = ScanQuery { revision: self.revision, ..query.clone() };
        let read = self.api.read_range(at_revision, writes_in(log, &span)).await.map_err(scan_error)?;
        // `passed` is the part of the range on which the result depends, and `stored` the number of stored
        // keys in it that match.
        let RangeRead { view, passed, stored, revision, .. } = read;
        self.revision = revision;
        let keys = if is_selective { self.count_all(&passed).await? } else { stored };
        let needs_only_count = query.shows == Shows::Count && !is_selective;
        // A guard without a revision requires only that the number of keys stays the same.
        log.ranges.push(RangeGuard { span: passed, keys, revision: (!needs_only_count).then_some(revision) });
        Ok(view)
    }

    /// Reads the keys that the transaction has written without a read. Whether a put adds to a count depends
    /// on them.
    async fn read_written_keys(&mut self, span: &KeyRange, log: &mut ItemLog) -> Result<(), ApiError> {
        let entries = log.keys.range(span.from.clone()..).take_while(|(key, _)| span.contains(key));
        let unread = entries.filter(|(_, entry)| entry.write.is_some() && entry.read.is_none());
        let unread: Vec<&Key> = unread.map(|(key, _)| key).collect();
        let read = read_keys(self.api.collections(), self.name, self.revision, unread).await;
        let (revision, records) = read.map_err(|error| read_error(self.name, error))?;
        self.revision = revision;
        for (key, record) in records {
            log.keys.entry(key.clone()).or_default().read = Some(record.version);
            self.counted_keys.push(key);
        }
        Ok(())
    }

    async fn count_all(&self, span: &KeyRange) -> Result<u64, ApiError> {
        let query = RangeQuery {
            revision: self.revision,
            projection: Projection::Count,
            ..RangeQuery::of(span.clone())
        };
        let counted = self.api.collections().list(self.name, &query).await;
        Ok(counted.map_err(|error| read_error(self.name, error))?.count)
    }
}
