//! The contract between the core and the links to its peers: which messages keep their order, how they share
//! a link, and what a link reports.
//!
//! Source: `docs/design/network.md`, "Flow control".

pub mod queue;
mod repeats;
pub mod size;

use crate::message::Message;
use crate::verify::VerifyMessage;
use ring::PartitionId;

/// From this size on, a message is not repeated blindly. Sending a smaller one again costs about as much as
/// asking whether that is needed.
pub const PAYLOAD_BYTES_MIN: usize = 1 << 10;
/// The size limit of [`Class::Small`].
pub const SMALL_BYTES_MAX: usize = 16 << 10;
/// The size limit of [`Class::Medium`].
pub const MEDIUM_BYTES_MAX: usize = 512 << 10;

/// The messages of one lane arrive in order. Those of different lanes may overtake each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Lane {
    /// Membership and leadership checks. Nothing overtakes them.
    Control,
    /// The replication of a partition.
    Log(PartitionId),
    /// A gateway's attempts in a partition.
    Attempts(PartitionId),
    /// The replies whose size rounds up to 2 to this power. Replies need no order, but with a lane each they
    /// would take most turns from the other lanes.
    Replies(u32),
    /// The snapshots of all partitions.
    Snapshots,
    /// Hints, reports and operators' queries.
    Other,
}

impl Lane {
    /// The lane of a message of this size, which is the same on both hops of a relay.
    #[inline]
    pub fn of(message: &Message, wire_bytes: usize) -> Lane {
        match message {
            Message::Relay { messages, .. } => {
                messages.first().map_or(Lane::Other, |first| Lane::of(first, wire_bytes))
            }
            // Later log entries must not overtake a request to hash or list a replica. A request about one
            // partition, which may be large, goes in that log's lane. One about several is small, and goes in
            // the control lane.
            Message::Verify(message) => {
                if let VerifyMessage::List { slice, .. } = &**message {
                    return Lane::Log(slice.partition);
                }
                let VerifyMessage::Hash { slices, .. } = &**message else { return Lane::Other };
                if let [slice] = &slices[..] { Lane::Log(slice.partition) } else { Lane::Control }
            }
            Message::Log { partition, .. }
            | Message::SharedLog { log: partition, .. }
            | Message::SnapshotRequest { partition }
            | Message::SnapshotAck { partition, .. }
            | Message::ForceRecovery { partition, .. } => Lane::Log(*partition),
            Message::Attempt { partition, .. } | Message::StaleRead { partition, .. } => {
                Lane::Attempts(*partition)
            }
            Message::AttemptReply { .. }
            | Message::StaleReadReply { .. }
            | Message::ChangePollReply(_)
            | Message::HistoryPollReply(_)
            | Message::TransactionPollReply(..)
            | Message::SweepReply(_)
            | Message::ScanReply(..)
            | Message::Cut(_) => Lane::Replies(wire_bytes.next_power_of_two().ilog2()),
            Message::SnapshotChunk { .. } | Message::LastCopy { .. } | Message::SnapshotAbort { .. } => {
                Lane::Snapshots
            }
            Message::Join { .. }
            | Message::JoinAccepted(_)
            | Message::JoinAcceptedAtLevel(..)
            | Message::JoinAcceptedWithLayout(..)
            | Message::JoinAcceptedWithVersion(..)
            | Message::JoinDenied(_)
            | Message::RejoinProbe { .. }
            | Message::RejoinDenied(_)
            | Message::OlderRing { .. }
            | Message::Dissolve { .. }
            | Message::Gossip(_)
            | Message::Greeting(_)
            | Message::Chord(_)
            | Message::IdentityProbe { .. }
            | Message::IdentityReply { .. }
            | Message::TxProgress(_)
            | Message::EndTurn { .. }
            | Message::LeadershipCheck { .. }
            | Message::LeadershipCheckReply { .. } => Lane::Control,
            Message::FreshnessCheck { .. }
            | Message::FreshnessCheckReply { .. }
            | Message::FreshnessDigest { .. }
            | Message::FreshnessMatch { .. }
            | Message::ChangePoll(_)
            | Message::HistoryPoll(_)
            | Message::TransactionPoll(..)
            | Message::Sweep(_)
            | Message::Scan(..)
            | Message::LeaderHint { .. }
            | Message::NoRoom { .. }
            | Message::Balance(_)
            | Message::Inspect { .. }
            | Message::InspectReply { .. }
            | Message::ListCollections { .. }
            | Message::ListCollectionsReply { .. }
            | Message::LocalCollections { .. }
            | Message::RecoverySurvey { .. }
            | Message::RecoverySurveyReply { .. } => Lane::Other,
        }
    }
}

/// The classes share a link fragment by fragment, so a message waits only for its lane and for others of
/// about its size.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Class {
    /// [`Lane::Control`].
    Control,
    /// Up to [`SMALL_BYTES_MAX`].
    Small,
    /// Up to [`MEDIUM_BYTES_MAX`].
    Medium,
    /// Anything larger.
    Large,
    /// [`Lane::Snapshots`].
    Snapshot,
}

/// One value for each class, at [`Class::index`].
pub type PerClass<T> = [T; 5];

impl Class {
    /// All classes, the most urgent first.
    pub const ALL: PerClass<Class> =
        [Class::Control, Class::Small, Class::Medium, Class::Large, Class::Snapshot];

    /// The class of a message of this size in this lane.
    #[inline]
    pub fn of(lane: Lane, wire_bytes: usize) -> Class {
        match lane {
            Lane::Control => Class::Control,
            Lane::Snapshots => Class::Snapshot,
            Lane::Log(_) | Lane::Attempts(_) | Lane::Replies(_) | Lane::Other => Class::by_size(wire_bytes),
        }
    }

    /// The class of entries, attempts and replies of this size.
    pub fn by_size(wire_bytes: usize) -> Class {
        if wire_bytes <= SMALL_BYTES_MAX {
            Class::Small
        } else if wire_bytes <= MEDIUM_BYTES_MAX {
            Class::Medium
        } else {
            Class::Large
        }
    }

    /// Its position in [`Class::ALL`].
    pub fn index(self) -> usize {
        match self {
            Class::Control => 0,
            Class::Small => 1,
            Class::Medium => 2,
            Class::Large => 3,
            Class::Snapshot => 4,
        }
    }
}

/// The state of the link to a peer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LinkReport {
    /// The bytes that wait to be sent.
    pub backlog_bytes: PerClass<usize>,
    /// The part of that which is in the lanes of logs.
    pub log_backlog_bytes: PerClass<usize>,
    /// The lanes in which a medium or large message is being sent, or is among the next.
    pub busy_lanes: Vec<Lane>,
    /// The bytes written since the last report.
    pub sent_bytes: usize,
}

/// What the transport tells the core about a link. The core never queries the transport, so the two can be on
/// different threads.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LinkEvent {
    /// Sent after a new connection and after each change of the backlog, and repeated while there is a
    /// backlog.
    Report(LinkReport),
    /// A message of this lane is arriving in fragments. It is repeated while that lasts.
    Arriving(Lane),
}
