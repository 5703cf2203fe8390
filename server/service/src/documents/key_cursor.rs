//! How watchers of plain keys advance: a step asks the core which keys have changed, and reads them.
//!
//! Watchers with the same prefixes and the same position have one cursor. The first watcher that needs the
//! next step takes it for all of them, so a crowd costs one poll and one read. One change brings watchers to
//! the same position, because the core answers their polls together. A watcher that has fallen behind takes
//! steps of its own, and delays no other watcher.
//!
//! A cursor never changes: a step leads to another one. For example, a poll at cursor A names 6 changed keys.
//! The first step reads 4 of them, and leads to cursor B, with A's position and 2 *unread* keys. The second
//! reads those, and leads to cursor C, which has the poll's position. The keys of one step are a *batch*.
//!
//! Invariants:
//! 1. A cursor's position moves only after the keys that changed up to there have been read.
//! 2. A watcher gets only reads that began after its own last read had ended, and each is linearizable. So no
//!    key goes back in time.
//! 3. A partition that cannot be read keeps its position, and does not end the watch for the others.
//! 4. Only the watcher that has taken a step gets its error.

use super::watch_errors::is_busy;
use crate::Api;
use crate::error::failure;
use bytes::Bytes;
use core::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use futures_util::future::join_all;
use messages::Failure;
use messages::key_watch::{KeyWatch, WatchPosition, WatchSource};
use parking_lot::Mutex;
use proto::client_api::ValueForm;
use proto::error::ApiError;
use proto::tokens::encode_position;
use ring::PartitionId;
use runtime::budget::{Account, Class, Grant};
use runtime::offload;
use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::sync::{Arc, OnceLock, Weak};
use store::{Key, Value};
use tokio::sync::OnceCell;

/// The most keys that are read at once. The number starts low, and grows while the values are small.
const READS_MAX: usize = 256;
const READS_FIRST: usize = 4;
/// The size of a batch at which it stops growing.
const BATCH_BYTES: usize = 512 << 10;
/// Values that arrive after a batch has reached this size are dropped, and read again for a later one.
const BATCH_BYTES_MAX: usize = 2 << 20;
/// A cursor keeps the steps after it alive up to this size, so that watchers that are slightly behind can
/// reuse them. Each step counts as at least `STEP_BYTES_MIN`.
const KEPT_BYTES_MAX: usize = 128 << 10;
const STEP_BYTES_MIN: usize = 4 << 10;

/// A key, with its value and version unless it is gone.
pub type KeyState = (Key, Option<(Value, u64)>);

/// The new states of some keys, which several watchers may get.
#[derive(Debug, Default)]
pub struct KeyEvents {
    /// The states.
    pub states: Vec<KeyState>,
    /// A place for their encoding in each form of values, if the memory covers that.
    encodings: Option<[OnceLock<Bytes>; 2]>,
    memory: Vec<Grant>,
}

impl KeyEvents {
    /// Events for one watcher, which pays for them.
    pub fn of(states: Vec<KeyState>) -> Arc<KeyEvents> {
        Arc::new(KeyEvents { states, ..KeyEvents::default() })
    }

    /// Where the first watcher that encodes these events leaves its message for the others. Large events have
    /// no such place.
    pub fn encoding(&self, form: ValueForm) -> Option<&OnceLock<Bytes>> {
        self.encodings.as_ref().map(|[tree, stored]| if form == ValueForm::Tree { tree } else { stored })
    }

    fn memory_bytes(&self) -> usize {
        self.memory.iter().map(Grant::bytes).sum()
    }
}

/// How far some watchers have come.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Progress {
    pub(super) prefixes: Arc<[Key]>,
    /// Everything up to here has been read.
    pub(super) position: WatchPosition,
    /// The changed keys that have yet to be read.
    unread: VecDeque<(PartitionId, Key)>,
    /// The position after the unread keys; `None` if the next step has to poll.
    next_position: Option<WatchPosition>,
    pub(super) unreachable: BTreeSet<PartitionId>,
}

