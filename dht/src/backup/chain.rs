//! Incremental backups: opens the stream of the next backup in a chain, and *probes* whether there is
//! anything new to back up.
//!
//! The client gets a position with each chain link, which says where each partition's log stood at the cut,
//! in one *mark* per partition. It passes the position back as `since` for the next one.
//!
//! One position *leads to* another if the ring got there by its logs alone. A restore, the forced recovery of
//! a lost quorum, and the *repair* of a replica that differed from the others change data without new
//! versions, so a delta would miss that.
//!
//! For example, the base has the marks 10 and 20 for two partitions, and a client then writes in the second.
//! The delta skips the first partition, and reads from the second what has changed after entry 20.
//!
//! Invariant: a delta begins, and a probe answers "unchanged", only if the earlier position leads to the
//! present one.
//!
//! Source: `docs/design/cuts.md`, "Deltas".

use super::sources::{ChangeSources, EntrySources, Sources};
use super::stream::Streams;
use super::{Holders, Next, Phase, Results, backup_answer, on_all_leaders};
use crate::context::Context;
use crate::gateway::Gateway;
use crate::replication::Replicas;
use messages::api::backup::{BackupError, BackupReply, CutPosition};
use messages::backup::{BackupOp, BackupOpResult};
use messages::chain::{ChainCut, ChainPosition, DeltaSource};
use ring::{NodeRef, PartitionId};
use std::collections::{BTreeMap, BTreeSet};
use store::chain::PartitionProgress;

/// Decodes a position of this ring.
pub(super) fn decode(ctx: &Context, position: &CutPosition) -> Result<ChainPosition, BackupError> {
    let is_own = |decoded: &ChainPosition| {
        Some(decoded.ring) == ctx.ring && decoded.marks.len() == ctx.partitions.all().len()
    };
    ChainPosition::decode(&position.0).filter(is_own).ok_or(BackupError::PositionInvalid)
}

/// Builds the present position from the partitions' reports. `repairs` has, for each leader, the id of the
/// latest repair that it has heard of. Fails if `since` is given and does not lead to the present position,
/// for example because it lacks one of those ids.
fn next_position(
    ctx: &Context,
    since: Option<&ChainPosition>,
    partitions: &BTreeMap<PartitionId, PartitionProgress>,
    repairs: BTreeSet<u64>,
) -> Result<ChainPosition, BackupError> {
    let ring = ctx.ring.ok_or(BackupError::Lost)?;
    // A position has a mark for every partition.
    if !partitions.keys().copied().eq(ctx.partitions.all()) {
        return Err(BackupError::Lost);
    }
    // A partition is closed to clients while backups are being loaded into it, in a restore or on a standby.
    if partitions.values().any(|progress| progress.restore.is_closed()) {
        return Err(BackupError::Restoring);
    }
    let position = ChainPosition::of(ring, &Vec::from_iter(partitions.values().copied()), repairs);
    match since {
        None => Ok(position),
        // The new position keeps the ids of `since`, because the present reports may have fewer: a leader
        // forgets its id in a restart. If a later leader reported that old id again, it would look like a new
        // repair and break the chain.
        Some(since) if since.leads_to(&position) => {
            Ok(ChainPosition { repairs: since.repairs.clone(), ..position })
        }
        Some(_) => Err(BackupError::PositionInvalid),
    }
}

/// The nodes that have pinned any partition, each with one of those partitions, to which a message for that
/// node is addressed.
fn holders(cut: &ChainCut) -> Holders {
    let with_first_partition = cut.nodes.iter().filter_map(|(node, pins)| {
        let (partition, _) = pins.partitions.first()?;
        Some((*node, *partition))
    });
    Holders(with_first_partition.collect())
}

/// Releases the pins of a cut for which no stream was opened.
pub(super) fn release(ctx: &mut Context, gateway: &mut Gateway, cut: &ChainCut) {
    holders(cut).notify(ctx, gateway, &BackupOp::Release(cut.pin.backup));
}

