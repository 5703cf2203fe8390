//! The encoding of the items that [`crate::digest`] hashes, and the end of a slice.

use crate::key::Key;
use ring::to_u64;
use serde::{Deserialize, Serialize};

/// Small fields are collected up to this size, because the CRC instructions need long inputs.
const BUFFER_BYTES: usize = 4 << 10;
/// A slice is given up after this many keys that only wait to be purged.
const SKIPPED_MAX: usize = 500_000;

/// The name of an item of a partition's state. A slice begins at the first item that is not before it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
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
    pub fn size_bytes(&self) -> usize {
        40 + self.collection.as_bytes().len() + self.key.as_bytes().len()
    }
}

/// Why a slice ends before the state does.
pub(crate) enum SliceEnd {
    /// It is full, and the next one begins here.
    Full(Box<DigestCursor>),
    /// It has too many keys that wait to be purged.
    GivenUp,
}

/// Hashes the items of one slice.
pub(crate) struct DigestWriter {
    pub(crate) section: u8,
    pub(crate) collection: Key,
    crc: crc32fast::Hasher,
    buffer: Vec<u8>,
    left_bytes: usize,
    skipped: usize,
}

impl DigestWriter {
    pub(crate) fn new(bytes_max: usize) -> DigestWriter {
        let (crc, buffer) = Default::default();
        DigestWriter {
            section: 0,
            collection: Key::new(b""),
            crc,
            buffer,
            left_bytes: bytes_max.max(1),
            skipped: 0,
        }
    }

    /// Adds an item, unless the slice is full.
    pub(crate) fn item(
        &mut self,
        key: &[u8],
        id: [u64; 3],
        fields: &[u64],
        value: &[u8],
    ) -> Result<(), SliceEnd> {
        if self.left_bytes == 0 {
            let (section, collection, key) = (self.section, self.collection.clone(), Key::new(key));
            return Err(SliceEnd::Full(Box::new(DigestCursor { section, collection, key, id })));
        }
        let (name, before) = (self.collection.as_bytes(), self.buffer.len());
        self.buffer.push(self.section);
        let lengths = [name.len(), key.len(), fields.len(), value.len()].map(to_u64);
        for number in lengths.iter().chain(&id).chain(fields) {
            self.buffer.extend_from_slice(&number.to_le_bytes());
        }
        self.buffer.extend_from_slice(name);
        self.buffer.extend_from_slice(key);
        self.left_bytes = self.left_bytes.saturating_sub(self.buffer.len() - before + value.len());
        if self.buffer.len() + value.len() < BUFFER_BYTES {
            self.buffer.extend_from_slice(value);
        } else {
            self.crc.update(&self.buffer);
            self.crc.update(value);
            self.buffer.clear();
        }
        Ok(())
    }

    /// Counts a key that other replicas may have purged. It must not move the end of the slice.
    pub(crate) fn skip(&mut self) -> Result<(), SliceEnd> {
        self.skipped += 1;
        if self.skipped > SKIPPED_MAX { Err(SliceEnd::GivenUp) } else { Ok(()) }
    }

    /// The hash includes `has_more`, because a replica may have lost exactly the items after a full slice.
    pub(crate) fn finish(mut self, has_more: bool) -> u32 {
        self.buffer.push(u8::from(has_more));
        self.crc.update(&self.buffer);
        self.crc.finalize()
    }
}
