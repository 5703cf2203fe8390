//! Reads the WAL, and tells a torn tail from damage.
//!
//! The WAL is a series of numbered files, the *segments*. After its header sector, a segment has one *frame*
//! for each batch, and ends with a *seal*, a sector that says that the next segment continues it (`frame`).
//!
//! A *torn tail* is a last write that a power cut has interrupted. It was never acknowledged, so it may be
//! dropped. Frames are written over zeros, so a torn one has a sector of zeros.
//!
//! Invariants:
//! 1. A frame is written only after all earlier frames are synced. So a bad frame that another frame follows
//!    is damaged, not torn.
//! 2. A segment is durable before its predecessor is sealed, and gets batches only after that seal is synced.
//!    So a seal proves that the next segment existed, and a batch proves that the previous segment was
//!    sealed.

use crate::codec::{DecodeError, DecodedBatch};
use crate::disk::Access;
use crate::error::{Damage, DamageKind, Error, Location};
use crate::file::{OpenFile, SECTOR};
use crate::frame::{BatchHeader, FrameReader, Sector};
use crate::header::FileHeader;
use crate::layout::Folder;
use crate::names::segment_name;
use crate::to_usize;
use bytes::Bytes;
use messages::storage::WriteBatch;
use ring::{NodeId, PartitionId};
use std::ops::Range;

/// How much of a log has been read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// Bytes up to the end of the current batch.
    pub read_bytes: u64,
    /// The size of all segments, including their unused space.
    pub total_bytes: u64,
}

/// What a scan meets, in the order of the log.
#[derive(Debug)]
pub enum Found {
    /// An intact batch, without its damaged chunks.
    Batch {
        /// The batch.
        batch: WriteBatch,
        /// The disk space up to its end, as [`Wal::sync`](crate::Wal::sync) counts it. Unlike
        /// `Report::end_position`, it includes the unused space after the seals.
        end_position: u64,
        /// How much has been read.
        progress: Progress,
    },
    /// Batches may be missing here. Batches that are missing at the log's start are reported only at the end
    /// of the scan, because the last batch says which are still needed.
    Damage(Damage),
}

/// A snapshot chunk that failed its checksum and was skipped.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DamagedChunk {
    /// The partition of the snapshot.
    pub partition: PartitionId,
    /// The batch that holds the chunk.
    pub location: Location,
}

/// A summary of a log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// The number of batches read.
    pub batches: u64,
    /// The number of the last batch, or 0.
    pub last_batch: u64,
    /// The bytes of all batches ever written.
    pub end_position: u64,
    /// The number of segments.
    pub segments: u64,
    /// The size of all segments.
    pub bytes: u64,
    /// The start of an incomplete last write, which was never acknowledged.
    pub torn_tail: Option<Location>,
    /// The chunks that were skipped.
    pub damaged_chunks: Vec<DamagedChunk>,
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Segment {
    pub(crate) number: u64,
    pub(crate) bytes: u64,
    /// The last batch in this or an earlier segment.
    pub(crate) last_batch: u64,
}

/// What the writer needs to continue an undamaged log.
#[derive(Debug, Default)]
pub(crate) struct LogState {
    pub(crate) sealed: Vec<Segment>,
    pub(crate) active: Segment,
    /// Where the next frame goes in the active segment.
    pub(crate) offset: u64,
    pub(crate) last_header: BatchHeader,
    /// The sum of the unused space after the seals of all segments that were read.
    pub(crate) skipped_bytes: u64,
    /// The segment and the extent of the last batch or seal, which the writer writes again. `None` if there
    /// is none, or if it has a zero sector although later data proves that it was synced.
    pub(crate) last_frame: Option<(u64, Range<u64>)>,
    /// An empty segment after the active one, left by a crash before the seal.
    pub(crate) unused_segment: Option<u64>,
}

impl LogState {
    pub(crate) fn empty(segment_bytes: u64) -> LogState {
        let active = Segment { number: 1, bytes: segment_bytes, last_batch: 0 };
        LogState { active, offset: SECTOR, ..LogState::default() }
    }
}

/// How a segment ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum End {
    Sealed,
    /// The log ends at this offset, unless a later segment proves otherwise.
    Open(u64),
    /// It ends in damage, which has been reported.
    Damaged,
}

/// Gets what was found, and a way to name its place. An error ends the scan.
type Visitor<'a> = dyn FnMut(Found, &dyn Fn() -> Location) -> Result<(), Error> + 'a;

/// Decodes the two sections of a batch: its records, and its snapshot chunks.
pub(crate) type BatchDecoder = fn(Bytes, &[u8]) -> Result<DecodedBatch, DecodeError>;

