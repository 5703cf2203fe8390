//! The calls that plain keys and collections share, such as filters and watches, and those on their
//! histories.
//!
//! Source: `docs/design/documents.md`.

mod change_watch;
mod given_keys;
mod history_rules;
mod key_cursor;
mod key_versions;
mod key_watch;
mod move_prefix;
mod plain_history;
mod undo;
mod watch_errors;

pub use crate::document_filter::{DocumentFilter, parse_order};
pub use change_watch::{ChangeBatch, ChangeQuery, ChangeWatcher, DeliveredEvent};
pub use history_rules::no_history;
pub(crate) use key_cursor::KeyCursors;
pub use key_cursor::{KeyEvents, KeyState};
pub use key_watch::{KeyWatchBatch, KeyWatcher, WatchStart};

use crate::Api;
use formats::discovery::records::REGISTRY;
use store::Key;

impl Api {
    /// Whether a collection holds Consul's keys, whose other records have a NUL character in their names.
    pub(crate) fn is_consul_collection(&self, collection: &Key) -> bool {
        collection.as_bytes() == self.info().settings.consul_collection.as_bytes()
    }

    /// Whether the node lays out the keys of a collection, so that they are not one for one those of its
    /// clients.
    pub(crate) fn holds_own_records(&self, collection: &Key) -> bool {
        self.is_consul_collection(collection) || collection.as_bytes() == REGISTRY.as_bytes()
    }
}
