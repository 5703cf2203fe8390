//! Watches over many partitions: of the plain keys that have changed, and of every change in a history.
//!
//! A *plain key* is hashed to its partition, so a watch of a prefix has to follow all partitions. A *source* is either the
//! replicas' change logs, which only name the changed keys, or a *history*, which keeps every change under a configured prefix.
//! A *gateway* is the node that serves the watcher.
//!
//! At a gateway, the `subscriber` has one `feed` for each source, with one long poll at each leading node for all partitions and
//! watchers together. At those nodes, the `publisher` answers the polls.
//!
//! Source: `docs/design/watches.md`.

mod feed;
mod history_reader;
mod interests;
mod lanes;
pub(crate) mod publisher;
pub(crate) mod subscriber;
mod waiting;
