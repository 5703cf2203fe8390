//! Bounds the WAL by writing the replica with the oldest checkpoint again, a few chunks per batch.
//!
//! The WAL is the write-ahead log of all replicas, and a *batch* is what one sync adds to it. A *checkpoint* is a snapshot of
//! one replica inside the WAL, written as a *stream* of chunks. The WAL before the oldest checkpoint can be deleted.
//!
//! A checkpoint is the stream that a new replica gets, so it needs no frozen copy and pauses nothing. Rewriting
//! starts when the WAL is half as long again as the live data, plus `wal_slack_bytes`. Each byte of log thereby
//! causes at most two bytes of checkpoints, and the WAL stays below three times the live data plus the slack even if
//! nothing can be freed before all replicas are rewritten.
//!
//! A replica is also written again when its commands were expensive, so that a start need not repeat them, and when it
//! needs a damaged part of the WAL.

use crate::context::Context;
use crate::context::journal::{Journal, Stream, StreamKind, snapshot_id};
use crate::replication::Replicas;
use ring::PartitionId;

/// What a chunk and its checkpoint cost apart from the data.
const CHUNK_OVERHEAD_BYTES: usize = 256;
/// The least that a batch spends on checkpoints. With less, they would be mostly the padding to whole sectors.
const BUDGET_BYTES_MIN: usize = 1024;

/// Adds chunks to the batch, which has `written_bytes` of other data, while the WAL is too long. Checkpoints
/// from after the batch `last_change` stay, since writing them again would free nothing. Those from before
/// the batch `intact_from` are written again at any length.
pub(super) fn rewrite_oldest(
    ctx: &mut Context,
    replicas: &mut Replicas,
    last_change: u64,
    intact_from: u64,
    written_bytes: usize,
) {
    let live_bytes = replicas.bytes();
    let length_max =
        u64::try_from(live_bytes + live_bytes / 2 + ctx.config.wal_slack_bytes).unwrap_or(u64::MAX);
    // Checkpoints must outpace the writes, and should add little to the latency of a small batch.
    let mut budget = BUDGET_BYTES_MIN.max(ctx.config.snapshot_chunk_bytes_max / 2) + 2 * written_bytes;
    budget += budget_for_events(ctx, replicas);
    while budget > 0 {
        let Some(stream) = next_stream(ctx, replicas, last_change, intact_from, length_max) else { return };
        let Some(journal) = &mut ctx.journal else { return };
        let mut bytes = CHUNK_OVERHEAD_BYTES;
        if let Some(replica) = replicas.get_mut(stream.partition) {
            let chunk_bytes = budget.min(ctx.config.snapshot_chunk_bytes_max);
            let Some(chunk) = replica.records.next_chunk(snapshot_id(stream), chunk_bytes) else {
                journal.rewrite = None;
                return;
            };
            bytes += chunk.size_bytes();
            let is_last = chunk.is_last();
            journal.write_chunk(stream, chunk);
            if is_last {
                journal.write_checkpoint(stream, &mut replica.log);
                replica.written_in = journal.head.batch;
            }
        } else if let Some(log) = replicas.damaged.get_mut(&stream.partition) {
            // A damaged replica has its votes but no data, so its checkpoint has no chunks.
            journal.write_checkpoint(Stream { id: 0, ..stream }, log);
        }
        budget = budget.saturating_sub(bytes);
    }
}

/// What the open checkpoint needs to outpace its replica's history, whose events can be far larger than their entries. Each new
/// event adds itself and its key's value to the checkpoint, and as much again goes to the older ones.
fn budget_for_events(ctx: &Context, replicas: &mut Replicas) -> usize {
    let Some(stream) = ctx.journal.as_ref().and_then(|journal| journal.rewrite) else { return 0 };
    let Some(replica) = replicas.get_mut(stream.partition) else { return 0 };
    let bytes = replica.records.take_new_event_bytes(snapshot_id(stream));
    // A replica that catches up can apply any number of entries at once.
    bytes.saturating_mul(3).min(ctx.config.wal_batch_bytes_max.saturating_mul(2))
}

/// The open stream, or a new one if the WAL is damaged, too long or too slow to replay.
fn next_stream(
    ctx: &mut Context,
    replicas: &mut Replicas,
    last_change: u64,
    intact_from: u64,
    length_max: u64,
) -> Option<Stream> {
    let journal = ctx.journal.as_ref()?;
    if journal.rewrite.is_some() {
        return journal.rewrite;
    }
    let (pin, oldest) = journal.oldest_pin()?;
    let is_too_long =
        journal.head.position.saturating_sub(pin.position) > length_max && pin.batch <= last_change;
    let partition = if is_too_long || pin.batch < intact_from {
        oldest
    } else {
        slowest_to_replay(ctx, journal, replicas)?
    };
    let unique = ctx.next_id();
    let journal = ctx.journal.as_mut()?;
    let stream = journal.open_stream(partition, StreamKind::Local, unique);
    if let Some(replica) = replicas.get_mut(partition) {
        replica.records.begin_bounded_snapshot(snapshot_id(stream), ctx.config.metadata_bytes_max());
    }
    journal.rewrite = Some(stream);
    journal.rewrite
}

/// The replica whose log takes the most work to apply, if all together take too much. Work below a replica's size does
/// not count, because a checkpoint would cost more.
fn slowest_to_replay(ctx: &Context, journal: &Journal, replicas: &Replicas) -> Option<PartitionId> {
    // This runs in every loop iteration, and most of those write nothing.
    if journal.records.is_empty()
        || journal.replay_work.values().sum::<usize>() <= ctx.config.replay_work_bytes_max
    {
        return None;
    }
    let excess = |(id, work): (&PartitionId, &usize)| {
        Some((work.checked_sub(replicas.get(*id)?.records.bytes())?, *id))
    };
    let excesses = journal.replay_work.iter().filter_map(excess);
    let total_bytes: usize = excesses.clone().map(|(work_bytes, _)| work_bytes).sum();
    if total_bytes <= ctx.config.replay_work_bytes_max {
        return None;
    }
    excesses.max().map(|(_, partition)| partition)
}