/// The cursors of this node that have no unread keys.
#[derive(Debug, Default)]
pub(crate) struct KeyCursors {
    by_position: Mutex<HashMap<CursorName, Weak<Cursor>>>,
    /// Orders the beginnings and ends of reads.
    clock: AtomicU64,
}

/// The prefixes, and the sum of the position's indexes. Two positions can have one sum, so a lookup compares
/// them.
type CursorName = (Arc<[Key]>, u64);

/// A `Progress` that watchers share.
#[derive(Debug)]
pub(super) struct Cursor {
    all: Arc<KeyCursors>,
    pub(super) progress: Progress,
    /// The encoded position.
    token: OnceLock<Vec<u8>>,
    /// The most keys that the next step reads.
    reads_max: usize,
    next: Mutex<NextStep>,
    /// The size of the chain of kept steps that leads to this cursor (`NextStep::kept`). It is 0 if the step
    /// that has led here was not kept, so that a new chain begins.
    kept_bytes: usize,
    _memory: Grant,
}

#[derive(Debug, Default)]
struct NextStep {
    /// The step that was begun last, while any watcher holds it.
    latest: Weak<Step>,
    /// A step that is kept for later watchers. It leads to a newer cursor, so these references form no cycle.
    kept: Option<Arc<Step>>,
}

/// The way from one cursor to the next. It holds `None` if the step has failed. If the watcher that is taking
/// the step goes away, another one takes it.
pub(super) type Step = OnceCell<Option<Outcome>>;

/// What a step has found.
#[derive(Clone, Debug)]
pub(super) struct Outcome {
    pub(super) events: Arc<KeyEvents>,
    pub(super) cursor: Arc<Cursor>,
    /// By the clock of `KeyCursors` (invariant 2).
    reads_began: u64,
    pub(super) reads_ended: u64,
}

/// A step as one watcher gets it.
pub(super) struct Advance {
    pub(super) outcome: Outcome,
    /// Other watchers find the step for as long as this lives.
    pub(super) step: Arc<Step>,
    /// The error, if the node was too busy to read any key.
    pub(super) busy: Option<ApiError>,
}

impl KeyCursors {
    /// A time that is later than all earlier ones.
    pub(super) fn now(&self) -> u64 {
        self.clock.fetch_add(1, Ordering::SeqCst)
    }

    /// The cursor that has this progress, and whether it is new.
    fn find_or_add(
        api: &Api,
        progress: Progress,
        reads_max: usize,
        kept_bytes: usize,
    ) -> (Arc<Cursor>, bool) {
        let (all, name) = (&api.key_cursors, progress.has_read_all().then(|| progress.name()));
        let known = name.as_ref().and_then(|name| all.by_position.lock().get(name)?.upgrade());
        if let Some(known) = known.filter(|known| known.progress == progress) {
            return (known, false);
        }
        // The cursor may outlast this watcher, so the node pays for it. That is bounded, because each watcher
        // has reserved as much for a position, and the poll has reserved it for the unread keys.
        let _memory = Account::of_node(api.account().budget()).force(Class::Events, progress.memory_bytes());
        let (token, next) = Default::default();
        let cursor =
            Arc::new(Cursor { all: Arc::clone(all), progress, token, reads_max, next, kept_bytes, _memory });
        if let Some(name) = name {
            all.by_position.lock().insert(name, Arc::downgrade(&cursor));
        }
        (cursor, true)
    }
}

impl Drop for Cursor {
    fn drop(&mut self) {
        let name = self.progress.name();
        let mut all = self.all.by_position.lock();
        if all.get(&name).is_some_and(|cursor| cursor.strong_count() == 0) {
            all.remove(&name);
        }
    }
}

impl Cursor {
    /// The cursor of a watcher that starts at this position.
    pub(super) fn at(
        api: &Api,
        prefixes: Arc<[Key]>,
        position: WatchPosition,
        unreachable: BTreeSet<PartitionId>,
    ) -> Arc<Cursor> {
        let progress =
            Progress { prefixes, position, unread: VecDeque::new(), next_position: None, unreachable };
        KeyCursors::find_or_add(api, progress, READS_FIRST, 0).0
    }

