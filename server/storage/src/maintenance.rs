//! Deletes obsolete segments of the WAL and prepares the next one, so that the writer need not wait for
//! either. It also holds the state that the writer shares with the scrubber, the background check for damage.
//!
//! The *active* segment is being written, the *sealed* ones precede it, and the *spare* one is allocated to
//! follow it. A sealed segment is *obsolete* once all its batches are older than `retain_from`.
//!
//! Invariants:
//! 1. Segments are deleted oldest first, each durably before the next, so a crash leaves no gap.
//! 2. No IO happens under the mutex that the writer takes.
//! 3. The spare segment is allocated as early as possible, because other programs cannot take its space.

use crate::disk::DiskLock;
use crate::error::Error;
use crate::layout::Folder;
use crate::names::{SPARE_SEGMENT, segment_name};
use crate::scan::Segment;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;

/// The background work of a [`Wal`](crate::Wal). It may run on another thread, at the same time as appends.
///
/// Without it, no segment is deleted, and a commit that fills a segment waits for the next one to be
/// allocated.
#[derive(Clone, Debug)]
pub struct Maintenance(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    folder: Folder,
    /// Keeps the directory locked for as long as the log or its maintenance exists.
    _lock: Arc<DiskLock>,
    segment_bytes: u64,
    state: Mutex<State>,
    /// Serialises calls of [`Maintenance::run`].
    running: Mutex<()>,
}

#[derive(Debug, Default)]
struct State {
    sealed: VecDeque<Segment>,
    /// The number of the oldest batch that is still needed.
    retain_from: u64,
    /// While this is true, the spare file belongs to the writer.
    has_spare: bool,
    /// Whether the last attempt to allocate the spare file found no space.
    is_spare_refused: bool,
    /// Whether an IO error other than a lack of space has occurred. Nothing is written after that.
    is_poisoned: bool,
    /// The number of the active segment, and the offset at which its synced frames end.
    synced: (u64, u64),
    /// The newest segment in which the scrubber has found damage, until it is deleted.
    damaged_segment: Option<u64>,
    /// Whether the scrubber has found damage in the directory's file `identity`, which is no segment.
    is_identity_damaged: bool,
}

impl State {
    /// The needed segments begin with the oldest sealed one that is not obsolete, or else with the active
    /// one.
    fn is_needed(&self, number: u64) -> bool {
        let oldest = self.sealed.iter().find(|segment| segment.last_batch >= self.retain_from);
        number >= oldest.map_or(self.synced.0, |segment| segment.number)
    }

    fn oldest_obsolete(&self) -> Option<Segment> {
        self.sealed.front().copied().filter(|segment| segment.last_batch < self.retain_from)
    }
}

impl Maintenance {
    pub(crate) fn new(
        folder: Folder,
        lock: Arc<DiskLock>,
        sealed: Vec<Segment>,
        segment_bytes: u64,
    ) -> Maintenance {
        let state = Mutex::new(State { sealed: sealed.into(), ..State::default() });
        Maintenance(Arc::new(Shared { folder, _lock: lock, segment_bytes, state, running: Mutex::new(()) }))
    }

    /// Whether [`Maintenance::run`] has work to do. It does no IO.
    pub fn is_due(&self) -> bool {
        let state = self.0.state.lock();
        !state.is_poisoned && (!state.has_spare || state.oldest_obsolete().is_some())
    }

    /// Does the work that is due. Every error except [`Error::Full`] *poisons* the log, so that all later
    /// writes fail.
    pub fn run(&self) -> Result<(), Error> {
        let _running = self.0.running.lock();
        self.check_not_poisoned()?;
        self.poison_on_error(self.delete_obsolete().and_then(|()| self.prepare_spare()))
    }

    fn delete_obsolete(&self) -> Result<(), Error> {
        let folder = &self.0.folder;
        loop {
            let Some(segment) = self.0.state.lock().oldest_obsolete() else { return Ok(()) };
            folder.remove(&segment_name(segment.number))?;
            folder.sync()?;
            let mut state = self.0.state.lock();
            state.sealed.pop_front();
            state.damaged_segment.take_if(|damaged| *damaged <= segment.number);
        }
    }

