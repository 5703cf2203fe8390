//! A ring in memory that saves itself in chains, and a restore, for tests.
//!
//! A position is an index into one copy's history. As in a real ring, that of another copy gives a wrong
//! delta and no error.

use super::{ChainJob, ChainLinkId, Opened, Tip};
use crate::encryption::BackupKeys;
use crate::listing::{Listing, StoredBackup};
use crate::pace::Supervision;
use crate::points::{Points, Reach, StoredChainLink};
use crate::save::{AttemptEnd, Occasion, SaveJob, Saved, SavedRing};
use crate::storage::Storage;
use crate::transfer::Transfer;
use backup::chain::{Chain, ChainFiles};
use backup::{ChainLinkCut, DeltaWriter, FileError, Header, Reader, Writer};
use bytes::Buf;
use core::cell::{Cell, RefCell};
use errors::Diagnostic;
use ring::{RingId, to_u64};
use std::collections::BTreeMap;
use std::io::{Cursor, Read};
use std::rc::Rc;
use store::backup::{BackupEntry, BackupPosition};
use store::delta::BackupChange;
use store::{Key, Value};

pub(crate) const RING: RingId = RingId(1);

/// The version of each key.
pub(crate) type State = BTreeMap<u8, u64>;

/// A clone is a copy that was started from the ring's disks.
#[derive(Clone, Default)]
pub(crate) struct TestRing {
    /// The states of all copies. A file has the index of its state in `version_max`.
    states: Rc<RefCell<Vec<State>>>,
    /// The indexes of this copy's states.
    history: RefCell<Vec<usize>>,
    pub(crate) clock_ms: Rc<Cell<u64>>,
    pub(crate) keys: BackupKeys,
    /// The size of the values, which do not compress.
    pub(crate) value_bytes: usize,
    pub(crate) sequence: Cell<u64>,
    is_running: Cell<bool>,
    failures: Cell<u32>,
    last: RefCell<Option<Saved>>,
    base: Cell<Option<ChainLinkId>>,
    link: Cell<Option<ChainLinkId>>,
    term: Cell<u64>,
    /// What the node that writes the deltas has in memory.
    pub(crate) tip: RefCell<Option<Tip>>,
    /// The index of the newest state that the ring has recorded as saved.
    pub(crate) saved_state: Cell<Option<usize>>,
}

/// What a turn of the deltas' writer has done.
#[derive(Debug)]
pub(crate) enum Turn {
    Idle,
    Saved,
    /// It has saved what had changed, if anything.
    Forked(Diagnostic),
    NeedsBase(Option<Diagnostic>),
}

fn superseded() -> Diagnostic {
    Diagnostic::new(errors::BACKUP_INTERRUPTED, "superseded", "", "")
}

struct Claim<'a> {
    ring: &'a TestRing,
    sequence: u64,
    taken: Cell<Option<usize>>,
}

impl SavedRing for Claim<'_> {
    fn take(&self) -> Result<(u64, Box<dyn Read>), Diagnostic> {
        let (header, cut) = self.ring.cut();
        self.taken.set(self.ring.history.borrow().last().copied());
        let (time_s, mut writer) = (header.time_ms / 1000, Writer::new(&header.into_base(cut), 1));
        writer.write(&Vec::from_iter(self.ring.state().iter().map(|entry| self.ring.entry(entry)))).unwrap();
        Ok((time_s, Box::new(Cursor::new(writer.finish().concat()))))
    }

    fn confirm_claim(&self) -> Result<(), Diagnostic> {
        (self.ring.sequence.get() == self.sequence).then_some(()).ok_or_else(superseded)
    }
}

impl TestRing {
    pub(crate) fn new() -> TestRing {
        let ring = TestRing { clock_ms: Rc::new(Cell::new(1_800_000_000_000)), ..TestRing::default() };
        ring.put(0..1);
        ring
    }

    pub(crate) fn state(&self) -> State {
        self.history.borrow().last().map(|index| self.states.borrow()[*index].clone()).unwrap_or_default()
    }

    fn change(&self, edit: impl FnOnce(&mut State, u64)) {
        let (mut state, index) = (self.state(), self.states.borrow().len());
        edit(&mut state, to_u64(index));
        self.states.borrow_mut().push(state);
        self.history.borrow_mut().push(index);
    }

    pub(crate) fn put(&self, keys: impl IntoIterator<Item = u8>) {
        self.change(|state, version| state.extend(keys.into_iter().map(|key| (key, version))));
    }

    pub(crate) fn delete(&self, is_deleted: impl Fn(u8) -> bool) {
        self.change(|state, _| state.retain(|key, _| !is_deleted(*key)));
    }

    pub(crate) fn wait(&self, seconds: u64) {
        self.clock_ms.set(self.clock_ms.get() + seconds * 1000);
    }

