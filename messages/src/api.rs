//! What a node's surroundings say to it and hear from it.

mod shown;

pub use ring::members::Weakness;
pub use shown::{
    DissolveReport, Held, Insight, InspectedReplica, Listed, Location, MemberView, PartitionView,
    ReplicaCounts, ReplicaSight, SalvageReport, Status,
};

use crate::collections::{Looked, Query};
use crate::message::{JoinRefusal, Message};
use crate::trace::Trace;
use crate::tx::{Step, TxLog};
use core::time::Duration;
use ring::{NodeRef, PartitionId, Position, RingId};
use std::net::SocketAddr;
use store::{Change, Edit, Edited, Fault, Key, OpId, Refusal, Value};

/// Chosen by the caller, echoed in the reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RequestId(pub u64);

/// What a client or the process asks of its node. Every request gets exactly one reply.
#[derive(Clone, Debug, PartialEq)]
pub enum Request {
    /// Begins: creates a ring or joins one. Replied to at once; [`Event`]s tell what came of it.
    Start {
        /// Known hosts, resolved; the node's own address among them or none at all means: may create.
        seeds: Vec<SocketAddr>,
        /// Creates a ring without probation. For tests and benchmarks: after a restart this causes split brain.
        creates_at_once: bool,
        /// The replication factor it insists on; none takes the ring's.
        replication_factor: Option<u8>,
    },
    /// The known hosts, resolved again.
    Seeds(Vec<SocketAddr>),
    /// A linearizable read.
    Get {
        /// The key.
        key: Key,
    },
    /// A change of one key.
    Change {
        /// The key.
        key: Key,
        /// What to do.
        change: Change,
    },
    /// A change of a collection.
    Edit {
        /// Its name.
        collection: Key,
        /// What to do.
        edit: Edit,
    },
    /// Something of a collection, as it is now.
    Look {
        /// Its name.
        collection: Key,
        /// What.
        query: Query,
    },
    /// Like `Look`, but answered at once from this node's replica, which may be stale. Fails if the node has no replica.
    LookLocal {
        /// The collection's name.
        collection: Key,
        /// A range, or the list of leases.
        query: Query,
    },
    /// Operations of a transaction, and its commit.
    Transact(Box<Transact>),
    /// The node's and the ring's state in short.
    Status,
    /// How much of what the node holds and does.
    Insight,
    /// What each replica has of a key, as it says itself.
    Inspect {
        /// The key.
        key: Key,
    },
    /// Which collections there are.
    List,
    /// The member table.
    Members,
    /// Who owns what, as this node sees it.
    Ring,
    /// Where a key's replicas are.
    Locate {
        /// The key.
        key: Key,
    },
    /// What this node's memory holds, below replication.
    Scan {
        /// The first position.
        from: Position,
        /// The last position.
        to: Position,
        /// Where the answer before ended.
        after: Option<(Position, Key)>,
    },
    /// Decides anew, from what is left, whatever has lost its quorum: an operator's command.
    Salvage {
        /// Only tell what would be done.
        is_dry: bool,
    },
    /// Gives up the data of this node's ring, another one with data being heard: an operator's command. The process
    /// is to begin the node anew at [`Event::RingGivenUp`].
    Dissolve {
        /// The ring to give up, nothing being done if it is not this node's; without one it is only told what that would mean.
        ring: Option<RingId>,
    },
    /// Hands over everything and leaves the ring; replied to when it has left, or cannot.
    Leave,
}

