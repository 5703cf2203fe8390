//! Records that two copies of a ring save to one destination.
//!
//! A ring that was started from a copy of its disks has the id of the original, and neither can tell which of
//! the two it is. The one that finds a backup or deltas which it has not written records a fork in the
//! destination.

use crate::listing::Listing;
use crate::name::ForkMark;
use crate::storage::{Storage, unusable};
use errors::Diagnostic;
use ring::RingId;

/// The sequence number at which the present fork began, or `None` if there is no fork. If none is recorded
/// and the caller has `found` one, this records it, after the end of any earlier fork.
pub(crate) fn record(
    storage: &dyn Storage,
    listing: &Listing,
    ring: RingId,
    found: Option<u64>,
) -> Result<Option<u64>, Diagnostic> {
    match (listing.last_fork_mark(ring, u64::MAX), found) {
        (Some(mark), _) if mark.is_start => Ok(Some(mark.sequence)),
        (_, None) => Ok(None),
        (end, Some(found)) => {
            let sequence = found.max(end.map_or(0, |end| end.sequence.saturating_add(1)));
            storage.touch(&ForkMark { sequence, is_start: true }.name(ring))?;
            Ok(Some(sequence))
        }
    }
}

/// Why nothing is deleted during the fork that began at a sequence number.
pub(crate) fn error(storage: &dyn Storage, sequence: u64) -> Diagnostic {
    let cause = format!(
        "its backups from number {sequence} on are of two copies of this ring, as after a start from a disk snapshot or a salvage"
    );
    let fix = "stop the other copy or change its --backup-to, and then run 'kvnode backup --now --take-over' at the ring that stays";
    unusable("thin out", &storage.location(), cause, fix)
}
