//! How a batch is laid out in sectors.
//!
//! A *frame* is a header followed by the encoded batch, spread over whole sectors. A *seal* is one sector
//! that ends a segment. Each of these sectors starts with a *stamp*: two letters that tell its kind.
//!
//! Invariants:
//! 1. A frame is written only over sectors that are durably zero, and shares no sector with another frame.
//! 2. A written sector is never zero, whatever its data, and one flipped bit does not make it zero. So a torn
//!    write leaves a zero sector in its frame, and corruption does not.
//! 3. Data never lies at the start of a sector, so no value can pass for a frame header.

use crate::disk::SECTOR_BYTES;
use crate::error::Error;
use crate::file::{IO_BYTES_MAX, OpenFile, SECTOR, is_zero};
use crate::header::{append_checksum, strip_checksum};
use crate::to_usize;
use bytes::{Buf, BufMut};
use ring::to_u64;

const STAMP_BYTES: usize = 2;
const BATCH_STAMP: &[u8] = b"KB";
const CONTINUATION_STAMP: &[u8] = b"kc";
const SEAL_STAMP: &[u8] = b"KS";
const DATA_BYTES: usize = SECTOR_BYTES - STAMP_BYTES;

/// The size of a frame header, including its stamp.
pub(crate) const FRAME_HEADER_BYTES: usize = 50;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct BatchHeader {
    pub(crate) number: u64,
    /// The number of the oldest batch that is still needed.
    pub(crate) retain_from: u64,
    /// The size of all frames ever written, including this one.
    pub(crate) end_position: u64,
    pub(crate) records_bytes: u64,
    pub(crate) chunks_bytes: u64,
    /// Covers only the record section. Each chunk's checksum is in the record that describes the chunk.
    pub(crate) records_checksum: u32,
}

impl BatchHeader {
    /// The size of the frame on disk. It saturates for absurd lengths.
    pub(crate) fn frame_bytes(&self) -> u64 {
        let body_bytes = self.records_bytes.saturating_add(self.chunks_bytes);
        let data_bytes = body_bytes.saturating_add(to_u64(FRAME_HEADER_BYTES - STAMP_BYTES));
        data_bytes.div_ceil(to_u64(DATA_BYTES)).saturating_mul(SECTOR)
    }

    fn encode(&self, stamp: &[u8]) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(IO_BYTES_MAX.min(to_usize(self.frame_bytes())));
        bytes.put_slice(stamp);
        for field in [self.number, self.retain_from, self.end_position, self.records_bytes, self.chunks_bytes]
        {
            bytes.put_u64_le(field);
        }
        bytes.put_u32_le(self.records_checksum);
        append_checksum(&mut bytes);
        bytes
    }
}

/// What a sector holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Sector {
    /// It has not been written.
    Zero,
    /// The start of a batch.
    Batch(BatchHeader),
    /// The end of a segment. The log continues in the next one.
    Seal,
    /// A later part of a batch.
    Continuation,
    Corrupt,
}

fn classify(sector: &[u8]) -> Sector {
    if is_zero(sector) {
        return Sector::Zero;
    }
    if sector.starts_with(CONTINUATION_STAMP) {
        return Sector::Continuation;
    }
    match strip_checksum(&sector[..FRAME_HEADER_BYTES]).map(|header| header.split_at(STAMP_BYTES)) {
        Some((SEAL_STAMP, _)) => Sector::Seal,
        Some((BATCH_STAMP, mut fields)) => Sector::Batch(BatchHeader {
            number: fields.get_u64_le(),
            retain_from: fields.get_u64_le(),
            end_position: fields.get_u64_le(),
            records_bytes: fields.get_u64_le(),
            chunks_bytes: fields.get_u64_le(),
            records_checksum: fields.get_u32_le(),
        }),
        _ => Sector::Corrupt,
    }
}

pub(crate) fn write_seal(file: &OpenFile, offset: u64) -> Result<(), Error> {
    let mut sector = BatchHeader::default().encode(SEAL_STAMP);
    sector.resize(SECTOR_BYTES, 0);
    file.write_at(offset, &sector)
}

