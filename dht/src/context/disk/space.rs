//! Decides whether the snapshot chunks and log entries that other nodes send still fit on this node's disk.
//!
//! All replicas of a node share one write-ahead log (WAL), which is synced in batches. A batch that finds no
//! space stops the votes of all replicas. A node therefore turns away data that does not fit, and only the
//! partitions of that data wait for space.
//!
//! When the free space is used up (*exhausted*), the WAL still has one preallocated segment file, which
//! elections and deletes need. Snapshots and entries may each take a small *allowance* of it. To *charge*
//! bytes is to count them against an allowance.
//!
//! Invariants:
//! 1. Entries that add no data, such as those of elections and deletes, are never turned away.
//! 2. Neither are undecided entries for which the quorum needs this node.

use crate::context::Context;
use messages::storage::WalSpace;
use paxos::{Entry, Index, PaxosBody, Replica};
use ring::PartitionId;
use std::collections::BTreeMap;
use store::{Command, SnapshotChunk};

/// Each allowance is the setting `wal_slack_bytes` divided by this, which is at most a quarter of a segment.
const ALLOWANCE_DIVISOR: usize = 16;
/// What a received chunk adds to the WAL apart from its data: its record, a checkpoint and padding.
const CHUNK_OVERHEAD_BYTES: usize = 512;

/// The space that is left for a node's WAL.
#[derive(Debug, Default)]
pub(super) struct SpaceBudget {
    space: WalSpace,
    /// What snapshots and entries have taken of the preallocated segment since the space was exhausted.
    snapshot_bytes: usize,
    entry_bytes: usize,
    /// For each snapshot that did not fit, the size of the chunk that was refused.
    refused_chunks: BTreeMap<PartitionId, usize>,
    refused_entries: BTreeMap<PartitionId, RefusedEntries>,
}

/// The latest entries for a replica that did not fit.
#[derive(Debug)]
struct RefusedEntries {
    /// The replica's last index at that time.
    after: Index,
    bytes: usize,
}

impl SpaceBudget {
    pub(super) fn set(&mut self, space: WalSpace) {
        // While there is free space, the charged bytes went there and not into the preallocated segment, so
        // the counts restart.
        if !self.space.is_exhausted {
            self.snapshot_bytes = 0;
            self.entry_bytes = 0;
        }
        self.space = space;
    }

    pub(super) fn is_exhausted(&self) -> bool {
        self.space.is_exhausted
    }
}

/// Whether `bytes` fit into the free space, or else into an allowance of which `taken_bytes` are used.
fn fits(ctx: &Context, bytes: usize, taken_bytes: usize) -> bool {
    // A node without a WAL, or without a known limit on it, refuses nothing.
    let (Some(journal), Some(position_max)) = (&ctx.journal, ctx.disk.budget.space.position_max) else {
        return true;
    };
    // `head.position` is where the synced WAL ends. The batch being synced and the one being collected come
    // on top of it.
    let unsynced_bytes = ctx.disk.in_flight_bytes + journal.batch_bytes + bytes;
    ring::to_u64(unsynced_bytes) <= position_max.saturating_sub(journal.head.position)
        || taken_bytes + bytes <= ctx.config.wal_slack_bytes / ALLOWANCE_DIVISOR
}

/// Whether it is worth asking for the snapshot of a replica that now has `replica_bytes`.
pub(crate) fn may_fit_snapshot(ctx: &Context, id: PartitionId, replica_bytes: usize) -> bool {
    let budget = &ctx.disk.budget;
    let refused_bytes = budget.refused_chunks.get(&id).copied().unwrap_or(0);
    // With free space, it is enough that the last refused chunk fits now. Without it, the whole replica has
    // to fit.
    let needed_bytes = if budget.is_exhausted() { refused_bytes.max(replica_bytes) } else { refused_bytes };
    fits(ctx, needed_bytes, budget.snapshot_bytes)
}

