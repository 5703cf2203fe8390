//! What a node is sending to the other members.

use core::time::Duration;
use ring::NodeRef;

/// The link from this node to another member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LinkStatus {
    /// The other member.
    pub peer: NodeRef,
    /// The round-trip time, once it is measured.
    pub round_trip: Option<Duration>,
    /// The rate at which the link has recently carried data.
    pub bytes_per_second: u64,
    /// The bytes that wait to be delivered.
    pub backlog_bytes: u64,
    /// The bytes sent so far.
    pub sent_bytes: u64,
}

/// The snapshots that this node is sending to one member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TransferStatus {
    /// The receiver.
    pub to: NodeRef,
    /// The partitions whose snapshots it has yet to receive.
    pub partitions: u32,
    /// The bytes sent so far.
    pub sent_bytes: u64,
    /// The bytes that are left.
    pub remaining_bytes: u64,
    /// The time that is left at the present rate, if that can be estimated.
    pub remaining: Option<Duration>,
    /// Whether writes add to the remainder faster than the link carries it.
    pub is_outrun: bool,
}