    /// The token from which a watch resumes at its position.
    pub(super) fn token(&self) -> &[u8] {
        self.token.get_or_init(|| encode_position(&self.progress.position, &self.progress.prefixes))
    }

    /// The next step for a watcher whose last read has ended at `last_read`.
    pub(super) async fn advance(&self, api: &Api, last_read: u64) -> Result<Advance, ApiError> {
        let is_usable =
            |outcome: &Option<Outcome>| outcome.as_ref().is_some_and(|o| o.reads_began > last_read);
        // Join the step that another watcher has begun, unless it has ended with an outcome that this watcher
        // may not use (invariant 2).
        let mut step = {
            let mut next = self.next.lock();
            next.latest.upgrade().filter(|step| step.get().is_none_or(is_usable)).unwrap_or_else(|| {
                let step = Arc::default();
                next.latest = Arc::downgrade(&step);
                step
            })
        };
        loop {
            let (mut error, mut is_kept) = (None, false);
            let take = async || match self.take_step(api).await {
                Ok((outcome, may_be_kept, busy)) => {
                    (error, is_kept) = (busy, may_be_kept);
                    Some(outcome)
                }
                Err(failure) => {
                    error = Some(failure);
                    None
                }
            };
            let outcome = step.get_or_init(take).await.clone();
            if is_kept {
                // The former step is dropped outside the lock, because it can take a chain of cursors with
                // it.
                let former = self.next.lock().kept.replace(Arc::clone(&step));
                drop(former);
            }
            match (is_usable(&outcome), outcome, error) {
                (true, Some(outcome), busy) => return Ok(Advance { outcome, step, busy }),
                (_, _, Some(error)) => return Err(error),
                // Another watcher's step has failed, or began too early. This watcher takes one of its own,
                // because a crowd that waited for each other's failures would learn of them one by one.
                (_, _, None) => step = Arc::default(),
            }
        }
    }

    /// Polls if no key is unread, and reads some keys. Also returns whether this cursor may keep the step,
    /// and the error if the node was too busy to read any.
    async fn take_step(&self, api: &Api) -> Result<(Outcome, bool, Option<ApiError>), ApiError> {
        let mut progress = self.progress.clone();
        let _unread =
            if progress.has_read_all() { Some(progress.wait_for_changes(api).await?) } else { None };
        let (reads_began, mut reads_max) = (self.all.now(), self.reads_max);
        let (events, busy) = progress.read_changed(api, &mut reads_max).await?;
        let reads_ended = self.all.now();
        if progress.unread.is_empty()
            && let Some(position) = progress.next_position.take()
        {
            (progress.position, progress.unread) = (position, VecDeque::new());
        }
        let kept_bytes =
            self.kept_bytes + STEP_BYTES_MIN.max(events.memory_bytes() + progress.memory_bytes());
        let fits = kept_bytes <= KEPT_BYTES_MAX;
        let (cursor, is_new) =
            KeyCursors::find_or_add(api, progress, reads_max, if fits { kept_bytes } else { 0 });
        // Only a step to a new cursor may be kept. One to an existing cursor could close a cycle of
        // references.
        Ok((Outcome { events: Arc::new(events), cursor, reads_began, reads_ended }, fits && is_new, busy))
    }
}

impl Progress {
    /// Whether the position covers all events so far.
    pub(super) fn has_read_all(&self) -> bool {
        self.next_position.is_none()
    }

    fn name(&self) -> CursorName {
        (Arc::clone(&self.prefixes), self.position.indexes.iter().copied().fold(0, u64::wrapping_add))
    }

    fn memory_bytes(&self) -> usize {
        let positions = 1 + usize::from(self.next_position.is_some());
        positions * size_of_val(&self.position.indexes[..])
            + self.unread.capacity() * size_of::<(PartitionId, Key)>()
    }

