//! Basic types of the replicated log: ballots, entries and memberships.

use core::fmt;
use ring::{NodeId, NodeRef, PartitionId};
use serde::ser::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::sync::Arc;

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

impl Ballot {
    /// Stands for the shared log as the creator of a joined partition's entries. No election uses round 0.
    pub const SHARED: Ballot = Ballot { round: 0, node: NodeId(1) };
}

impl fmt::Display for Ballot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{:04x}", self.round, self.node.0 >> 48)
    }
}

/// A command for the state machine. The log needs only its size, to bound messages and memory.
pub trait Payload {
    /// The approximate encoded size.
    fn wire_bytes(&self) -> usize;

    /// The approximate memory that it owns.
    fn heap_bytes(&self) -> usize {
        self.wire_bytes()
    }
}

impl Payload for u32 {
    fn wire_bytes(&self) -> usize {
        size_of::<u32>()
    }
}

impl Payload for char {
    fn wire_bytes(&self) -> usize {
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
    /// Ends the current membership like a `Reconfigure`, and leaves the next entries to the members' shared
    /// log.
    Join,
    /// An entry of a shared log.
    Shared(SharedOp<C>),
}

/// What an entry of a shared log does.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SharedOp<C> {
    /// Commands for joined partitions, which are decided together.
    Parts(Vec<Part<C>>),
    /// Makes the shared log decide the further entries of these partitions, once all members have synced
    /// their `Join` entries. Each index is that of the `Join`.
    Adopt(Vec<(PartitionId, Index)>),
    /// Takes the place of `Adopt` if a member has not reported a `Join` in time. It releases these partitions
    /// right after their `Join` entries, unless those are adopted already.
    Cancel(Vec<(PartitionId, Index)>),
    /// Returns these partitions to their own logs. The release uses up the next index of each partition.
    Release(Vec<PartitionId>),
}

/// One partition's command in an entry of a shared log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Part<C> {
    /// The partition.
    pub partition: PartitionId,
    /// The command's index in that partition.
    pub index: Index,
    /// The command, as the entry that the partition's log holds. Only the command is encoded.
    pub entry: Arc<Entry<C>>,
}

impl<C> Part<C> {
    /// A part with this command.
    pub fn new(partition: PartitionId, index: Index, command: C) -> Part<C> {
        let entry = Entry { created_by: Ballot::SHARED, command: EntryPayload::Apply(command) };
        Part { partition, index, entry: Arc::new(entry) }
    }
}

impl<C: Serialize> Serialize for Part<C> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let command = self.entry.command().ok_or_else(|| S::Error::custom("a part has a command"))?;
        (self.partition, self.index, command).serialize(to)
    }
}

impl<'de, C: Deserialize<'de>> Deserialize<'de> for Part<C> {
    #[inline]
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Part<C>, D::Error> {
        Deserialize::deserialize(from).map(|(partition, index, command)| Part::new(partition, index, command))
    }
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
/// The encoded size of a partition and an index.
const ROW_BYTES: usize = 12;

impl<C> Entry<C> {
    /// The command, if it is an entry of a partition that has one.
    #[inline]
    pub fn command(&self) -> Option<&C> {
        if let EntryPayload::Apply(command) = &self.command { Some(command) } else { None }
    }

    /// The parts, if it is an entry of a shared log that has any.
    #[inline]
    pub fn parts(&self) -> &[Part<C>] {
        if let EntryPayload::Shared(SharedOp::Parts(parts)) = &self.command { parts } else { &[] }
    }

    /// Its own command, or those of its parts.
    #[inline]
    pub fn commands(&self) -> impl Iterator<Item = &C> {
        self.command().into_iter().chain(self.parts().iter().filter_map(|part| part.entry.command()))
    }
}

impl<C: Payload> Entry<C> {
    /// The approximate memory that its commands own.
    pub(crate) fn heap_bytes(&self) -> usize {
        // The two words are the reference counts of the part's `Arc`.
        let part_bytes = size_of::<Part<C>>() + size_of::<Entry<C>>() + 2 * size_of::<usize>();
        self.parts().len() * part_bytes + self.commands().map(C::heap_bytes).sum::<usize>()
    }

    /// The approximate encoded size.
    pub fn wire_bytes(&self) -> usize {
        ENTRY_OVERHEAD_BYTES
            + match &self.command {
                EntryPayload::NewLeader | EntryPayload::Join => 0,
                EntryPayload::Shared(SharedOp::Parts(_)) => {
                    self.commands().map(|command| ROW_BYTES + command.wire_bytes()).sum()
                }
                EntryPayload::Shared(SharedOp::Adopt(joins) | SharedOp::Cancel(joins)) => {
                    joins.len() * ROW_BYTES
                }
                EntryPayload::Shared(SharedOp::Release(ids)) => ids.len() * ROW_BYTES,
                EntryPayload::Reconfigure(nodes) => nodes.len() * MEMBER_BYTES,
                EntryPayload::Apply(command) => command.wire_bytes(),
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
