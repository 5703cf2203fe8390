//! The logged steps that load a backup into a partition, and the states that they lead to. `records::restore`
//! applies them.
//!
//! `Begin` closes a partition to clients, any number of `Load` steps fill it, and `Finish` opens it again. A
//! restore also raises the partition's versions above those in the backup, so that no version or fencing
//! token is issued twice.
//!
//! A version is the index of a log entry plus the partition's offset, so raising the versions means raising
//! that offset.
//!
//! A standby logs its work as restore steps too (`crate::standby`).

use crate::backup::BackupEntry;
use crate::record::Index;
use crate::standby::{StagePhase, StandbyState, StandbyStep};
use serde::{Deserialize, Serialize};

/// The highest version to which a partition can be raised. It leaves space below etcd's limit of 2^63.
pub const FIRST_VERSION_MAX: Index = 1 << 62;
/// The highest first version of [`RestoreStep::BeginHigh`]. A ring that was raised to [`FIRST_VERSION_MAX`]
/// goes on to issue versions above that, so a restore of its backups needs a higher cap.
pub const RESTORED_VERSION_MAX: Index = 3 << 61;
/// The highest `RestoreId::run` that counts as the number of a stage. A standby with a stage in every second
/// stays below this for a century.
const STAGE_MAX: u64 = 1 << 32;

/// Identifies one run of a restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreId {
    /// A fingerprint of the backup.
    pub backup: u64,
    /// A random number, which tells two restores of the same backup apart.
    pub run: u64,
}

/// The ID under which a standby logs the steps of the stage with this number.
pub fn stage_id(stage: u64) -> RestoreId {
    RestoreId { backup: 0, run: stage }
}

/// The last restore of a partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum RestoreState {
    /// There was none, or it was cancelled.
    #[default]
    None,
    /// It is in progress, and clients are refused.
    Loading(RestoreId),
    /// It is complete.
    Finished(RestoreId),
    /// The partition belongs to a standby, and clients are refused.
    Standby(StandbyState),
    /// The ring was demoted. Clients are refused, but backups are not. Needs feature level 8.
    Demoted {
        /// The stage of the demotion.
        stage: u64,
        /// The restore that was finished before it, if any.
        restored: Option<RestoreId>,
    },
}

impl RestoreState {
    /// Whether the partition is being loaded, so that both clients and backups are refused.
    #[inline]
    pub fn is_closed(&self) -> bool {
        matches!(self, RestoreState::Loading(_) | RestoreState::Standby(_))
    }

    /// The last stage that has closed the partition, completed a point in it or opened it, or 0. It never
    /// falls.
    #[inline]
    pub fn stage(&self) -> u64 {
        match *self {
            // This is a `stage_id`. The restore that `kvnode open` runs has `backup: 0` too, but its random
            // `run` is almost certainly above `STAGE_MAX`.
            RestoreState::Finished(RestoreId { backup: 0, run }) if run <= STAGE_MAX => run,
            // A standby counts its last complete point, or its current stage if it has no point yet.
            RestoreState::Standby(StandbyState { point: 0, stage, .. })
            | RestoreState::Standby(StandbyState { point: stage, .. })
            | RestoreState::Demoted { stage, .. } => stage,
            RestoreState::None | RestoreState::Loading(_) | RestoreState::Finished(_) => 0,
        }
    }

    /// The restore or the stage that has last opened the partition, unless it is being loaded.
    pub(crate) fn last_restore(&self) -> Option<RestoreId> {
        match *self {
            RestoreState::Finished(id) => Some(id),
            RestoreState::Demoted { restored, .. } => restored,
            RestoreState::None | RestoreState::Loading(_) | RestoreState::Standby(_) => None,
        }
    }

    /// The state as a chain of backups sees it, which a demotion does not end.
    pub(crate) fn before_demotion(self) -> RestoreState {
        let RestoreState::Demoted { restored, .. } = self else { return self };
        restored.map_or(RestoreState::None, RestoreState::Finished)
    }

    /// Its kind and its content as numbers, for hashes.
    pub fn fields(&self) -> Vec<u64> {
        match *self {
            RestoreState::None => vec![0; 3],
            RestoreState::Loading(id) => vec![1, id.backup, id.run],
            RestoreState::Finished(id) => vec![2, id.backup, id.run],
            RestoreState::Standby(StandbyState { point, stage, phase, recovery_id }) => {
                let phase = match phase {
                    StagePhase::Loading => 0,
                    StagePhase::Staging => 1,
                    StagePhase::Committed => 2,
                };
                vec![3, point, stage, phase, recovery_id]
            }
            RestoreState::Demoted { stage, .. } => [vec![4, stage], self.before_demotion().fields()].concat(),
        }
    }
}

/// A step of a restore. Its result is `Done`, or `Aborted` if the partition's state does not allow it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RestoreStep {
    /// Closes a partition that is empty, or discards what another restore has loaded so far.
    Begin {
        /// All later versions and revisions are at least this.
        first_version: Index,
    },
    /// Adds entries, in any order. Loading an entry again changes nothing.
    Load(Vec<BackupEntry>),
    /// Opens the partition.
    Finish,
    /// Discards what was loaded, and opens the partition.
    Cancel,
    /// Like `Begin`, but its first version is capped at [`RESTORED_VERSION_MAX`] instead of
    /// [`FIRST_VERSION_MAX`].
    BeginHigh {
        /// All later versions and revisions are at least this.
        first_version: Index,
    },
    /// A step of a standby, whose partitions refuse all other steps.
    Standby(StandbyStep),
    /// Closes an open partition to clients, and keeps its data. Its id is a [`stage_id`]. Needs feature
    /// level 8.
    Demote,
    /// Undoes `Demote`, which has the same id. Needs feature level 8.
    Reopen,
}

impl RestoreStep {
    pub(crate) fn wire_bytes(&self) -> usize {
        match self {
            RestoreStep::Load(entries) => entries.iter().map(BackupEntry::wire_bytes).sum(),
            RestoreStep::Standby(step) => step.wire_bytes(),
            RestoreStep::Begin { .. }
            | RestoreStep::BeginHigh { .. }
            | RestoreStep::Finish
            | RestoreStep::Cancel
            | RestoreStep::Demote
            | RestoreStep::Reopen => 0,
        }
    }

    /// Whether it takes more memory.
    pub(crate) fn adds_data(&self) -> bool {
        matches!(self, RestoreStep::Load(_) | RestoreStep::Standby(StandbyStep::Stage(_)))
    }

    /// Whether it may replace keys without reporting each of them to `Records::take_replaced`. Indexes must
    /// then be rebuilt.
    pub fn discards_keys(&self) -> bool {
        let RestoreStep::Standby(step) = self else {
            return !matches!(self, RestoreStep::Demote | RestoreStep::Reopen);
        };
        // A standby applies its other steps key by key.
        matches!(step, StandbyStep::Reset { .. })
    }
}

/// The part of a partition's state that restores change.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Versioning {
    /// What an entry's version adds to its log index, as a signed number in two's complement. It is negative
    /// only after a forced recovery at feature level 7, which continues a partition without a quorum from one
    /// replica at a much higher log index.
    pub(crate) version_offset: Index,
    pub(crate) restore: RestoreState,
}
