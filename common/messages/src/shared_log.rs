//! What the members of a shared log exchange apart from its Paxos messages. Each is repeated until it has had
//! its effect.
//!
//! A partition joins a shared log in three steps. Its leader gets an *invitation* from the log's leader, and
//! logs `Join` in the partition's own log. Each member *reports* when it has synced that entry. The log's
//! leader then *adopts* the partition.
//!
//! Source: `docs/design/shared-logs.md`.

use paxos::shared::SharedTable;
use paxos::{Index, LogSnapshot};
use ring::PartitionId;
use serde::{Deserialize, Serialize};

/// The encoded size of a partition and an index.
const ROW_BYTES: usize = 12;

/// The content of a [`crate::Message::SharedLog`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SharedLogMessage {
    /// Asks the log's leader whether partitions may join.
    InvitationRequest,
    /// Says that they may: every member has the log, and keeps up with it.
    Invitation,
    /// Tells the log's leader which partitions to adopt or release.
    Report(Report),
    /// Asks for a `Snapshot`, because the receiver has truncated entries that the sender lacks.
    SnapshotRequest,
    /// The log's state. The receiver gets the data from the partitions' replicas.
    Snapshot(LogSnapshot, SharedTable),
}

/// A member's view of the partitions of a shared log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// The `Join` entries that the sender has synced as decided, and has not seen adopted or cancelled.
    pub joins: Vec<(PartitionId, Index)>,
    /// The partitions whose parts the sender cannot apply.
    pub unusable: Vec<PartitionId>,
    /// Whether the sender wants all partitions released, for example because its settings forbid shared logs.
    pub is_unwilling: bool,
}

impl SharedLogMessage {
    /// The approximate encoded size of its lists.
    pub fn wire_bytes(&self) -> usize {
        ROW_BYTES
            * match self {
                Self::InvitationRequest | Self::Invitation | Self::SnapshotRequest => 0,
                Self::Report(report) => report.joins.len() + report.unusable.len(),
                Self::Snapshot(_, table) => table.rows().len(),
            }
    }
}
