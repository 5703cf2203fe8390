//! The replicated state machine of a partition, and the values that it stores.
//!
//! [`Records`] applies commands in log order. It is deterministic: the same commands give the same state and
//! the same results at every replica. This crate does no IO and knows nothing about consensus.

pub mod admin;
pub mod backup;
pub mod chain;
pub mod change;
pub mod change_log;
pub mod checksum;
pub mod collection;
pub mod collections;
pub mod command;
pub mod defragment;
pub mod defragment_pass;
pub mod delta;
pub mod digest;
mod digest_writer;
pub mod expiry;
pub mod first_version;
pub mod garbage;
#[cfg(test)]
mod golden;
pub mod history;
pub mod key;
mod key_ages;
mod packed_map;
pub mod patch;
mod payload;
pub mod record;
pub mod records;
pub mod recovery;
pub mod restore;
pub mod sessions;
pub mod snapshot;
mod snapshot_metadata;
mod snapshot_progress;
pub mod standby;
#[cfg(test)]
mod testing;
pub mod transaction;
pub mod ttl;
mod ttl_starts;
pub mod usage;
pub mod value;
mod varint;

pub use change::{Change, ChangeOutcome, ChangeRefusal, Condition, REMOVED_ITEMS_MAX};
pub use collection::{Collection, CollectionEdit, EditResult, LeaseId, StoreError};
pub use collections::Collections;
pub use command::{Action, Command, CommandResult, SessionName, SessionSeq};
pub use digest_writer::{DigestCursor, ItemState};
pub use key::Key;
pub use record::{Index, Record, RecordRef};
pub use records::{CutView, KeyView, PIN_BYTES, Records, TxStatus};
pub use snapshot::{IncomingSnapshot, SnapshotChunk};
pub use transaction::{CommitId, CommitSessionId, Decision, Intent, Lock, ObservedState, TxId};
pub use value::{Data, Value, ValueError, ValueRef};
