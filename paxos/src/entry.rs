//! Basic types of the replicated log: ballots, entries and memberships.

use core::fmt;
use ring::{NodeId, NodeRef};
use serde::{Deserialize, Serialize};

/// The position of an entry in its partition's log. The first entry has index 1.
pub type Index = u64;

/// A Paxos ballot: one attempt by one node to become leader. Ordered by round, then by node id.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Ballot {
    /// The round number, higher than every round that the proposer has seen.
    pub round: u64,
    /// The proposer.
    pub node: NodeId,
}

impl fmt::Display for Ballot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{:04x}", self.round, self.node.0 >> 48)
    }
}

/// A command for the state machine. The log needs only its size, to bound messages and memory.
pub trait Payload {
    /// The approximate encoded size.
    fn size_bytes(&self) -> usize;

    /// The approximate memory that it owns.
    fn heap_bytes(&self) -> usize {
        self.size_bytes()
    }
}

impl Payload for u32 {
    fn size_bytes(&self) -> usize {
        size_of::<u32>()
    }
}

impl Payload for char {
    fn size_bytes(&self) -> usize {
        self.len_utf8()
    }
}

/// What a log entry does when it is applied.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum EntryPayload<C> {
    /// The no-op that a new leader appends first. It fences off the proposals of earlier leaders: those that
    /// are not in the log before it never take effect.
    NewLeader,
    /// Ends the current membership and names the next members. It is ignored if it follows another leader's
    /// [`EntryPayload::NewLeader`], because it may be stale and name nodes that are long gone.
    Reconfigure(Vec<NodeRef>),
    /// A command for the state machine.
    Apply(C),
}

/// An entry of the replicated log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry<C> {
    /// The ballot that created the entry. It does not change when a later leader proposes the entry again.
    pub created_by: Ballot,
    /// The payload.
    pub command: EntryPayload<C>,
}

/// The encoded size of an entry's ballots and tags.
const ENTRY_OVERHEAD_BYTES: usize = 32;
/// The encoded size of a member.
const MEMBER_BYTES: usize = 32;

impl<C: Payload> Entry<C> {
    /// The approximate memory that its command owns.
    pub(crate) fn heap_bytes(&self) -> usize {
        if let EntryPayload::Apply(command) = &self.command { command.heap_bytes() } else { 0 }
    }

    /// The approximate encoded size.
    pub fn size_bytes(&self) -> usize {
        ENTRY_OVERHEAD_BYTES
            + match &self.command {
                EntryPayload::NewLeader => 0,
                EntryPayload::Reconfigure(nodes) => nodes.len() * MEMBER_BYTES,
                EntryPayload::Apply(command) => command.size_bytes(),
            }
    }
}

/// A configuration: the nodes that vote from one reconfiguration entry to the next.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Membership {
    /// The index of the entry that created this membership, which also identifies it.
    pub index: Index,
    /// The members, in the order of the partition's slots.
    pub nodes: Vec<NodeRef>,
}

impl Membership {
    /// The size of a majority.
    pub fn quorum(&self) -> usize {
        self.nodes.len() / 2 + 1
    }

    /// Whether `id` is a member.
    #[inline]
    pub fn contains(&self, id: NodeId) -> bool {
        self.nodes.iter().any(|n| n.id == id)
    }
}
