//! The scrubber: reads the WAL of a running node again, to find damage while memory still has the data.
//!
//! Invariants:
//! 1. Only synced frames are checked. They never change, so a concurrent append is not mistaken for damage.
//! 2. No frame is held in memory, however large it is.
//! 3. The scrubber writes nothing. [`Wal::abandon_damaged`](crate::Wal::abandon_damaged) acts on what it has
//!    found.
//!
//! Source: `docs/design/storage-format.md`, "Scrubbing".

use crate::codec::{CHUNK_RECORD_BYTES_MAX, described_chunk};
use crate::disk::Access;
use crate::error::{Damage, DamageKind, Error};
use crate::file::{IO_BYTES_MAX, OpenFile, SECTOR};
use crate::frame::{BatchHeader, FRAME_HEADER_BYTES, FrameReader, Sector};
use crate::header::FileHeader;
use crate::layout::Folder;
use crate::maintenance::Maintenance;
use crate::names::{IDENTITY, segment_name};
use crc32fast::Hasher;
use ring::{NodeId, to_u64};

/// Checks the files of a [`Wal`](crate::Wal). It may run on another thread, at the same time as appends.
#[derive(Debug)]
pub struct Scrubber {
    folder: Folder,
    node: NodeId,
    maintenance: Maintenance,
}

/// Why the check of a segment ends early.
enum Interruption {
    Cancelled,
    /// The current frame is not as it was written.
    Corrupt,
    Unreadable(Error),
}

impl Scrubber {
    pub(crate) fn new(folder: Folder, node: NodeId, maintenance: Maintenance) -> Scrubber {
        Scrubber { folder, node, maintenance }
    }

    /// Reads the needed files once, and reports the first damage or read error in each. `pace` gets the
    /// number of bytes that were read since its last call, and may sleep. If it returns false, the pass ends
    /// and returns false.
    ///
    /// The newest segment comes first, because its repair also makes all earlier ones obsolete.
    pub fn pass(&self, pace: &mut dyn FnMut(u64) -> bool, report: &mut dyn FnMut(Error)) -> bool {
        if let Some(Err(error)) = self.open(IDENTITY).map(|file| self.check_header(&file, 0)) {
            self.maintenance.set_identity_damaged(true);
            report(error);
        }
        let (active, synced_end) = self.maintenance.synced();
        let mut is_running = true;
        for number in (1..=active).rev().take_while(|number| self.maintenance.is_needed(*number)) {
            let Some(file) = self.open(&segment_name(number)) else { continue };
            // The check of a segment ends as soon as it is obsolete, because an open file would keep its
            // space after it is deleted.
            let mut proceeds = |bytes| {
                is_running = pace(bytes);
                is_running && self.maintenance.is_needed(number)
            };
            let end = (number == active).then_some(synced_end);
            let checked =
                self.check_header(&file, number).and_then(|()| check_frames(&file, end, &mut proceeds));
            if let Err(error) = checked
                && self.maintenance.is_needed(number)
            {
                self.maintenance.mark_damaged(number);
                report(error);
            }
            if !is_running {
                break;
            }
        }
        is_running
    }

    /// The number of `set-aside-N` folders beside the log.
    pub fn set_aside_count(&self) -> Result<usize, Error> {
        Ok(self.folder.list()?.set_aside_count())
    }

    /// Opens a file so that reads reach the device. `None` if that fails, which is not reported as damage: a
    /// cause such as a lack of descriptors says nothing about the contents.
    fn open(&self, name: &str) -> Option<OpenFile> {
        self.folder.open(name, Access::Read).ok().inspect(|open| open.file.evict_cached())
    }

    fn check_header(&self, file: &OpenFile, segment: u64) -> Result<(), Error> {
        let expected = FileHeader { node: self.node, segment, file_bytes: file.size()? };
        if FileHeader::read(file)? == expected {
            Ok(())
        } else {
            Err(Damage::new(&file.path, 0, DamageKind::CorruptHeader).into())
        }
    }
}

/// Checks the frames of a segment up to `end`, or else up to its seal.
fn check_frames(
    file: &OpenFile,
    end: Option<u64>,
    proceeds: &mut dyn FnMut(u64) -> bool,
) -> Result<(), Error> {
    let reader = FrameReader::new(file, end.map_or_else(|| file.size(), Ok)?);
    let mut check = SegmentCheck { reader, proceeds, frame: SECTOR, offset: SECTOR, paced_offset: 0 };
    match check.frames(end.is_none()) {
        Ok(()) | Err(Interruption::Cancelled) => Ok(()),
        Err(Interruption::Corrupt) => {
            Err(Damage::new(&file.path, check.frame, DamageKind::CorruptBatch).into())
        }
        Err(Interruption::Unreadable(error)) => Err(error),
    }
}

