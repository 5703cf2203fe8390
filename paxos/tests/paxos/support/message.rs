//! Messages of the simulated processes and clients, in addition to the Paxos messages.

use paxos::{Index, LogSnapshot, PaxosBody, PaxosMessage};

/// The state machine: the last applied index, and a checksum of all applied commands.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Records {
    pub at: Index,
    pub sum: u64,
}

/// Identifies a client operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TestCallId {
    pub client: usize,
    pub serial: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TestOp {
    Write(u32),
    Read,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TestOpResult {
    Written,
    Read(Index),
    /// Rejected. Carries the leader to retry at, if it is known.
    Refused(Option<usize>),
}

#[derive(Clone, Debug)]
pub enum TestMessage {
    Log(usize, PaxosMessage<u32>),
    /// A leadership check for all partitions.
    LeadershipCheck(u64),
    LeadershipCheckReply(u64, u64),
    /// Invites a node of the target placement to become a learner. It needs the state up to this index.
    Invite(usize, Index),
    SnapshotRequest(usize),
    Snapshot(usize, LogSnapshot, Records),
    /// The sender has a complete replica up to this index.
    SnapshotAck(usize, Index),
    Request(usize, TestCallId, TestOp),
    /// The sender has no replica of this partition.
    NoReplica(usize),
}

impl TestMessage {
    /// A distinct number for each message type.
    pub fn kind(&self) -> usize {
        match self {
            TestMessage::Log(_, m) => match m.body {
                PaxosBody::Prepare { .. } => 0,
                PaxosBody::Promise { .. } | PaxosBody::PartialPromise { .. } => 1,
                PaxosBody::Nack { .. } => 2,
                PaxosBody::Accept { .. } => 3,
                PaxosBody::Accepted { .. } | PaxosBody::Synced { .. } => 4,
                PaxosBody::CatchUpRequest { .. } => 5,
                PaxosBody::Decided { .. } => 6,
                PaxosBody::CatchUpHint { .. } => 7,
                PaxosBody::Removed { .. } => 8,
                PaxosBody::TransferLeadership => 9,
            },
            TestMessage::LeadershipCheck(_) => 10,
            TestMessage::LeadershipCheckReply(..) => 11,
            TestMessage::Invite(..) => 12,
            TestMessage::SnapshotRequest(_) => 13,
            TestMessage::Snapshot(..) => 14,
            TestMessage::SnapshotAck(..) => 15,
            TestMessage::Request(..) => 16,
            TestMessage::NoReplica(_) => 17,
        }
    }
}
