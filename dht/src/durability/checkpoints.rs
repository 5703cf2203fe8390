//! Bounds the WAL by writing the replica with the oldest checkpoint again, a few chunks per batch.
//!
//! The WAL before the oldest checkpoint can be deleted.
//!
//! `WalWriter::poll` calls `rewrite_oldest` for each batch. A checkpoint is produced like the snapshot for a
//! new member, while the replica keeps changing, so it needs no frozen copy and pauses nothing.
//! `ctx.journal.rewrite` is the stream of the unfinished checkpoint.
//!
//! Rewriting starts when the WAL exceeds 1.5 times the live data, plus `wal_slack_bytes`. A batch then gets a
//! fixed amount of checkpoint data, and two more bytes for each byte of log. So the log grows by at most half
//! the live data while all replicas are written once. For example, with 100 MB of live data, rewriting starts
//! at 150 MB, and adds 100 MB of checkpoints and at most 50 MB of log. So even if nothing is freed before it
//! ends, the WAL stays below 3 times the live data, plus the slack.
//!
//! A replica is also written again when its logged commands were expensive, so that a restart need not repeat
//! them, and when its checkpoint is in or before a damaged part of the WAL.

use crate::context::Context;
use crate::context::journal::{Journal, Stream, StreamKind, snapshot_id};
use crate::replication::Replicas;
use ring::PartitionId;

/// What a chunk and its checkpoint cost apart from the data.
const CHUNK_OVERHEAD_BYTES: usize = 256;
/// The least that a batch spends on checkpoints. With less, they would be mostly the padding to whole
/// sectors.
const BUDGET_BYTES_MIN: usize = 1024;

/// Adds chunks of checkpoints to the next batch, which has `written_bytes` of other data, if any checkpoint
/// is due.
///
/// `last_change` is the number of the last batch that had more than such checkpoints. `intact_from` is the
/// number of the first batch after all damaged parts of the WAL.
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
                // The snapshot has ended early, for example because a large collection was replaced. A later
                // batch starts over.
                journal.rewrite = None;
                return;
            };
            bytes += chunk.wire_bytes();
            let is_last = chunk.is_last();
            journal.write_chunk(stream, chunk);
            if is_last {
                // This record adds the Paxos state and completes the checkpoint. The replica's messages that
                // need a sync wait for the batch `written_in`.
                journal.write_checkpoint(
                    stream,
                    &mut replica.log,
                    replica.records.ttl_ages(ctx.running_time),
                );
                replica.written_in = journal.head.batch;
            }
        } else if let Some(log) = replicas.damaged.get_mut(&stream.partition) {
            // A replica whose data was lost to damage keeps only its Paxos state. Its checkpoint has no
            // chunks, hence the stream id 0.
            journal.write_checkpoint(Stream { id: 0, ..stream }, log, None);
        }
        budget = budget.saturating_sub(bytes);
    }
}

/// The further budget that the unfinished checkpoint needs if its replica keeps a history of changes for
/// watches. The events of that history can be far larger than their log entries, and the checkpoint must gain
/// on them in order to end. So each new event counts three times: for itself, for its key's new value, and
/// for progress with the older data.
fn budget_for_events(ctx: &Context, replicas: &mut Replicas) -> usize {
    let Some(stream) = ctx.journal.as_ref().and_then(|journal| journal.rewrite) else { return 0 };
    let Some(replica) = replicas.get_mut(stream.partition) else { return 0 };
    let bytes = replica.records.take_new_event_bytes(snapshot_id(stream));
    // The cap keeps the batch bounded, because a replica that catches up can apply any number of entries at
    // once.
    bytes.saturating_mul(3).min(ctx.config.wal_batch_bytes_max.saturating_mul(2))
}

/// The unfinished checkpoint, or a new one if the WAL is damaged, too long or too slow to replay.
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
    // The WAL is needed from the start of the oldest checkpoint to `head`, where the next batch begins.
    let (oldest_start, oldest) = journal.oldest_pin()?;
    // The slack allows for the base before that checkpoint, unless a backlog has delayed the next base.
    let is_too_long = journal.head.position.saturating_sub(oldest_start.position) > length_max
        || journal.bytes_since_old_base(oldest_start) > ring::to_u64(ctx.config.wal_slack_bytes);
    // If even the oldest checkpoint is newer than the last change, the WAL has only current checkpoints, and
    // cannot shrink.
    let can_shrink = oldest_start.batch <= last_change;
    let is_damaged = oldest_start.batch < intact_from;
    let partition = if (is_too_long && can_shrink) || is_damaged {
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

/// The replica whose log since its checkpoint takes the most work to replay, if all together take too much.
/// Work is CPU time expressed in bytes. Only the work beyond a replica's size counts, because a checkpoint
/// costs that size.
fn slowest_to_replay(ctx: &Context, journal: &Journal, replicas: &Replicas) -> Option<PartitionId> {
    // A quick exit, because this runs in every iteration of the event loop. Most of those add no record to
    // the batch.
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