/// Writes a frame with the bytes that `content` passes to its argument.
pub(crate) fn write_batch(
    file: &OpenFile,
    mut offset: u64,
    header: &BatchHeader,
    content: impl FnOnce(&mut dyn FnMut(&[u8])),
) -> Result<(), Error> {
    let (mut buffer, mut written) = (header.encode(BATCH_STAMP), Ok(()));
    content(&mut |mut rest| {
        while !rest.is_empty() && written.is_ok() {
            if buffer.len() == IO_BYTES_MAX {
                written = file.write_at(offset, &buffer);
                offset += to_u64(buffer.len());
                buffer.clear();
            }
            if buffer.len().is_multiple_of(SECTOR_BYTES) {
                buffer.put_slice(CONTINUATION_STAMP);
            }
            let (part, later) = rest.split_at(rest.len().min(SECTOR_BYTES - buffer.len() % SECTOR_BYTES));
            buffer.put_slice(part);
            rest = later;
        }
    });
    written?;
    buffer.resize(buffer.len().next_multiple_of(SECTOR_BYTES), 0);
    file.write_at(offset, &buffer)
}

/// Reads the sectors of a segment through a buffer.
pub(crate) struct FrameReader<'a> {
    file: &'a OpenFile,
    /// The end of the last whole sector.
    pub(crate) end: u64,
    buffer: Vec<u8>,
    buffer_offset: u64,
}

impl<'a> FrameReader<'a> {
    pub(crate) fn new(file: &'a OpenFile, size: u64) -> FrameReader<'a> {
        FrameReader { file, end: size - size % SECTOR, buffer: Vec::new(), buffer_offset: 0 }
    }

    /// The sector at `offset`, which is aligned and below `end`.
    fn bytes(&mut self, offset: u64) -> Result<&[u8], Error> {
        if !(self.buffer_offset..self.buffer_offset + to_u64(self.buffer.len())).contains(&offset) {
            let len = IO_BYTES_MAX.min(to_usize(self.end - offset));
            if len != self.buffer.len() {
                // In the debug build, `Vec::resize` would write one byte at a time.
                self.buffer = vec![0; len];
            }
            self.buffer_offset = offset;
            self.file.read_at(offset, &mut self.buffer)?;
        }
        Ok(&self.buffer[to_usize(offset - self.buffer_offset)..][..SECTOR_BYTES])
    }

    pub(crate) fn sector(&mut self, offset: u64) -> Result<Sector, Error> {
        self.bytes(offset).map(classify)
    }

    /// The data of a frame from `offset` to the end of its sector, without the stamp, and at most `bytes_max`
    /// long. Advances `offset` past that data.
    pub(crate) fn data(&mut self, offset: &mut u64, bytes_max: u64) -> Result<&[u8], Error> {
        let sector = *offset - *offset % SECTOR;
        let start = to_usize(*offset - sector).max(STAMP_BYTES);
        let end = start + to_usize(bytes_max).min(SECTOR_BYTES - start);
        *offset = sector + to_u64(end);
        Ok(&self.bytes(sector)?[start..end])
    }

    /// The offset of the first sector at or after `from` that matches.
    pub(crate) fn find(&mut self, from: u64, matches: impl Fn(Sector) -> bool) -> Result<Option<u64>, Error> {
        for offset in (from..self.end).step_by(SECTOR_BYTES) {
            if matches(self.sector(offset)?) {
                return Ok(Some(offset));
            }
        }
        Ok(None)
    }

    /// Reads the body of a frame that ends within the file. Also returns whether one of its sectors is zero.
    pub(crate) fn body(&mut self, start: u64, header: &BatchHeader) -> Result<(Vec<u8>, bool), Error> {
        let mut body = Vec::with_capacity(to_usize(header.frame_bytes()));
        body.put_slice(&self.bytes(start)?[FRAME_HEADER_BYTES..]);
        let mut has_zero_sector = false;
        for offset in (start + SECTOR..start + header.frame_bytes()).step_by(SECTOR_BYTES) {
            let sector = self.bytes(offset)?;
            has_zero_sector |= is_zero(sector);
            body.put_slice(&sector[STAMP_BYTES..]);
        }
        body.truncate(to_usize(header.records_bytes + header.chunks_bytes));
        Ok((body, has_zero_sector))
    }
}
