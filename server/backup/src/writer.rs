//! Turns entries into the bytes of a file.

use crate::block::{Block, BlockBuilder, HEADER, TRAILER};
use crate::{Counts, FORMAT, FileError, Header, PARTIAL_FORMAT, QUOTAS_FORMAT, preamble};
use bytes::Bytes;
use prost::Message;
use sha2::{Digest, Sha256};
use store::backup::BackupEntry;

/// Encodes a backup, without IO. The file is all that [`Writer::take`] and then [`Writer::finish`] return.
#[derive(Debug)]
pub struct Writer {
    format: u32,
    builder: BlockBuilder,
    counts: Counts,
    sum: Sha256,
    ready: Vec<Bytes>,
}

impl Writer {
    /// Starts a file in a format up to that of [`crate::format_for`], or a partial backup in its own format.
    pub fn new(header: &Header, format: u32) -> Writer {
        assert!((1..=FORMAT).contains(&format), "format {format} does not exist");
        assert_eq!(header.is_partial(), format == PARTIAL_FORMAT, "only a partial backup has that format");
        let mut writer = Writer {
            format,
            builder: BlockBuilder::default(),
            counts: Counts::default(),
            sum: Sha256::new(),
            ready: Vec::new(),
        };
        writer.emit(&preamble(format).into());
        writer.emit(Block::new(HEADER, &header.encode_to_vec()).bytes());
        writer
    }

    /// Adds entries.
    pub fn write(&mut self, entries: &[BackupEntry]) -> Result<(), FileError> {
        for entry in entries {
            if matches!(entry, BackupEntry::Quota { .. }) && self.format < QUOTAS_FORMAT {
                return Err(FileError::QuotaUnsupported(self.format));
            }
            if let Some(block) = self.builder.push(entry)? {
                self.emit(block.bytes());
            }
            self.counts.add(entry);
        }
        Ok(())
    }

    /// The entries that were added.
    pub fn counts(&self) -> Counts {
        self.counts
    }

    /// The next bytes of the file, as far as they are complete.
    pub fn take(&mut self) -> Vec<Bytes> {
        core::mem::take(&mut self.ready)
    }

    /// The rest of the file.
    pub fn finish(mut self) -> Vec<Bytes> {
        if let Some(block) = self.builder.flush() {
            self.emit(block.bytes());
        }
        self.emit(Block::new(TRAILER, &self.counts.encode_to_vec()).bytes());
        self.ready.push(self.sum.finalize().to_vec().into());
        self.ready
    }

    fn emit(&mut self, bytes: &Bytes) {
        self.sum.update(bytes);
        self.ready.push(bytes.clone());
    }
}