    /// Polls the core for changed keys, which become the unread ones. Returns the grant for their memory.
    async fn wait_for_changes(&mut self, api: &Api) -> Result<Grant, ApiError> {
        if self.unreachable.len() * 2 > self.position.indexes.len() {
            // Most partitions are unreachable, as the client has been told. This node is probably cut off,
            // and another would serve it better.
            let waited = api.info().settings.core.operation_deadline;
            return Err(failure(&Failure::Unavailable { waited }, ""));
        }
        let watch = KeyWatch {
            position: Some(self.position.clone()),
            ..KeyWatch::new(WatchSource::Latest, Arc::clone(&self.prefixes))
        };
        let changes = api.poll_keys(watch).await?;
        // Keys are read by their text, so a name that is not UTF-8 is left out.
        let named =
            changes.events.into_iter().filter(|(_, event)| str::from_utf8(event.name.as_bytes()).is_ok());
        // A key can be in several reports, and its reads must not overlap.
        let keys: BTreeMap<Key, PartitionId> =
            named.map(|(partition, event)| (event.name, partition)).collect();
        let memory = api.account().reserve(Class::Events, keys.len() * size_of::<(PartitionId, Key)>())?;
        self.unread = keys.into_iter().map(|(key, partition)| (partition, key)).collect();
        self.unreachable = changes.unreachable.iter().copied().collect();
        self.next_position = Some(changes.position);
        Ok(memory)
    }

    /// Reads the first of the changed keys. Also returns the error if the node was too busy for all of them.
    async fn read_changed(
        &mut self,
        api: &Api,
        reads_max: &mut usize,
    ) -> Result<(KeyEvents, Option<ApiError>), ApiError> {
        let read_bytes = &AtomicUsize::new(0);
        let read = async |(_, key): &(PartitionId, Key)| {
            let key = String::from_utf8_lossy(key.as_bytes());
            let state = api.read_value(&key, None).await?.value.map(|e| (e.value, e.version));
            let bytes = key.len() + state.as_ref().map_or(0, |(value, _)| value.as_bytes().len());
            let memory = api.account().reserve(Class::Events, bytes)?;
            let fits = read_bytes.fetch_add(bytes, Ordering::Relaxed) < BATCH_BYTES_MAX;
            Ok::<_, ApiError>(fits.then_some((state, memory)))
        };
        let changed: Vec<_> = self.unread.drain(..self.unread.len().min(*reads_max)).collect();
        let states = join_all(changed.iter().map(read).collect::<Vec<_>>()).await;
        let (mut events, bytes, mut busy) = (KeyEvents::default(), read_bytes.load(Ordering::Relaxed), None);
        for (state, (partition, key)) in states.into_iter().zip(changed) {
            match state {
                // The batch was full when this value arrived.
                Ok(None) => self.unread.push_back((partition, key)),
                Ok(Some((state, memory))) => {
                    events.states.push((key, state));
                    events.memory.push(memory);
                }
                Err(error) if error.diagnostic().code == errors::NO_QUORUM => self.postpone(partition),
                Err(error) if is_busy(&error) => {
                    self.unread.push_back((partition, key));
                    busy = Some(error);
                }
                Err(error) => return Err(error),
            }
        }
        // The next batch has one key on a busy node. Otherwise it doubles after a small batch that had all
        // the keys that it was allowed, and shrinks in proportion after a large one.
        *reads_max = match bytes {
            _ if busy.is_some() => 1,
            ..BATCH_BYTES if events.states.len() == *reads_max => (*reads_max * 2).min(READS_MAX),
            ..BATCH_BYTES => *reads_max,
            _ => (*reads_max * BATCH_BYTES / bytes).max(1),
        };
        // Small events get a place for their two shared encodings, each about as large as the events.
        if !offload::is_large(bytes)
            && let Ok(memory) = api.account().reserve(Class::Events, 2 * bytes)
        {
            events.encodings = Some(Default::default());
            events.memory.push(memory);
        }
        let busy = if events.states.is_empty() { busy } else { None };
        Ok((events, busy))
    }

    /// Leaves the changes of a partition without a quorum for a later poll.
    fn postpone(&mut self, partition: PartitionId) {
        self.unread.retain(|(other, _)| *other != partition);
        self.unreachable.insert(partition);
        if let Some(next) = &mut self.next_position {
            next.indexes[partition.index()] = self.position.indexes[partition.index()];
        }
    }
}
