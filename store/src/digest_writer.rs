//! Encodes a partition's state into a CRC-32, by which replicas find out whether they have diverged.
//!
//! [`crate::digest`] walks the state as an ordered sequence of named items, such as a key with its value, and
//! passes each to a `DigestWriter`. The writer takes items until its budget of bytes is used up. Those items
//! are one slice, and the name of the next item is the *cursor* at which the next slice begins. If the
//! replicas' hashes of a slice differ, the slice is walked again for a *listing*, which has the name and the
//! state of each item.

use crate::key::Key;
use crate::value::Value;
use ring::to_u64;
use serde::{Deserialize, Serialize};

/// Small fields are collected up to this size, because the CRC instructions need long inputs.
const BUFFER_BYTES: usize = 4 << 10;
/// A slice is given up after this many calls of `DigestWriter::skip`, because they take time but use none of
/// its budget.
const SKIPPED_MAX: usize = 500_000;
/// A listing has only the size and the hash of a larger value.
const LISTED_VALUE_BYTES_MAX: usize = 16 << 10;
/// The most bytes that a cursor encodes to, without its names.
const CURSOR_FIELDS_BYTES: usize = 40;
/// The most bytes that the state of an item encodes to, without its value.
const STATE_FIELDS_BYTES: usize = 32;

/// The `key` of an item that is named only by its `id`.
pub(crate) const NO_KEY: &[u8] = b"";
/// The `id` of an item that is named only by its `key`.
pub(crate) const NO_ID: [u64; 3] = [0; 3];
/// The value of an item that has only fields.
pub(crate) const NO_VALUE: &[u8] = b"";

/// The name of an item of a partition's state. A slice begins at the first item that is not before it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct DigestCursor {
    /// The kind of the item.
    pub section: u8,
    /// Its collection, or an empty name.
    pub collection: Key,
    /// Its key, or an empty one.
    pub key: Key,
    /// The numbers that order the items of one key.
    pub id: [u64; 3],
}

impl Default for DigestCursor {
    fn default() -> DigestCursor {
        DigestCursor { section: 0, collection: Key::new(b""), key: Key::new(b""), id: [0; 3] }
    }
}

impl DigestCursor {
    /// An upper bound of its encoded size.
    pub fn wire_bytes(&self) -> usize {
        CURSOR_FIELDS_BYTES + self.collection.as_bytes().len() + self.key.as_bytes().len()
    }
}

/// The contents of one item at one replica.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ItemState {
    /// The CRC-32 of its numeric fields and its value.
    pub hash: u32,
    /// The first of those fields, or 0 if it has none.
    pub first_field: u64,
    /// The size of its encoded value, which is 0 if it has none.
    pub value_bytes: usize,
    /// Its value, unless that is large or no longer has a valid encoding.
    pub value: Option<Value>,
}

impl ItemState {
    fn new(fields: &[u64], value: &[u8]) -> ItemState {
        let mut crc = crc32fast::Hasher::new();
        fields.iter().for_each(|field| crc.update(&field.to_le_bytes()));
        crc.update(value);
        let is_listed = (1..=LISTED_VALUE_BYTES_MAX).contains(&value.len());
        ItemState {
            hash: crc.finalize(),
            first_field: fields.first().copied().unwrap_or(0),
            value_bytes: value.len(),
            value: if is_listed { Value::try_from_bytes(value).ok() } else { None },
        }
    }

    /// An upper bound of its encoded size.
    pub fn wire_bytes(&self) -> usize {
        STATE_FIELDS_BYTES + self.value.as_ref().map_or(0, |value| value.as_bytes().len())
    }
}

/// Why a slice ends before the state does.
pub(crate) enum SliceEnd {
    /// It is full, and the next one begins here.
    Full(Box<DigestCursor>),
    /// More than `SKIPPED_MAX` of its keys were skipped.
    GivenUp,
}

/// Hashes the items of one slice.
pub(crate) struct DigestWriter {
    /// The `section` and the `collection` in the names of the following items. The caller sets them as it
    /// walks the state.
    pub(crate) section: u8,
    pub(crate) collection: Key,
    /// The items so far, if they are to be listed.
    pub(crate) listed: Option<Vec<(DigestCursor, ItemState)>>,
    crc: crc32fast::Hasher,
    /// Encoded items that `crc` has yet to get.
    buffer: Vec<u8>,
    /// What is left of the slice's budget. It starts above 0, so that each slice has at least one item.
    left_bytes: usize,
    skipped: usize,
}

impl DigestWriter {
    pub(crate) fn new(bytes_max: usize) -> DigestWriter {
        DigestWriter {
            section: 0,
            collection: Key::new(b""),
            listed: None,
            crc: crc32fast::Hasher::new(),
            buffer: Vec::new(),
            left_bytes: bytes_max.max(1),
            skipped: 0,
        }
    }

    /// Adds an item, unless the slice is full. `key` and `id` name it, and `fields` and `value` are its
    /// contents.
    pub(crate) fn item(
        &mut self,
        key: &[u8],
        id: [u64; 3],
        fields: &[u64],
        value: &[u8],
    ) -> Result<(), SliceEnd> {
        let (section, collection) = (self.section, &self.collection);
        let cursor = || DigestCursor { section, collection: collection.clone(), key: Key::new(key), id };
        if self.left_bytes == 0 {
            return Err(SliceEnd::Full(Box::new(cursor())));
        }
        if let Some(listed) = &mut self.listed {
            listed.push((cursor(), ItemState::new(fields, value)));
        }
        let name = self.collection.as_bytes();
        let buffered_before = self.buffer.len();
        self.buffer.push(self.section);
        let lengths = [name.len(), key.len(), fields.len(), value.len()].map(to_u64);
        for number in lengths.iter().chain(&id).chain(fields) {
            self.buffer.extend_from_slice(&number.to_le_bytes());
        }
        self.buffer.extend_from_slice(name);
        self.buffer.extend_from_slice(key);
        let item_bytes = self.buffer.len() - buffered_before + value.len();
        self.left_bytes = self.left_bytes.saturating_sub(item_bytes);
        if self.buffer.len() + value.len() < BUFFER_BYTES {
            self.buffer.extend_from_slice(value);
        } else {
            self.crc.update(&self.buffer);
            self.crc.update(value);
            self.buffer.clear();
        }
        Ok(())
    }

    /// Counts something that is not hashed because other replicas may have freed it already: an emptied
    /// collection, or a key with only compacted history. It uses none of the budget, since the slice must end
    /// at the same item on every replica.
    pub(crate) fn skip(&mut self) -> Result<(), SliceEnd> {
        self.skipped += 1;
        if self.skipped > SKIPPED_MAX { Err(SliceEnd::GivenUp) } else { Ok(()) }
    }

    /// Returns the slice's hash. That includes `has_more`, whether any item follows the slice, because a
    /// replica may have lost exactly the items after a full slice.
    pub(crate) fn finish(mut self, has_more: bool) -> u32 {
        self.buffer.push(u8::from(has_more));
        self.crc.update(&self.buffer);
        self.crc.finalize()
    }
}
