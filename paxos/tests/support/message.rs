//! Messages of the simulated processes and clients, in addition to the Paxos messages.

use paxos::{Body, Index, Message, Snapshot};

/// The state machine: the last applied index, and a checksum of all applied commands.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Records {
    pub at: Index,
    pub sum: u64,
}

/// Identifies a client operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Call {
    pub client: usize,
    pub serial: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Work {
    Write(u32),
    Read,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    Written,
    Read(Index),
    /// Rejected. Carries the leader to retry at, if it is known.
    Refused(Option<usize>),
}

#[derive(Clone, Debug)]
pub enum Say {
    Log(usize, Message<u32>),
    /// A leadership check for all partitions.
    Confirm(u64),
    Confirmed(u64, u64),
    /// Invites a node of the target placement to become a learner. It needs the state up to this index.
    Invite(usize, Index),
    FillMe(usize),
    Filling(usize, Snapshot, Records),
    /// The sender has a complete replica up to this index.
    Whole(usize, Index),
    Request(usize, Call, Work),
    /// The sender has no replica of this partition.
    NotHere(usize),
}

impl Say {
    /// A distinct number for each message type.
    pub fn kind(&self) -> usize {
        match self {
            Say::Log(_, m) => match m.body {
                Body::Prepare { .. } => 0,
                Body::Promise { .. } => 1,
                Body::Refused { .. } => 2,
                Body::Accept { .. } => 3,
                Body::Accepted { .. } => 4,
                Body::Ask { .. } => 5,
                Body::Decided { .. } => 6,
                Body::Ahead { .. } => 7,
                Body::Over { .. } => 8,
                Body::TakeOver => 9,
            },
            Say::Confirm(_) => 10,
            Say::Confirmed(..) => 11,
            Say::Invite(..) => 12,
            Say::FillMe(_) => 13,
            Say::Filling(..) => 14,
            Say::Whole(..) => 15,
            Say::Request(..) => 16,
            Say::NotHere(_) => 17,
        }
    }
}