    pub(crate) fn now_s(&self) -> u64 {
        self.clock_ms.get() / 1000
    }

    fn entry(&self, (key, version): (&u8, &u64)) -> BackupEntry {
        let mut random = u64::from(*key) + 1;
        let bytes = core::iter::repeat_with(|| {
            random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            random.to_be_bytes()
        });
        let value = Value::bytes(&Vec::from_iter(bytes.flatten().take(self.value_bytes)));
        BackupEntry::Key { key: Key::new(&[*key]), value, version: *version, ttl_ms: None }
    }

    /// Each cut takes a second.
    fn cut(&self) -> (Header, ChainLinkCut) {
        self.wait(1);
        let history = self.history.borrow();
        let (time_ms, version_max) = (self.clock_ms.get(), to_u64(history[history.len() - 1]));
        let position = to_u64(history.len() - 1).to_be_bytes().to_vec().into();
        (
            Header { ring: RING.0, time_ms, version_max, ..Header::default() },
            ChainLinkCut { position, partitions: 2, founding_replicas: 3 },
        )
    }

    /// The delta since a tip, unless nothing has changed.
    pub(crate) fn delta(&self, tip: &Tip) -> Option<Vec<u8>> {
        let position = usize::try_from(tip.end.position().clone().get_u64()).unwrap();
        let since = *self.history.borrow()[..self.history.borrow().len() - 1].get(position)?;
        let (before, after, (header, cut)) = (self.states.borrow()[since].clone(), self.state(), self.cut());
        let mut writer = DeltaWriter::new(&tip.end.next_header(header, cut));
        let written = after.iter().filter(|(key, version)| before.get(key) != Some(version));
        let deleted = before.keys().filter(|key| !after.contains_key(key));
        let changes = (written.map(|entry| BackupChange::Put(self.entry(entry))))
            .chain(deleted.map(|key| BackupChange::Delete(BackupPosition::Key(Key::new(&[*key])))));
        writer.write(&Vec::from_iter(changes)).unwrap();
        Some(writer.finish().concat())
    }

    /// Another node begins to write the deltas.
    pub(crate) fn take_over(&self) {
        self.term.set(self.term.get() + 1);
        self.tip.take();
    }

    pub(crate) fn recorded(&self) -> Option<ChainLinkId> {
        ChainLinkId::to_continue(self.base.get(), self.link.get())
            .map(|id| ChainLinkId::parse(&id.to_string()).unwrap())
    }

