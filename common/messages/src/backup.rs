//! Backup and restore: the coordinating node's operations on partitions.

use crate::chain::{ChangesPage, ChangesRequest};
use paxos::Index;
use ring::NodeRef;
use serde::{Deserialize, Serialize};
use store::TxId;
use store::backup::{BackupEntry, BackupPage, BackupPosition, PinId, PinSummary};
use store::chain::PartitionProgress;
use store::restore::RestoreState;

/// An operation on one partition.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum BackupOp {
    /// At the leader: holds back new proposals, and pins the state as a linearizable read.
    Pin {
        /// The pin.
        id: PinId,
        /// The hold expires after this time.
        hold_ms: u32,
    },
    /// At the leader: ends the hold, and reads where the log ended, linearizably.
    Confirm(PinId),
    /// At the leader: reads whether the partition can be restored into.
    Inspect,
    /// At the node that has the pin: reads a page.
    Page {
        /// The pin, and the index that it must have.
        pin: (PinId, Index),
        /// The end of the previous page.
        after: Option<BackupPosition>,
        /// The transactions that have key locks in this pin, and had committed at the cut.
        committed: Vec<TxId>,
    },
    /// Extends the life of the receiver's pins of the backup with this ID (`PinId::backup`).
    KeepAlive(u64),
    /// Drops the receiver's pins of the backup with this ID.
    Release(u64),
    /// At the leader: reads linearizably how far the partition's log is, and when its data last changed.
    Progress,
    /// At the node that has the pins: reads a page of a delta.
    Changes(ChangesRequest),
    /// At the leader: reads a page of a standby's entries after a position, linearizably.
    StandbyPage(Option<BackupPosition>),
}

impl BackupOp {
    /// Approximate size on the wire, beyond that of any small message.
    pub fn wire_bytes(&self) -> usize {
        if let BackupOp::Changes(request) = self { request.wire_bytes() } else { 0 }
    }
}

/// The result of a [`BackupOp`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum BackupOpResult {
    /// To `Pin`, with the node that has the pin.
    Pinned(NodeRef, PinSummary),
    /// To `Confirm`, with the index at which the log ended.
    Confirmed(Index),
    /// To `Inspect`.
    Inspected {
        /// Whether the partition has a client's key, lease or lock.
        is_in_use: bool,
        /// Its last restore.
        restore: RestoreState,
    },
    /// To `Page` and `StandbyPage`.
    Page(BackupPage),
    /// To `KeepAlive` and `Release`.
    Done,
    /// To `Pin`: a restore is in progress.
    Restoring,
    /// To `Pin`, `Page` and `Changes`: the pin has expired or was replaced.
    Lost,
    /// To `Progress`.
    Progress {
        /// Where the partition stands.
        progress: PartitionProgress,
        /// Identifies the latest repair of any replica that the node knows of, as in
        /// [`crate::chain::ChainPins`].
        repair: Option<u64>,
    },
    /// To `Changes`.
    Changes(ChangesPage),
    /// Like `Page`, with the milliseconds that are left for each key with a TTL, in order. From feature level
    /// 8 on, the times of the TTL leases follow those of the keys.
    ExpiringPage(BackupPage, Vec<u64>),
    /// The same for `Changes`.
    ExpiringChanges(ChangesPage, Vec<u64>),
}

impl BackupOpResult {
    /// Approximate size on the wire.
    pub fn wire_bytes(&self) -> usize {
        match self {
            BackupOpResult::Pinned(_, pin) => 24 * (pin.locked_by.len() + pin.commits.len()),
            BackupOpResult::Page(page) => page.entries.iter().map(BackupEntry::wire_bytes).sum(),
            BackupOpResult::Changes(page) => page.wire_bytes(),
            BackupOpResult::ExpiringPage(page, left_ms) => {
                page.entries.iter().map(BackupEntry::wire_bytes).sum::<usize>() + 10 * left_ms.len()
            }
            BackupOpResult::ExpiringChanges(page, left_ms) => page.wire_bytes() + 10 * left_ms.len(),
            BackupOpResult::Progress { .. } => size_of::<PartitionProgress>(),
            BackupOpResult::Confirmed(_)
            | BackupOpResult::Inspected { .. }
            | BackupOpResult::Done
            | BackupOpResult::Restoring
            | BackupOpResult::Lost => 0,
        }
    }
}
