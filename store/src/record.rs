//! The state of one key.

use crate::value::Value;
use serde::{Deserialize, Serialize};

/// The index of an entry in its partition's log; a record's version is the index of the entry that wrote it.
pub type Index = u64;

/// The state of a plain key. Records without a value are not stored.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    /// The index of the entry that wrote it; 0 if the key does not exist.
    pub version: Index,
    /// The value, if the key exists.
    pub value: Option<Value>,
}
