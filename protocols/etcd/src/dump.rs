//! Reads all keys at one revision, page by page, for `Snapshot` and `HashKV`.
//!
//! A snapshot reads from a pin, so that no compaction ends it. Without a leader, or after the pin is lost, it reads the
//! same revision from the history of any replica.

use super::Etcd;
use super::errors::to_status;
use messages::collections::{Query, QueryData, QueryResult};
use runtime::budget::Work;
use service::backup::PinnedCollection;
use service::collections::CollectionError;
use sha2::{Digest, Sha256};
use store::collection::{CollectionItem, KeyRange, PageBudget, Projection, RangeQuery};
use store::{Key, StoreError};
use tonic::Status;

/// The most work that one page may cause at the collection's leader.
const PAGE_BUDGET: PageBudget = PageBudget { keys_max: 10_000, bytes_max: 1 << 20 };

/// A cursor over all keys.
pub(super) struct Dump {
    etcd: Etcd,
    next: Option<RangeQuery>,
    pin: Option<PinnedCollection>,
}

impl Dump {
    /// Dumps a revision. 0 means the current one, which is then fixed for all pages.
    pub(super) fn new(etcd: Etcd, revision: u64) -> Dump {
        Dump { etcd, next: Some(RangeQuery { revision, ..RangeQuery::of(KeyRange::all()) }), pin: None }
    }

    /// Dumps the current revision, from a pin if it has more than one page.
    pub(super) async fn pinned(etcd: Etcd) -> Result<Dump, Status> {
        let mut probe = Dump::new(etcd.clone(), 0);
        probe.next().await?;
        if probe.next.is_none() {
            return Ok(Dump::new(etcd, 0));
        }
        let pin = tokio::select! {
            biased;
            () = etcd.leadership.missing() => None,
            pin = etcd.api.pin_collection(&etcd.collection) => pin,
        };
        let revision = pin.as_ref().map_or(0, PinnedCollection::revision);
        Ok(Dump { pin, ..Dump::new(etcd, revision) })
    }

    /// The next page of keys and the collection's revision, or `None` after the last page.
    pub(super) async fn next(&mut self) -> Result<Option<(Vec<CollectionItem>, u64)>, Status> {
        let Some(mut range) = self.next.take() else { return Ok(None) };
        // A dump has no deadline.
        let _slot = self.etcd.api.account().wait_for(Work::Scan, true).await;
        if let Some(pin) = self.pin.take()
            && let Ok((items, is_last)) = pin.next_page().await
        {
            if let Some(last) = items.last() {
                range.span.from = Key::new(&[last.key.as_bytes(), &[0]].concat());
            }
            let revision = range.revision;
            (self.next, self.pin) = (!is_last).then_some((range, pin)).unzip();
            return Ok(Some((items, revision)));
        }
        let queried = self.etcd.query_serializable(&Query::Page(range.clone(), PAGE_BUDGET)).await?;
        let QueryData::Page(page) = queried.data else {
            return Err(to_status(CollectionError::UnexpectedReply));
        };
        if let Some(from) = page.next {
            range.span.from = from;
            range.revision = if range.revision == 0 { page.revision } else { range.revision };
            self.next = Some(range);
        }
        Ok(Some((page.items, page.revision)))
    }
}

impl Etcd {
    async fn query_serializable(&self, query: &Query) -> Result<QueryResult, Status> {
        self.serializable().query(&self.collection, query.clone()).await.map_err(to_status)
    }

    /// Returns the current revision, and a hash of all keys at `revision` that is the same on every node.
    pub(super) async fn hash_keys(&self, revision: u64) -> Result<(u64, u32), Status> {
        let (mut dump, mut sum, mut now) = (Dump::new(self.clone(), revision), Sha256::new(), 0);
        while let Some((items, revision)) = dump.next().await? {
            now = revision.max(now);
            for item in items {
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
        Ok((now, u32::from_be_bytes([a, b, c, d]).max(1)))
    }

    /// The oldest readable revision, if the collection has been compacted.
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
