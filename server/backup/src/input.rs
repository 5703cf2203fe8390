//! The bytes of a file, with their position and their checksum.

use crate::{FileError, to_u64};
use sha2::{Digest, Sha256};
use std::io::{BufRead, BufReader, Read};

const SUM_BYTES: usize = 32;
/// Reserved for a read at once. The buffer for a longer one grows as its bytes arrive.
const RESERVED_BYTES_MAX: usize = 64 << 10;

pub(crate) struct Input<'a> {
    source: BufReader<Box<dyn Read + 'a>>,
    sum: Sha256,
    pub(crate) offset: u64,
}

impl<'a> Input<'a> {
    pub(crate) fn new(source: Box<dyn Read + 'a>) -> Input<'a> {
        Input { source: BufReader::new(source), sum: Sha256::new(), offset: 0 }
    }

    /// Appends the next `length` bytes to `to`.
    pub(crate) fn append(&mut self, length: usize, to: &mut Vec<u8>) -> Result<(), FileError> {
        let start = to.len();
        to.reserve(length.min(RESERVED_BYTES_MAX));
        let read = self.source.by_ref().take(to_u64(length)).read_to_end(to)?;
        self.count(&to[start..]);
        if read == length { Ok(()) } else { Err(FileError::Truncated(self.offset)) }
    }

    /// The next `length` bytes.
    pub(crate) fn take(&mut self, length: usize) -> Result<Vec<u8>, FileError> {
        let mut bytes = Vec::new();
        self.append(length, &mut bytes).map(|()| bytes)
    }

    /// The next line, with its line feed.
    pub(crate) fn line(&mut self, bytes_max: usize) -> Result<Vec<u8>, FileError> {
        let (offset, mut line) = (self.offset, Vec::new());
        self.source.by_ref().take(to_u64(bytes_max)).read_until(b'\n', &mut line)?;
        self.count(&line);
        match line.last() {
            Some(b'\n') => Ok(line),
            _ if line.len() == bytes_max => Err(FileError::Damaged { offset, what: "a line is too long" }),
            _ => Err(FileError::Truncated(self.offset)),
        }
    }

    /// Checks that the rest of the file is the SHA-256 of what was read. Returns that of the whole file.
    pub(crate) fn finish(&mut self) -> Result<[u8; SUM_BYTES], FileError> {
        let (offset, expected) = (self.offset, self.sum.clone().finalize());
        if self.take(SUM_BYTES)? != expected[..] {
            return Err(FileError::Damaged {
                offset,
                what: "the SHA-256 does not match the bytes before it",
            });
        }
        if !self.source.fill_buf()?.is_empty() {
            return Err(FileError::Trailing(self.offset));
        }
        Ok(self.sum.clone().finalize().into())
    }

    fn count(&mut self, bytes: &[u8]) {
        self.sum.update(bytes);
        self.offset += to_u64(bytes.len());
    }
}
