//! Turns entries, or a delta's changes, into the bytes of a file.

use crate::block::{Block, BlockBuilder, CHANGES, ENTRIES, HEADER, TRAILER};
use crate::change::Change;
use crate::schema::Entry;
use crate::{
    ChangeCounts, Counts, DELTA_FORMAT, ExpiryTimes, FULL_FORMAT, FileError, Header, PARTIAL_FORMAT, preamble,
};
use bytes::Bytes;
use prost::Message;
use sha2::{Digest, Sha256};
use store::backup::BackupEntry;
use store::delta::BackupChange;

/// Encodes a backup, without IO. The file is all that [`Writer::take`] and then [`Writer::finish`] return.
#[derive(Debug)]
pub struct Writer {
    format: u32,
    counts: Counts,
    file: NewFile,
}

impl Writer {
    /// Starts a file in a format up to that of [`crate::FULL_FORMAT`], or a partial backup in its own format.
    pub fn new(header: &Header, format: u32) -> Writer {
        assert!((1..=PARTIAL_FORMAT).contains(&format), "format {format} is not one of full backups");
        assert_eq!(header.is_partial(), format == PARTIAL_FORMAT, "only a partial backup has that format");
        assert!(!header.is_delta(), "a delta has its own writer");
        Writer { format, counts: Counts::default(), file: NewFile::new(header, format, ENTRIES) }
    }

    /// Adds entries.
    pub fn write(&mut self, entries: &[BackupEntry]) -> Result<(), FileError> {
        self.write_expiring(entries, &ExpiryTimes::new())
    }

    /// Adds entries, with the times at which their keys expire.
    pub fn write_expiring(
        &mut self,
        entries: &[BackupEntry],
        expiries: &ExpiryTimes,
    ) -> Result<(), FileError> {
        for entry in entries {
            if entry.quota().is_some() && self.format < FULL_FORMAT {
                return Err(FileError::QuotaUnsupported(self.format));
            }
            self.file.push(&Entry::expiring(entry, expiries))?;
            self.counts.add(entry);
        }
        Ok(())
    }

    /// Adds an entry in the encoding that it has in another file's block.
    pub(crate) fn copy(&mut self, entry: &BackupEntry, encoded: &[u8]) {
        let full = self.file.builder.push_encoded(encoded);
        self.file.emit_block(full);
        self.counts.add(entry);
    }

    /// The entries that were added.
    pub fn counts(&self) -> Counts {
        self.counts
    }

    /// The next bytes of the file, as far as they are complete.
    pub fn take(&mut self) -> Vec<Bytes> {
        core::mem::take(&mut self.file.ready)
    }

    /// The rest of the file.
    pub fn finish(self) -> Vec<Bytes> {
        self.file.finish(&self.counts)
    }
}

/// Like [`Writer`], for a delta.
#[derive(Debug)]
pub struct DeltaWriter {
    counts: ChangeCounts,
    file: NewFile,
}

impl DeltaWriter {
    /// Starts a delta with a header of [`crate::ChainEnd::next_header`].
    pub fn new(header: &Header) -> DeltaWriter {
        assert!(header.is_delta(), "a delta follows another link");
        DeltaWriter { counts: ChangeCounts::default(), file: NewFile::new(header, DELTA_FORMAT, CHANGES) }
    }

    /// Adds changes.
    pub fn write(&mut self, changes: &[BackupChange]) -> Result<(), FileError> {
        self.write_expiring(changes, &ExpiryTimes::new())
    }

    /// Adds changes, with the times at which their keys expire.
    pub fn write_expiring(
        &mut self,
        changes: &[BackupChange],
        expiries: &ExpiryTimes,
    ) -> Result<(), FileError> {
        for change in changes {
            self.file.push(&Change::new(change, expiries))?;
            self.counts.add(change);
        }
        Ok(())
    }

    /// The changes that were added.
    pub fn counts(&self) -> ChangeCounts {
        self.counts
    }

    /// The next bytes of the file, as far as they are complete.
    pub fn take(&mut self) -> Vec<Bytes> {
        core::mem::take(&mut self.file.ready)
    }

    /// The rest of the file.
    pub fn finish(self) -> Vec<Bytes> {
        self.file.finish(&self.counts)
    }
}

/// The layout that all formats share.
#[derive(Debug)]
struct NewFile {
    builder: BlockBuilder,
    sum: Sha256,
    ready: Vec<Bytes>,
}

impl NewFile {
    fn new(header: &Header, format: u32, block_kind: u8) -> NewFile {
        let builder = BlockBuilder::new(block_kind);
        let mut file = NewFile { builder, sum: Sha256::new(), ready: Vec::new() };
        file.emit(&preamble(format).into());
        file.emit(Block::new(HEADER, &header.encode_to_vec()).bytes());
        file
    }

    fn push(&mut self, record: &impl Message) -> Result<(), FileError> {
        self.builder.push(record).map(|full| self.emit_block(full))
    }

    fn finish(mut self, trailer: &impl Message) -> Vec<Bytes> {
        let rest = self.builder.flush();
        self.emit_block(rest);
        self.emit(Block::new(TRAILER, &trailer.encode_to_vec()).bytes());
        self.ready.push(self.sum.finalize().to_vec().into());
        self.ready
    }

    fn emit_block(&mut self, block: Option<Block>) {
        if let Some(block) = block {
            self.emit(block.bytes());
        }
    }

    fn emit(&mut self, bytes: &Bytes) {
        self.sum.update(bytes);
        self.ready.push(bytes.clone());
    }
}
