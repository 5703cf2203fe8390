//! The keys that one revision has changed.

use crate::key::Key;
use core::ops::Deref;

/// They are in the order of their changes. A single key, which is the usual case, needs no allocation.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum ChangedKeys {
    One(Key),
    Several(Box<[Key]>),
}

impl From<Vec<Key>> for ChangedKeys {
    fn from(keys: Vec<Key>) -> ChangedKeys {
        match <[Key; 1]>::try_from(keys) {
            Ok([key]) => ChangedKeys::One(key),
            Err(keys) => ChangedKeys::Several(keys.into()),
        }
    }
}

impl Deref for ChangedKeys {
    type Target = [Key];

    fn deref(&self) -> &[Key] {
        match self {
            ChangedKeys::One(key) => core::slice::from_ref(key),
            ChangedKeys::Several(keys) => keys,
        }
    }
}
