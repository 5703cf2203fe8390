//! The version and value of a plain key, in an owned and a borrowed form. A plain key keeps only its latest
//! value, unlike the keys of a collection, which have a history as in etcd.

use crate::packed_map::Stored;
use crate::value::{Value, ValueRef};
use serde::{Deserialize, Serialize};

/// The index of an entry in its partition's log. A key's version and a collection's revision have this type
/// too: each is the index of the entry that wrote it, plus an offset. Restores and recoveries raise the
/// offset, so that no version is used twice.
pub type Index = u64;

/// The state of a plain key. Records without a value are not stored.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    /// The version of the entry that wrote it; 0 if the key does not exist.
    pub version: Index,
    /// The value, if the key exists.
    pub value: Option<Value>,
}

/// A record whose value is borrowed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecordRef<'a> {
    /// See [`Record::version`].
    pub version: Index,
    /// See [`Record::value`].
    pub value: Option<ValueRef<'a>>,
}

impl<'a> RecordRef<'a> {
    /// The record of an entry in the map of plain keys, whose only field besides the value is the version.
    #[inline]
    pub(crate) fn of(stored: Stored<'a, Index>) -> RecordRef<'a> {
        RecordRef { version: *stored.fields, value: stored.value }
    }

    /// The owned value.
    pub fn to_value(self) -> Option<Value> {
        self.value.map(ValueRef::to_value)
    }

    /// The owned record.
    pub fn to_record(self) -> Record {
        Record { version: self.version, value: self.to_value() }
    }
}
