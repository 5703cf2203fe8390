//! Statistics of this node's *watches of every change*, for metrics and the dashboard. Such a watch reads a
//! rule's history (`documents::change_watch`), and sends its events in batches.

use core::sync::atomic::{AtomicU64, Ordering};
use core::time::Duration;
use parking_lot::Mutex;
use proto::v1::Watchers;
use std::collections::BTreeMap;
use std::sync::Arc;
use store::history::Scope;
use telemetry::metrics::Exposition;
use tokio::time::Instant;

/// A shorter wait for the client does not count, so that a consumer which keeps up has a lag of 0.
const COUNTED_WAIT_MIN: Duration = Duration::from_secs(1);

/// How far a watch is behind.
#[derive(Clone, Copy, Debug, Default)]
struct Lag {
    /// The lag that came with its last batch.
    of_last_batch: Duration,
    /// When that batch was made, while it has changes and the connection has no room for it.
    waiting_since: Option<Instant>,
}

impl Lag {
    fn current(self) -> Duration {
        let waited = self.waiting_since.map(|since| since.elapsed());
        self.of_last_batch + waited.filter(|waited| *waited >= COUNTED_WAIT_MIN).unwrap_or_default()
    }
}

/// The open watches of every change, and the totals of all.
#[derive(Debug, Default)]
pub struct ChangeWatchStats {
    /// What each open watch follows, and its lag.
    open: Mutex<BTreeMap<u64, (Scope, Lag)>>,
    /// For each open watch of whole transactions, whether its copy is consistent, and its memory.
    assemblies: Mutex<BTreeMap<u64, (bool, usize)>>,
    /// How many were ever opened, which is also the id of the next one.
    opened: AtomicU64,
    events: AtomicU64,
    /// The collections that were listed again, because their history lacked changes.
    gaps: AtomicU64,
    /// The watches that have ended because they had missed changes.
    pub(crate) lost: AtomicU64,
}

/// Counts as an open watch until it is dropped.
#[derive(Debug)]
pub(crate) struct OpenWatch {
    stats: Arc<ChangeWatchStats>,
    id: u64,
}

impl ChangeWatchStats {
    pub(crate) fn open(self: &Arc<Self>, scope: Scope) -> OpenWatch {
        let id = self.opened.fetch_add(1, Ordering::Relaxed);
        self.open.lock().insert(id, (scope, Lag::default()));
        OpenWatch { stats: Arc::clone(self), id }
    }

    fn count(&self, scope: Scope) -> u64 {
        ring::to_u64(self.open.lock().values().filter(|(followed, _)| *followed == scope).count())
    }

    fn highest_lag(&self) -> Duration {
        self.open.lock().values().map(|(_, lag)| lag.current()).max().unwrap_or_default()
    }

    pub(crate) fn report(&self) -> Watchers {
        Watchers {
            plain: self.count(Scope::Keys),
            collections: self.count(Scope::Collections),
            lag_milliseconds: u64::try_from(self.highest_lag().as_millis()).unwrap_or(u64::MAX),
            lost: self.lost.load(Ordering::Relaxed),
            gaps: self.gaps.load(Ordering::Relaxed),
        }
    }

    pub(crate) fn scrape(&self, page: &mut Exposition) {
        page.count("kvnode_watch_events_total", &[], self.events.load(Ordering::Relaxed));
        page.count("kvnode_watch_gaps_total", &[], self.gaps.load(Ordering::Relaxed));
        page.count("kvnode_watches_lost_total", &[], self.lost.load(Ordering::Relaxed));
        page.sample("kvnode_watch_lag_seconds", &[], self.highest_lag().as_secs_f64());
        let assemblies = self.assemblies.lock();
        let inconsistent = assemblies.values().filter(|(is_consistent, _)| !is_consistent).count();
        page.count("kvnode_watches_inconsistent", &[], ring::to_u64(inconsistent));
        let bytes = assemblies.values().map(|(_, bytes)| bytes).sum();
        page.count("kvnode_watch_buffer_bytes", &[], ring::to_u64(bytes));
    }
}

impl OpenWatch {
    /// Counts a batch. If it has events or a lag, the wait for the connection adds to the lag until
    /// `end_wait`.
    pub(crate) fn record(&self, events: usize, gaps: usize, lag: Duration) {
        self.stats.events.fetch_add(ring::to_u64(events), Ordering::Relaxed);
        self.stats.gaps.fetch_add(ring::to_u64(gaps), Ordering::Relaxed);
        if let Some((_, last)) = self.stats.open.lock().get_mut(&self.id) {
            let is_behind = events > 0 || !lag.is_zero();
            *last = Lag { of_last_batch: lag, waiting_since: is_behind.then(Instant::now) };
        }
    }

    /// Notes the state of a watch of whole transactions after a batch.
    pub(crate) fn record_assembly(&self, is_consistent: bool, bytes: usize) {
        self.stats.assemblies.lock().insert(self.id, (is_consistent, bytes));
    }

    /// Notes that the connection has taken the last batch.
    pub(crate) fn end_wait(&self) {
        if let Some((_, lag)) = self.stats.open.lock().get_mut(&self.id) {
            lag.waiting_since = None;
        }
    }
}

impl Drop for OpenWatch {
    fn drop(&mut self) {
        self.stats.open.lock().remove(&self.id);
        self.stats.assemblies.lock().remove(&self.id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_that_waits_for_its_client_adds_to_the_lag() {
        let (stats, lag) = (Arc::new(ChangeWatchStats::default()), Duration::from_secs(5));
        let watch = stats.open(Scope::Keys);
        watch.record(1, 0, lag);
        for (_, lag) in stats.open.lock().values_mut() {
            lag.waiting_since = lag.waiting_since.map(|since| since - COUNTED_WAIT_MIN);
        }
        assert!(stats.highest_lag() >= lag + COUNTED_WAIT_MIN);
        watch.end_wait();
        assert_eq!(stats.highest_lag(), lag);
    }
}
