//! The IO shell around the core: the event loop that owns it, the transport to other nodes, the WAL's
//! threads, and the budget for memory and work.
//!
//! Nothing here knows a client protocol. The tasks of client connections reach the core through
//! [`event_loop::CoreHandle`], and all other tasks through [`handle::NodeHandle`].

pub mod allocator;
pub mod budget;
pub mod buffer;
mod defragmenter;
pub mod event_loop;
pub mod handle;
mod in_transit;
pub mod json_scan;
pub mod listener;
pub mod node_tls;
pub mod offload;
pub mod peer;
mod resident;
pub mod signals;
mod supply;
pub mod task;
pub mod value_trees;
pub mod wal;
