//! The logged steps and the states of a partition in a standby. `records::standby` applies them.
//!
//! A *point* is the source's state in one of its backups.
//!
//! Stages are numbered in ascending order, and a point has the number of the stage that has led to it. A step
//! is logged together with its stage's number (in `RestoreId::run`).
//!
//! For example, stage 1 loads a full backup with `Reset`, `Stage` and `Apply`, which gives point 1. Stage 2
//! is `Begin`, then `Stage` with the changes up to the next backup, which leave the data as it is, and then
//! `Apply` until all are installed. That gives point 2, at which `Promote` may open the partition.

use crate::backup::{BackupEntry, BackupPosition};
use crate::record::Index;
use serde::{Deserialize, Serialize};

/// The most bytes that a deletion encodes to, without its names.
const DELETE_FIELDS_BYTES: usize = 24;

/// A standby's lease whose `ttl_s` has this bit has a Unix time of expiry in milliseconds in the other bits.
/// No TTL is that long. Needs feature level 8.
pub const EXPIRY_MARK: u64 = 1 << 62;

/// What a partition of a standby holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StandbyState {
    /// The last stage that was applied completely, or 0.
    pub point: u64,
    /// The last stage that has begun.
    pub stage: u64,
    /// How far that stage has come.
    pub phase: StagePhase,
    /// The log's recovery ID when the stage began. A forced recovery after the loss of a quorum changes that
    /// ID, and may lose some of the stage's changes, so a stage that is not committed cannot continue after
    /// one.
    pub recovery_id: u64,
}

/// How far a stage has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StagePhase {
    /// There is no point to preserve, so changes take effect at once.
    Loading,
    /// Changes are kept apart from the data.
    Staging,
    /// The first `Apply` has run, so the stage takes no further changes. It is applied completely once
    /// `point` equals `stage`.
    Committed,
}

/// A change from one point to the next.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StagedChange {
    /// This entry exists. In place of its TTL, a plain key has the Unix time in milliseconds at which it
    /// expires. So may a TTL lease, with [`EXPIRY_MARK`].
    Put(BackupEntry),
    /// This entry does not exist.
    Delete(BackupPosition),
}

impl StagedChange {
    /// The entry that it concerns.
    pub fn position(&self) -> BackupPosition {
        match self {
            StagedChange::Put(entry) => entry.position(),
            StagedChange::Delete(position) => position.clone(),
        }
    }

    /// An upper bound of its encoded size.
    pub fn wire_bytes(&self) -> usize {
        match self {
            StagedChange::Put(entry) => 1 + entry.wire_bytes(),
            StagedChange::Delete(BackupPosition::Item(name, key)) => {
                DELETE_FIELDS_BYTES + name.as_bytes().len() + key.as_bytes().len()
            }
            StagedChange::Delete(position) => DELETE_FIELDS_BYTES + position.routing_key().as_bytes().len(),
        }
    }
}

/// A step of a standby. Its `CommandResult` is `Done`, or `Aborted` if the partition's state does not allow
/// it. Any step may be repeated.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StandbyStep {
    /// Begins a stage from nothing, in a standby's partition or in one that was never used.
    Reset {
        /// The partition raises its counter of versions to this, which is above every version and revision in
        /// the stage's changes.
        first_version: Index,
    },
    /// Begins a stage, and discards the changes of an earlier one.
    Begin {
        /// The point that the partition must hold.
        point: u64,
        /// As in `Reset`.
        first_version: Index,
    },
    /// Adds changes. Of those that concern the same entry, the first counts.
    Stage(Vec<StagedChange>),
    /// Installs a bounded number of the stage's changes. The caller repeats it while the result is
    /// `CommandResult::Committed`, which here means that more are left.
    Apply,
    /// Opens the partition to clients, if it holds the point with this step's stage number. Changes that a
    /// later stage has collected, but not begun to apply, are discarded. It is repeated like `Apply`.
    Promote {
        /// All later versions and revisions are at least this.
        first_version: Index,
        /// The Unix time, from which the keys' remaining TTLs follow.
        now_ms: u64,
    },
}

impl StandbyStep {
    pub(crate) fn wire_bytes(&self) -> usize {
        if let StandbyStep::Stage(changes) = self {
            changes.iter().map(StagedChange::wire_bytes).sum()
        } else {
            0
        }
    }
}
