//! A watch of plain keys: it asks the core which keys have changed, and reads them.
//!
//! Invariants:
//! 1. A position is handed out only after the keys that changed up to it have been read, and it covers all events before it.
//! 2. The reads of one key never overlap, and each is linearizable. So no key goes back in time, not even behind the listing.
//! 3. A partition that cannot be read keeps its position, and does not end the watch for the others.
//! 4. Every watch has asked the leaders before it first says how many partitions are unreachable.

use super::shared_reads::{Change, SharedRead};
use super::{DocumentFilter, Find};
use crate::Api;
use crate::error::{closed, failure, unexpected};
use crate::watcher_count::CountedWatcher;
use core::sync::atomic::{AtomicUsize, Ordering};
use core::time::Duration;
use errors::Diagnostic;
use futures_util::future::join_all;
use messages::key_watch::{KeyChanges, KeyWatch, PositionLoss, WatchPosition, WatchSource};
use messages::{Failure, Reply, Request};
use proto::error::ApiError;
use proto::tokens::{decode_position, encode_position};
use ring::PartitionId;
use runtime::budget::{Class, Grant};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use store::{Key, Value};
use tokio::time::{Instant, sleep};

/// The most keys that are read at once. The number starts low, and grows while the values are small.
const READS_MAX: usize = 256;
const READS_FIRST: usize = 4;
/// The size of a batch at which it stops growing.
const BATCH_BYTES: usize = 512 << 10;
/// Values that arrive after a batch has reached this size are dropped, and read again for a later one.
const BATCH_BYTES_MAX: usize = 2 << 20;
/// A position is large, so a busy watch sends it only this often, after a burst of so many.
const POSITION_INTERVAL: Duration = Duration::from_secs(1);
const POSITION_BURST: u32 = 16;
/// How long a watcher pauses while its node is busy or short of memory, and how often before it ends.
pub(super) const BUSY_PAUSE: Duration = Duration::from_millis(100);
pub(super) const BUSY_PAUSES_MAX: u32 = 100;

/// Where a watch starts.
#[derive(Clone, Copy, Debug)]
pub enum WatchStart<'a> {
    /// At the current position.
    Now,
    /// There, after it has delivered the current values.
    WithValues,
    /// At the position in this token.
    Position(&'a [u8]),
}

/// A key, with its value and version unless it is gone.
pub type KeyState = (Key, Option<(Value, u64)>);

/// What a watcher gets at once.
#[derive(Debug, Default)]
pub struct KeyWatchBatch {
    /// The new states of some keys.
    pub events: Vec<KeyState>,
    /// The token from which the watch can resume after these events.
    pub position: Option<Vec<u8>>,
    /// Whether more of the initial values follow.
    pub is_listing: bool,
    /// The number of partitions whose changes are delayed.
    pub unreachable: usize,
}

/// A watch of plain keys.
#[derive(Debug)]
pub struct KeyWatcher {
    api: Api,
    /// The watched keys, and how far they have been listed.
    find: Find,
    is_listing: bool,
    /// The prefixes that the caller could read when the watch began.
    prefixes: Arc<[Key]>,
    /// Everything up to here has been delivered.
    position: WatchPosition,
    /// The changes that have yet to be read, and the position after them.
    unread: VecDeque<(PartitionId, Change)>,
    next_position: Option<WatchPosition>,
    unreachable: BTreeSet<PartitionId>,
    reads_max: usize,
    last_read_at: Instant,
    /// Each position that is sent moves this on by one interval.
    positions_paid_until: Instant,
    /// Whether the client has had events or the position has moved, since the client last got one.
    is_position_new: bool,
    busy_pauses: u32,
    /// The memory of the last batch, which its client may take long to read.
    delivered_reads: Vec<Arc<SharedRead>>,
    delivered_page: Option<Grant>,
    memory: Grant,
    _counted: CountedWatcher,
}

fn position_lost(cause: &str) -> ApiError {
    let fix = "list the keys again, and watch from there: 'kvnode watch PREFIX --initial'";
    Diagnostic::new(
        errors::REVISION_COMPACTED,
        "the watch has missed changes, and cannot continue",
        cause,
        fix,
    )
    .into()
}

pub(super) fn is_busy(error: &ApiError) -> bool {
    let busy = [
        errors::NODE_BUSY,
        errors::REQUEST_MEMORY_EXHAUSTED,
        errors::RESPONSE_MEMORY_EXHAUSTED,
        errors::KEY_LOCKED,
    ];
    busy.contains(&error.diagnostic().code)
}

