//! Watches of plain keys. A gateway has one long poll with each leading node, for all partitions and watchers together.
//!
//! Source: `docs/design/documents.md`.

pub(crate) mod publisher;
pub(crate) mod subscriber;
