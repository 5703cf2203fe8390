//! Bounds the bytes that one thread has passed to another, and that the other has not handled yet.

use core::sync::atomic::{AtomicUsize, Ordering};
use tokio::sync::Notify;

/// The receiving thread counts as behind while it has more than this to handle.
const BYTES_MAX: usize = 1 << 20;

/// The bytes in one channel. A sender first adds its bytes and then waits, so each sender may exceed the
/// bound by one message or batch.
#[derive(Debug, Default)]
pub(crate) struct InTransit {
    bytes: AtomicUsize,
    has_room: Notify,
}

impl InTransit {
    pub(crate) fn add(&self, bytes: usize) {
        self.bytes.fetch_add(bytes, Ordering::SeqCst);
    }

    pub(crate) fn release(&self, bytes: usize) {
        let before = self.bytes.fetch_sub(bytes, Ordering::SeqCst);
        if before > BYTES_MAX && before - bytes <= BYTES_MAX {
            self.has_room.notify_waiters();
        }
    }

    /// Waits while the receiver is behind. All senders then continue, so that none starves another.
    #[inline]
    pub(crate) async fn wait_for_room(&self) {
        let has_room = self.has_room.notified();
        if self.bytes.load(Ordering::SeqCst) > BYTES_MAX {
            has_room.await;
        }
    }
}
