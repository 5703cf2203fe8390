//! Lists and counts keys as a transaction sees them: the stored keys, with its own writes in their places.
//!
//! Plain keys and those of a collection are both read by scans, and differ only in the guards that let the
//! commit check the range. The guards of plain keys are made here, and those of a collection in
//! `items::range`. A guard covers only the keys that a read has *passed*: the part of the range up to the key
//! at which it has reached its limit.
//!
//! Invariant: the stored keys of the range that a read has passed, with the reads of the written keys,
//! determine the read's result.
//!
//! Source: `docs/design/transactions.md`, "Ranges" and "Listing plain keys".

use crate::Api;
use crate::error::failure;
use crate::plain_keys::{PAGE_BYTES_MAX, page_keys};
use crate::scan::{Fill, Page, ScanQuery};
use core::time::Duration;
use errors::{Diagnostic, duration_text, key_text};
use messages::Failure;
use messages::api::{TxOutcome, TxRequest, TxResponse};
use messages::scan::Shows;
use messages::tx::TxLog;
use messages::tx::listed::{LISTED_RANGES_MAX, ListedRange, RangeReservation, ReadPoints, ScanRole};
use proto::error::ApiError;
use ring::PartitionId;
use std::collections::BTreeMap;
use std::sync::Arc;
use store::collection::KeyRange;
use store::key::in_order;
use store::transaction::commit_id::ReadPoint;
use store::{Key, ObservedState, Record, Value};
use telemetry::traces::TraceParent;
use tokio::time::Instant;

/// A range that was not read in time counts as too large only if its filter has examined this many keys.
const LARGE_RANGE_KEYS: u64 = 100_000;

/// What a transaction sees of a range.
#[derive(Debug, Default)]
pub struct RangeView {
    /// The keys, in the order of the listing. Those that the transaction has written have the version 0.
    pub items: Vec<(Key, Record)>,
    /// Their number, or that of all keys after a count.
    pub count: u64,
    /// Whether the listing has ended at a limit.
    pub has_more: bool,
    /// The size of the keys and values.
    pub data_bytes: usize,
}

/// A key of the range that the transaction has written.
#[derive(Debug)]
pub(crate) struct OwnWrite {
    /// `None` is a deletion.
    pub(crate) value: Option<Value>,
    /// Whether the transaction has read it as existing. Only a count without a filter needs this.
    pub(crate) was_stored: bool,
}

/// A range that was read, with what its guard needs.
#[derive(Debug)]
pub(crate) struct RangeRead {
    pub(crate) view: RangeView,
    /// The keys on which the view depends.
    pub(crate) passed: KeyRange,
    /// How many of them are stored and match.
    pub(crate) stored: u64,
    /// The revision of a collection.
    pub(crate) revision: u64,
    read_points: Vec<(PartitionId, ReadPoint)>,
}

impl RangeView {
    fn add(&mut self, key: Key, record: Record) {
        self.data_bytes +=
            key.as_bytes().len() + record.value.as_ref().map_or(0, |value| value.as_bytes().len());
        self.items.push((key, record));
    }
}

/// The error for a range that was not read within `limit`, during which a filter has examined
/// `filtered_keys`.
fn too_slow(prefix: &str, limit: Duration, filtered_keys: u64) -> ApiError {
    let cause =
        format!("reading the prefix \"{}\" has taken more than {}", key_text(prefix), duration_text(limit));
    // Only a filter makes the work grow with the range. After little work, the ring was slow and a retry can
    // succeed.
    if filtered_keys < LARGE_RANGE_KEYS {
        let message = "the range was not read in time; nothing was applied";
        let fix = "try again; if that fails too, use a longer prefix or bounds, or read it in a snapshot";
        return Diagnostic::new(errors::NODE_BUSY, message, cause, fix).into();
    }
    Diagnostic::new(
        errors::TOO_MANY_KEYS,
        "the range is too large for a transaction; nothing was applied",
        format!("{cause}, and its filter has examined {filtered_keys} keys without reaching the end"),
        "use a longer prefix, bounds or an index, or read it in a snapshot instead",
    )
    .into()
}

impl Api {
    /// Executes the steps of a call that does not commit, and then reads ranges of plain keys. The log gets
    /// their guards.
    pub async fn transact_and_list(
        &self,
        parent: Option<TraceParent>,
        mut txn: TxRequest,
        queries: Vec<ScanQuery>,
    ) -> Result<(TxResponse, Vec<RangeView>), ApiError> {
        let prefix_of = |query: &ScanQuery| Key::new(query.prefix.as_bytes());
        txn.listed_prefixes = queries.iter().map(prefix_of).collect();
        // A read-only call promises that its reads are valid at one instant, which no listing can keep.
        txn.is_read_only &= queries.is_empty();
        self.handle.caller().reserve_keys(&mut txn);
        let reserved_prefixes = txn.reserved_prefixes.clone();
        let mut done = self.transact(parent, txn, Instant::now()).await?;
        let mut views = Vec::with_capacity(queries.len());
        if done.outcome != TxOutcome::Open {
            return Ok((done, views));
        }
        for mut query in queries {
            let asked = query.first_scan(self).span;
            let is_reserved = reserved_prefixes.contains(&prefix_of(&query)) && !asked.is_empty();
            let turn = if is_reserved { done.turn } else { None };
            let reservation = turn.map(|turn| Arc::new(RangeReservation { span: asked.clone(), turn }));
            query.role = Some(ScanRole::Listing(reservation));
            let RangeRead { view, passed, read_points, .. } =
                self.read_range(query, writes_in(&done.log, &asked)).await?;
            if !passed.is_empty() {
                done.log.record_range(ListedRange {
                    asked,
                    passed,
                    points: ReadPoints::earliest(read_points),
                });
            }
            if done.log.trailer.ranges.len() > LISTED_RANGES_MAX {
                return Err(failure(&Failure::TooManyRanges, ""));
            }
            views.push(view);
        }
        Ok((done, views))
    }

