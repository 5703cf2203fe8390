//! A watch of every change of plain keys or of many collections. The core reads the history, and this module
//! filters the events, and charges their memory. With whole transactions, the events pass through an
//! assembler first (`whole`).
//!
//! Invariants:
//! 1. Each batch has the position after exactly its events, so a client that resumes from it gets every
//!    change once.
//! 2. The position moves only when a batch is returned. After an error, the same changes are asked for again.
//! 3. Each request is checked against the caller's current permissions. If they cover other keys, the watch
//!    ends.

mod whole;

use super::DocumentFilter;
use super::key_watch::{BUSY_PAUSE, BUSY_PAUSES_MAX};
use super::watch_errors::{self, is_busy};
use crate::Api;
use crate::error::failure;
use crate::watch_stats::OpenWatch;
use auth::Permission;
use core::sync::atomic::Ordering;
use core::time::Duration;
use dht::assembler::{Assembler, AssemblyLimits};
use messages::Failure;
use messages::key_watch::{
    Assembly, CURSOR_UNLISTED, EventKind, KeyChanges, KeyWatch, PositionLoss, Share, WatchEvent,
    WatchPosition, WatchSource,
};
use proto::error::ApiError;
use proto::watch_token;
use ring::PartitionId;
use runtime::budget::{Class, Grant};
use std::sync::Arc;
use store::Key;
use store::history::Scope;
use tokio::time::sleep;
use whole::Whole;

/// The default and the upper limit of the events in one batch.
const EVENTS_DEFAULT: usize = 1000;
const EVENTS_MAX: usize = 10_000;

/// What a watch of every change follows, and from where.
#[derive(Debug)]
pub struct ChangeQuery<'a> {
    /// Plain keys or collections.
    pub scope: Scope,
    /// The prefix of their names.
    pub prefix: &'a str,
    /// Selects values.
    pub filter: Option<DocumentFilter>,
    /// The share of the partitions that it follows, if several consumers divide the work.
    pub share: Share,
    /// The most events in one batch; 0 for the default.
    pub limit: usize,
    /// The tokens from which it resumes. Without any, it starts now.
    pub positions: Vec<&'a [u8]>,
    /// Whether a watch without a position lists the current values first.
    pub with_values: bool,
    /// Whether it delivers whole transactions.
    pub whole_transactions: bool,
}

/// An event for a client.
#[derive(Debug)]
pub struct DeliveredEvent {
    /// The partition of its key or collection.
    pub partition: PartitionId,
    /// The event.
    pub event: WatchEvent,
    /// Whether its value was removed, because it does not match the filter.
    pub is_unmatched: bool,
}

/// What a watcher of every change gets at once.
#[derive(Debug)]
pub struct ChangeBatch {
    /// The changes, in order.
    pub events: Vec<DeliveredEvent>,
    /// The token of the position after them.
    pub position: Vec<u8>,
    /// Whether more of the initial values follow.
    pub is_listing: bool,
    /// The number of partitions whose changes are delayed.
    pub unreachable: usize,
    /// A lower bound for the age of the oldest change after the position.
    pub lag: Duration,
    /// With whole transactions, whether a copy is consistent after it.
    pub is_consistent: Option<bool>,
    /// Whether its events belong to a transaction that continues in the next batch.
    pub is_partial: bool,
}

/// A watch of every change.
#[derive(Debug)]
pub struct ChangeWatcher {
    api: Api,
    scope: Scope,
    prefix: String,
    filter: Option<DocumentFilter>,
    /// The request to the core, without its position.
    watch: KeyWatch,
    position: WatchPosition,
    whole: Option<Box<Whole>>,
    /// The number of partitions that the last poll has not reached.
    unreachable: usize,
    lag: Duration,
    /// How often in a row it has paused because the node was busy.
    busy_pauses: u32,
    /// The memory of its positions, and of the last batch, which its client may take long to read.
    memory: Grant,
    open: OpenWatch,
}

/// The longest prefix that all of these have. They are in order.
fn common_prefix(prefixes: &[Key]) -> Key {
    let (Some(first), Some(last)) = (prefixes.first(), prefixes.last()) else { return Key::new(b"") };
    let length = first.as_bytes().iter().zip(last.as_bytes()).take_while(|(a, b)| a == b).count();
    Key::new(&first.as_bytes()[..length])
}

