//! Deletes what a ring no longer needs in its destination.
//!
//! `retention::plan` says which full backups are *surplus*, and from which sequence number on all chains are
//! kept, which is its *window*. Beside the backups there are empty files: receipts, `NAME.partial` for a
//! backup that was begun, and *loss marks*, which say by how much the ring's data shrank during a chain.
//! `losses` are the chains that keep their deltas for that reason.
//!
//! Invariants:
//! 1. A published backup is deleted only after a newer one was verified, and only if it can be decrypted and
//!    holds this ring.
//! 2. A backup that has deltas is never deleted.

mod chains;

use crate::listing::Listing;
use crate::name::BackupName;
use crate::storage::{is_locked, partial, receipt, unlisted};
use crate::transfer::Transfer;
use crate::{deltas, retention};
use errors::Diagnostic;

/// Deleting goes on after a failure, so that one file cannot keep the others. It stops after so many, because
/// a write-once bucket may refuse thousands.
const FAILURES_MAX: usize = 16;

/// Runs `step` for each item, up to `FAILURES_MAX` failures. Returns the first failure that is not due to a
/// write-once bucket's lock, which ends by itself.
pub(crate) fn try_each<T>(
    items: impl Iterator<Item = T>,
    step: impl FnMut(T) -> Result<(), Diagnostic>,
) -> Result<(), Diagnostic> {
    let failures: Vec<Diagnostic> = items.map(step).filter_map(Result::err).take(FAILURES_MAX).collect();
    failures.into_iter().find(|failure| !is_locked(failure)).map_or(Ok(()), Err)
}

/// Applies the retention to the backups up to `newest`. `is_base` says that this one begins a chain. Deltas
/// go first, then surplus full backups, and last the empty files that nothing needs any more.
pub(crate) fn thin_out(transfer: Transfer<'_>, newest: BackupName, is_base: bool) -> Result<(), Diagnostic> {
    let storage = transfer.storage;
    let listing = Listing::read(storage, Some(newest.ring))?;
    let all: Vec<_> = listing.published().filter(|(name, _)| *name <= newest).collect();
    let mut marks = listing.loss_marks();
    let oldest_delta = deltas::first(storage, newest.ring, 0..u64::MAX)?;
    // A failed step does not stop the later ones. The errors are combined at the end.
    let thinned = oldest_delta.map_or(Ok(()), |oldest| chains::thin_out(transfer, oldest, &all, &mut marks));
    let retention::Plan { surplus, losses, window_start } = retention::plan(&all, &marks);
    let kept = || {
        all.iter().filter(|(name, _)| surplus.binary_search(name).is_err()).map(|(name, _)| name.to_string())
    };
    // A backup of 0.6 gets the receipt that it lacks. A replica of the bucket, which may keep its deleted
    // `NAME.partial`, would not list it otherwise.
    let confirmed =
        try_each(kept().filter(|name| !listing.contains(&receipt(name))), |name| storage.confirm(&name));
    // If the ring saves chains, the bases within the retention's window are skipped. Nearly all have deltas
    // and must stay (invariant 2), and finding that out would take a listing for each of thousands.
    let spared_from =
        oldest_delta.filter(|_| is_base).map_or(u64::MAX, |oldest| oldest.sequence.max(window_start));
    let deleted = try_each(surplus.iter().filter(|name| name.sequence < spared_from), |name| {
        transfer.supervision.step()?;
        let chain = name.sequence..name.sequence.saturating_add(1);
        match deltas::first(storage, name.ring, chain)? {
            None => delete_if_own(transfer, &listing, *name),
            // The search for the oldest delta has missed this one, so the server's listings end early, and no
            // chain would ever be deleted.
            Some(delta) if oldest_delta.is_none() => Err(unlisted(&storage.location(), &delta.to_string())),
            Some(_) => Ok(()),
        }
    });
    // These files are empty, so it is no error if the bucket keeps them.
    let stale = kept().map(|name| partial(&name)).filter(|marker| listing.contains(marker));
    let orphans =
        listing.orphaned_receipts().filter(|name| *name < newest).map(|name| receipt(&name.to_string()));
    let expired =
        marks.iter().filter(|mark| mark.sequence < newest.sequence && !losses.contains(&mark.sequence));
    let expired = expired.map(|mark| mark.name(newest.ring));
    _ = stale.chain(orphans).chain(expired).try_for_each(|name| storage.delete(&name));
    thinned.and(deleted).and(confirmed)
}

/// Whether a backup can be decrypted, and holds the ring of its name.
fn is_own(transfer: Transfer<'_>, backup: BackupName) -> Result<bool, Diagnostic> {
    let header = transfer.header(&backup.to_string())?;
    Ok(header.is_ok_and(|header| header.is_some_and(|header| header.ring == backup.ring.0)))
}

fn delete_if_own(transfer: Transfer<'_>, listing: &Listing, backup: BackupName) -> Result<(), Diagnostic> {
    let name = backup.to_string();
    if !is_own(transfer, backup)? {
        return Ok(());
    }
    let files = [name.clone(), partial(&name), receipt(&name)];
    files.iter().filter(|file| listing.contains(file)).try_for_each(|file| transfer.storage.delete(file))
}
