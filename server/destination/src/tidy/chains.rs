//! Deletes the deltas of old chains, and those whose base is gone. A chain is named by the sequence number of
//! its base.
//!
//! The retention keeps the deltas of the last day, its *window*. It also keeps some older chains with a
//! *loss*, in which the ring shrank by more than a quarter, because that may have been a mistake. A *mark* is
//! an empty file that records such a loss, so that later runs need not list the chain again.
//!
//! Invariants:
//! 1. The deltas of a chain are deleted with the newest first, so an interruption leaves a shorter chain that
//!    is whole.
//! 2. Before the first of them is deleted, the ring's sizes in their names are searched for a loss of data
//!    (see `retention`).

use super::{is_own, try_each};
use crate::deltas::{self, ListedChain};
use crate::name::{BackupName, DeltaName, LossMark};
use crate::retention;
use crate::storage::receipt;
use crate::transfer::Transfer;
use core::cell::Cell;
use errors::Diagnostic;
use ring::RingId;

/// One run of `thin_out` turns to no further chain once it has deleted this many deltas, which is twice what
/// a chain can have.
const DELETIONS_MAX: usize = 20_000;

/// Deletes the chains from that of the delta `oldest` up to the window, except those that the retention
/// keeps. `all` are the published full backups with their sizes. The losses that it finds and keeps are added
/// to `marks`.
pub(super) fn thin_out(
    transfer: Transfer<'_>,
    oldest: DeltaName,
    all: &[(BackupName, u64)],
    marks: &mut Vec<LossMark>,
) -> Result<(), Diagnostic> {
    let (storage, ring, mut plan) = (transfer.storage, oldest.ring, retention::plan(all, marks));
    let (window_start, deletions) = (plan.window_start, Cell::new(0));
    let (mut next, mut listed) = (Some(oldest), Ok(()));
    // Yields the sequence number of each chain, with the first delta of the next. If a listing fails, it ends
    // and leaves the error in `listed`.
    let chains = core::iter::from_fn(|| {
        let sequence = next?.sequence;
        if sequence >= window_start || deletions.get() >= DELETIONS_MAX {
            return None;
        }
        match deltas::first(storage, ring, sequence + 1..u64::MAX) {
            Ok(successor) => next = successor,
            Err(error) => {
                listed = Err(error);
                return None;
            }
        }
        Some((sequence, next))
    });
    let deleted = try_each(chains, |(sequence, successor)| {
        transfer.supervision.step()?;
        if plan.losses.contains(&sequence) || is_spared(transfer, all, ring, sequence)? {
            return Ok(());
        }
        let chain = deltas::of_chain(storage, ring, sequence)?;
        // A chain goes on past full backups that are no bases, and may so reach into the window. A delta's
        // `attempt` is the sequence number of the latest full backup that was attempted before it.
        if chain.published.last().is_some_and(|last| last.name.attempt >= window_start) {
            return Ok(());
        }
        // The loss may lie between the last delta and the first of the next chain.
        let sizes =
            chain.published.iter().map(|delta| delta.name).chain(successor).map(|name| name.ring_size);
        if let Some(lost) = retention::largest_loss(sizes)
            && let Err(index) = marks.binary_search_by_key(&sequence, |mark| mark.sequence)
        {
            // The chain stays only if the retention ranks its loss among those that it keeps.
            marks.insert(index, LossMark { sequence, lost });
            plan = retention::plan(all, marks);
            if plan.losses.contains(&sequence) {
                return storage.touch(&marks[index].name(ring));
            }
            marks.remove(index);
        }
        delete(transfer, &chain)?;
        deletions.set(deletions.get() + chain.files.len());
        Ok(())
    });
    deleted.and(listed)
}

/// Whether the chain's base cannot be decrypted, or does not hold the ring of its name. Such a base is never
/// deleted, and its deltas stay with it.
fn is_spared(
    transfer: Transfer<'_>,
    all: &[(BackupName, u64)],
    ring: RingId,
    sequence: u64,
) -> Result<bool, Diagnostic> {
    for (base, _) in all.iter().filter(|(base, _)| (base.ring, base.sequence) == (ring, sequence)) {
        if !is_own(transfer, *base)? {
            return Ok(true);
        }
    }
    Ok(false)
}

fn delete(transfer: Transfer<'_>, chain: &ListedChain) -> Result<(), Diagnostic> {
    for (name, files) in chain.files.iter().rev() {
        let (storage, name) = (transfer.storage, name.to_string());
        transfer.supervision.step()?;
        // A receipt without its delta would be reported as a missing link.
        if files.has_receipt {
            storage.delete(&receipt(&name))?;
        }
        if files.bytes.is_some() {
            storage.delete(&name)?;
        }
        // `NAME.partial` shows that an upload was begun, which may have left parts behind.
        if files.has_marker {
            storage.discard(&name)?;
        }
    }
    Ok(())
}