impl Api {
    /// Starts a watch of every change. Unless it resumes, every write made after this returns is reported.
    pub async fn watch_changes(&self, query: ChangeQuery<'_>) -> Result<ChangeWatcher, ApiError> {
        let ChangeQuery { scope, prefix, filter, share, limit, positions, with_values, whole_transactions } =
            query;
        let (prefixes, partitions) =
            (self.followed_prefixes(scope, prefix)?, self.info().settings.core.partitions);
        if !(1..=share.parts).contains(&share.part) || share.parts > partitions {
            return Err(watch_errors::unfit_share(share.part, share.parts, partitions));
        }
        if whole_transactions && (scope != Scope::Keys || share != Share::ALL) {
            return Err(watch_errors::unfit_for_whole_transactions(scope));
        }
        let resumed = if positions.is_empty() {
            None
        } else if whole_transactions {
            Some(watch_token::merge_whole(&positions, &prefixes))
        } else {
            Some(watch_token::merge(&positions, scope, &prefixes, share).map(|at| (at, Assembly::default())))
        };
        let resumed = resumed.transpose().map_err(watch_errors::unfit_position)?;
        let events_max = if limit == 0 { EVENTS_DEFAULT } else { limit.min(EVENTS_MAX) };
        let watch = KeyWatch {
            share,
            events_max,
            ..KeyWatch::new(WatchSource::History(scope, common_prefix(&prefixes)), prefixes)
        };
        // The first request has no position. A new watch gets the current one from it. A watch that resumes
        // only probes which partitions are unreachable.
        let mut start = KeyWatch { is_probe: resumed.is_some(), ..watch.clone() };
        if whole_transactions {
            // This wakes the feed that the assembler will read, and fails before the upgrade is finished.
            start.source = WatchSource::Transactions(common_prefix(&watch.prefixes));
        }
        let lost = |loss| self.watch_lost(loss, scope, prefix, whole_transactions);
        let current = match self.poll_watch(start).await {
            Err(error) if whole_transactions && error.diagnostic().code == errors::UPGRADE_UNFINISHED => {
                return Err(watch_errors::whole_transactions_unavailable());
            }
            polled => polled?.map_err(lost)?,
        };
        let (mut position, mut assembly) = (current.position, Assembly::default());
        if let Some(resumed) = resumed {
            if resumed.0.ring != position.ring || resumed.0.indexes.len() != position.indexes.len() {
                return Err(lost(PositionLoss::OtherRing));
            }
            (position, assembly) = resumed;
        } else if with_values {
            let range = share.range(position.indexes.len());
            // This index makes the core list a partition's current values before its changes.
            position.indexes[range].fill(CURSOR_UNLISTED);
        }
        let whole = whole_transactions.then(|| {
            let limits = AssemblyLimits::of(self.info().settings.core.memory_bytes_max);
            Box::new(Whole::new(Assembler::new(position.clone(), assembly, limits)))
        });
        let mut watcher = ChangeWatcher {
            api: self.clone(),
            scope,
            prefix: prefix.to_owned(),
            filter,
            watch,
            position,
            whole,
            unreachable: current.unreachable.len(),
            lag: Duration::ZERO,
            busy_pauses: 0,
            memory: self.account().grant(Class::Events),
            open: self.info.change_watches.open(scope),
        };
        let bytes = watcher.positions_bytes();
        self.account().with_room(|| watcher.memory.resize(bytes)).await?;
        Ok(watcher)
    }

    /// The prefixes of the names that the caller may follow now.
    fn followed_prefixes(&self, scope: Scope, prefix: &str) -> Result<Arc<[Key]>, ApiError> {
        match scope {
            Scope::Keys => self.watched_prefixes(prefix),
            Scope::Collections => {
                self.handle.caller().authorize(Permission::ReadCollections(prefix.as_bytes()))?;
                Ok(Arc::from([Key::new(prefix.as_bytes())]))
            }
        }
    }

    /// The error for a watch that cannot continue from its position. It counts as a lost watch in the
    /// statistics, unless no rule keeps the history of its prefix.
    fn watch_lost(&self, loss: PositionLoss, scope: Scope, prefix: &str, is_whole: bool) -> ApiError {
        if loss != PositionLoss::NoRule {
            self.info.change_watches.lost.fetch_add(1, Ordering::Relaxed);
        }
        watch_errors::lost(loss, scope, prefix, is_whole)
    }
}

impl ChangeWatcher {
    /// An estimate of the watcher's memory without a batch. It counts its position several times: its own
    /// copy, the core's while it waits, and the tokens. It adds the events that wait for their transactions.
    fn positions_bytes(&self) -> usize {
        let progress_bytes: usize =
            self.position.progress.values().map(|progress| progress.wire_bytes()).sum();
        3 * size_of_val(&self.position.indexes[..])
            + 8 * progress_bytes
            + self.whole.as_deref().map_or(0, Whole::memory_bytes)
    }

    /// The batch that tells a client that the watch has started.
    pub fn first(&self) -> ChangeBatch {
        self.batch(Vec::new())
    }