/// The answer to a request.
#[derive(Clone, Debug, PartialEq)]
pub enum Reply {
    /// To `Start` and `Seeds`.
    Ok,
    /// To `Get`. Version 0: the key is not there and its version is not remembered.
    Value {
        /// The value, if the key is there.
        value: Option<Value>,
        /// Its version.
        version: u64,
    },
    /// To `Change`: done, once.
    Changed {
        /// The key's version after it.
        version: u64,
        /// The new value, where the change computes one (AddOnNumber).
        value: Option<Value>,
    },
    /// To `Change`: not done, for a reason in the key's state.
    Refused {
        /// Why.
        refusal: Refusal,
        /// The key's present version.
        version: u64,
        /// Its present value.
        value: Option<Value>,
    },
    /// To `Edit`.
    Edited(Box<Result<Edited, Fault>>),
    /// To `Look`.
    Looked(Box<Result<Looked, Fault>>),
    /// To `Get`, `Change`, `Edit`, `Look` or `Transact`: no answer about the key.
    Failed(Failure),
    /// To `Transact`.
    Transacted(Box<Transacted>),
    /// To `Status`.
    Status(Box<Status>),
    /// To `Insight`.
    Insight(Box<Insight>),
    /// To `Inspect`, by slot.
    Inspected(Vec<InspectedReplica>),
    /// To `List`.
    Listed(Box<Listed>),
    /// To `Members`.
    Members(Vec<MemberView>),
    /// To `Ring`: every partition.
    Ring(Vec<PartitionView>),
    /// To `Locate`.
    Located(Box<Location>),
    /// To `Scan`: in the order of position and key.
    Scanned {
        /// The keys that have a value.
        held: Vec<Held>,
        /// Whether there may be more after the last of them.
        is_more: bool,
    },
    /// To `Salvage`.
    Salvaged(Box<SalvageReport>),
    /// To `Dissolve`.
    Dissolved(Box<DissolveReport>),
    /// To `Leave`: everything was handed over, or there was nobody to hand it to.
    Left {
        /// Whether every piece found a new owner.
        is_clean: bool,
    },
}

/// A call of a transaction: operations on its log, and whether it is committed after them.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Transact {
    /// The log that the call before gave back; empty at first.
    pub log: TxLog,
    /// The operations, each seeing those before it.
    pub steps: Vec<Step>,
    /// Whether it is committed.
    pub commit: bool,
    /// The commit's id, if it may be asked for a second time: the same log with the same id is committed once. The
    /// operations with it may name only keys that are in the log.
    pub op: Option<OpId>,
    /// Whether a commit with this id was asked for before.
    pub is_repeated: bool,
    /// How often the transaction was begun anew after a conflict.
    pub conflicts: u32,
    /// Whether it will only read, as far as is known: what the first call reads is then of one moment.
    pub only_reads: bool,
}

/// What came of a call.
#[derive(Clone, Debug, PartialEq)]
pub struct Transacted {
    /// For the next call; empty at the end of the transaction.
    pub log: TxLog,
    /// One reply for each operation: `Value`, `Changed` or `Refused`. What is written but not committed has
    /// version 0.
    pub results: Vec<Reply>,
    /// How it stands.
    pub outcome: TxOutcome,
}

/// How a transaction stands after a call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TxOutcome {
    /// It goes on.
    Open,
    /// Committed; the keys written, with their versions where this call has installed them.
    Committed(Vec<(Key, u64)>),
    /// Not committed: an operation on this key failed.
    Failed(Key),
    /// Not committed: these keys were changed or held by others. None are named if the coordinator was taken for
    /// dead.
    Conflict(Vec<Key>),
}

/// Why there is no answer about a key. Unknown and not-done are never mixed up.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Failure {
    /// Not done: this node is not in a ring, or leaves it.
    NotReady {
        /// What it is doing instead.
        phase: Phase,
    },
    /// Not done: no quorum for this key answered in time.
    Unavailable {
        /// How long it was tried.
        waited: Duration,
    },
    /// Not done: a queue is full.
    Busy,
    /// Not done: the memory of a member is full.
    Full,
    /// Not done: there is no such key for clients.
    KeyReserved,
    /// Not done: a commit that names itself must have seen every key before.
    KeyNotInLog,
    /// Not done: the transaction has too many keys.
    TooManyKeys {
        /// Its keys.
        keys: usize,
        /// The limit.
        keys_max: usize,
    },
    /// Not done: the lists that the transaction edits are too long for so many edits.
    TooMuchEdited {
        /// The limit, in bytes of lists, each as often as it is edited.
        edited_bytes_max: usize,
    },
    /// Not done: too many items are to be removed from a list at once.
    TooManyRemoved {
        /// The items.
        items: usize,
        /// The limit.
        items_max: usize,
    },
    /// Not done: it would write a key twice at once.
    KeyTwice,
    /// Not done: the key is too long.
    KeyTooLong {
        /// Its bytes.
        size_bytes: usize,
        /// The limit.
        limit_bytes: usize,
    },
    /// Not done: the value is too long.
    ValueTooLong {
        /// Its bytes.
        size_bytes: usize,
        /// The limit.
        limit_bytes: usize,
    },
    /// It may have been done, or may still be.
    Unknown {
        /// How long an answer was waited for.
        waited: Duration,
    },
}

