//! Snapshots for clients, and the cuts that they read. The same cuts serve the links of a chain of backups.
//!
//! A gateway asks one node, the *coordinator*, for a snapshot. The coordinator takes a cut in two phases: it
//! has all leaders pin their partitions, and then has them confirm that those partitions have not changed
//! since. Snapshots that wait together share one cut, and a *reader* is the number that tells them apart.
//!
//! Source: `docs/design/cuts.md`, "Snapshots for clients".

use crate::chain::{ChainCut, ChainPins};
use crate::partition_set::PartitionSet;
use core::time::Duration;
use serde::{Deserialize, Serialize};
use store::TxId;

/// The longest life of a snapshot.
pub const CLIENT_SNAPSHOT_TTL_MAX: Duration = Duration::from_mins(10);
/// The most cuts that a node keeps for snapshots. A write saves the former state of its key in each.
pub const CUTS_MAX: usize = 32;

/// Identifies a snapshot at every node of its ring.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientSnapshotId {
    /// The cut, which other snapshots may share.
    pub cut: u64,
    /// A random number that tells this snapshot from those others.
    pub reader: u64,
}

/// What a snapshot is opened with.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientSnapshotTerms {
    /// Its life, which is limited to [`CLIENT_SNAPSHOT_TTL_MAX`].
    pub ttl: Duration,
    /// The user against whose share of the cuts it counts, if the client has logged in.
    pub user: Option<u64>,
}

/// A client's request about a snapshot. [`crate::sweep`] has the reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientSnapshotRequest {
    /// Opens a snapshot that has every write which was acknowledged before this request.
    Open(ClientSnapshotTerms),
    /// Ends a snapshot early.
    Release(ClientSnapshotId),
}

/// The reply to the opening of a snapshot, or to a read that it cannot serve.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientSnapshotReply {
    /// The snapshot is open.
    Opened(ClientSnapshotId),
    /// No cut was taken before the deadline.
    Postponed(CutObstacle),
    /// To a sweep: the snapshot has ended, or no live node has its state of some partition.
    Lost,
}

/// Why no cut is taken at the moment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum CutObstacle {
    /// The last cut has held back writes too recently.
    #[default]
    Pause,
    /// A node has [`CUTS_MAX`] cuts, or no room for the pins of another backup.
    TooMany,
    /// A restore is in progress.
    Restoring,
    /// Some partition has no leader that responds and reaches a quorum.
    NoLeader,
    /// Some partition has changed during the cut.
    Changed,
    /// The user has used up its share of [`CUTS_MAX`]: its snapshots hold at least as many cuts as are still
    /// free.
    ShareUsed,
}

/// The second phase of a cut.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CutConfirmation {
    /// The nonce of the receiver's [`CutPins`].
    pub nonce: u64,
    /// The sender's promise count for the receiver, as in an attempt.
    pub promise_count: u64,
    /// Those of the transactions with locks at the receiver that have committed.
    pub committed: Vec<TxId>,
    /// The snapshots that share the cut, by reader.
    pub readers: Vec<(u64, ClientSnapshotTerms)>,
}

/// What a node has pinned for a cut.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CutPins {
    /// Tells these pins from those that a duplicate of the request could make later.
    pub nonce: u64,
    /// The partitions.
    pub partitions: PartitionSet,
    /// The transactions that have locked a key there in order to write it.
    pub locked_by: Vec<TxId>,
    /// The commit decisions that are recorded there.
    pub commits: Vec<TxId>,
}

/// A message about snapshots. Unless stated otherwise, the first number is the id of a cut.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CutMessage {
    /// From a gateway to the coordinator, repeatedly: asks for a snapshot with this reader.
    Open(u64, ClientSnapshotTerms),
    /// Replies to `Open`.
    Opened(ClientSnapshotId),
    /// Tells the gateway why this reader or this request for a chain link still waits.
    Waiting(u64, CutObstacle),
    /// From the coordinator: holds back proposals for at most this time, and pins the partitions that the
    /// receiver leads.
    Pin(u64, Duration),
    /// Replies to `Pin`.
    Pinned(u64, CutPins),
    /// Replies to `Pin`: the sender takes part in no cut for this time.
    Refused(u64, CutObstacle, Duration),
    /// From the coordinator: ends the hold, and keeps the pins of the partitions that have not changed.
    Confirm(u64, CutConfirmation),
    /// Replies to `Confirm` with those partitions, and the time until the sender takes part in another cut.
    Confirmed(u64, PartitionSet, Duration),
    /// From the coordinator: drops the hold and the pins.
    Abort(u64),
    /// From a gateway: ends a snapshot.
    Release(ClientSnapshotId),
    /// From a gateway to the coordinator, repeatedly: asks for the cut of a chain link. The number identifies
    /// the request.
    OpenChainLink(u64),
    /// Replies to `OpenChainLink`.
    ChainLinkOpened(u64, ChainCut),
    /// Like `Pin`, and also makes a backup's pins. If the flag is set, the partitions postpone their moves.
    PinChainLink(u64, Duration, bool),
    /// Like `Confirmed`, after `PinChainLink`.
    ChainLinkConfirmed(u64, ChainPins, Duration),
}

impl CutMessage {
    /// The approximate encoded size.
    pub fn wire_bytes(&self) -> usize {
        match self {
            CutMessage::Pinned(_, pins) => {
                pins.partitions.wire_bytes() + 24 * (pins.locked_by.len() + pins.commits.len())
            }
            CutMessage::Confirm(_, second) => 24 * second.committed.len() + 32 * second.readers.len(),
            CutMessage::Confirmed(_, partitions, _) => partitions.wire_bytes(),
            CutMessage::ChainLinkOpened(_, cut) => cut.nodes.iter().map(|(_, pins)| pins.wire_bytes()).sum(),
            CutMessage::ChainLinkConfirmed(_, pins, _) => pins.wire_bytes(),
            CutMessage::Open(..)
            | CutMessage::OpenChainLink(_)
            | CutMessage::PinChainLink(..)
            | CutMessage::Opened(_)
            | CutMessage::Waiting(..)
            | CutMessage::Pin(..)
            | CutMessage::Refused(..)
            | CutMessage::Abort(_)
            | CutMessage::Release(_) => 0,
        }
    }
}