    /// The next batch. It takes a few seconds at most, and may have no events. Its memory is held until the
    /// next call.
    pub async fn next(&mut self) -> Result<ChangeBatch, ApiError> {
        self.open.end_wait();
        self.memory.force(self.positions_bytes());
        self.check_permissions()?;
        if self.unreachable * 2 > self.watch.share.range(self.position.indexes.len()).len() {
            // Most partitions are unreachable, as the last batch has told the client. This node is probably
            // cut off, and another would serve the client better.
            let waited = self.api.info().settings.core.operation_deadline;
            return Err(failure(&Failure::Unavailable { waited }, ""));
        }
        let events = match self.follow().await {
            Err(error) if is_busy(&error) && self.busy_pauses < BUSY_PAUSES_MAX => {
                self.busy_pauses += 1;
                sleep(BUSY_PAUSE).await;
                return Ok(self.batch(Vec::new()));
            }
            events => events?,
        };
        self.busy_pauses = 0;
        let gaps = events.iter().filter(|delivered| delivered.event.kind == EventKind::Gap).count();
        self.open.record(events.len(), gaps, self.lag);
        Ok(self.batch(events))
    }

    fn batch(&self, events: Vec<DeliveredEvent>) -> ChangeBatch {
        let (whole, prefixes) = (self.whole.as_deref(), &self.watch.prefixes);
        let position = match whole {
            Some(whole) => watch_token::encode_whole(&self.position, &whole.assembly, prefixes),
            None => watch_token::encode(&self.position, self.scope, prefixes, self.watch.share),
        };
        if let Some(whole) = whole {
            self.open.record_assembly(whole.assembly.is_consistent, whole.memory_bytes());
        }
        ChangeBatch {
            events,
            position,
            is_consistent: whole.map(|whole| whole.assembly.is_consistent),
            is_partial: whole.is_some_and(|whole| whole.is_partial),
            is_listing: self.position.is_listing(),
            unreachable: self.unreachable,
            lag: self.lag,
        }
    }

    fn check_permissions(&self) -> Result<(), ApiError> {
        if self.api.followed_prefixes(self.scope, &self.prefix)? != self.watch.prefixes {
            return Err(watch_errors::permissions_changed(self.scope, &self.prefix, self.whole.is_some()));
        }
        Ok(())
    }

    async fn follow(&mut self) -> Result<Vec<DeliveredEvent>, ApiError> {
        if self.whole.is_some() {
            return self.follow_whole().await;
        }
        let watch = KeyWatch { position: Some(self.position.clone()), ..self.watch.clone() };
        let KeyChanges { events, position, unreachable, lag, .. } = self.poll(watch).await?;
        self.reserve_for(&events).await?;
        let unmatched = self.find_unmatched(&events).await?;
        (self.position, self.unreachable, self.lag) = (position, unreachable.len(), lag);
        Ok(deliver(events, &unmatched))
    }

    async fn poll(&self, watch: KeyWatch) -> Result<KeyChanges, ApiError> {
        let polled = self.api.poll_watch(watch).await?;
        let changes = polled
            .map_err(|loss| self.api.watch_lost(loss, self.scope, &self.prefix, self.whole.is_some()))?;
        // The permissions may have changed while it waited.
        self.check_permissions()?;
        Ok(changes)
    }

    async fn reserve_for(&mut self, events: &[(PartitionId, WatchEvent)]) -> Result<(), ApiError> {
        let bytes = self.positions_bytes() + events_bytes(events);
        self.api.account().with_room(|| self.memory.resize(bytes)).await?;
        Ok(())
    }

    /// The numbers of the events whose values do not match the filter, in order.
    async fn find_unmatched(&self, events: &[(PartitionId, WatchEvent)]) -> Result<Vec<usize>, ApiError> {
        let mut unmatched = Vec::new();
        let Some(filter) = &self.filter else { return Ok(unmatched) };
        for (number, (_, event)) in events.iter().enumerate() {
            // An event without a value always passes. `item` is the key in a collection, and `name` otherwise
            // the plain key.
            if let Some(value) = &event.value
                && !filter
                    .matches(self.api.account(), event.item.as_ref().unwrap_or(&event.name), value)
                    .await?
            {
                unmatched.push(number);
            }
        }
        Ok(unmatched)
    }
}

fn events_bytes(events: &[(PartitionId, WatchEvent)]) -> usize {
    events.iter().map(|(_, event)| size_of::<DeliveredEvent>() + event.wire_bytes()).sum()
}

/// Removes the values of the `unmatched` events, or the events themselves if they belong to a listing.
fn deliver(events: Vec<(PartitionId, WatchEvent)>, unmatched: &[usize]) -> Vec<DeliveredEvent> {
    let mut delivered = Vec::with_capacity(events.len());
    for (number, (partition, mut event)) in events.into_iter().enumerate() {
        let is_unmatched = unmatched.binary_search(&number).is_ok();
        if is_unmatched && event.kind == EventKind::Listed {
            continue;
        } else if is_unmatched {
            (event.value, event.ttl_ms) = (None, None);
        }
        delivered.push(DeliveredEvent { partition, event, is_unmatched });
    }
    delivered
}
