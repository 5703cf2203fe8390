//! The steps and states of a restore. `records::restore` applies them.

use crate::backup::BackupEntry;
use crate::record::Index;
use serde::{Deserialize, Serialize};

/// The highest version to which a partition can be raised. It leaves space below etcd's limit of 2^63.
pub const FIRST_VERSION_MAX: Index = 1 << 62;
/// The highest first version of a restore. A ring that was raised to [`FIRST_VERSION_MAX`] goes on above it, and each
/// restore of its backups starts one recovery epoch higher.
pub const RESTORED_VERSION_MAX: Index = 3 << 61;

/// Identifies one run of a restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreId {
    /// A fingerprint of the backup.
    pub backup: u64,
    /// A random number.
    pub run: u64,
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
    /// Like `Begin`, which goes no higher than [`FIRST_VERSION_MAX`], up to [`RESTORED_VERSION_MAX`]. Needs feature level 2.
    BeginHigh {
        /// All later versions and revisions are at least this.
        first_version: Index,
    },
}

impl RestoreStep {
    pub(crate) fn size_bytes(&self) -> usize {
        if let RestoreStep::Load(entries) = self {
            entries.iter().map(BackupEntry::size_bytes).sum()
        } else {
            0
        }
    }
}

/// The part of a partition's state that restores change.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Versioning {
    /// A signed number in two's complement. It is negative only after a forced recovery at feature level 7.
    pub(crate) version_offset: Index,
    pub(crate) restore: RestoreState,
}
