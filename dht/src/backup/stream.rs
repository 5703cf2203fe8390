//! Streams a backup to a client through this node: each of the client's requests reads a few pages from the
//! partitions.
//!
//! In this file, a backup's *holders* are the nodes that have its pins. They drop the pins unless those are
//! kept alive. A stream's *sources* track which page of which partition comes next.
//!
//! The parent module calls `open` once the cut is pinned. For each request it calls `read`, runs the page
//! reads that this returns, and passes their results to `on_pages`, which builds the reply. A page is *late*
//! if its read has missed its deadline or met a busy node.
//!
//! Invariant: a backup reads a late page again, and fails if it cannot read one, so a reply marked as the
//! last one follows only a complete sequence.

use super::sources::{EntrySources, Sources};
use super::{Holders, Next, Phase, Results, backup_answer};
use crate::context::Context;
use crate::gateway::Gateway;
use core::time::Duration;
use messages::api::Failure;
use messages::api::backup::{BackupError, BackupReply};
use messages::backup::{BackupOp, BackupOpResult};
use messages::partition_set::PartitionSet;
use ring::{NodeRef, PartitionId, Time};
use std::collections::{BTreeMap, BTreeSet};
use store::backup::{PinId, PinSummary};
use store::{Key, TxId};

/// The most pages that one request reads.
const PAGES_PER_REQUEST: usize = 8;
/// A backup fails at this many requests in a row with a late page.
const LATE_REQUESTS_MAX: u32 = 5;
/// A backup is forgotten after this long without a request.
const IDLE_TIMEOUT: Duration = Duration::from_mins(1);
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(5);

/// The partitions of a cut.
pub(super) struct Pinned {
    /// The pin of each partition, with the node that has it.
    pub(super) pins: BTreeMap<PartitionId, (NodeRef, PinSummary)>,
    /// The partitions that a partial backup leaves out, because they are unavailable or were to be skipped.
    pub(super) missing: PartitionSet,
}

#[derive(Debug)]
struct Stream {
    id: PinId,
    holders: Holders,
    sources: Sources,
    /// How many pages the next request reads. It grows by one with each request, and drops at a large or a
    /// late page.
    pages: usize,
    /// How many of the latest requests in a row had a late page.
    late_requests: u32,
    /// Whether a request is in progress. A stream serves one at a time.
    is_reading: bool,
    read_at: Time,
    kept_alive_at: Time,
}

/// The backups that are being read through this node.
#[derive(Debug, Default)]
pub(super) struct Streams(BTreeMap<u64, Stream>);

impl Streams {
    /// Opens the stream of a backup of the whole ring, or of only `collection`, and returns the reply that
    /// announces it.
    pub(super) fn open(
        &mut self,
        ctx: &Context,
        id: PinId,
        collection: Option<Key>,
        Pinned { pins, missing }: Pinned,
        holders: Holders,
    ) -> BackupReply {
        // A transaction's new values are stored in its locks, and count only if the cut has its commit
        // decision. If that decision belongs in a partition that is left out, the outcome is unknown, and the
        // reply counts the transaction as undecided.
        let lock_holders = pins.values().flat_map(|(_, pin)| &pin.locked_by);
        let undecided: BTreeSet<&TxId> = lock_holders.filter(|tx| missing.contains(tx.partition)).collect();
        let undecided_transactions = ring::to_u64(undecided.len());
        let committed: BTreeSet<TxId> = pins
            .iter()
            .flat_map(|(&partition, (_, pin))| {
                pin.commits.iter().map(move |&(session, seq)| TxId { partition, session, seq })
            })
            .collect();
        let mut sources = EntrySources::of(collection);
        let mut version_max = 0;
        let mut entries_estimate = 0_u64;
        for (partition, (node, mut pin)) in pins {
            version_max = version_max.max(pin.version_max);
            entries_estimate = entries_estimate.saturating_add(pin.entries);
            // The holder adds the values in these transactions' locks to its pages, so a partition without
            // entries may have data.
            pin.locked_by.retain(|tx| committed.contains(tx));
            if pin.entries > 0 || !pin.locked_by.is_empty() {
                sources.add(partition, node, pin.index, pin.locked_by);
            }
        }
        self.insert(ctx, id, holders, Sources::Entries(sources));
        BackupReply::Begun {
            backup: id.backup,
            version_max,
            entries_estimate,
            missing,
            undecided_transactions,
        }
    }

