//! Appends batches to the WAL.
//!
//! The WAL is a sequence of files, the *segments*. Each batch is written as one frame into the *active*
//! segment. When a frame does not fit, that segment is *sealed* with an end mark of one sector, and the WAL
//! continues in the *spare* segment, which `maintenance` has allocated in advance.
//!
//! Invariants:
//! 1. At most one frame is unsynced.
//! 2. The active segment is durably zero after its last frame, whole or torn, and has space for a seal.
//! 3. A segment gets its name only when its header and size are durable.
//! 4. A frame that found no space may be written in part, which is a torn tail. Only the same frame is
//!    written over it.

use crate::codec;
use crate::disk::{Access, DiskLock};
use crate::error::Error;
use crate::file::{OpenFile, SECTOR};
use crate::frame::{self, BatchHeader};
use crate::header::FileHeader;
use crate::layout::Folder;
use crate::maintenance::Maintenance;
use crate::names::{IDENTITY, NEXT_SEGMENT, SPARE_SEGMENT, segment_name};
use crate::scan::{LogState, Segment};
use crate::scrub::Scrubber;
use messages::storage::{WalSpace, WriteBatch};
use ring::NodeId;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The size of a segment outside tests.
pub const SEGMENT_BYTES_DEFAULT: u64 = 16 << 20;

/// A segment's header and its seal.
const SEGMENT_OVERHEAD_BYTES: u64 = 2 * SECTOR;

/// Rounds a requested size up to whole sectors, with space for one batch.
pub(crate) fn usable_segment_bytes(bytes: u64) -> u64 {
    bytes.next_multiple_of(SECTOR).max(SEGMENT_OVERHEAD_BYTES + SECTOR)
}

/// Makes the disk agree with what was replayed.
///
/// After a failed sync, the page cache can hold data that is marked clean but is not on disk. So the last
/// frame and the zeros after it are written again, however they look.
pub(crate) fn repair_tail(folder: &Folder, state: &LogState) -> Result<(), Error> {
    // These files were prepared as the next segment, but hold no batch.
    folder.remove(SPARE_SEGMENT)?;
    folder.remove(NEXT_SEGMENT)?;
    if let Some(number) = state.unused_segment {
        folder.remove(&segment_name(number))?;
    }
    folder.sync()?;
    if let Some((segment, extent)) = &state.last_frame {
        let file = folder.open(&segment_name(*segment), Access::Write)?;
        file.rewrite(extent.clone())?;
        file.sync()?;
    }
    let active = folder.open(&segment_name(state.active.number), Access::Write)?;
    active.write_zeros(state.offset..state.active.bytes)?;
    active.sync()
}

/// The write-ahead log of a node, open for appending.
///
/// Every error except [`Error::Full`] poisons it: all later writes fail, and the process must exit.
#[derive(Debug)]
pub struct Wal {
    folder: Folder,
    node: NodeId,
    maintenance: Maintenance,
    active: Segment,
    file: OpenFile,
    /// Where the next frame goes in `file`.
    offset: u64,
    last_header: BatchHeader,
    /// The sum of the unused space after the seals. It counts towards positions, see [`Wal::sync`].
    skipped_bytes: u64,
    has_unsynced_batch: bool,
    /// The frame whose write has found no space, and which must be the next one written (invariant 4).
    refused: Option<BatchHeader>,
    /// The next segment and its file, from when it has its name until the active one is sealed.
    next: Option<(Segment, OpenFile)>,
}

impl Wal {
    pub(crate) fn new(
        folder: Folder,
        lock: Arc<DiskLock>,
        node: NodeId,
        state: LogState,
        segment_bytes: u64,
    ) -> Result<Wal, Error> {
        let wal = Wal {
            file: folder.open(&segment_name(state.active.number), Access::Write)?,
            maintenance: Maintenance::new(folder.clone(), lock, state.sealed, segment_bytes),
            folder,
            node,
            active: state.active,
            offset: state.offset,
            last_header: state.last_header,
            skipped_bytes: state.skipped_bytes,
            has_unsynced_batch: false,
            refused: None,
            next: None,
        };
        wal.update_maintenance();
        Ok(wal)
    }

    /// Writes and syncs a batch, and returns its end position.
    ///
    /// # Panics
    /// As [`Wal::write`].
    pub fn append(&mut self, batch: &WriteBatch) -> Result<u64, Error> {
        self.write(batch)?;
        self.sync()
    }

