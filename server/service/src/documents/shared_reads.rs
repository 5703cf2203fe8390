//! Lets the watchers that a change wakes together read its key once.
//!
//! Invariant: a watcher gets only a read that began after the change, and after the watcher's own last read had ended.

use parking_lot::Mutex;
use runtime::budget::Grant;
use std::collections::HashMap;
use std::sync::{Arc, Weak};
use store::{Key, Value};
use tokio::sync::OnceCell;
use tokio::time::Instant;

/// A changed key, with the index of the entry that changed it.
pub(super) type Change = (u64, Key);

/// The reads that some watcher of this node still holds.
#[derive(Debug, Default)]
pub(crate) struct SharedReads(Mutex<HashMap<Change, Weak<SharedRead>>>);

/// One read. The first watcher that awaits it runs it, and the next one if that fails.
#[derive(Debug)]
pub(super) struct SharedRead {
    all: Arc<SharedReads>,
    change: Change,
    created_at: Instant,
    /// The value and its version if the key exists, and their memory.
    pub(super) state: OnceCell<(Option<(Value, u64)>, Grant)>,
}

impl SharedReads {
    /// A read for this change that has not begun before `not_before`.
    pub(super) fn join(self: &Arc<SharedReads>, change: &Change, not_before: Instant) -> Arc<SharedRead> {
        let running = self.0.lock().get(change).and_then(Weak::upgrade);
        running.filter(|read| read.created_at > not_before).unwrap_or_else(|| {
            let (all, change, created_at) = (Arc::clone(self), change.clone(), Instant::now());
            let read = Arc::new(SharedRead { all, change, created_at, state: OnceCell::new() });
            self.0.lock().insert(read.change.clone(), Arc::downgrade(&read));
            read
        })
    }
}

impl Drop for SharedRead {
    fn drop(&mut self) {
        let mut all = self.all.0.lock();
        if all.get(&self.change).is_some_and(|read| read.strong_count() == 0) {
            all.remove(&self.change);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use core::time::Duration;

    #[tokio::test(start_paused = true)]
    async fn a_read_is_shared_only_if_it_is_newer_than_the_last_one_of_the_watcher() {
        let (all, change, earlier) = (Arc::<SharedReads>::default(), (7, Key::new(b"k")), Instant::now());
        tokio::time::advance(Duration::from_millis(1)).await;
        let first = all.join(&change, earlier);
        assert!(Arc::ptr_eq(&first, &all.join(&change, earlier)));
        assert!(!Arc::ptr_eq(&first, &all.join(&(8, Key::new(b"k")), earlier)));
        assert!(!Arc::ptr_eq(&first, &all.join(&change, Instant::now())));
        drop(first);
        assert!(all.0.lock().is_empty());
    }
}