    pub(crate) fn with_job<T>(&self, storage: &dyn Storage, work: impl FnOnce(&ChainJob<'_>) -> T) -> T {
        let transfer = Transfer { storage, keys: &self.keys, supervision: &Supervision::without_rests() };
        work(&ChainJob { transfer, ring: RING, term: self.term.get(), sequence: self.sequence.get() })
    }

    /// Makes an attempt at a full backup. A node that `is_dead` by then records nothing.
    pub(crate) fn attempt(
        &self,
        storage: &dyn Storage,
        occasion: Occasion,
        is_base: bool,
        is_dead: &Cell<bool>,
    ) -> Result<AttemptEnd, Diagnostic> {
        self.failures.set(self.failures.get() + u32::from(self.is_running.replace(true)));
        self.sequence.set(self.sequence.get() + 1);
        let claim = Claim { ring: self, sequence: self.sequence.get(), taken: Cell::new(None) };
        let previous = self.last.borrow().clone();
        let job = SaveJob {
            transfer: Transfer { storage, keys: &self.keys, supervision: &Supervision::without_rests() },
            ring: RING,
            sequence: claim.sequence,
            failures: self.failures.get(),
            previous: previous.as_ref(),
            occasion,
            bytes_estimate: 0,
        };
        let result = match is_base {
            true => job.run_base(&claim).map(|(end, id)| (end, Some(id))),
            false => job.run(&claim).map(|end| (end, None)),
        };
        claim.confirm_claim().and(if is_dead.get() { Err(superseded()) } else { Ok(()) })?;
        self.is_running.set(false);
        let (end, id) = result.inspect_err(|_| self.failures.set(self.failures.get() + 1))?;
        self.failures.set(0);
        self.sequence.set(self.sequence.get().max(end.saved.name.sequence));
        self.last.replace(Some(end.saved.clone()));
        self.base.set(id);
        self.saved_state.set(self.saved_state.get().max(claim.taken.get()));
        Ok(end)
    }

    /// Takes one turn of the deltas' writer.
    pub(crate) fn turn(&self, storage: &dyn Storage, is_dead: &Cell<bool>) -> Result<Turn, Diagnostic> {
        let (term, Some(id)) = (self.term.get(), self.recorded()) else { return Ok(Turn::NeedsBase(None)) };
        let confirm = || (self.term.get() == term && !is_dead.get()).then_some(()).ok_or_else(superseded);
        self.with_job(storage, |job| {
            let (mut tip, fork) = match self.tip.take().filter(|tip| tip.id == id) {
                Some(tip) => (tip, None),
                None => match job.open(id, &confirm)? {
                    Opened::Whole { tip, fork } => (*tip, fork),
                    Opened::Ended(why) | Opened::Broken(why) => return Ok(Turn::NeedsBase(Some(why))),
                },
            };
            let (state, mut turn) = (self.history.borrow().last().copied(), Turn::Idle);
            if let Some(delta) = self.delta(&tip) {
                (tip, turn) = (job.append(&tip, to_u64(self.state().len()), &mut &delta[..])?, Turn::Saved);
            }
            confirm()?;
            self.link.set(Some(tip.id));
            self.tip.replace(Some(tip));
            self.saved_state.set(self.saved_state.get().max(state));
            Ok(fork.map_or(turn, Turn::Forked))
        })
    }

    pub(crate) fn save_base(&self, storage: &dyn Storage) -> AttemptEnd {
        self.attempt(storage, Occasion::Schedule, true, &Cell::new(false)).unwrap()
    }

    pub(crate) fn save_delta(&self, storage: &dyn Storage) -> Turn {
        self.turn(storage, &Cell::new(false)).unwrap()
    }

    /// Writes a key, and saves that as a delta.
    pub(crate) fn put_and_save(&self, storage: &dyn Storage, key: u8) -> Turn {
        self.put([key]);
        self.save_delta(storage)
    }

    /// Restores a point, and panics unless the result is the state of its cut. Returns that state's index.
    pub(crate) fn restore(
        &self,
        storage: &dyn Storage,
        points: &Points,
        point: &StoredBackup,
    ) -> Result<(usize, State), Diagnostic> {
        let alone = StoredChainLink { name: point.name.clone(), time_s: None, bytes: Some(point.bytes) };
        let links = points.links(&point.name).unwrap_or(vec![alone]);
        let content = |link: &StoredChainLink| {
            let mut bytes = Vec::new();
            link.bytes
                .map(|_| storage.read(&link.name).unwrap().read_to_end(&mut bytes).unwrap())
                .map(|_| bytes)
        };
        let files = links.iter().map(|link| (link.name.clone(), content(link))).collect();
        let chain =
            Chain::new(Rc::new(Files(files, self.keys.clone())), u32::try_from(links.len() - 1).unwrap());
        let read = || -> Result<_, FileError> {
            let (mut content, mut state) = (chain.read()?, State::new());
            let mut reader = Reader::open(&mut content, "")?;
            while let Some(block) = reader.next_block()? {
                state.extend(block.entries()?.iter().map(|e| (e.routing_key().as_bytes()[0], e.version())));
            }
            Ok((usize::try_from(reader.header().unwrap().version_max).unwrap(), state))
        };
        let (index, state) = read().map_err(|e| e.diagnose(&point.name))?;
        assert_eq!(state, self.states.borrow()[index], "{} gives wrong data", point.name);
        Ok((index, state))
    }

    /// What a restore without a file's name gives.
    pub(crate) fn restore_at(&self, storage: &dyn Storage, at_s: Option<u64>) -> Result<State, Diagnostic> {
        let points = points(storage, at_s, Reach::Point);
        let point = points.all().iter().rfind(|point| at_s.is_none_or(|at_s| point.time_s <= at_s)).unwrap();
        if point.is_forked {
            return Err(Diagnostic::new(errors::BACKUP_AMBIGUOUS, "forked", "", ""));
        }
        Ok(self.restore(storage, &points, point)?.1)
    }
}

pub(crate) fn points(storage: &dyn Storage, at_s: Option<u64>, reach: Reach) -> Points {
    let listing = Listing::read(storage, None).unwrap();
    Points::read(
        storage,
        &listing,
        listing.restorable(storage).unwrap(),
        None,
        at_s.map(|at_s| at_s * 1000),
        reach,
    )
    .unwrap()
}

struct Files(Vec<(String, Option<Vec<u8>>)>, BackupKeys);

impl Files {
    fn link(&self, number: u32) -> &(String, Option<Vec<u8>>) {
        &self.0[usize::try_from(number).unwrap()]
    }
}

impl ChainFiles for Files {
    fn name(&self, number: u32) -> String {
        self.link(number).0.clone()
    }

    fn open(&self, number: u32) -> Result<Box<dyn Read>, FileError> {
        self.1.decrypt(Box::new(Cursor::new(self.link(number).1.clone().ok_or(FileError::Missing)?)))
    }

    fn advice(&self, whole: Option<u32>) -> String {
        format!("use link {whole:?}")
    }
}