/// Charges a snapshot's chunk, and returns whether it fits. Only a node that is already a member of the
/// partition may use the preallocated space for it.
pub(crate) fn admit_chunk(
    ctx: &mut Context,
    id: PartitionId,
    is_member: bool,
    chunk: &SnapshotChunk,
) -> bool {
    let bytes = chunk.wire_bytes() + CHUNK_OVERHEAD_BYTES;
    let fits =
        fits(ctx, bytes, ctx.disk.budget.snapshot_bytes) && (is_member || !ctx.disk.budget.is_exhausted());
    let budget = &mut ctx.disk.budget;
    if fits {
        budget.refused_chunks.remove(&id);
        budget.snapshot_bytes = budget.snapshot_bytes.saturating_add(bytes);
    } else {
        budget.refused_chunks.insert(id, bytes);
    }
    fits
}

/// The size of an entry that adds data, and 0 for any other (invariant 1).
fn added_bytes(entry: &Entry<Command>) -> usize {
    let adds_data = |command: &Command| {
        matches!(command, Command::Execute { action, .. } if !action.is_allowed_when_full())
            || matches!(command, Command::Joint(part) if part.adds_data())
    };
    if entry.commands().any(adds_data) { entry.wire_bytes() } else { 0 }
}

/// The bytes in a message that this node may turn away without blocking the partition: entries that were
/// decided without it, and large proposals while the other members with space are a quorum.
fn optional_bytes(ctx: &Context, log: &Replica<Command>, body: &PaxosBody<Command>) -> usize {
    // This node is spare if the other members with space are a quorum without it (invariant 2).
    let is_spare = || log.has_quorum(&ctx.process, |id| id != ctx.me.id && ctx.member(id).takes_replicas());
    let optional = |index: Index, chosen: Index, entry: &Entry<Command>| {
        // Only entries beyond the end of this replica's log count as new data.
        let bytes = if index > log.last() { added_bytes(entry) } else { 0 };
        let is_decided = index <= chosen;
        if is_decided || (ctx.config.is_large(bytes) && is_spare()) { bytes } else { 0 }
    };
    if let PaxosBody::Accept { after, entries, chosen, .. } | PaxosBody::Decided { after, entries, chosen } =
        body
    {
        entries.iter().zip(1..).map(|(entry, n)| optional(after.saturating_add(n), *chosen, entry)).sum()
    } else if let PaxosBody::Promise { after, entries, chosen, .. }
    | PaxosBody::PartialPromise { after, entries, chosen, .. } = body
    {
        entries.iter().zip(1..).map(|((_, entry), n)| optional(after.saturating_add(n), *chosen, entry)).sum()
    } else {
        0
    }
}

/// Charges the optional entries of a message, and returns whether they fit.
pub(crate) fn admit_entries(
    ctx: &mut Context,
    id: PartitionId,
    log: &Replica<Command>,
    body: &PaxosBody<Command>,
) -> bool {
    let bytes = optional_bytes(ctx, log, body);
    let fits = bytes == 0 || fits(ctx, bytes, ctx.disk.budget.entry_bytes);
    if fits {
        ctx.disk.budget.entry_bytes = ctx.disk.budget.entry_bytes.saturating_add(bytes);
    } else {
        ctx.disk.budget.refused_entries.insert(id, RefusedEntries { after: log.last(), bytes });
    }
    fits
}

/// Whether a replica has no space for its next entries. Its leader's messages are then turned away, so the
/// leader seems silent. The replica must not start an election for that reason, and could not lead either.
pub(crate) fn is_starved(ctx: &Context, id: PartitionId, log: &Replica<Command>) -> bool {
    let Some(refused) = ctx.disk.budget.refused_entries.get(&id) else { return false };
    // A refusal no longer counts once the log has moved on.
    refused.after == log.last() && !fits(ctx, refused.bytes, ctx.disk.budget.entry_bytes)
}
