//! Blocks: the compressed and checksummed units of a file, which are also the units of a restore.
//!
//! A block is a *head* with its kind, lengths and checksums, followed by its *content* in compressed form,
//! which are the *stored* bytes. The content is a sequence of protobuf records. In a backup, an *entry* is a
//! key, a lease or a quota, and a *change* is what a delta holds instead.

use crate::FileError;
use crate::change::Change;
use crate::expiry::{ExpiredLeases, TtlRule};
use crate::input::Input;
use crate::schema::Entry;
use bytes::{Buf, BufMut, Bytes};
use prost::Message;
use ring::Partitions;
use store::backup::BackupEntry;
use store::delta::BackupChange;

/// The largest content of a block. It holds the largest value that a ring can be set to accept.
pub const CONTENT_BYTES_MAX: usize = 31 << 20;
/// The most entries or changes in a block.
pub const ENTRIES_MAX: usize = 16 << 10;
/// Only a block with a single entry is written with more content than this.
const CONTENT_BYTES_TARGET: usize = 1 << 20;
/// Incompressible content grows by one part in 255.
const STORED_BYTES_MAX: usize = CONTENT_BYTES_MAX + (512 << 10);
/// LZ4 cannot compress by more than this factor.
const COMPRESSION_MAX: usize = 255;
const HEAD_BYTES: usize = 17;

pub(crate) const HEADER: u8 = b'H';
pub(crate) const ENTRIES: u8 = b'E';
pub(crate) const CHANGES: u8 = b'C';
pub(crate) const TRAILER: u8 = b'T';

/// A block whose lengths and checksums are valid.
#[derive(Clone, Debug)]
pub struct Block {
    pub(crate) kind: u8,
    content_bytes: usize,
    /// Its place in the file, for errors.
    offset: u64,
    /// The head and the compressed content.
    bytes: Bytes,
}

impl Block {
    pub(crate) fn new(kind: u8, content: &[u8]) -> Block {
        Block::framed(kind, &lz4_flex::block::compress(content), content.len())
    }

    fn framed(kind: u8, stored: &[u8], content_bytes: usize) -> Block {
        let length = |bytes: usize| u32::try_from(bytes).expect("a block's size is limited");
        let mut bytes = Vec::with_capacity(HEAD_BYTES + stored.len());
        bytes.put_u8(kind);
        bytes.put_u32_le(length(stored.len()));
        bytes.put_u32_le(length(content_bytes));
        bytes.put_u32_le(crc32fast::hash(stored));
        bytes.put_u32_le(crc32fast::hash(&bytes));
        bytes.put_slice(stored);
        Block { kind, content_bytes, offset: 0, bytes: bytes.into() }
    }

    pub(crate) fn read(input: &mut Input<'_>) -> Result<Block, FileError> {
        let offset = input.offset;
        let mut bytes = input.take(HEAD_BYTES)?;
        input.append(Head::parse(&bytes, offset)?.stored_bytes, &mut bytes)?;
        Block::parse(bytes.into(), offset)
    }

    /// Checks what [`Block::bytes`] returned for a block of entries.
    pub fn from_bytes(bytes: Bytes) -> Result<Block, FileError> {
        let block = Block::parse(bytes, 0)?;
        if block.kind == ENTRIES { Ok(block) } else { Err(block.damaged("the block holds no entries")) }
    }

    fn parse(bytes: Bytes, offset: u64) -> Result<Block, FileError> {
        let head = Head::parse(&bytes, offset)?;
        let stored = &bytes[HEAD_BYTES..];
        if stored.len() != head.stored_bytes || crc32fast::hash(stored) != head.stored_crc {
            return Err(FileError::Damaged { offset, what: "a block does not match its checksum" });
        }
        Ok(Block { kind: head.kind, content_bytes: head.content_bytes, offset, bytes })
    }

    /// The block as it is stored.
    pub fn bytes(&self) -> &Bytes {
        &self.bytes
    }

    /// The length of its content when decompressed.
    pub fn content_bytes(&self) -> usize {
        self.content_bytes
    }

    pub(crate) fn damaged(&self, what: &'static str) -> FileError {
        FileError::Damaged { offset: self.offset, what }
    }

    fn content(&self) -> Result<Bytes, FileError> {
        let mut content = vec![0; self.content_bytes];
        match lz4_flex::block::decompress_into(&self.bytes[HEAD_BYTES..], &mut content) {
            Ok(length) if length == self.content_bytes => Ok(content.into()),
            _ => Err(self.damaged("a block cannot be decompressed")),
        }
    }

    /// The record of a header or trailer.
    pub(crate) fn record<M: Message + Default>(&self, kind: u8) -> Result<M, FileError> {
        if self.kind != kind {
            return Err(self.damaged("a block is of the wrong kind"));
        }
        M::decode(self.content()?).map_err(|_| self.damaged("a record is malformed"))
    }

    /// Decodes and validates its entries.
    pub fn entries(&self) -> Result<Vec<BackupEntry>, FileError> {
        let mut entries = Vec::new();
        self.for_each(&mut |entry| entries.push(entry)).map(|()| entries)
    }

