//! The data that collections return: keys at a revision, watch events and key ranges.

use crate::key::Key;
use crate::record::Index;
use crate::value::Value;
use serde::{Deserialize, Serialize};

/// The ID of a lease. Clients may choose it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct LeaseId(pub i64);

impl LeaseId {
    /// The ID that stands for "no lease".
    pub const NONE: LeaseId = LeaseId(0);
}

/// A key at some revision, like etcd's `KeyValue`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Item {
    /// The key.
    pub key: Key,
    /// The value. `None` if the key was deleted, or only keys were requested.
    pub value: Option<Value>,
    /// The revision that created the key.
    pub created: Index,
    /// The revision that last modified the key.
    pub changed: Index,
    /// The number of writes since the key was created.
    pub puts: u32,
    /// The lease that the key is attached to.
    pub lease: LeaseId,
}

impl Item {
    /// Approximate size on the wire.
    pub fn size_bytes(&self) -> usize {
        40 + self.key.as_bytes().len() + self.value.as_ref().map_or(0, |v| v.as_bytes().len())
    }
}

/// A change of one key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    /// The key after the change. It has no value if it was deleted.
    pub now: Item,
    /// The key before the change, if that was requested, and it existed and is not compacted.
    pub before: Option<Item>,
}

impl Event {
    /// Approximate size on the wire.
    pub fn size_bytes(&self) -> usize {
        self.now.size_bytes() + self.before.as_ref().map_or(0, Item::size_bytes)
    }
}

/// All events of one revision, in order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Revision {
    /// The revision.
    pub revision: Index,
    /// The events, at most one per key.
    pub events: Vec<Event>,
}

impl Revision {
    /// Approximate size on the wire.
    pub fn size_bytes(&self) -> usize {
        self.events.iter().map(Event::size_bytes).sum()
    }
}

/// The upper bound of a key range.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Until {
    /// The range contains only its first key.
    Itself,
    /// The range ends before this key.
    Before(Key),
    /// The range has no upper bound.
    End,
}

/// A contiguous range of keys in byte order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Span {
    /// The inclusive lower bound.
    pub from: Key,
    /// The upper bound.
    pub until: Until,
}

impl Span {
    /// One key.
    pub fn one(key: Key) -> Span {
        Span { from: key, until: Until::Itself }
    }

    /// All keys.
    pub fn all() -> Span {
        Span { from: Key::new(&[]), until: Until::End }
    }

    /// All keys with this prefix.
    pub fn prefix(prefix: &[u8]) -> Span {
        let mut end = prefix.to_vec();
        while end.last() == Some(&0xff) {
            end.pop();
        }
        let until = match end.last_mut() {
            Some(last) => {
                *last += 1;
                Until::Before(Key::new(&end))
            }
            None => Until::End,
        };
        Span { from: Key::new(prefix), until }
    }

    /// Whether the range contains `key`.
    pub fn contains(&self, key: &Key) -> bool {
        match &self.until {
            Until::Itself => *key == self.from,
            Until::Before(end) => *key >= self.from && key < end,
            Until::End => *key >= self.from,
        }
    }

    /// Whether the range cannot contain any key.
    pub fn is_empty(&self) -> bool {
        matches!(&self.until, Until::Before(end) if *end <= self.from)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prefix_ends_before_the_next_one() {
        let key = |b: &[u8]| Key::new(b);
        assert_eq!(Span::prefix(b"ab").until, Until::Before(key(b"ac")));
        assert_eq!(Span::prefix(b"a\xff\xff").until, Until::Before(key(b"b")));
        assert_eq!(Span::prefix(b"\xff").until, Until::End);
        assert_eq!(Span::prefix(b"").until, Until::End);
        assert!(Span::prefix(b"a\xff").contains(&key(b"a\xff\xff\xff")));
        assert!(!Span::prefix(b"a\xff").contains(&key(b"b")));
        assert!(Span { from: key(b"b"), until: Until::Before(key(b"b")) }.is_empty());
    }
}
