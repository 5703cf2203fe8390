//! The inputs and outputs of a node's core: client requests and replies, peer messages, events and status.
//!
//! The core itself is the crate `dht`. Code that only encodes or decodes these types, such as the peer
//! protocol, does not need to depend on it.

pub mod api;
pub mod backup;
pub mod balance;
pub mod bounded;
pub mod chain;
pub mod collections;
pub mod commit;
pub mod compat;
pub mod counters;
pub mod cut;
pub mod find;
pub mod greeting;
pub mod history;
pub mod item_log;
pub mod key_watch;
pub mod keys;
pub mod link;
pub mod message;
pub mod options;
pub mod page_merge;
pub mod partition_set;
pub mod previous_scans;
pub mod scan;
pub mod shared_log;
pub mod stale;
pub mod storage;
pub mod sweep;
pub mod trace;
pub mod tx;
pub mod tx_report;
pub mod verify;

pub use api::{Effect, Event, Failure, Reply, Request, RequestId};
pub use message::Message;
pub use trace::Trace;
