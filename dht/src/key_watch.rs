//! Serves the watches that span many partitions. This file only declares the modules.
//!
//! A plain key is hashed to its partition, so a watch of a prefix has to follow all partitions. A watch reads
//! one of two *sources*: the replicas' change logs, which only name the changed keys, or a history, which
//! keeps every change under a configured prefix. A watch of whole transactions reads a history too, but
//! counts as a source of its own.
//!
//! At the watcher's gateway, the `subscriber` has one `feed` for each source. A feed keeps one long poll open
//! at each node that leads partitions, for all of those partitions and all watchers together. At the polled
//! nodes, the `publisher` answers.
//!
//! Source: `docs/design/watches.md`.

mod feed;
mod history_reader;
mod interests;
mod lanes;
pub(crate) mod publisher;
pub(crate) mod subscriber;
mod waiting;
