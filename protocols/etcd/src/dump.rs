//! Reads keys at one revision, page by page, for `Snapshot`, `HashKV` and `RangeStream`.
//!
//! The call `Snapshot` reads from a pin, so that no compaction ends it. Without a leader, or after the pin is
//! lost, it reads the same revision from the history of any replica.

use super::Etcd;
use super::errors::to_status;
use super::request::SERIALIZABLE;
use messages::collections::{Query, QueryData};
use messages::stale::Staleness;
use runtime::budget::Work;
use service::backup::PinnedCollection;
use service::collections::CollectionError;
use sha2::{Digest, Sha256};
use store::collection::{KeyRange, PageBudget, Projection, RangePage, RangeQuery};
use store::{Key, StoreError};
use tonic::Status;

/// The most work that one page may cause at the collection's leader.
const PAGE_BUDGET: PageBudget = PageBudget { keys_max: 10_000, bytes_max: 1 << 20 };

/// A cursor over a range in the order of its keys.
pub(super) struct Dump {
    etcd: Etcd,
    staleness: Option<Staleness>,
    /// The rest of the range, with what is left of its limit. `None` after the last page.
    next: Option<RangeQuery>,
    pin: Option<PinnedCollection>,
    /// Whether the next page waits for its turn among the node's scans.
    is_scan: bool,
}

impl Dump {
    /// Dumps all keys of a revision. 0 means the current one, which is then fixed for all pages.
    pub(super) fn new(etcd: Etcd, revision: u64) -> Dump {
        let all = RangeQuery { revision, ..RangeQuery::of(KeyRange::all()) };
        Dump { is_scan: true, ..Dump::of_range(etcd, all, Some(SERIALIZABLE)) }
    }

    /// Reads a range. Most have only one page, so the first does not wait behind scans.
    pub(super) fn of_range(etcd: Etcd, range: RangeQuery, staleness: Option<Staleness>) -> Dump {
        Dump { etcd, staleness, next: Some(range), pin: None, is_scan: false }
    }

    pub(super) fn is_over(&self) -> bool {
        self.next.is_none()
    }

    /// Whether the remaining pages have no keys, but only their number.
    pub(super) fn only_counts(&self) -> bool {
        self.next.as_ref().is_some_and(|range| range.projection == Projection::Count)
    }

    /// Dumps the current revision, from a pin if it has more than one page. The first page is read once only
    /// to find that out, and then discarded.
    pub(super) async fn pinned(etcd: Etcd) -> Result<Dump, Status> {
        let mut probe = Dump::new(etcd.clone(), 0);
        probe.next().await?;
        if probe.is_over() {
            return Ok(Dump::new(etcd, 0));
        }
        // The dump goes on without a pin if this node finds no leader, or if the pin is refused.
        let pin = tokio::select! {
            biased;
            () = etcd.leadership.missing() => None,
            pin = etcd.api.pin_collection(&etcd.collection) => pin,
        };
        let revision = pin.as_ref().map_or(0, PinnedCollection::revision);
        Ok(Dump { pin, ..Dump::new(etcd, revision) })
    }

    /// The next page, or `None` after the last one.
    pub(super) async fn next(&mut self) -> Result<Option<RangePage>, Status> {
        let Some(mut range) = self.next.take() else { return Ok(None) };
        // A dump has no deadline, so it waits for its turn without one. Every page after the first is a scan.
        let _slot = match core::mem::replace(&mut self.is_scan, true) {
            true => Some(self.etcd.api.account().wait_for(Work::Scan, self.staleness.is_some()).await),
            false => None,
        };
        // A pin that fails is dropped, and the query below continues at the same key and revision.
        if let Some(pin) = self.pin.take()
            && let Ok((items, is_last)) = pin.next_page().await
        {
            if let Some(last) = items.last() {
                range.span.from = last.key.successor();
            }
            let page = RangePage { items, revision: range.revision, ..RangePage::default() };
            (self.next, self.pin) = (!is_last).then_some((range, pin)).unzip();
            return Ok(Some(page));
        }
        let collections = self.etcd.collections().clone().with_staleness(self.staleness);
        let queried = collections.query(&self.etcd.collection, Query::Page(range.clone(), PAGE_BUDGET)).await;
        let QueryData::Page(mut page) = queried.map_err(to_status)?.data else {
            return Err(to_status(CollectionError::UnexpectedReply));
        };
        if let Some(from) = page.next.take() {
            range.span.from = from;
            range.revision = if range.revision == 0 { page.revision } else { range.revision };
            if range.limit > 0 {
                range.limit = range.limit.saturating_sub(ring::to_u64(page.items.len()));
                // Beyond the limit, the pages only count the remaining keys.
                range.projection = if range.limit == 0 { Projection::Count } else { range.projection };
            }
            self.next = Some(range);
        }
        Ok(Some(page))
    }
}

impl Etcd {
    /// Returns the current revision, and a hash of all keys at `revision` that is the same on every node.
    pub(super) async fn hash_keys(&self, revision: u64) -> Result<(u64, u32), Status> {
        let (mut dump, mut sum, mut now) = (Dump::new(self.clone(), revision), Sha256::new(), None);
        while let Some(page) = dump.next().await? {
            now.get_or_insert(page.revision);
            for item in page.items {
                let value = item.value.as_ref().map_or(&[][..], |v| v.as_bytes());
                for part in [item.key.as_bytes(), value] {
                    sum.update(part.len().to_be_bytes());
                    sum.update(part);
                }
                sum.update(item.mod_revision.to_be_bytes());
            }
        }
        let [a, b, c, d, ..] = <[u8; 32]>::from(sum.finalize());
        // Clients treat 0 as "no hash".
        Ok((now.unwrap_or_default(), u32::from_be_bytes([a, b, c, d]).max(1)))
    }

    /// The oldest readable revision, if the collection has been compacted. The error of a read at revision 1
    /// names it.
    pub(super) async fn compacted(&self) -> Result<Option<u64>, Status> {
        let range = RangeQuery {
            revision: 1,
            projection: Projection::Count,
            ..RangeQuery::of(KeyRange::one(Key::new(b"\0")))
        };
        match self.serializable().range(&self.collection, &range).await {
            Ok(_) => Ok(None),
            Err(CollectionError::Store(StoreError::Compacted(first))) => Ok(Some(first)),
            Err(e) => Err(to_status(e)),
        }
    }
}
