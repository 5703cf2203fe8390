//! A watch of plain keys: it lists them, follows a cursor (`key_cursor`), applies its filter, and hands out
//! positions.
//!
//! A *cursor* is a position that watchers with the same prefixes share. A *step* polls for the keys that have
//! changed since, reads them, and leads to the next cursor.
//!
//! Invariants:
//! 1. A position is handed out only after the keys that changed up to it have been read, and it covers all
//!    events before it.
//! 2. No key goes back in time, not even behind the listing.
//! 3. Every watch has asked the leaders before it first says how many partitions are unreachable.

use super::DocumentFilter;
use super::given_keys::GivenKeys;
use super::key_cursor::{Advance, Cursor, KeyEvents, Step};
use super::watch_errors::is_busy;
use crate::Api;
use crate::error::{closed, failure, unexpected};
use crate::scan::{Fill, ScanQuery};
use crate::watcher_count::CountedWatcher;
use core::time::Duration;
use errors::Diagnostic;
use messages::key_watch::{KeyChanges, KeyWatch, PositionLoss, WatchSource};
use messages::scan::Shows;
use messages::{Reply, Request};
use proto::error::ApiError;
use proto::tokens::decode_position;
use runtime::budget::{Class, Grant};
use std::sync::Arc;
use store::Key;
use tokio::time::{Instant, sleep};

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

/// What a watcher gets at once.
#[derive(Debug, Default)]
pub struct KeyWatchBatch {
    /// The new states of some keys.
    pub events: Arc<KeyEvents>,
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
    find: ScanQuery,
    is_listing: bool,
    /// Its prefixes are those that the caller could read when the watch began.
    cursor: Arc<Cursor>,
    /// When its last read has ended, by the cursors' clock.
    last_read: u64,
    /// With a filter, the keys that the client holds.
    given: GivenKeys,
    /// Limits the rate of positions. Each one that is sent moves this on by one interval, and none is sent
    /// while it is more than a burst ahead.
    positions_paid_until: Instant,
    /// Whether the client has had events or the position has moved, since the client last got one.
    is_position_new: bool,
    /// How often in a row it has paused because its node was busy.
    busy_pauses: u32,
    /// The step from which the last batch has come. It is kept, because the client may take long to read that
    /// batch.
    delivered_step: Option<Arc<Step>>,
    /// The memory of the last batch, if that was a page of the listing.
    delivered_page: Option<Grant>,
    /// For the copies of its position during a poll.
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

impl Api {
    /// Starts to watch the plain keys with a prefix that the caller may read. Every write made after this
    /// returns is reported.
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
        // A new watch needs the current position. A resumed one only *probes* which partitions are
        // unreachable (invariant 3).
        let request = KeyWatch {
            is_probe: resumed.is_some(),
            ..KeyWatch::new(WatchSource::Latest, Arc::clone(&prefixes))
        };
        let current = self.poll_keys(request).await?;
        let position = resumed.unwrap_or(current.position);
        let (is_listing, bytes) =
            (matches!(start, WatchStart::WithValues), 3 * size_of_val(&position.indexes[..]));
        // Only after its own listing does the watch know which keys the client holds.
        let given = if is_listing && filter.is_some() {
            GivenKeys::none(self.account().grant(Class::Events))
        } else {
            GivenKeys::unknown()
        };
        let mut watcher = KeyWatcher {
            api: self.clone(),
            find: ScanQuery {
                prefix: prefix.to_owned(),
                filter,
                limit: usize::MAX,
                shows: Shows::Values,
                fill: Fill::Quick,
                ..ScanQuery::default()
            },
            is_listing,
            cursor: Cursor::at(self, prefixes, position, current.unreachable.into_iter().collect()),
            last_read: self.key_cursors.now(),
            given,
            positions_paid_until: Instant::now(),
            is_position_new: true,
            busy_pauses: 0,
            delivered_step: None,
            delivered_page: None,
            memory: self.account().grant(Class::Events),
            _counted: self.info.plain_watchers.add(),
        };
        self.account().with_room(|| watcher.memory.resize(bytes)).await?;
        Ok(watcher)
    }

    pub(super) fn watched_prefixes(&self, prefix: &str) -> Result<Arc<[Key]>, ApiError> {
        Ok(self.readable_prefixes(prefix)?.iter().map(|prefix| Key::new(prefix.as_bytes())).collect())
    }

    pub(super) async fn poll_keys(&self, watch: KeyWatch) -> Result<KeyChanges, ApiError> {
        let cause = "its position is older than what the replicas remember, or the ring was recreated, restored or salvaged";
        self.poll_watch(watch).await?.map_err(|_| position_lost(cause))
    }