pub(crate) struct Scanner<'a> {
    folder: &'a Folder,
    /// `None` if the identity file is damaged, until a segment names the node.
    node: Option<NodeId>,
    decode: BatchDecoder,
    visit: &'a mut Visitor<'a>,
    report: Report,
    state: LogState,
    first_batch: Option<u64>,
    /// Whether damage was reported since the last batch, which explains a gap in the numbers.
    follows_damage: bool,
    /// Whether damage was reported before the first batch, which explains a late start.
    is_start_damaged: bool,
    /// The size of the segments before the current one.
    finished_bytes: u64,
}

fn starts_frame(sector: Sector) -> bool {
    matches!(sector, Sector::Batch(_) | Sector::Seal)
}

impl<'a> Scanner<'a> {
    pub(crate) fn run(
        folder: &'a Folder,
        node: Option<NodeId>,
        decode: BatchDecoder,
        visit: &'a mut Visitor<'a>,
    ) -> Result<(Report, LogState), Error> {
        let mut scanner = Scanner {
            folder,
            node,
            decode,
            visit,
            report: Report::default(),
            state: LogState::default(),
            first_batch: None,
            follows_damage: false,
            is_start_damaged: false,
            finished_bytes: 0,
        };
        scanner.read_log()?;
        Ok((scanner.report, scanner.state))
    }

    fn location(&self, segment: u64, offset: u64) -> Location {
        Location { file: self.folder.path.join(segment_name(segment)), offset }
    }

    fn damage(&mut self, segment: u64, offset: u64, kind: DamageKind) -> Result<(), Error> {
        self.follows_damage = true;
        self.is_start_damaged |= self.first_batch.is_none();
        let location = self.location(segment, offset);
        (self.visit)(Found::Damage(Damage { location: location.clone(), kind }), &|| location.clone())
    }

    fn read_log(&mut self) -> Result<(), Error> {
        let numbers = self.folder.list()?.segments();
        let (Some(&first), Some(&last)) = (numbers.first(), numbers.last()) else {
            return self.damage(1, 0, DamageKind::MissingFile);
        };
        for &number in &numbers {
            let size = self.folder.open(&segment_name(number), Access::Read)?.size()?;
            self.report.segments += 1;
            self.report.bytes = self.report.bytes.saturating_add(size);
        }
        // How the previous segment has ended. The initial value causes no check of the first segment.
        let mut end = End::Damaged;
        for &number in &numbers {
            let previous = self.state.active;
            if number != first && number - 1 != previous.number {
                self.damage(previous.number + 1, 0, DamageKind::MissingFile)?;
            }
            let file = self.folder.open(&segment_name(number), Access::Read)?;
            let bytes = file.size()?;
            self.check_header(&file, number, bytes)?;
            let mut reader = FrameReader::new(&file, bytes);
            // The previous segment has no seal. That is legitimate only after a crash between creating this
            // segment and writing the seal, in which case this one is the last and is empty.
            if let End::Open(offset) = end {
                let is_torn = self.report.torn_tail.take().is_some();
                if number == last && !is_torn && reader.find(SECTOR, |s| s != Sector::Zero)?.is_none() {
                    self.state.unused_segment = Some(number);
                    break;
                }
                self.damage(previous.number, offset, DamageKind::CorruptBatch)?;
            }
            self.state.sealed.extend((number != first).then_some(previous));
            self.state.active = Segment { number, bytes, last_batch: previous.last_batch };
            end = self.read_segment(&mut reader)?;
            self.finished_bytes = self.finished_bytes.saturating_add(bytes);
        }
        match end {
            // A seal proves that another segment existed (invariant 2).
            End::Sealed => self.damage(last.saturating_add(1), 0, DamageKind::MissingFile)?,
            End::Open(offset) => self.state.offset = offset,
            End::Damaged => {}
        }
        // The log must start no later than the oldest batch that is still needed. The segment of the last
        // batch is never deleted, so a log without batches must still have segment 1.
        let needed_from = self.state.last_header.retain_from.max(1);
        if self.is_start_damaged || self.first_batch.map_or(first <= 1, |batch| batch <= needed_from) {
            Ok(())
        } else if first > 1 {
            self.damage(first - 1, 0, DamageKind::MissingFile)
        } else {
            self.damage(first, SECTOR, DamageKind::MissingBatches)
        }
    }