    /// Like [`Block::entries`], each with the Unix time in milliseconds at which it expires, if the file has
    /// that.
    pub fn timed_entries(&self) -> Result<Vec<(BackupEntry, Option<u64>)>, FileError> {
        let mut entries = Vec::new();
        self.for_each_record(ENTRIES, |entry: Entry, _| {
            let expires_at_ms = entry.expires_at_ms();
            entry.validate().map(|entry| entries.push((entry, expires_at_ms)))
        })?;
        Ok(entries)
    }

    /// Moves the first of a block's entries into a block of their own: as many as fit `content_bytes_max`,
    /// and at least one.
    pub fn take_from(entries: &mut &[BackupEntry], content_bytes_max: usize) -> Block {
        let mut content = Vec::new();
        while let Some((first, rest)) = entries.split_first() {
            let encoded = Entry::new(first).encode_length_delimited_to_vec();
            if !content.is_empty() && content.len() + encoded.len() > content_bytes_max {
                break;
            }
            content.extend(encoded);
            *entries = rest;
        }
        Block::new(ENTRIES, &content)
    }

    /// Decodes and validates the changes of a delta's block.
    pub fn changes(&self) -> Result<Vec<BackupChange>, FileError> {
        let mut changes = Vec::new();
        self.for_each_change(Partitions::COUNT_MAX, &mut |change| changes.push(change)).map(|()| changes)
    }

    /// Like [`Block::changes`] for a ring with so many partitions, each with the time of expiry of the key
    /// that it puts.
    pub fn timed_changes(&self, partitions: u32) -> Result<Vec<(BackupChange, Option<u64>)>, FileError> {
        let mut changes = Vec::new();
        self.for_each_timed_change(partitions, &mut |change, expires_at_ms| {
            changes.push((change, expires_at_ms))
        })?;
        Ok(changes)
    }

    pub(crate) fn for_each(&self, visit: &mut dyn FnMut(BackupEntry)) -> Result<(), FileError> {
        self.for_each_encoded(&mut |entry, _| visit(entry))
    }

    /// Visits each entry together with its bytes in the block.
    pub(crate) fn for_each_encoded(
        &self,
        visit: &mut dyn FnMut(BackupEntry, &[u8]),
    ) -> Result<(), FileError> {
        self.for_each_record(ENTRIES, |entry: Entry, encoded| entry.validate().map(|e| visit(e, encoded)))
    }

    /// Visits each change of a ring with so many partitions.
    pub(crate) fn for_each_change(
        &self,
        partitions: u32,
        visit: &mut dyn FnMut(BackupChange),
    ) -> Result<(), FileError> {
        self.for_each_timed_change(partitions, &mut |change, _| visit(change))
    }

    /// Visits each change together with the time of expiry of the key that it puts.
    pub(crate) fn for_each_timed_change(
        &self,
        partitions: u32,
        visit: &mut dyn FnMut(BackupChange, Option<u64>),
    ) -> Result<(), FileError> {
        self.for_each_record(CHANGES, |change: Change, _| {
            let expires_at_ms = change.expires_at_ms();
            change.validate(partitions).map(|change| visit(change, expires_at_ms))
        })
    }

    fn for_each_record<M: Message + Default>(
        &self,
        kind: u8,
        mut visit: impl FnMut(M, &[u8]) -> Result<(), &'static str>,
    ) -> Result<(), FileError> {
        if self.kind != kind {
            return Err(self.damaged("a block is of the wrong kind"));
        }
        let content = self.content()?;
        let mut rest = content.clone();
        for _ in 0..ENTRIES_MAX {
            if rest.is_empty() {
                break;
            }
            let start = content.len() - rest.len();
            let record = M::decode_length_delimited(&mut rest).map_err(|_| "an entry is malformed");
            let encoded = &content[start..content.len() - rest.len()];
            record.and_then(|record| visit(record, encoded)).map_err(|what| self.damaged(what))?;
        }
        if rest.is_empty() { Ok(()) } else { Err(self.damaged("a block has too many entries")) }
    }

