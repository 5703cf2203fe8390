//! An open file of the data directory, whose errors name it.

use crate::disk::{DiskFile, SECTOR_BYTES};
use crate::error::{Error, IoContext};
use crate::to_usize;
use ring::to_u64;
use std::io;
use std::ops::Range;
use std::path::PathBuf;

/// [`SECTOR_BYTES`] as a file offset.
pub(crate) const SECTOR: u64 = 512;

/// The size of the largest single read or write. A multiple of the sector size.
pub(crate) const IO_BYTES_MAX: usize = 256 << 10;

pub(crate) fn is_zero(sector: &[u8]) -> bool {
    sector == [0; SECTOR_BYTES]
}

#[derive(Debug)]
pub(crate) struct OpenFile {
    pub(crate) file: Box<dyn DiskFile>,
    pub(crate) path: PathBuf,
}

impl OpenFile {
    pub(crate) fn size(&self) -> Result<u64, Error> {
        self.file.size().context("read the size of", &self.path)
    }

    pub(crate) fn read_at(&self, offset: u64, buffer: &mut [u8]) -> Result<(), Error> {
        self.file.read_at(offset, buffer).context("read", &self.path)
    }

    /// After [`Error::Full`] the write may be repeated: unlike a failed sync, it has lost nothing that was
    /// written before.
    pub(crate) fn write_at(&self, offset: u64, bytes: &[u8]) -> Result<(), Error> {
        self.file.write_at(offset, bytes).context("write", &self.path).map_err(|e| e.or_full(&self.path))
    }

    pub(crate) fn allocate(&self, size: u64) -> Result<(), Error> {
        self.file.allocate(size).context("allocate", &self.path)
    }

    pub(crate) fn sync(&self) -> Result<(), Error> {
        self.file.sync().context("sync", &self.path)
    }

    pub(crate) fn write_zeros(&self, range: Range<u64>) -> Result<(), Error> {
        in_pieces(range, |offset, zeros| self.write_at(offset, zeros))
    }

    /// Writes a range of written sectors again with their own contents, so that the next sync covers them.
    ///
    /// Fails if one has become zero: the kernel has evicted a page that a failed sync did not write.
    pub(crate) fn rewrite(&self, range: Range<u64>) -> Result<(), Error> {
        in_pieces(range, |offset, buffer| {
            self.read_at(offset, buffer)?;
            if buffer.chunks(SECTOR_BYTES).any(is_zero) {
                let cause = io::Error::other("the last batch was lost from the page cache after it was read");
                return Err(cause).context("rewrite", &self.path);
            }
            self.write_at(offset, buffer)
        })
    }
}

/// Calls `action` for each piece of a range, with a buffer of that length which starts as zeros.
fn in_pieces(
    range: Range<u64>,
    mut action: impl FnMut(u64, &mut [u8]) -> Result<(), Error>,
) -> Result<(), Error> {
    let piece_bytes = |offset| to_usize(to_u64(IO_BYTES_MAX).min(range.end.saturating_sub(offset)));
    let mut buffer = vec![0; piece_bytes(range.start)];
    for offset in range.clone().step_by(IO_BYTES_MAX) {
        action(offset, &mut buffer[..piece_bytes(offset)])?;
    }
    Ok(())
}
