//! Counts open watches.

use std::sync::Arc;

/// The number of watchers of some keys.
#[derive(Debug, Default)]
pub struct WatcherCount(Arc<()>);

/// Counts as one watcher until it is dropped.
#[derive(Debug)]
pub(crate) struct CountedWatcher {
    _reference: Arc<()>,
}

impl WatcherCount {
    pub(crate) fn add(&self) -> CountedWatcher {
        CountedWatcher { _reference: Arc::clone(&self.0) }
    }

    pub(crate) fn get(&self) -> u64 {
        ring::to_u64(Arc::strong_count(&self.0) - 1)
    }
}
