//! Backup and restore: the requests to the coordinating node, and its replies.

use super::Failure;
use super::standby::{StandbyReply, StandbyRequest};
use crate::partition_set::PartitionSet;
use paxos::Index;
use std::collections::BTreeMap;
use store::Key;
use store::admin::AdminStep;
use store::backup::{BackupEntry, BackupPosition};
use store::delta::BackupChange;
use store::restore::RestoreId;

/// Where each partition of a ring stood at a cut, in an encoding that only the core reads. Files store these
/// bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CutPosition(pub Vec<u8>);

/// A step of a backup or a restore.
#[derive(Clone, Debug, PartialEq)]
pub enum BackupRequest {
    /// Pins one consistent instant of the whole ring. The reply is [`BackupReply::Begun`].
    Begin,
    /// Like `Begin`, but it leaves out the partitions that turn out to have no quorum.
    BeginPartial {
        /// The partitions that it does not even wait for.
        skipped: PartitionSet,
    },
    /// Like `Begin`, for one collection. It needs a quorum only of that collection's partition.
    BeginCollection {
        /// The collection.
        collection: Key,
    },
    /// Reads the next entries, one request at a time. The reply is [`BackupReply::Entries`]. A backup ends
    /// after its last entries, after an error, or after a minute without this request.
    Next {
        /// The backup, which this node coordinates.
        backup: u64,
    },
    /// Ends a backup early. The reply is [`BackupReply::Done`].
    End {
        /// The backup.
        backup: u64,
    },
    /// Closes an empty ring to clients, or takes over from an interrupted restore. The reply is
    /// [`BackupReply::RestoreBegun`]. The other steps may be sent to any node, and repeated.
    BeginRestore {
        /// A fingerprint of the backup.
        backup: u64,
        /// All new versions and revisions are at least this. It is above every version in the backup.
        first_version: Index,
    },
    /// Loads entries, in any order. The reply is [`BackupReply::Done`].
    Load {
        /// The restore.
        restore: RestoreId,
        /// The entries.
        entries: Vec<BackupEntry>,
    },
    /// Opens the ring, after every `Load` has succeeded. The reply is [`BackupReply::Done`].
    FinishRestore {
        /// The restore.
        restore: RestoreId,
    },
    /// Moves a collection to a revision above `above`, and compacts it there. The reply is
    /// [`BackupReply::Revision`].
    RaiseRevision {
        /// The collection.
        collection: Key,
        /// The revision that the new one exceeds.
        above: Index,
    },
    /// Sets the quota of one collection, deletes it, or takes a step of its restore, while the ring serves.
    /// The reply is [`BackupReply::Revision`]. The steps of a restore may be sent to any node. `Load` may be
    /// repeated, and must come at least every [`store::expiry::RESTORE_IDLE_MAX`].
    Administer {
        /// The collection.
        collection: Key,
        /// The step.
        step: AdminStep,
    },
    /// Pins one consistent instant of the whole ring for a chain of backups. The reply is
    /// [`BackupReply::ChainLinkBegun`].
    BeginChainLink {
        /// With the position of an earlier cut, `Next` returns the changes since then. Without one, it
        /// returns all entries.
        since: Option<CutPosition>,
    },
    /// Asks whether clients' data may have changed since a cut, without holding back writes. The reply is
    /// [`BackupReply::Probed`].
    Probe {
        /// The position of that cut.
        since: CutPosition,
    },
    /// A step of a standby. The reply is [`BackupReply::Standby`].
    Standby(StandbyRequest),
}

/// The result of a [`BackupRequest`].
#[derive(Clone, Debug, PartialEq)]
pub enum BackupReply {
    /// The instant is pinned.
    Begun {
        /// The backup's id.
        backup: u64,
        /// No version or revision in the ring was higher.
        version_max: Index,
        /// The number of entries, apart from the keys that transactions were creating or deleting. For one
        /// collection, it is that of the partition.
        entries_estimate: u64,
        /// The partitions that a partial backup leaves out.
        missing: PartitionSet,
        /// The number of transactions that hold locks in the saved partitions, and whose decision is in a
        /// missing one. Their pending writes are left out.
        undecided_transactions: u64,
    },
    /// Some entries, in no particular order.
    Entries {
        /// About 2 MiB at most, unless values are large. There may be none.
        entries: Vec<BackupEntry>,
        /// The milliseconds that are left for the plain keys with a TTL, and for the TTL leases.
        left_ms: BTreeMap<BackupPosition, u64>,
        /// Whether the backup is complete.
        is_last: bool,
    },
    /// The instant of a base or a delta is pinned.
    ChainLinkBegun {
        /// The backup's id.
        backup: u64,
        /// No version or revision in the ring was higher.
        version_max: Index,
        /// About the number of entries in the whole ring, also for a delta.
        entries_estimate: u64,
        /// What a later delta starts from.
        position: CutPosition,
        /// The number of partitions. With the next field, it determines the partition of each key.
        partitions: u32,
        /// The number of copies with which the ring was founded.
        founding_replicas: u8,
    },
    /// Some changes of a delta, in no particular order. `Next` returns them in place of `Entries`.
    Changes {
        /// About 2 MiB at most, unless values are large. There may be none.
        changes: Vec<BackupChange>,
        /// As in [`BackupReply::Entries`].
        left_ms: BTreeMap<BackupPosition, u64>,
        /// Whether the delta is complete.
        is_last: bool,
    },
    /// The answer to a probe.
    Probed {
        /// If this is false, clients' data was as at the cut when the probe began.
        has_changed: bool,
    },
    /// The ring is closed to clients.
    RestoreBegun {
        /// The id for the other steps.
        restore: RestoreId,
        /// Whether an interrupted restore of this backup has loaded everything, so that only `FinishRestore`
        /// is left.
        is_loaded: bool,
    },
    /// The result of a standby's step.
    Standby(StandbyReply),
    /// The collection's new revision.
    Revision(Index),
    /// The step has succeeded.
    Done,
}

/// Why a [`BackupRequest`] failed.
#[derive(Clone, Debug, PartialEq)]
pub enum BackupError {
    /// The ring's feature level is too low.
    UpgradeNotFinished,
    /// No round found all partitions unchanged, because leaders changed or nodes were slow. It can be
    /// retried.
    NoConsistentCut,
    /// The backup has timed out, or a node has lost its pinned state. It has to start again.
    Lost,
    /// No backup can be taken, because a restore is in progress or was interrupted.
    Restoring,
    /// The ring is a standby, which only a promotion opens.
    Standby,
    /// The ring has keys or leases.
    NotEmpty,
    /// Another restore has taken over.
    Superseded,
    /// The collection has keys or leases, and the restore may not overwrite them. The restore has ended.
    CollectionNotEmpty,
    /// There is no collection to delete.
    CollectionNotFound,
    /// This restore of a collection has expired or ended, or another has taken over.
    CollectionRestoreEnded,
    /// A version is above [`store::restore::FIRST_VERSION_MAX`], or in a restore above
    /// [`store::restore::RESTORED_VERSION_MAX`].
    VersionTooHigh,
    /// No delta can start from this position, because the ring was restored, salvaged or repaired since, or
    /// is another ring. A new base is needed.
    PositionInvalid,
    /// An ordinary failure, such as a missing quorum, full memory, or a value above this ring's limit.
    Failed(Failure),
}
