//! The steps and states of a standby's partition. `records::standby` applies them.
//!
//! A *standby* is a ring that stays closed to clients and applies the backups of another ring, its *source*. A *point* is the
//! source's state in one of those backups.
//!
//! A *stage* is one attempt to take the standby to another point of its source. Stages are numbered in ascending order, and each
//! step names its stage as the `run` of its `RestoreId`. A point is named by the stage that has led to it.

use crate::backup::{BackupEntry, BackupPosition};
use crate::record::Index;
use serde::{Deserialize, Serialize};

/// The most bytes that a deletion encodes to, without its names.
const DELETE_FIELDS_BYTES: usize = 24;

/// What a partition of a standby holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StandbyState {
    /// The last stage that was applied completely, or 0.
    pub point: u64,
    /// The last stage that has begun.
    pub stage: u64,
    /// How far that stage has come.
    pub phase: StagePhase,
    /// The log's recovery ID when the stage began. A forced recovery may have lost some of the changes.
    pub recovery_id: u64,
}

/// How far a stage has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StagePhase {
    /// There is no point to preserve, so changes take effect at once.
    Loading,
    /// Changes are kept apart from the data.
    Staging,
    /// The stage is committed, and takes no further changes.
    Committed,
}

/// A change from one point to the next.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StagedChange {
    /// This entry exists. In place of its TTL, a plain key has the Unix time in milliseconds at which it expires.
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
    pub fn size_bytes(&self) -> usize {
        match self {
            StagedChange::Put(entry) => 1 + entry.size_bytes(),
            StagedChange::Delete(BackupPosition::Item(name, key)) => {
                DELETE_FIELDS_BYTES + name.as_bytes().len() + key.as_bytes().len()
            }
            StagedChange::Delete(position) => DELETE_FIELDS_BYTES + position.routing_key().as_bytes().len(),
        }
    }
}

/// A step of a standby. Its result is `Done`, or `Aborted` if the partition's state does not allow it. Any step may be repeated.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StandbyStep {
    /// Begins a stage from nothing, in a standby's partition or in one that was never used.
    Reset {
        /// Above every version and revision in the stage's changes.
        first_version: Index,
    },
    /// Begins a stage, and discards the changes of an earlier one.
    Begin {
        /// The point that the partition must hold.
        point: u64,
        /// Above every version and revision in the stage's changes.
        first_version: Index,
    },
    /// Adds changes. Of those that concern the same entry, the first counts.
    Stage(Vec<StagedChange>),
    /// Applies some changes of a stage that is committed. The result is `Committed` as long as more are left.
    Apply,
    /// Opens a partition that holds this stage's point, and discards the changes of a later stage.
    Promote {
        /// All later versions and revisions are at least this.
        first_version: Index,
        /// The Unix time, from which the keys' remaining TTLs follow.
        now_ms: u64,
    },
}

impl StandbyStep {
    pub(crate) fn size_bytes(&self) -> usize {
        if let StandbyStep::Stage(changes) = self {
            changes.iter().map(StagedChange::size_bytes).sum()
        } else {
            0
        }
    }
}