impl Api {
    /// Starts to watch the plain keys with a prefix that the caller may read. Every write made after this returns is reported.
    pub async fn watch_keys(
        &self,
        prefix: &str,
        filter: Option<DocumentFilter>,
        start: WatchStart<'_>,
    ) -> Result<KeyWatcher, ApiError> {
        let prefixes = self.watched_prefixes(prefix)?;
        let cause = "its position is damaged, or was made for another prefix or with other permissions";
        let resumed = match start {
            WatchStart::Position(token) => {
                Some(decode_position(token, &prefixes).ok_or_else(|| position_lost(cause))?)
            }
            WatchStart::Now | WatchStart::WithValues => None,
        };
        let request = KeyWatch {
            is_probe: resumed.is_some(),
            ..KeyWatch::new(WatchSource::Latest, Arc::clone(&prefixes))
        };
        let current = self.poll_keys(request).await?;
        let mut watcher = KeyWatcher {
            api: self.clone(),
            find: Find {
                prefix: prefix.to_owned(),
                filter,
                limit: usize::MAX,
                include_values: true,
                ..Find::default()
            },
            is_listing: matches!(start, WatchStart::WithValues),
            prefixes,
            position: resumed.unwrap_or(current.position),
            unread: VecDeque::new(),
            next_position: None,
            unreachable: current.unreachable.into_iter().collect(),
            reads_max: READS_FIRST,
            last_read_at: Instant::now(),
            positions_paid_until: Instant::now(),
            is_position_new: true,
            busy_pauses: 0,
            delivered_reads: Vec::new(),
            delivered_page: None,
            memory: self.account().grant(Class::Events),
            _counted: self.info.plain_watchers.add(),
        };
        let bytes = watcher.size_bytes();
        self.account().with_room(|| watcher.memory.resize(bytes)).await?;
        Ok(watcher)
    }

    pub(super) fn watched_prefixes(&self, prefix: &str) -> Result<Arc<[Key]>, ApiError> {
        Ok(self.readable_prefixes(prefix)?.iter().map(|prefix| Key::new(prefix.as_bytes())).collect())
    }

    async fn poll_keys(&self, watch: KeyWatch) -> Result<KeyChanges, ApiError> {
        let cause = "its position is older than what the replicas remember, or the ring was recreated, restored or salvaged";
        self.poll_watch(watch).await?.map_err(|_| position_lost(cause))
    }

    pub(super) async fn poll_watch(
        &self,
        watch: KeyWatch,
    ) -> Result<Result<KeyChanges, PositionLoss>, ApiError> {
        let reply = self.handle.request(Request::WatchKeys(Box::new(watch))).await.map_err(closed)?;
        if let Reply::KeyChanges(changes) = reply {
            Ok(Ok(*changes))
        } else if let Reply::PositionLost(loss) = reply {
            Ok(Err(loss))
        } else if let Reply::Failed(f) = reply {
            Err(failure(&f, ""))
        } else {
            Err(unexpected(&reply))
        }
    }
}

impl KeyWatcher {
    /// Its positions, of which the core has a copy while it waits, and its unread changes.
    fn size_bytes(&self) -> usize {
        3 * size_of_val(&self.position.indexes[..])
            + self.unread.capacity() * size_of::<(PartitionId, Change)>()
    }

    /// The batch that tells a client that the watch has started.
    pub fn first(&mut self) -> KeyWatchBatch {
        self.batch(Vec::new())
    }

    /// The next batch. It takes a few seconds at most, and may have no events. Its memory is held until the next call.
    pub async fn next(&mut self) -> Result<KeyWatchBatch, ApiError> {
        (self.delivered_reads, self.delivered_page) = (Vec::new(), None);
        if self.api.watched_prefixes(&self.find.prefix)? != self.prefixes {
            return Err(position_lost("the user's permissions for its keys have changed"));
        }
        let events = match if self.is_listing { self.list().await } else { self.follow().await } {
            Err(error) if is_busy(&error) && self.busy_pauses < BUSY_PAUSES_MAX => {
                self.busy_pauses += 1;
                sleep(BUSY_PAUSE).await;
                return Ok(self.batch(Vec::new()));
            }
            events => events?,
        };
        self.busy_pauses = 0;
        Ok(self.batch(events))
    }

    fn batch(&mut self, events: Vec<KeyState>) -> KeyWatchBatch {
        let now = Instant::now();
        self.is_position_new |= !events.is_empty();
        let is_due = self.positions_paid_until <= now + POSITION_INTERVAL * POSITION_BURST;
        let has_read_all = !self.is_listing && self.next_position.is_none();
        let position = (has_read_all && self.is_position_new && is_due).then(|| {
            self.positions_paid_until = self.positions_paid_until.max(now) + POSITION_INTERVAL;
            self.is_position_new = false;
            encode_position(&self.position, &self.prefixes)
        });
        KeyWatchBatch { events, position, is_listing: self.is_listing, unreachable: self.unreachable.len() }
    }