/// Opens the stream from which the client reads a base, or a delta since a position. Its *sources* are the
/// partitions that have something to read, each with the node that holds its pin.
pub(super) fn open(
    ctx: &Context,
    streams: &mut Streams,
    since: Option<&ChainPosition>,
    cut: &ChainCut,
) -> Result<BackupReply, BackupError> {
    let mut pins: BTreeMap<PartitionId, (NodeRef, PartitionProgress)> = BTreeMap::new();
    for (node, report) in &cut.nodes {
        pins.extend(report.partitions.iter().map(|(id, progress)| (*id, (*node, *progress))));
    }
    let partitions: BTreeMap<_, _> = pins.iter().map(|(id, (_, progress))| (*id, *progress)).collect();
    // The cut has a report from each node that took part. Those that have pinned a partition are the leaders.
    let leaders = cut.nodes.iter().filter(|(_, report)| !report.partitions.is_empty());
    let repairs = leaders.filter_map(|(_, report)| report.repair).collect();
    let position = next_position(ctx, since, &partitions, repairs)?;
    let sources = if let Some(since) = since {
        let mut sources = ChangeSources::default();
        for ((partition, (node, progress)), since) in pins.into_iter().zip(&since.marks) {
            if progress.has_changed_since(since) {
                sources.add(node, DeltaSource { partition, index: progress.mark.index, since: *since });
            }
        }
        Sources::Changes(sources)
    } else {
        let mut sources = EntrySources::default();
        for (partition, (node, progress)) in pins {
            // A partition without entries can still have a committed write that is stored only in a
            // transaction's lock.
            if progress.entries > 0 || progress.mark.has_write_locks() {
                sources.add(partition, node, progress.mark.index, Vec::new());
            }
        }
        Sources::Entries(sources)
    };
    streams.insert(ctx, cut.pin, holders(cut), sources);
    Ok(BackupReply::ChainLinkBegun {
        backup: cut.pin.backup,
        version_max: position.marks.iter().map(|mark| mark.version).max().unwrap_or(0),
        entries_estimate: partitions.values().map(|progress| progress.entries).fold(0, u64::saturating_add),
        position: CutPosition(position.encode()),
        partitions: ctx.partitions.count(),
        founding_replicas: ctx.partitions.space().factor(),
    })
}

/// Begins a probe: asks every leader where its partition stands, unless a replica on this node already shows
/// a change.
pub(super) fn probe(ctx: &Context, replicas: &Replicas, since: ChainPosition) -> Next {
    let has_changed = replicas.iter().any(|replica| {
        // `changed` is the index after which no entry has changed clients' data. A follower's word is enough
        // for "changed", since a wrong answer only costs a delta. The invariant restricts just "unchanged".
        let changed = replica.records.progress(replica.log.chosen()).changed;
        since.marks.get(replica.id.index()).is_some_and(|mark| changed > mark.index)
    });
    if has_changed {
        return Next::Reply(Ok(BackupReply::Probed { has_changed }));
    }
    Next::Run(Phase::Probe(since), on_all_leaders(ctx, &BackupOp::Progress))
}

/// Answers a probe from the leaders' reports.
pub(super) fn end_probe(
    ctx: &Context,
    since: &ChainPosition,
    results: Results,
) -> Result<BackupReply, BackupError> {
    let (mut partitions, mut repairs) = (BTreeMap::new(), BTreeSet::new());
    for (partition, result) in results {
        let BackupOpResult::Progress { progress, repair } = backup_answer(result)? else {
            return Err(BackupError::Lost);
        };
        partitions.insert(partition, progress);
        repairs.extend(repair);
    }
    // Only the check that `since` leads to the present position is needed.
    next_position(ctx, Some(since), &partitions, repairs)?;
    let has_changed = partitions.values().zip(&since.marks).any(|(now, since)| now.has_changed_since(since));
    Ok(BackupReply::Probed { has_changed })
}
