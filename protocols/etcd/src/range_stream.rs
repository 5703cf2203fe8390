//! `KV.RangeStream`: the response to a range in chunks, one for each page that has keys.
//!
//! Invariants:
//! 1. All chunks are read at one revision, and merging them gives the response of `Range`.
//! 2. Only the last chunk has the header, the count and `more`.
//! 3. A page is read only when its chunk can be queued, so a slow client's stream keeps one at most.

use super::dump::Dump;
use super::errors::over_budget;
use super::{Etcd, request, responses};
use proto::etcd::etcdserverpb::{RangeRequest, RangeResponse, RangeStreamResponse};
use runtime::budget::Class;
use runtime::task;
use store::collection::{CollectionItem, Projection, RangeOrder};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

pub(super) type ChunkStream = ReceiverStream<Result<RangeStreamResponse, Status>>;

/// A range whose first chunks may have been sent.
struct Chunks {
    etcd: Etcd,
    pages: Dump,
    is_count_only: bool,
    /// The collection's revision when the first page was read.
    revision: Option<u64>,
    /// The keys in the pages so far, including those beyond the limit.
    counted: u64,
    returned: u64,
}

impl Chunks {
    async fn next(&mut self) -> Result<RangeStreamResponse, Status> {
        let (mut kvs, mut grant) = (Vec::new(), self.etcd.api.account().grant(Class::Responses));
        // The chunk whose keys reach the limit is held back until the remaining keys are counted. It is then
        // the last one, and clients expect keys in a response with `more`.
        while (kvs.is_empty() || self.pages.only_counts())
            && let Some(page) = self.pages.next().await?
        {
            self.revision.get_or_insert(page.revision);
            self.counted += page.count;
            if !page.items.is_empty() {
                grant.resize(page.items.iter().map(CollectionItem::wire_bytes).sum()).map_err(over_budget)?;
                kvs = page.items.iter().map(responses::key_value).collect();
            }
        }
        self.returned += ring::to_u64(kvs.len());
        if let Some(first) = kvs.first_mut() {
            // The memory is held until the chunk is encoded.
            first.key = grant.attach_to(core::mem::take(&mut first.key));
        }
        let mut chunk = RangeResponse { kvs, ..RangeResponse::default() };
        if self.pages.is_over() {
            chunk.header = self.etcd.header(self.revision.unwrap_or_default()).await?;
            chunk.count = responses::to_i64(self.counted);
            chunk.more = !self.is_count_only && self.counted > self.returned;
        }
        Ok(RangeStreamResponse { range_response: Some(chunk) })
    }
}

impl Etcd {
    /// Reads the first chunk before it returns, so that an error there fails the call itself. A task reads
    /// the rest. In a filter on revisions, `(0, 0)` means no bounds.
    pub(super) async fn stream_range(&self, r: &RangeRequest) -> Result<ChunkStream, Status> {
        let range = request::range(r)?;
        if range.order != RangeOrder::default() {
            return Err(Status::unimplemented("RangeStream does not support custom sort orders"));
        } else if range.create_revision != (0, 0) || range.mod_revision != (0, 0) {
            return Err(Status::unimplemented("RangeStream does not support revision filters"));
        }
        let mut chunks = Chunks {
            etcd: self.clone(),
            is_count_only: range.projection == Projection::Count,
            pages: Dump::of_range(self.clone(), range, request::staleness(r)),
            revision: None,
            counted: 0,
            returned: 0,
        };
        let (sender, stream) = mpsc::channel(1);
        sender.try_send(Ok(chunks.next().await?)).expect("the channel is new");
        if let Some(revision) = chunks.revision
            && !r.serializable
        {
            // A linearizable read shows that this node can reach the key space's leader.
            self.leadership.heard(revision);
        }
        if !chunks.pages.is_over() {
            task::spawn(async move {
                while !chunks.pages.is_over()
                    && let Ok(slot) = sender.reserve().await
                {
                    let chunk = chunks.next().await;
                    let has_failed = chunk.is_err();
                    slot.send(chunk);
                    if has_failed {
                        return;
                    }
                }
            });
        }
        Ok(ReceiverStream::new(stream))
    }
}
