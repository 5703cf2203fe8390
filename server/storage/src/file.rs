//! An open file of the data directory, whose errors name it.

use crate::disk::DiskFile;
use crate::error::{Error, IoContext};
use crate::{to_u64, to_usize};
use std::ops::Range;
use std::path::PathBuf;

/// [`SECTOR_BYTES`](crate::SECTOR_BYTES) as a file offset.
pub(crate) const SECTOR: u64 = 512;

/// The size of the largest single read or write. A multiple of the sector size.
pub(crate) const IO_BYTES_MAX: usize = 256 << 10;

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

    pub(crate) fn write_at(&self, offset: u64, bytes: &[u8]) -> Result<(), Error> {
        self.file.write_at(offset, bytes).context("write", &self.path)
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

    /// Writes a range again with its own contents, so that the next sync covers it.
    pub(crate) fn rewrite(&self, range: Range<u64>) -> Result<(), Error> {
        in_pieces(range, |offset, buffer| {
            self.read_at(offset, buffer)?;
            self.write_at(offset, buffer)
        })
    }
}

/// Calls `action` for each piece of a range, with a buffer of that length which starts as zeros.
fn in_pieces(
    range: Range<u64>,
    mut action: impl FnMut(u64, &mut [u8]) -> Result<(), Error>,
) -> Result<(), Error> {
    let mut buffer = Vec::new();
    for offset in range.clone().step_by(IO_BYTES_MAX) {
        buffer.resize(to_usize(to_u64(IO_BYTES_MAX).min(range.end - offset)), 0);
        action(offset, &mut buffer)?;
    }
    Ok(())
}