    pub(super) fn insert(&mut self, ctx: &Context, id: PinId, holders: Holders, sources: Sources) {
        let stream = Stream {
            id,
            holders,
            sources,
            pages: 1,
            late_requests: 0,
            is_reading: false,
            read_at: ctx.now,
            kept_alive_at: ctx.now,
        };
        self.0.insert(id.backup, stream);
    }

    pub(super) fn contains(&self, backup: u64) -> bool {
        self.0.contains_key(&backup)
    }

    /// Begins a client's request: returns the page reads to run, or an error to reply with.
    pub(super) fn read(&mut self, ctx: &mut Context, gateway: &mut Gateway, backup: u64) -> Next {
        let Some(stream) = self.0.get_mut(&backup) else { return Next::Reply(Err(BackupError::Lost)) };
        if stream.is_reading {
            return Next::Reply(Err(BackupError::Failed(Failure::Busy)));
        }
        stream.is_reading = true;
        stream.read_at = ctx.now;
        if ctx.now.since(stream.kept_alive_at) >= KEEP_ALIVE_INTERVAL {
            stream.kept_alive_at = ctx.now;
            stream.holders.notify(ctx, gateway, &BackupOp::KeepAlive(backup));
        }
        Next::Run(Phase::Pages(backup), stream.sources.next_pages(stream.id, stream.pages))
    }

    /// Builds the reply from the results of those reads. The stream ends after its last page, or if a page is
    /// lost.
    pub(super) fn on_pages(
        &mut self,
        ctx: &mut Context,
        gateway: &mut Gateway,
        backup: u64,
        results: Results,
    ) -> Result<BackupReply, BackupError> {
        let stream = self.0.get_mut(&backup).ok_or(BackupError::Lost)?;
        stream.is_reading = false;
        stream.pages = (stream.pages + 1).min(PAGES_PER_REQUEST);
        // A request is meant to carry this much. A page is normally at most the size of a snapshot chunk, but
        // holds at least one value, so it can be far larger. The next request then reads fewer pages.
        let request_bytes = ctx.config.snapshot_chunk_bytes_max.saturating_mul(PAGES_PER_REQUEST);
        let mut has_late_page = false;
        for (partition, result) in results {
            let answer = backup_answer(result);
            // Several pages can take longer than their deadline on a slow link, above all while replicas move
            // over it. While the holder is live, the next request reads the page again, and reads no other.
            if matches!(answer, Err(BackupError::Failed(Failure::Unavailable { .. } | Failure::Busy)))
                && stream.sources.node(partition).is_some_and(|node| ctx.member(node.id).is_live())
                // The count does not include this request yet.
                && stream.late_requests + 1 < LATE_REQUESTS_MAX
            {
                has_late_page = true;
                stream.pages = 1;
                continue;
            }
            let page_bytes = answer.as_ref().map_or(0, BackupOpResult::wire_bytes);
            let is_page = answer.is_ok_and(|page| stream.sources.on_page(partition, page).is_some());
            if !is_page {
                self.end(ctx, gateway, backup);
                return Err(BackupError::Lost);
            }
            stream.pages = (request_bytes / page_bytes.max(1)).clamp(1, stream.pages);
        }
        stream.late_requests = if has_late_page { stream.late_requests + 1 } else { 0 };
        let reply = stream.sources.take_reply();
        if stream.sources.is_exhausted() {
            self.end(ctx, gateway, backup);
        }
        Ok(reply)
    }

    pub(super) fn end(&mut self, ctx: &mut Context, gateway: &mut Gateway, backup: u64) {
        if let Some(stream) = self.0.remove(&backup) {
            stream.holders.notify(ctx, gateway, &BackupOp::Release(backup));
        }
    }

    /// Forgets the backups whose client has stopped reading. Their pins expire by themselves.
    pub(super) fn expire(&mut self, ctx: &Context) {
        self.0.retain(|_, stream| ctx.now.since(stream.read_at) < IDLE_TIMEOUT);
    }
}
