//! The large writes that this node has forwarded to a leader, and that may return in an `Accept`
//! (`proto::peer::echo`). Decoding that `Accept` then shares the write's values instead of copying them.
//!
//! Invariants:
//! 1. Each iteration of the event loop drops the writes whose operations have ended, so that no value
//!    outlives its place in the memory budget.

use messages::Message;
use parking_lot::Mutex;
use proto::peer::ForwardedWrite;
use std::sync::Arc;

/// The writes, at most one for each operation.
#[derive(Debug, Default)]
pub(crate) struct ForwardedWrites(Mutex<Vec<Arc<ForwardedWrite>>>);

impl ForwardedWrites {
    /// Records an outgoing message, if it is a large write.
    pub(super) fn record(&self, message: &Message) {
        let Some(write) = ForwardedWrite::of(message) else { return };
        let writes = &mut *self.0.lock();
        writes.retain(|earlier| earlier.operation != write.operation);
        writes.push(Arc::new(write));
    }

    pub(super) fn all(&self) -> Vec<Arc<ForwardedWrite>> {
        self.0.lock().clone()
    }

    /// Drops the writes whose operations have ended.
    #[inline]
    pub(crate) fn retain(&self, is_pending: impl Fn(u64) -> bool) {
        self.0.lock().retain(|write| is_pending(write.operation));
    }
}
