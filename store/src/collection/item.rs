//! The types in which a collection, an MVCC key space as in etcd, is read: keys at a revision, watch events,
//! key ranges and lease IDs.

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
    /// The upper 16 bits of the ID of a TTL lease. `formats::lease_ids` defines the others.
    pub const TTL_MARK: u64 = 0x7e57 << 48;

    /// Whether the lease only gives keys a TTL. It has a time of expiry, as a plain key has, so its time also
    /// passes during an outage and in a backup.
    #[inline]
    pub fn is_for_ttl(self) -> bool {
        self.0.cast_unsigned() >> 48 == LeaseId::TTL_MARK >> 48
    }

    /// The name of the lock that `key` holds or waits for, if it is a lock key of this lease. As in etcd's
    /// lock recipe, such a key is `NAME/LEASE` with the lease ID in hex: for the lease 255, `jobs/ff` gives
    /// `jobs`. A negative ID matches only in two's complement, not with the minus sign that etcd writes.
    pub fn lock_name(self, key: &[u8]) -> Option<&str> {
        if self == LeaseId::NONE {
            return None;
        }
        let (name, lease) = str::from_utf8(key).ok()?.rsplit_once('/')?;
        if lease == format!("{:x}", self.0) { Some(name) } else { None }
    }
}

/// The fixed part of `CollectionItem::wire_bytes`.
pub(super) const ITEM_BYTES: usize = 40;

/// A key at some revision, like etcd's `KeyValue`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CollectionItem {
    /// The key.
    pub key: Key,
    /// The value. `None` if the key was deleted, or only keys were requested.
    pub value: Option<Value>,
    /// The revision that created the key.
    pub create_revision: Index,
    /// The revision that last modified the key.
    pub mod_revision: Index,
    /// The number of writes since the key was created.
    pub version: u32,
    /// The lease that the key is attached to.
    pub lease: LeaseId,
}

impl CollectionItem {
    /// Approximate size on the wire. The limits of logged transactions are defined by it, so it never
    /// changes.
    pub fn wire_bytes(&self) -> usize {
        ITEM_BYTES + self.key.as_bytes().len() + self.value.as_ref().map_or(0, |v| v.as_bytes().len())
    }
}

/// A change of one key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyEvent {
    /// The key after the change. It has no value if it was deleted.
    pub current: CollectionItem,
    /// The key before the change, if that was requested, and it existed and is not compacted.
    pub previous: Option<CollectionItem>,
}

impl KeyEvent {
    /// Whether the key existed before this event, but the event does not carry its previous value.
    pub fn lacks_previous(&self) -> bool {
        // A deletion implies that the key existed, and so does any write but its first.
        let has_existed = self.current.value.is_none() || self.current.version > 1;
        has_existed && self.previous.is_none()
    }

    /// Approximate size on the wire.
    pub fn wire_bytes(&self) -> usize {
        self.current.wire_bytes() + self.previous.as_ref().map_or(0, CollectionItem::wire_bytes)
    }
}

/// All events of one revision, in order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RevisionEvents {
    /// The revision.
    pub revision: Index,
    /// The events, at most one per key.
    pub events: Vec<KeyEvent>,
}

impl RevisionEvents {
    /// Approximate size on the wire.
    pub fn wire_bytes(&self) -> usize {
        self.events.iter().map(KeyEvent::wire_bytes).sum()
    }
}

/// The upper bound of a key range.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RangeEnd {
    /// The range contains only its first key.
    SingleKey,
    /// The range ends before this key.
    Before(Key),
    /// The range has no upper bound.
    Unbounded,
}

/// A contiguous range of keys in byte order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyRange {
    /// The inclusive lower bound.
    pub from: Key,
    /// The upper bound.
    pub until: RangeEnd,
}

impl KeyRange {
    /// One key.
    pub fn one(key: Key) -> KeyRange {
        KeyRange { from: key, until: RangeEnd::SingleKey }
    }

    /// All keys.
    pub fn all() -> KeyRange {
        KeyRange { from: Key::new(&[]), until: RangeEnd::Unbounded }
    }

