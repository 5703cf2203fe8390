//! What the watches of every change at this node have done, for metrics and the dashboard.

use core::sync::atomic::{AtomicU64, Ordering};
use core::time::Duration;
use parking_lot::Mutex;
use proto::v1::Watchers;
use std::collections::BTreeMap;
use std::sync::Arc;
use store::history::Scope;
use telemetry::metrics::Exposition;

/// The open watches of every change, and the totals of all.
#[derive(Debug, Default)]
pub struct ChangeWatchStats {
    /// What each open watch follows, and its last lag.
    open: Mutex<BTreeMap<u64, (Scope, Duration)>>,
    opened: AtomicU64,
    events: AtomicU64,
    gaps: AtomicU64,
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
        self.open.lock().insert(id, (scope, Duration::ZERO));
        OpenWatch { stats: Arc::clone(self), id }
    }

    fn count(&self, scope: Scope) -> u64 {
        ring::to_u64(self.open.lock().values().filter(|(followed, _)| *followed == scope).count())
    }

    fn highest_lag(&self) -> Duration {
        self.open.lock().values().map(|(_, lag)| *lag).max().unwrap_or_default()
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
    }
}

impl OpenWatch {
    pub(crate) fn record(&self, events: usize, gaps: usize, lag: Duration) {
        self.stats.events.fetch_add(ring::to_u64(events), Ordering::Relaxed);
        self.stats.gaps.fetch_add(ring::to_u64(gaps), Ordering::Relaxed);
        if let Some((_, last)) = self.stats.open.lock().get_mut(&self.id) {
            *last = lag;
        }
    }
}

impl Drop for OpenWatch {
    fn drop(&mut self) {
        self.stats.open.lock().remove(&self.id);
    }
}
