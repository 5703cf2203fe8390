//! Reads the blocks of a backup, of a delta, or of a snapshot that `etcdctl` saved from kvnode.

use crate::block::{Block, CHANGES, ENTRIES, HEADER, TRAILER};
use crate::etcd_snapshot::{self, EtcdSnapshot};
use crate::expiry::{ExpiredLeases, TtlRule};
use crate::input::Input;
use crate::{ChangeCounts, Counts, DELTA_FORMAT, FORMAT, FileError, Header, MAGIC, PARTIAL_FORMAT, preamble};
use bytes::Buf;
use std::collections::BTreeMap;
use std::io::{Cursor, Read};
use store::{Key, LeaseId};

/// This many bytes tell the kinds of file apart.
const START_BYTES: u64 = 20;
/// The longest set of partitions in a header, with one bit for each.
const PARTITION_BYTES_MAX: usize = 8 << 10;
/// What etcd's own snapshots, which are bbolt databases, have at offset 16.
const BBOLT_MAGIC: [u8; 4] = 0xed0c_daed_u32.to_le_bytes();

/// Reads a file block by block. The file is only known to be whole once [`Reader::next_block`] has returned
/// `None`.
pub struct Reader<'a> {
    input: Input<'a>,
    layout: FileLayout,
    /// The counts that the file states, and their offset.
    trailer: Option<(Trailer, u64)>,
    sha256: Option<[u8; 32]>,
}

/// The counts of a backup or of a delta.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Trailer {
    Entries(Counts),
    Changes(ChangeCounts),
}

enum FileLayout {
    Backup(Box<Header>, u32),
    EtcdSnapshot(EtcdSnapshot),
}

impl<'a> Reader<'a> {
    /// Reads the start of a file. The keys of an etcd snapshot are placed in `etcd_collection`. A delta is
    /// refused.
    pub fn open(source: &'a mut dyn Read, etcd_collection: &str) -> Result<Reader<'a>, FileError> {
        let reader = Reader::open_any(Box::new(source), etcd_collection)?;
        if reader.format() == Some(DELTA_FORMAT) { Err(FileError::Delta) } else { Ok(reader) }
    }

    /// Like [`Reader::open`], but it accepts a delta too.
    pub fn open_link(source: &'a mut dyn Read) -> Result<Reader<'a>, FileError> {
        Reader::open_owned(Box::new(source))
    }

    pub(crate) fn open_owned(source: Box<dyn Read + 'a>) -> Result<Reader<'a>, FileError> {
        Reader::open_any(source, "")
    }

    fn open_any(mut source: Box<dyn Read + 'a>, etcd_collection: &str) -> Result<Reader<'a>, FileError> {
        let mut start = Vec::new();
        Read::take(&mut source, START_BYTES).read_to_end(&mut start)?;
        let mut input = Input::new(Box::new(Read::chain(Cursor::new(start.clone()), source)));
        // A file that ends within the magic counts as a backup, and is reported as truncated.
        let layout = if start.starts_with(&MAGIC) || MAGIC.starts_with(&start) {
            let format = read_preamble(&mut input)?;
            let block = Block::read(&mut input)?;
            let header: Header = block.record(HEADER)?;
            if header.is_partial() != (format == PARTIAL_FORMAT)
                || header.missing_partitions.len() > PARTITION_BYTES_MAX
            {
                return Err(block.damaged("the missing partitions do not fit the format"));
            } else if header.is_delta() != (format == DELTA_FORMAT)
                || header.is_delta() && !header.has_valid_link()
            {
                return Err(block.damaged("the place in a chain does not fit the format"));
            }
            FileLayout::Backup(Box::new(header), format)
        } else if etcd_snapshot::is_start(&start) {
            FileLayout::EtcdSnapshot(EtcdSnapshot::new(Key::new(etcd_collection.as_bytes())))
        } else if start.get(16..) == Some(&BBOLT_MAGIC) {
            return Err(FileError::EtcdDatabase);
        } else {
            return Err(FileError::Foreign);
        };
        Ok(Reader { input, layout, trailer: None, sha256: None })
    }

    /// The header, which an etcd snapshot does not have.
    pub fn header(&self) -> Option<&Header> {
        if let FileLayout::Backup(header, _) = &self.layout { Some(header) } else { None }
    }

    /// The number of the format, which an etcd snapshot does not have.
    pub fn format(&self) -> Option<u32> {
        if let FileLayout::Backup(_, format) = self.layout { Some(format) } else { None }
    }

    /// The next block of entries or changes, or `None` at the end of a file whose checksum is right.
    pub fn next_block(&mut self) -> Result<Option<Block>, FileError> {
        if self.sha256.is_some() {
            return Ok(None);
        }
        match &mut self.layout {
            FileLayout::Backup(_, format) => {
                let (offset, block) = (self.input.offset, Block::read(&mut self.input)?);
                let trailer = match (*format == DELTA_FORMAT, block.kind) {
                    (false, ENTRIES) | (true, CHANGES) => return Ok(Some(block)),
                    (false, _) => Trailer::Entries(block.record(TRAILER)?),
                    (true, _) => Trailer::Changes(block.record(TRAILER)?),
                };
                self.trailer = Some((trailer, offset));
            }
            FileLayout::EtcdSnapshot(snapshot) => {
                if let Some(block) = snapshot.next_block(&mut self.input)? {
                    return Ok(Some(block));
                }
            }
        }
        self.sha256 = Some(self.input.finish()?);
        Ok(None)
    }

    /// At the end of a file, checks the counts that it states.
    pub(crate) fn check_trailer(&self, counted: Trailer) -> Result<(), FileError> {
        match self.trailer {
            Some((stated, offset)) if stated != counted => {
                Err(FileError::Damaged { offset, what: "the trailer's counts differ from the entries" })
            }
            _ => Ok(()),
        }
    }

    /// The bytes that were read.
    pub fn offset(&self) -> u64 {
        self.input.offset
    }

    /// The SHA-256 of the whole file, once it has been read.
    pub fn sha256(&self) -> Option<[u8; 32]> {
        self.sha256
    }
}

fn read_preamble(input: &mut Input<'_>) -> Result<u32, FileError> {
    let found = input.take(preamble(FORMAT).len())?;
    let format = (&found[MAGIC.len()..]).get_u32_le();
    if found != preamble(format) || format == 0 {
        return Err(FileError::Damaged { offset: 0, what: "the format number is not valid" });
    }
    if format > FORMAT { Err(FileError::Newer(format)) } else { Ok(format) }
}

impl ExpiredLeases {
    /// Collects them from all blocks of a file.
    pub fn read(reader: &mut Reader<'_>, rule: TtlRule) -> Result<ExpiredLeases, FileError> {
        let mut expired = BTreeMap::<Key, Vec<LeaseId>>::new();
        while let Some(block) = reader.next_block()? {
            for (entry, expires_at_ms) in block.timed_entries()? {
                if let Some((collection, id, _)) = entry.ttl_lease()
                    && rule.ttl_ms(u64::MAX, expires_at_ms).is_none()
                {
                    expired.entry(collection.clone()).or_default().push(id);
                }
            }
        }
        Ok(ExpiredLeases::new(expired))
    }
}
