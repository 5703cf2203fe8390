//! The replicated state machine of a partition, and the values that it stores.
//!
//! [`Records`] applies commands in log order. It is deterministic: the same commands give the same state and
//! the same results at every replica. This crate does no IO and knows nothing about consensus.

pub mod change;
pub mod collection;
pub mod collections;
pub mod command;
pub mod snapshot;
pub mod key;
pub mod record;
pub mod records;
pub mod sessions;
pub mod expiry;
pub mod transaction;
pub mod value;
mod varint;

pub use change::{Change, Condition, Outcome, REMOVED_ITEMS_MAX, Refusal};
pub use collection::{Collection, Edit, Edited, Fault, LeaseId};
pub use collections::Collections;
pub use command::{Action, Answer, Command, Ticket};
pub use snapshot::{Filling, Part};
pub use key::Key;
pub use record::{Index, Record};
pub use records::{Look, Records, Standing};
pub use transaction::{Decision, Intent, Lock, OpId, Seen, SessionId, TxId};
pub use value::{Data, Value, ValueError};