    /// The block as a restore sends it: without times of expiry, and with the TTLs that `rule` gives, which
    /// are either the full ones or what is left of them. It leaves out the expired plain keys, and the
    /// `expired_leases` with their keys. Also returns the keys that it has left out.
    pub fn with_ttls(
        &self,
        rule: TtlRule,
        expired_leases: &ExpiredLeases,
    ) -> Result<(Block, Vec<BackupEntry>), FileError> {
        let timed = self.timed_entries()?;
        if expired_leases.is_empty() && timed.iter().all(|(_, expires_at_ms)| expires_at_ms.is_none()) {
            return Ok((self.clone(), Vec::new()));
        }
        let (mut entries, mut expired) = (Vec::with_capacity(timed.len()), Vec::new());
        for (mut entry, expires_at_ms) in timed {
            let has_expired = match &mut entry {
                BackupEntry::Key { ttl_ms: Some(ttl_ms), .. } => {
                    // The rule gives `None` if the key has expired. Otherwise its result replaces the key's
                    // TTL.
                    rule.ttl_ms(*ttl_ms, expires_at_ms).map(|left_ms| *ttl_ms = left_ms).is_none()
                }
                BackupEntry::Lease { collection, lease, .. }
                    if expired_leases.contains(collection, *lease) =>
                {
                    continue;
                }
                BackupEntry::Lease { ttl_s, .. } if expires_at_ms.is_some() => {
                    // A lease that has expired since `expired_leases` was collected may already have keys in
                    // the ring, so it is loaded with the shortest TTL.
                    let left_ms = rule.ttl_ms(ttl_s.saturating_mul(1000), expires_at_ms);
                    *ttl_s = left_ms.unwrap_or(1).div_ceil(1000);
                    false
                }
                BackupEntry::Item { collection, item } => expired_leases.contains(collection, item.lease),
                BackupEntry::Key { .. }
                | BackupEntry::Lease { .. }
                | BackupEntry::Quota { .. }
                | BackupEntry::KeyQuota { .. } => false,
            };
            if has_expired { &mut expired } else { &mut entries }.push(entry);
        }
        Ok((Block::take_from(&mut entries.as_slice(), usize::MAX), expired))
    }
}

/// Decodes any bytes as the content of a block, and as its compressed form, behind valid checksums.
#[doc(hidden)]
pub fn fuzz_block(bytes: &[u8]) {
    let content_bytes = usize::from(bytes.last().copied().unwrap_or(0)) * bytes.len().div_ceil(16);
    for block in [Block::new(ENTRIES, bytes), Block::framed(ENTRIES, bytes, content_bytes)] {
        let Ok(block) = Block::from_bytes(block.bytes) else { continue };
        let _ = block.record::<crate::Header>(ENTRIES).map(|header| header.has_valid_link());
        let _ = block.for_each(&mut |entry| assert_eq!(Entry::new(&entry).validate(), Ok(entry)));
        let _ = Block { kind: CHANGES, ..block }.for_each_change(u32::MAX, &mut |change| {
            assert_eq!(Change::new(&change, &crate::ExpiryTimes::new()).validate(u32::MAX), Ok(change));
        });
    }
}

struct Head {
    kind: u8,
    stored_bytes: usize,
    content_bytes: usize,
    stored_crc: u32,
}

impl Head {
    /// The head has its own checksum, so that an altered length is not taken for a truncated file.
    fn parse(block: &[u8], offset: u64) -> Result<Head, FileError> {
        let damaged = |what| FileError::Damaged { offset, what };
        let mut rest = block.get(..HEAD_BYTES).ok_or_else(|| damaged("a block has no head"))?;
        let length = |n: u32| usize::try_from(n).unwrap_or(usize::MAX);
        let head = Head {
            kind: rest.get_u8(),
            stored_bytes: length(rest.get_u32_le()),
            content_bytes: length(rest.get_u32_le()),
            stored_crc: rest.get_u32_le(),
        };
        if rest.get_u32_le() != crc32fast::hash(&block[..HEAD_BYTES - 4]) {
            return Err(damaged("the head of a block does not match its checksum"));
        }
        if head.stored_bytes > STORED_BYTES_MAX
            || head.content_bytes > CONTENT_BYTES_MAX.min(head.stored_bytes.saturating_mul(COMPRESSION_MAX))
        {
            return Err(damaged("a block is too large"));
        }
        Ok(head)
    }
}

/// Collects entries or changes into blocks.
#[derive(Debug)]
pub(crate) struct BlockBuilder {
    kind: u8,
    content: Vec<u8>,
    entries: usize,
}

impl BlockBuilder {
    pub(crate) fn new(kind: u8) -> BlockBuilder {
        BlockBuilder { kind, content: Vec::new(), entries: 0 }
    }

    /// Adds a record. If that starts a new block, returns the finished one.
    pub(crate) fn push(&mut self, record: &impl Message) -> Result<Option<Block>, FileError> {
        let length = record.encoded_len();
        let length = length + prost::length_delimiter_len(length);
        if length > CONTENT_BYTES_MAX {
            return Err(FileError::EntryTooLarge(length));
        }
        let full = self.make_room(length);
        record.encode_length_delimited(&mut self.content).expect("a Vec grows as needed");
        Ok(full)
    }

    /// Like [`BlockBuilder::push`], for a record with its length, as another block has held it.
    pub(crate) fn push_encoded(&mut self, encoded: &[u8]) -> Option<Block> {
        let full = self.make_room(encoded.len());
        self.content.extend_from_slice(encoded);
        full
    }

    fn make_room(&mut self, length: usize) -> Option<Block> {
        let is_full = self.entries == ENTRIES_MAX || self.content.len() + length > CONTENT_BYTES_TARGET;
        let full = if is_full { self.flush() } else { None };
        self.entries += 1;
        full
    }

    /// Finishes the current block, unless it is empty.
    pub(crate) fn flush(&mut self) -> Option<Block> {
        let block = (self.entries > 0).then(|| Block::new(self.kind, &self.content));
        self.entries = 0;
        self.content.clear();
        self.content.shrink_to(2 * CONTENT_BYTES_TARGET);
        block
    }
}
