//! Bounds the memory used by large peer frames, and counts it against the node's memory budget.

use crate::memory_budget::{Lease, Room, Share};
use std::sync::Arc;
use tokio::sync::{Semaphore, SemaphorePermit};

/// The bytes that one semaphore permit stands for.
const PIECE_BYTES: usize = 64 << 10;

/// The memory budget for large frames in one direction.
#[derive(Debug)]
pub(super) struct Turns {
    free: Semaphore,
    all: u32,
    share: Share,
}

/// The memory held by one large frame, released on drop.
#[derive(Debug)]
pub(super) struct Turn<'a> {
    _pieces: SemaphorePermit<'a>,
    _lease: Lease,
}

impl Turns {
    pub(super) fn new(bytes_max: usize, room: &Arc<Room>) -> Turns {
        let all = u32::try_from(bytes_max / PIECE_BYTES).unwrap_or(u32::MAX).max(1);
        let free = Semaphore::new(usize::try_from(all).unwrap_or(1).min(Semaphore::MAX_PERMITS));
        Turns { free, all, share: Share::new(room) }
    }

    /// Waits until `bytes` fit. A frame larger than the whole budget waits until it is the only one.
    pub(super) async fn take(&self, bytes: usize) -> Turn<'_> {
        let pieces = u32::try_from(bytes / PIECE_BYTES).unwrap_or(u32::MAX).clamp(1, self.all);
        let pieces = self.free.acquire_many(pieces).await.expect("the semaphore is never closed");
        Turn { _pieces: pieces, _lease: self.share.hold(bytes) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use core::time::Duration;
    use tokio::time::timeout;

    #[tokio::test(start_paused = true)]
    async fn long_frames_wait_for_memory_and_one_that_is_too_long_goes_alone() {
        let room = Arc::new(Room::default());
        let turns = Turns::new(10 << 20, &room);
        let wait = Duration::from_secs(1);
        let (a, b) = (turns.take(4 << 20).await, turns.take(4 << 20).await);
        assert!(timeout(wait, turns.take(4 << 20)).await.is_err());
        assert_eq!(room.held(), 8 << 20);
        drop(a);
        assert!(timeout(wait, turns.take(99 << 20)).await.is_err());
        drop(b);
        let _alone = timeout(wait, turns.take(99 << 20)).await.expect("nothing else is there");
        assert_eq!(room.held(), 99 << 20);
    }
}