    /// All keys with this prefix.
    pub fn prefix(prefix: &[u8]) -> KeyRange {
        // The end is the prefix plus one: "ab" ends before "ac". A last byte of 0xff carries over to the one
        // before it.
        let until = match prefix.iter().rposition(|byte| *byte < 0xff) {
            Some(last) => {
                let mut end = Key::new(&prefix[..=last]);
                end.as_bytes_mut()[last] += 1;
                RangeEnd::Before(end)
            }
            None => RangeEnd::Unbounded,
        };
        KeyRange { from: Key::new(prefix), until }
    }

    /// Whether the range contains `key`.
    pub fn contains(&self, key: &Key) -> bool {
        *key >= self.from && self.reaches(key)
    }

    /// Like [`KeyRange::contains`], but checks only the upper bound. The caller knows that `key` is not
    /// before `from`.
    #[inline]
    pub fn reaches(&self, key: &Key) -> bool {
        match &self.until {
            RangeEnd::SingleKey => *key == self.from,
            RangeEnd::Before(end) => key < end,
            RangeEnd::Unbounded => true,
        }
    }

    /// The first key after the range, unless it is unbounded.
    pub fn end(&self) -> Option<Key> {
        match &self.until {
            RangeEnd::SingleKey => Some(self.from.successor()),
            RangeEnd::Before(end) => Some(end.clone()),
            RangeEnd::Unbounded => None,
        }
    }

    /// Leaves out the keys from `end` on.
    pub fn end_before(&mut self, end: &Key) {
        // An end beyond the range must not widen it. One before its start leaves it empty.
        if *end <= self.from || self.reaches(end) {
            self.until = RangeEnd::Before(end.max(&self.from).clone());
        }
    }

    /// Leaves out the keys before `start`.
    pub fn start_at(&mut self, start: &Key) {
        if *start > self.from {
            self.until = self.end().map_or(RangeEnd::Unbounded, RangeEnd::Before);
            self.from = start.clone();
        }
    }

    /// Whether all its keys have this prefix.
    pub fn has_prefix(&self, prefix: &[u8]) -> bool {
        if !self.from.as_bytes().starts_with(prefix) {
            return false;
        }
        // A prefix without an end (empty, or all 0xff) is shared by every key after `from`.
        let RangeEnd::Before(limit) = KeyRange::prefix(prefix).until else { return true };
        match &self.until {
            RangeEnd::SingleKey => true,
            RangeEnd::Before(end) => *end <= limit,
            RangeEnd::Unbounded => false,
        }
    }

    /// Bytes of its bounds.
    pub fn wire_bytes(&self) -> usize {
        let until = if let RangeEnd::Before(end) = &self.until { end.as_bytes().len() } else { 0 };
        self.from.as_bytes().len() + until
    }

    /// Whether the range cannot contain any key.
    pub fn is_empty(&self) -> bool {
        matches!(&self.until, RangeEnd::Before(end) if *end <= self.from)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prefix_ends_before_the_next_one() {
        let key = |b: &[u8]| Key::new(b);
        assert_eq!(KeyRange::prefix(b"ab").until, RangeEnd::Before(key(b"ac")));
        assert_eq!(KeyRange::prefix(b"a\xff\xff").until, RangeEnd::Before(key(b"b")));
        // This end is too long to be stored inline.
        let long = |last: u8| [&[b'a'; 40][..], &[last]].concat();
        assert_eq!(KeyRange::prefix(&long(b'b')).until, RangeEnd::Before(key(&long(b'c'))));
        assert_eq!(KeyRange::prefix(b"\xff").until, RangeEnd::Unbounded);
        assert_eq!(KeyRange::prefix(b"").until, RangeEnd::Unbounded);
        assert!(KeyRange::prefix(b"a\xff").contains(&key(b"a\xff\xff\xff")));
        assert!(!KeyRange::prefix(b"a\xff").contains(&key(b"b")));
        assert!(KeyRange { from: key(b"b"), until: RangeEnd::Before(key(b"b")) }.is_empty());
    }
}
