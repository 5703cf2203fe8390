//! Collects the keys that commands have written, with their previous values. A replica's secondary indexes
//! (`dht::partition::index`) take this list to update their entries. Collecting is off while the replica has
//! no index.

use super::Records;
use crate::key::Key;
use crate::value::Value;

/// A key that a command has written or deleted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Replaced {
    /// The collection (a named key space) that has the key, or `None` for a key outside any collection.
    pub collection: Option<Key>,
    /// The key.
    pub key: Key,
    /// Its value before the command.
    pub previous: Option<Value>,
}

impl Records {
    /// Starts or stops collecting the keys that are written.
    pub fn report_replaced(&mut self, is_wanted: bool) {
        self.replaced = if is_wanted { Some(self.take_replaced()) } else { None };
    }

    /// The keys that were written since the last call. A large deletion stores its tombstones in the
    /// background, and each of its keys is reported only then. The keys of a collection that is restored,
    /// deleted or dropped as a whole are not reported.
    pub fn take_replaced(&mut self) -> Vec<Replaced> {
        self.replaced.as_mut().map(core::mem::take).unwrap_or_default()
    }
}