    fn check_header(&mut self, file: &OpenFile, number: u64, bytes: u64) -> Result<(), Error> {
        let header = match FileHeader::read(file) {
            Err(Error::Damaged(damage)) => return self.damage(number, damage.location.offset, damage.kind),
            result => result?,
        };
        if header.segment != number || header.node != *self.node.get_or_insert(header.node) {
            self.damage(number, 0, DamageKind::MisplacedFile)
        } else if header.file_bytes != bytes {
            self.damage(number, bytes.min(header.file_bytes), DamageKind::WrongSize)
        } else {
            Ok(())
        }
    }

    fn read_segment(&mut self, reader: &mut FrameReader<'_>) -> Result<End, Error> {
        let segment = self.state.active.number;
        let mut offset = SECTOR;
        while offset < reader.end {
            let sector = reader.sector(offset)?;
            if sector == Sector::Seal {
                self.state.last_frame = Some((segment, offset..offset + SECTOR));
                self.state.skipped_bytes += reader.end - offset - SECTOR;
                return Ok(End::Sealed);
            }
            if let Sector::Batch(header) = sector
                && header.frame_bytes() <= reader.end - offset
            {
                let next = offset + header.frame_bytes();
                let (body, has_zero_sector) = reader.body(offset, &header)?;
                let is_written = |sector| starts_frame(sector) || sector == Sector::Continuation;
                // The frame is torn if a sector of it is unwritten and nothing was written after it.
                if has_zero_sector && reader.find(next, is_written)?.is_none() {
                    self.report.torn_tail = Some(self.location(segment, offset));
                    return Ok(End::Open(offset));
                }
                self.read_batch(offset, header, body.into())?;
                self.state.last_frame = (!has_zero_sector).then_some((segment, offset..next));
                offset = next;
                continue;
            }
            // No valid frame starts here. If this sector is zero and no frame follows, the log ends here, and
            // any written sectors are from a torn frame whose first sector was lost. Anything else is damage,
            // and the scan continues at the next frame.
            let written = reader.find(offset, |sector| sector != Sector::Zero)?;
            let next =
                written.map_or(Ok(None), |found| reader.find(found.max(offset + SECTOR), starts_frame))?;
            if sector == Sector::Zero && next.is_none() {
                self.report.torn_tail = written.map(|_| self.location(segment, offset));
                return Ok(End::Open(offset));
            }
            self.damage(segment, offset, DamageKind::CorruptBatch)?;
            let Some(next) = next else { return Ok(End::Damaged) };
            offset = next;
        }
        // The writer keeps the last sector for the seal, so batches never reach the end of an intact file.
        if !self.follows_damage {
            self.damage(segment, offset, DamageKind::WrongSize)?;
        }
        Ok(End::Damaged)
    }

    fn read_batch(&mut self, offset: u64, header: BatchHeader, mut body: Bytes) -> Result<(), Error> {
        let segment = self.state.active.number;
        let records = body.split_to(to_usize(header.records_bytes));
        if crc32fast::hash(&records) != header.records_checksum {
            return self.damage(segment, offset, DamageKind::CorruptBatch);
        }
        let last = self.report.last_batch;
        // Numbers rise by one. A batch that does not rise is skipped. One after a gap is read, and the gap is
        // reported unless earlier damage explains it.
        if header.number <= last {
            return self.damage(segment, offset, DamageKind::MissingBatches);
        }
        if self.first_batch.is_some() && header.number - 1 != last && !self.follows_damage {
            self.damage(segment, offset, DamageKind::MissingBatches)?;
        }
        let folder = self.folder;
        let location = || Location { file: folder.path.join(segment_name(segment)), offset };
        let decoded = (self.decode)(records, &body)
            .map_err(|error| Error::Undecodable { location: location(), reason: error.to_string() })?;
        drop(body);
        let damaged = decoded.damaged_chunks.into_iter();
        self.report
            .damaged_chunks
            .extend(damaged.map(|partition| DamagedChunk { partition, location: location() }));

        let end = offset + header.frame_bytes();
        self.follows_damage = false;
        self.first_batch.get_or_insert(header.number);
        self.report.batches += 1;
        self.report.last_batch = header.number;
        self.report.end_position = header.end_position;
        self.state.active.last_batch = header.number;
        self.state.last_header = header;

        let batch =
            WriteBatch { number: header.number, retain_from: header.retain_from, records: decoded.records };
        let read_bytes = self.finished_bytes.saturating_add(end);
        let progress = Progress { read_bytes, total_bytes: self.report.bytes };
        let end_position = header.end_position.saturating_add(self.state.skipped_bytes);
        (self.visit)(Found::Batch { batch, end_position, progress }, &location)
    }
}