    /// Makes one poll at the core. The inner error says that the watch cannot continue from its position.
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
    /// The batch that tells a client that the watch has started.
    pub fn first(&mut self) -> KeyWatchBatch {
        self.batch(Arc::default())
    }

    /// The next batch. It takes a few seconds at most, and may have no events. Its memory is held until the
    /// next call.
    pub async fn next(&mut self) -> Result<KeyWatchBatch, ApiError> {
        (self.delivered_step, self.delivered_page) = (None, None);
        self.check_permissions()?;
        let events = match if self.is_listing { self.list().await } else { self.follow().await } {
            Err(error) if is_busy(&error) && self.busy_pauses < BUSY_PAUSES_MAX => {
                self.busy_pauses += 1;
                sleep(BUSY_PAUSE).await;
                return Ok(self.batch(Arc::default()));
            }
            events => events?,
        };
        self.busy_pauses = 0;
        Ok(self.batch(events))
    }

    fn check_permissions(&self) -> Result<(), ApiError> {
        if self.api.watched_prefixes(&self.find.prefix)? != self.cursor.progress.prefixes {
            return Err(position_lost("the user's permissions for its keys have changed"));
        }
        Ok(())
    }

    fn batch(&mut self, events: Arc<KeyEvents>) -> KeyWatchBatch {
        let (now, progress) = (Instant::now(), &self.cursor.progress);
        self.is_position_new |= !events.states.is_empty();
        let is_due = self.positions_paid_until <= now + POSITION_INTERVAL * POSITION_BURST;
        let has_read_all = !self.is_listing && progress.has_read_all();
        let position = (has_read_all && self.is_position_new && is_due).then(|| {
            self.positions_paid_until = self.positions_paid_until.max(now) + POSITION_INTERVAL;
            self.is_position_new = false;
            self.cursor.token().to_vec()
        });
        KeyWatchBatch {
            events,
            position,
            is_listing: self.is_listing,
            unreachable: progress.unreachable.len(),
        }
    }

    async fn list(&mut self) -> Result<Arc<KeyEvents>, ApiError> {
        let page = self.api.scan(&self.find).await?;
        (self.is_listing, self.find.page) = (page.next.is_some(), page.next);
        (self.last_read, self.delivered_page) = (self.api.key_cursors.now(), Some(page.memory));
        let items = page.found.into_iter().map(|found| found.item);
        let states: Vec<_> = items.map(|item| (item.key, item.value.zip(Some(item.mod_revision)))).collect();
        states.iter().for_each(|(key, _)| self.given.add(key));
        Ok(KeyEvents::of(states))
    }

    /// Takes the next step. It passes over those of which the filter leaves nothing, until a position is due.
    async fn follow(&mut self) -> Result<Arc<KeyEvents>, ApiError> {
        let (began, is_position_owed) = (Instant::now(), self.is_position_new);
        let unreachable = self.cursor.progress.unreachable.len();
        loop {
            self.delivered_step = None;
            let Advance { outcome, step, busy } = self.cursor.advance(&self.api, self.last_read).await?;
            // Another watcher may have made the reads.
            self.check_permissions()?;
            self.is_position_new =
                self.is_position_new || outcome.cursor.progress.position != self.cursor.progress.position;
            (self.cursor, self.last_read, self.delivered_step) =
                (outcome.cursor, outcome.reads_ended, Some(step));
            if let Some(error) = busy {
                return Err(error);
            }
            // Even without events, it returns if no key has changed at all, or if the client is due a
            // position.
            let is_idle = outcome.events.states.is_empty();
            let events = self.select(outcome.events).await?;
            let has_news = !events.states.is_empty() || self.cursor.progress.unreachable.len() != unreachable;
            if has_news || is_idle || is_position_owed || began.elapsed() >= POSITION_INTERVAL {
                return Ok(events);
            }
        }
    }

    /// Applies the filter. A key that does not match is reported as gone, if the client may hold it.
    async fn select(&mut self, events: Arc<KeyEvents>) -> Result<Arc<KeyEvents>, ApiError> {
        let Some(filter) = &self.find.filter else { return Ok(events) };
        let mut selected = Vec::new();
        for (key, state) in &events.states {
            if let Some((value, _)) = state
                && filter.matches(self.api.account(), key, value).await?
            {
                self.given.add(key);
                selected.push((key.clone(), state.clone()));
            } else if self.given.remove(key) {
                selected.push((key.clone(), None));
            }
        }
        Ok(if selected == events.states { events } else { KeyEvents::of(selected) })
    }
}
