//! The replicated log of one partition: sans-IO Multi-Paxos with reconfiguration through the log.
//!
//! A [`Replica`] consumes and produces messages, and delivers each decided [`Entry`] in order. It is generic
//! over the state machine's command type and knows nothing about keys. Partitions with the same members can
//! let one further replica decide for all of them ([`shared`]). It has no timers: the caller decides when to
//! start an election and when to retransmit.
//!
//! Source: Lamport 2001, Paxos made simple; van Renesse and Altinbuken 2015, Paxos made moderately complex;
//! Lamport, Malkhi, Zhou 2010, Reconfiguring a state machine; `docs/design/log.md`.

mod entries;
pub mod entry;
pub mod log;
pub mod message;
pub mod process;
mod replica;
pub mod shared;

pub use entries::Entries;
pub use entry::{Ballot, Entry, EntryPayload, Index, Membership, Part, Payload, SharedOp};
pub use message::{PaxosBody, PaxosMessage};
pub use process::{BOOT_SHIFT, LinkRoom, ProcessState};
pub use replica::{
    ElectionDelay, LogSnapshot, LogUpdate, MessageLimits, Outbox, ReconfigError, Replica, ReplicaEvent,
    SyncPoint,
};