    async fn list(&mut self) -> Result<Vec<KeyState>, ApiError> {
        let page = self.api.find(&self.find).await?;
        (self.is_listing, self.find.from, self.last_read_at) =
            (page.next.is_some(), page.next, Instant::now());
        self.delivered_page = Some(page.memory);
        let items = page.found.into_iter().map(|found| found.item);
        Ok(items.map(|item| (item.key, item.value.zip(Some(item.mod_revision)))).collect())
    }

    async fn follow(&mut self) -> Result<Vec<KeyState>, ApiError> {
        if self.next_position.is_none() {
            self.wait_for_changes().await?;
        }
        let events = self.read_changed().await?;
        if let Some(position) = self.next_position.take_if(|_| self.unread.is_empty()) {
            self.is_position_new |= position != self.position;
            (self.position, self.unread) = (position, VecDeque::new());
            self.memory.force(self.size_bytes());
        }
        Ok(events)
    }

    async fn wait_for_changes(&mut self) -> Result<(), ApiError> {
        let watch = KeyWatch {
            position: Some(self.position.clone()),
            ..KeyWatch::new(WatchSource::Latest, Arc::clone(&self.prefixes))
        };
        if self.unreachable.len() * 2 > self.position.indexes.len() {
            // The client has been told. This node is probably cut off, and another would serve it better.
            return Err(failure(
                &Failure::Unavailable { waited: self.api.info().settings.core.operation_deadline },
                "",
            ));
        }
        let changes = self.api.poll_keys(watch).await?;
        let named =
            changes.events.into_iter().filter(|(_, event)| str::from_utf8(event.name.as_bytes()).is_ok());
        // A key can be in several reports, and its reads must not overlap. The last change decides which read is new enough.
        let last: BTreeMap<Key, _> =
            named.map(|(partition, event)| (event.name, (partition, event.index))).collect();
        self.unread = last.into_iter().map(|(key, (partition, index))| (partition, (index, key))).collect();
        if let Err(refused) = self.memory.resize(self.size_bytes()) {
            self.unread = VecDeque::new();
            return Err(refused.into());
        }
        self.unreachable = changes.unreachable.iter().copied().collect();
        self.next_position = Some(changes.position);
        Ok(())
    }

    /// Reads the first of the changed keys.
    async fn read_changed(&mut self) -> Result<Vec<KeyState>, ApiError> {
        let (api, not_before, read_bytes) = (&self.api, self.last_read_at, &AtomicUsize::new(0));
        let read = async |(_, change): &(PartitionId, Change)| {
            let (shared, key) =
                (api.shared_reads.join(change, not_before), String::from_utf8_lossy(change.1.as_bytes()));
            let read = async || {
                let state = api.read_value(&key, None).await?.value.map(|e| (e.value, e.version));
                let bytes = key.len() + state.as_ref().map_or(0, |(value, _)| value.as_bytes().len());
                Ok::<_, ApiError>((state, api.account().reserve(Class::Events, bytes)?))
            };
            let (state, memory) = shared.state.get_or_try_init(read).await?;
            let fits = read_bytes.fetch_add(memory.bytes(), Ordering::Relaxed) < BATCH_BYTES_MAX;
            Ok::<_, ApiError>(fits.then(|| (state.clone(), Arc::clone(&shared))))
        };
        let states = join_all(self.unread.iter().take(self.reads_max).map(read).collect::<Vec<_>>()).await;
        self.last_read_at = Instant::now();
        let (mut events, bytes, mut busy) = (Vec::new(), read_bytes.load(Ordering::Relaxed), None);
        for (state, (partition, change)) in states
            .into_iter()
            .zip(self.unread.drain(..self.reads_max.min(self.unread.len())).collect::<Vec<_>>())
        {
            match state {
                Ok(None) => self.unread.push_back((partition, change)),
                Ok(Some((mut state, read))) => {
                    self.delivered_reads.push(read);
                    if let (Some(filter), Some((value, _))) = (&self.find.filter, &state)
                        && !filter.matches(self.api.account(), &change.1, value).await?
                    {
                        state = None;
                    }
                    events.push((change.1, state));
                }
                Err(error) if error.diagnostic().code == errors::NO_QUORUM => self.postpone(partition),
                Err(error) if is_busy(&error) => {
                    self.unread.push_back((partition, change));
                    busy = Some(error);
                }
                Err(error) => return Err(error),
            }
        }
        self.reads_max = match bytes {
            _ if busy.is_some() => 1,
            ..BATCH_BYTES if events.len() == self.reads_max => (self.reads_max * 2).min(READS_MAX),
            ..BATCH_BYTES => self.reads_max,
            _ => (self.reads_max * BATCH_BYTES / bytes).max(1),
        };
        busy.filter(|_| events.is_empty()).map_or(Ok(events), Err)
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