    /// Writes a batch. It is durable only after [`Wal::sync`].
    ///
    /// # Panics
    /// If the previous batch is not synced, `batch` does not have the next number, or it differs from a batch
    /// that got [`Error::Full`].
    pub fn write(&mut self, batch: &WriteBatch) -> Result<(), Error> {
        self.maintenance.check_not_poisoned()?;
        assert!(!self.has_unsynced_batch, "the previous batch is not synced");
        assert_eq!(batch.number.checked_sub(1), Some(self.last_header.number), "batch numbers have a gap");
        let result = match self.write_frame(batch) {
            // On a copy-on-write file system, even a write to an allocated sector needs space. Deleting the
            // spare segment frees some.
            Err(Error::Full { .. }) if self.maintenance.has_spare() => {
                self.release_spare().and_then(|()| self.write_frame(batch))
            }
            result => result,
        };
        self.maintenance.poison_on_error(result)
    }

    /// Makes the written batch durable. Returns its end position.
    ///
    /// The difference of two positions is the disk space between them. That includes the end of a segment
    /// into which the next batch did not fit, which with large batches is up to half of the log. Positions
    /// can be compared until the log is opened again.
    pub fn sync(&mut self) -> Result<u64, Error> {
        self.maintenance.check_not_poisoned()?;
        self.maintenance.poison_on_error(self.file.sync())?;
        self.has_unsynced_batch = false;
        self.update_maintenance();
        Ok(self.end_position())
    }

    /// The end position of the last batch.
    pub fn end_position(&self) -> u64 {
        self.last_header.end_position.saturating_add(self.skipped_bytes)
    }

    /// The work that must run beside the appends.
    pub fn maintenance(&self) -> Maintenance {
        self.maintenance.clone()
    }

    /// The check for damage, which may run beside the appends.
    pub fn scrubber(&self) -> Scrubber {
        Scrubber::new(self.folder.clone(), self.node, self.maintenance())
    }

    /// Acts on what the scrubber has found: writes a damaged identity file again, and seals a damaged active
    /// segment. Returns the last batch that has to become obsolete before maintenance can delete the damaged
    /// segments, or `None` if no sealed segment has to go.
    ///
    /// Call it between appends while [`Maintenance::is_damaged`] holds. A step that finds no space is left
    /// for a later call.
    pub fn abandon_damaged(&mut self) -> Result<Option<u64>, Error> {
        self.maintenance.check_not_poisoned()?;
        // An error is ignored: it loses no batch, and ending the process would lose the intact data in
        // memory.
        if self.maintenance.is_identity_damaged() && self.rewrite_identity().is_ok() {
            self.maintenance.set_identity_damaged(false);
        }
        let result = self.seal_damaged_segment();
        match self.maintenance.poison_on_error(result) {
            Ok(()) | Err(Error::Full { .. }) => Ok(self.maintenance.last_damaged_batch()),
            Err(error) => Err(error),
        }
    }

    fn rewrite_identity(&self) -> Result<(), Error> {
        let file = self.folder.open(IDENTITY, Access::Write)?;
        file.write_at(0, &FileHeader::identity(self.node).encode())?;
        file.sync()
    }

    fn seal_damaged_segment(&mut self) -> Result<(), Error> {
        // Only a sealed segment can be deleted. The seal has to wait while a frame is unsynced or has found
        // no space (invariants 1 and 4).
        let is_due = self.maintenance.damaged_segment() == Some(self.active.number)
            && !self.has_unsynced_batch
            && self.refused.is_none();
        // On a full disk, the rest of the segment is needed for votes.
        if is_due && !self.space(self.free_bytes()?).is_exhausted {
            // No frame is waiting, so the new segment needs no more than the usual size.
            self.start_segment(0)?;
        }
        Ok(())
    }

    /// The segment that is being written.
    pub fn active_file(&self) -> &Path {
        &self.file.path
    }

    /// The files without which the log cannot be replayed. Maintenance deletes none of them, and their sizes
    /// do not change.
    pub fn needed_files(&self) -> Vec<PathBuf> {
        let segments = self.maintenance.needed_segments().into_iter().chain([self.active.number]);
        segments
            .map(segment_name)
            .chain([IDENTITY.to_owned()])
            .map(|name| self.folder.path.join(name))
            .collect()
    }

    /// The size of the segments, including preallocated space.
    pub fn used_bytes(&self) -> u64 {
        self.active.bytes + self.maintenance.used_bytes()
    }

    /// The space that is left on the file system. It is 0 while a limit that the file system does not report,
    /// such as a user's quota, refuses the spare segment.
    pub fn free_bytes(&self) -> Result<u64, Error> {
        let reported = self.folder.free_bytes()?;
        let is_limited = self.maintenance.is_spare_refused() && reported >= self.maintenance.segment_bytes();
        Ok(if is_limited { 0 } else { reported })
    }

    /// How far the log can grow with `free_bytes` on the file system. Space for two further segments is kept
    /// in reserve, and the spare segment counts as one of them.
    pub fn space(&self, free_bytes: u64) -> WalSpace {
        let unallocated_segments = if self.maintenance.has_spare() { 1 } else { 2 };
        let left_bytes = free_bytes.checked_sub(unallocated_segments * self.maintenance.segment_bytes());
        WalSpace {
            is_exhausted: left_bytes.is_none(),
            position_max: Some(self.end_position().saturating_add(left_bytes.unwrap_or(0))),
        }
    }