fn require(is_intact: bool) -> Result<(), Interruption> {
    if is_intact { Ok(()) } else { Err(Interruption::Corrupt) }
}

/// A checksummed part of a frame that is being read: its records, or one chunk.
struct CheckedPart {
    left_bytes: u64,
    hasher: Hasher,
}

struct SegmentCheck<'a> {
    reader: FrameReader<'a>,
    /// Gets the number of bytes read since its last call, and returns false to cancel the check.
    proceeds: &'a mut dyn FnMut(u64) -> bool,
    /// The start of the current frame.
    frame: u64,
    /// The next byte to read.
    offset: u64,
    /// The bytes before this offset have been passed to `proceeds`.
    paced_offset: u64,
}

impl SegmentCheck<'_> {
    fn frames(&mut self, is_sealed: bool) -> Result<(), Interruption> {
        let mut previous = None;
        while self.frame < self.reader.end {
            match self.reader.sector(self.frame).map_err(Interruption::Unreadable)? {
                Sector::Seal if is_sealed => return self.pace(),
                Sector::Batch(header) => {
                    require(header.frame_bytes() <= self.reader.end - self.frame)?;
                    require(previous.is_none() || previous == header.number.checked_sub(1))?;
                    self.batch(&header)?;
                    previous = Some(header.number);
                    self.frame += header.frame_bytes();
                }
                Sector::Seal | Sector::Zero | Sector::Continuation | Sector::Corrupt => {
                    return Err(Interruption::Corrupt);
                }
            }
        }
        require(!is_sealed)?;
        self.pace()
    }

    fn batch(&mut self, header: &BatchHeader) -> Result<(), Interruption> {
        self.offset = self.frame + to_u64(FRAME_HEADER_BYTES);
        let mut records = CheckedPart { left_bytes: header.records_bytes, hasher: Hasher::new() };
        let (mut chunks, mut undescribed_bytes) = (Vec::new(), header.chunks_bytes);
        // The chunks' sizes and checksums are in the records. So records are parsed until they account for
        // the whole chunk section, and the remaining ones are only hashed.
        while undescribed_bytes > 0 {
            if let Some((bytes, checksum)) = self.record(&mut records)? {
                undescribed_bytes = undescribed_bytes.checked_sub(bytes).ok_or(Interruption::Corrupt)?;
                chunks.push((bytes, checksum));
            }
        }
        self.finish(records, header.records_checksum)?;
        chunks.into_iter().try_for_each(|(left_bytes, checksum)| {
            self.finish(CheckedPart { left_bytes, hasher: Hasher::new() }, checksum)
        })
    }

    /// Reads one record, and returns the size and the checksum of its chunk if it has one.
    fn record(&mut self, records: &mut CheckedPart) -> Result<Option<(u64, u32)>, Interruption> {
        // The record starts with its length as a protobuf varint.
        let (mut length, mut byte) = (0, 0);
        for shift in (0..u64::BITS).step_by(7) {
            self.read(records, 1, &mut |data| byte = data[0])?;
            length |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                break;
            }
        }
        // A longer record describes no chunk, so it need not be buffered (invariant 2).
        if length > CHUNK_RECORD_BYTES_MAX {
            return self.read(records, length, &mut |_| ()).map(|()| None);
        }
        let mut record = Vec::new();
        self.read(records, length, &mut |data| record.extend_from_slice(data))?;
        Ok(described_chunk(&record))
    }

    /// Reads the rest of a part, and verifies its checksum.
    fn finish(&mut self, mut part: CheckedPart, checksum: u32) -> Result<(), Interruption> {
        let bytes = part.left_bytes;
        self.read(&mut part, bytes, &mut |_| ())?;
        require(part.hasher.finalize() == checksum)
    }

    fn read(
        &mut self,
        part: &mut CheckedPart,
        mut bytes: u64,
        visit: &mut dyn FnMut(&[u8]),
    ) -> Result<(), Interruption> {
        part.left_bytes = part.left_bytes.checked_sub(bytes).ok_or(Interruption::Corrupt)?;
        while bytes > 0 {
            let data = self.reader.data(&mut self.offset, bytes).map_err(Interruption::Unreadable)?;
            part.hasher.update(data);
            visit(data);
            bytes -= to_u64(data.len());
            if self.offset - self.paced_offset >= to_u64(IO_BYTES_MAX) {
                self.pace()?;
            }
        }
        Ok(())
    }

    fn pace(&mut self) -> Result<(), Interruption> {
        let bytes = self.offset - core::mem::replace(&mut self.paced_offset, self.offset);
        if (self.proceeds)(bytes) { Ok(()) } else { Err(Interruption::Cancelled) }
    }
}