/// Where the node is in its life.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// Not started.
    Idle,
    /// Asking to be let into a ring.
    Joining,
    /// Created a ring and waits to be called home.
    Probation,
    /// Serves.
    Member,
    /// Hands over what it has.
    Leaving,
    /// Has left.
    Left,
}

/// What the node wants done outside.
#[derive(Clone, Debug, PartialEq)]
pub enum Effect {
    /// Send a message. A `to.id` of [`ring::NodeId::ANY`] means whoever listens at the address.
    Send {
        /// The receiver.
        to: NodeRef,
        /// The message.
        message: Message,
        /// The trace it is part of, to be sent beside it.
        trace: Option<Trace>,
    },
    /// Reply to a request.
    Reply {
        /// The request.
        id: RequestId,
        /// The reply.
        reply: Reply,
    },
    /// Tell the log and the operator.
    Announce(Event),
}

/// Something an operator may want to know.
#[derive(Clone, Debug, PartialEq)]
pub enum Event {
    /// The node is a member and serves.
    Joined {
        /// The ring.
        ring: RingId,
        /// Whether it created it.
        is_creator: bool,
    },
    /// The node's ring, in which nothing was acknowledged, was founded anew by this node, together with others.
    FoundedAnew {
        /// The ring that is there now.
        ring: RingId,
        /// The other founders.
        nodes: Vec<NodeRef>,
    },
    /// The node comes back to a ring that it left when that had no data. It may not vote there as the one it was: the node has
    /// ended, and its process is to begin it anew.
    BeginsAnew {
        /// A member of the ring.
        at: SocketAddr,
    },
    /// The node gave up a ring of its own that had no data, and joins another.
    Dissolved {
        /// The ring given up.
        ring: RingId,
    },
    /// No ring let it in so far.
    JoinDenied {
        /// Who answered.
        by: NodeRef,
        /// The answer.
        refusal: JoinRefusal,
    },
    /// A ring with data answers at an address of ours.
    ForeignRing {
        /// Who answered.
        by: NodeRef,
        /// Its ring.
        ring: RingId,
    },
    /// The data of this node's ring were given up for another ring's: the node has ended, and its process is to begin it
    /// anew, with another id, no data, and that address as known host.
    RingGivenUp {
        /// The ring that was given up.
        ring: RingId,
        /// The ring to be joined.
        other: RingId,
        /// A member of it.
        at: SocketAddr,
    },
    /// A member came.
    MemberUp(NodeRef),
    /// A member is suspected.
    MemberSuspected(NodeRef),
    /// A member should not lead, for this reason.
    MemberWeak(NodeRef, Weakness),
    /// A member counts as dead.
    MemberDead(NodeRef),
    /// A member left after handing over.
    MemberLeft(NodeRef),
    /// A new process was found at a member's address: the member is gone for good.
    ProvedDead(NodeRef),
    /// Another process lives at this node's address, and the ring goes on with that one: this node has ended.
    Replaced {
        /// The other process.
        by: NodeRef,
    },
    /// A partition that had lost its quorum goes on with what was left, at an operator's command, or since nothing in it was
    /// ever acknowledged.
    Salvaged {
        /// The partition.
        partition: PartitionId,
        /// Its new lineage.
        lineage: u64,
        /// The keys that were left.
        keys: usize,
    },
}
