//! All keys of one revision, page by page: for copies and sums.

use super::Etcd;
use super::problem::trouble;
use crate::collections::Trouble;
use dht::collections::{Looked, Query, View};
use sha2::{Digest, Sha256};
use store::Fault;
use store::collection::{Budget, Item, Range, Shows, Span};
use tonic::Status;

/// What one page may cost the collection's leader.
const PAGE: Budget = Budget { keys_max: 10_000, bytes_max: 1 << 20 };

/// Where a dump is.
pub(super) struct Dump {
    etcd: Etcd,
    next: Option<Range>,
}

impl Dump {
    /// Of a revision; 0 is the present, whatever changes while it is read.
    pub(super) fn new(etcd: Etcd, revision: u64) -> Dump {
        Dump { etcd, next: Some(Range { revision, ..Range::of(Span::all()) }) }
    }

    /// The next keys and the collection's revision; none after the last.
    pub(super) async fn next(&mut self) -> Result<Option<(Vec<Item>, u64)>, Status> {
        let Some(mut range) = self.next.take() else { return Ok(None) };
        let looked = self.etcd.look_serializable(&Query::Page(range.clone(), PAGE)).await?;
        let View::Page(page) = looked.view else { return Err(trouble(Trouble::Unexpected)) };
        if let Some(from) = page.next {
            range.span.from = from;
            range.revision = if range.revision == 0 { page.revision } else { range.revision };
            self.next = Some(range);
        }
        Ok(Some((page.items, page.revision)))
    }
}

impl Etcd {
    async fn look_serializable(&self, query: &Query) -> Result<Looked, Status> {
        self.read_serializable(|c| async move { c.look(&self.collection, query.clone()).await }).await
    }

    /// The collection's revision, and a sum over all keys of the one that is asked for, which is the same at all nodes.
    pub(super) async fn sum(&self, revision: u64) -> Result<(u64, u32), Status> {
        let (mut dump, mut sum, mut now) = (Dump::new(self.clone(), revision), Sha256::new(), 0);
        while let Some((items, revision)) = dump.next().await? {
            now = revision.max(now);
            for item in items {
                let value = item.value.as_ref().map_or(&[][..], |v| v.as_bytes());
                for part in [item.key.as_bytes(), value] {
                    sum.update(part.len().to_be_bytes());
                    sum.update(part);
                }
                sum.update(item.changed.to_be_bytes());
            }
        }
        let [a, b, c, d, ..] = <[u8; 32]>::from(sum.finalize());
        // Clients take 0 for none.
        Ok((now, u32::from_be_bytes([a, b, c, d]).max(1)))
    }

    /// The first revision that is known, if any was forgotten.
    pub(super) async fn compacted(&self) -> Result<Option<u64>, Status> {
        let range =
            Range { revision: 1, shows: Shows::Count, ..Range::of(Span::one(store::Key::new(b"\0"))) };
        let range = &range;
        self.read_serializable(|c| async move {
            match c.range(&self.collection, range).await {
                Ok(_) => Ok(None),
                Err(Trouble::Fault(Fault::Compacted(first))) => Ok(Some(first)),
                Err(e) => Err(e),
            }
        })
        .await
    }
}