    fn prepare_spare(&self) -> Result<(), Error> {
        if self.has_spare() {
            return Ok(());
        }
        let folder = &self.0.folder;
        let created = folder.create_zeroed(SPARE_SEGMENT, self.0.segment_bytes);
        let synced = created.and_then(|spare| folder.discard_if_full(SPARE_SEGMENT, spare.sync()));
        let mut state = self.0.state.lock();
        (state.has_spare, state.is_spare_refused) =
            (synced.is_ok(), matches!(synced, Err(Error::Full { .. })));
        synced
    }

    pub(crate) fn is_spare_refused(&self) -> bool {
        self.0.state.lock().is_spare_refused
    }

    pub(crate) fn segment_bytes(&self) -> u64 {
        self.0.segment_bytes
    }

    pub(crate) fn set_retain_from(&self, retain_from: u64) {
        self.0.state.lock().retain_from = retain_from;
    }

    pub(crate) fn add_sealed(&self, segment: Segment) {
        self.0.state.lock().sealed.push_back(segment);
    }

    /// The numbers of the sealed segments that are not obsolete.
    pub(crate) fn needed_segments(&self) -> Vec<u64> {
        let state = self.0.state.lock();
        state.sealed.iter().filter(|s| s.last_batch >= state.retain_from).map(|s| s.number).collect()
    }

    pub(crate) fn set_synced(&self, segment: u64, offset: u64) {
        self.0.state.lock().synced = (segment, offset);
    }

    /// The number of the active segment, and the offset at which its synced frames end.
    pub(crate) fn synced(&self) -> (u64, u64) {
        self.0.state.lock().synced
    }

    /// Whether a segment is neither deleted nor about to be.
    pub(crate) fn is_needed(&self, number: u64) -> bool {
        self.0.state.lock().is_needed(number)
    }

    /// Whether the scrubber has found damage that is still on the disk.
    pub fn is_damaged(&self) -> bool {
        let state = self.0.state.lock();
        state.is_identity_damaged || state.damaged_segment.is_some()
    }

    /// Records damage in a segment, unless that segment is obsolete and so needs no repair.
    pub(crate) fn mark_damaged(&self, number: u64) {
        let mut state = self.0.state.lock();
        if state.is_needed(number) {
            state.damaged_segment = state.damaged_segment.max(Some(number));
        }
    }

    pub(crate) fn damaged_segment(&self) -> Option<u64> {
        self.0.state.lock().damaged_segment
    }

    /// The last batch of the sealed segments up to the newest damaged one. Once `retain_from` has passed it,
    /// those segments are deleted with their damage. `None` without damage, or without such a segment.
    pub(crate) fn last_damaged_batch(&self) -> Option<u64> {
        let state = self.0.state.lock();
        state.sealed.iter().rfind(|s| Some(s.number) <= state.damaged_segment).map(|s| s.last_batch)
    }

    pub(crate) fn is_identity_damaged(&self) -> bool {
        self.0.state.lock().is_identity_damaged
    }

    pub(crate) fn set_identity_damaged(&self, is_damaged: bool) {
        self.0.state.lock().is_identity_damaged = is_damaged;
    }

    pub(crate) fn has_spare(&self) -> bool {
        self.0.state.lock().has_spare
    }

    /// Called once the spare file is renamed or deleted.
    pub(crate) fn forget_spare(&self) {
        self.0.state.lock().has_spare = false;
    }

    /// The size of the sealed segments and the spare one.
    pub(crate) fn used_bytes(&self) -> u64 {
        let state = self.0.state.lock();
        let spare_bytes = if state.has_spare { self.0.segment_bytes } else { 0 };
        spare_bytes + state.sealed.iter().map(|segment| segment.bytes).sum::<u64>()
    }

    pub(crate) fn check_not_poisoned(&self) -> Result<(), Error> {
        if self.0.state.lock().is_poisoned { Err(Error::Poisoned) } else { Ok(()) }
    }

    pub(crate) fn poison_on_error(&self, result: Result<(), Error>) -> Result<(), Error> {
        if !matches!(result, Ok(()) | Err(Error::Full { .. })) {
            self.0.state.lock().is_poisoned = true;
        }
        result
    }
}
