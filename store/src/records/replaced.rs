//! Reports which values a command has replaced, so that data which is derived from them can follow.

use super::Records;
use crate::key::Key;
use crate::value::Value;

/// A key that a command has written or deleted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Replaced {
    /// Its collection, unless it is a plain key.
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

    /// The keys that were written since the last call. Those of a large deletion are reported as it settles, and those of a collection
    /// that is restored, deleted or dropped as a whole are not.
    pub fn take_replaced(&mut self) -> Vec<Replaced> {
        self.replaced.as_mut().map(core::mem::take).unwrap_or_default()
    }
}