    /// Reads a range, in as many pages as that takes. `writes` are the transaction's writes in the range,
    /// which replace the stored keys. The read ends at the query's limit, at `PAGE_BYTES_MAX`, or with an
    /// error at the operation deadline.
    pub(crate) async fn read_range(
        &self,
        mut query: ScanQuery,
        mut writes: BTreeMap<Key, OwnWrite>,
    ) -> Result<RangeRead, ApiError> {
        let (shows, limit, scan) = (query.shows, page_keys(query.limit), query.first_scan(self));
        if let Some(filter) = &query.filter {
            for (key, write) in &mut writes {
                if let Some(value) = &write.value
                    && !filter.matches(self.account(), key, value).await?
                {
                    // For this range, a write that does not match is like a deletion.
                    write.value = None;
                }
            }
        }
        // A count normally counts the stored keys, and is then adjusted for the transaction's writes. With a
        // filter and writes it has to list them, because only that shows whether the stored value of a
        // written key matches.
        let counts_stored = shows == Shows::Count && (query.filter.is_none() || writes.is_empty());
        if shows == Shows::Count && !counts_stored {
            (query.shows, query.limit) = (Shows::Keys, usize::MAX);
        } else {
            // Each deletion may hide one stored key.
            query.limit = limit + writes.values().filter(|write| write.value.is_none()).count();
        }
        // A page need not be full, because the loop below continues after it.
        query.fill = Fill::Quick;
        let (view, passed, read_points) = (RangeView::default(), scan.span.clone(), Vec::new());
        let mut read = RangeRead { view, passed, stored: 0, revision: query.revision, read_points };
        let (began, time_max) = (Instant::now(), self.info().settings.core.operation_deadline);
        let mut filtered_keys = 0_u64;
        loop {
            let Page { found, count, next, revision, read_points, plan, .. } = self.scan(&query).await?;
            if query.filter.is_some() {
                filtered_keys = filtered_keys.saturating_add(plan.keys_read);
            }
            (read.revision, read.stored) = (revision, read.stored + count);
            read.read_points.extend(read_points);
            ReadPoints::keep_earliest(&mut read.read_points);

            // For each key of the page, whether it is stored, and what the transaction sees of it.
            let (mut keys, mut page) = (BTreeMap::new(), scan.clone());
            for item in found.into_iter().map(|found| found.item) {
                keys.insert(item.key, (true, Some(Record { version: item.mod_revision, value: item.value })));
            }
            next.iter().for_each(|next| page.end_at(&next.from));
            for (key, OwnWrite { value, .. }) in
                writes.extract_if(.., |key, _| !counts_stored && page.span.contains(key))
            {
                let record = |value| Record { version: 0, value: (shows == Shows::Values).then_some(value) };
                keys.entry(key).or_insert((false, None)).1 = value.map(record);
            }
            for (key, (is_stored, record)) in in_order(keys.into_iter(), scan.is_reversed) {
                read.stored += u64::from(is_stored);
                let Some(record) = record else { continue };
                read.view.count += 1;
                if shows == Shows::Count {
                    continue;
                }
                let end = scan.bound_after(&key);
                read.view.add(key, record);
                if read.view.items.len() >= limit || read.view.data_bytes >= PAGE_BYTES_MAX {
                    // The result does not depend on the later keys.
                    page.end_at(&end);
                    (read.passed, read.view.has_more) = (page.span, true);
                    return Ok(read);
                }
            }
            if next.is_none() {
                break;
            } else if began.elapsed() >= time_max {
                return Err(too_slow(&query.prefix, time_max, filtered_keys));
            }
            query.page = next;
        }
        if counts_stored {
            let adjust = |count: u64, write: &OwnWrite| {
                (count + u64::from(write.value.is_some())).saturating_sub(u64::from(write.was_stored))
            };
            read.view.count = writes.values().fold(read.stored, adjust);
        }
        Ok(read)
    }
}

/// The transaction's writes of plain keys in a range.
fn writes_in(log: &TxLog, span: &KeyRange) -> BTreeMap<Key, OwnWrite> {
    let entries = log.entries.range(span.from.clone()..).take_while(|(key, _)| span.contains(key));
    let writes = entries.filter_map(|(key, entry)| {
        let was_stored = matches!(entry.seen, ObservedState::Version(_));
        Some((key.clone(), OwnWrite { value: entry.write.clone()?, was_stored }))
    });
    writes.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_late_range_is_too_large_only_after_its_filter_has_examined_many_keys() {
        let error = |filtered_keys| too_slow("job/", Duration::from_secs(5), filtered_keys);
        for filtered_keys in [0, 1, LARGE_RANGE_KEYS - 1] {
            assert_eq!(error(filtered_keys).diagnostic().code, errors::NODE_BUSY);
        }
        let large = error(LARGE_RANGE_KEYS);
        assert_eq!(large.diagnostic().code, errors::TOO_MANY_KEYS);
        assert!(large.diagnostic().cause.contains("examined 100000 keys"), "{large:?}");
    }
}