    fn update_maintenance(&self) {
        // The batches before `retain_from` are obsolete, so maintenance may delete their segments. The last
        // batch is always kept, because a restart continues from its header.
        let retain_from = self.last_header.retain_from.min(self.last_header.number);
        self.maintenance.set_retain_from(retain_from);
        self.maintenance.set_synced(self.active.number, self.offset);
    }

    fn write_frame(&mut self, batch: &WriteBatch) -> Result<(), Error> {
        let (records, chunks, chunks_bytes) = codec::encode_sections(&batch.records);
        let (records_bytes, records_checksum) = records.measure();
        let mut header = BatchHeader {
            number: batch.number,
            retain_from: batch.retain_from,
            end_position: 0,
            records_bytes,
            chunks_bytes,
            records_checksum,
        };
        let frame_bytes = header.frame_bytes();
        header.end_position = self.last_header.end_position.saturating_add(frame_bytes);
        // The frame counts as refused until its write has succeeded.
        assert!(
            self.refused.replace(header).is_none_or(|refused| refused == header),
            "a refused batch has changed"
        );
        // This is a loop because `next` may be left from a seal that found no space, and may be too small for
        // this frame.
        while self.next.is_some() || self.offset + frame_bytes + SECTOR > self.active.bytes {
            self.start_segment(frame_bytes + SEGMENT_OVERHEAD_BYTES)?;
        }
        frame::write_batch(&self.file, self.offset, &header, |write| {
            records.stream(write);
            chunks.iter().for_each(|chunk| chunk.stream(write));
        })?;
        self.refused = None;
        self.offset += frame_bytes;
        self.active.last_batch = batch.number;
        self.last_header = header;
        self.has_unsynced_batch = true;
        Ok(())
    }

    /// The spare segment, if there is one. A missing file is no error: it held no data, and a job that
    /// deletes temporary files may have removed it.
    fn open_spare(&self) -> Result<Option<OpenFile>, Error> {
        if !self.maintenance.has_spare() {
            return Ok(None);
        }
        match self.folder.open(SPARE_SEGMENT, Access::Write) {
            Err(error) if error.io_kind() == Some(ErrorKind::NotFound) => {
                self.maintenance.forget_spare();
                Ok(None)
            }
            opened => opened.map(Some),
        }
    }

    fn release_spare(&self) -> Result<(), Error> {
        self.folder.remove(SPARE_SEGMENT)?;
        self.maintenance.forget_spare();
        Ok(())
    }

    /// Creates the next segment with at least `bytes_min`, durably. Leaves no file behind on a full disk.
    fn create_segment(&self, bytes_min: u64) -> Result<(Segment, OpenFile), Error> {
        let folder = &self.folder;
        let bytes = bytes_min.max(self.maintenance.segment_bytes());
        let number = self.active.number.saturating_add(1);
        let (temporary, mut file) = match self.open_spare()? {
            Some(spare) => (SPARE_SEGMENT, spare),
            None => (NEXT_SEGMENT, folder.create_zeroed(NEXT_SEGMENT, bytes)?),
        };
        let is_spare = temporary == SPARE_SEGMENT;
        let complete = || {
            if is_spare {
                file.allocate(bytes)?;
            }
            file.write_at(0, &FileHeader { node: self.node, segment: number, file_bytes: bytes }.encode())?;
            file.sync()?;
            folder.rename(temporary, segment_name(number))
        };
        let completed = folder.discard_if_full(temporary, complete());
        // In both cases the spare is gone: it was renamed, or deleted for lack of space.
        if is_spare && matches!(completed, Ok(()) | Err(Error::Full { .. })) {
            self.maintenance.forget_spare();
        }
        completed?;
        file.path = folder.path.join(segment_name(number));
        folder.sync()?;
        Ok((Segment { number, bytes, ..self.active }, file))
    }

    /// Seals the active segment, and continues in a new one of at least `bytes_min`.
    fn start_segment(&mut self, bytes_min: u64) -> Result<(), Error> {
        let (segment, file) = self.next.take().map_or_else(|| self.create_segment(bytes_min), Ok)?;
        if let Err(error) = frame::write_seal(&self.file, self.offset) {
            self.next = Some((segment, file));
            return Err(error);
        }
        self.file.sync()?;

        self.skipped_bytes += self.active.bytes.saturating_sub(self.offset + SECTOR);
        self.maintenance.add_sealed(self.active);
        (self.active, self.file, self.offset) = (segment, file, SECTOR);
        self.maintenance.set_synced(segment.number, SECTOR);
        Ok(())
    }
}
