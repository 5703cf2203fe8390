//! Bounds the memory used by large peer frames, and counts it against the node's memory budget.

use crate::memory_budget::{ConnectionQuota, MemoryBudget, Reservation};
use core::time::Duration;
use std::sync::Arc;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::timeout;

/// The bytes that one semaphore permit stands for.
const PERMIT_BYTES: usize = 64 << 10;

/// The memory budget for large frames in one direction.
#[derive(Debug)]
pub(super) struct FrameBudget {
    free: Semaphore,
    all: u32,
    quota: ConnectionQuota,
}

/// The memory held by one large frame, released on drop.
#[derive(Debug)]
pub(super) struct FramePermit<'a> {
    _permits: Option<SemaphorePermit<'a>>,
    _reservation: Reservation,
}

impl FrameBudget {
    pub(super) fn new(bytes_max: usize, budget: &Arc<MemoryBudget>) -> FrameBudget {
        let all = u32::try_from(bytes_max / PERMIT_BYTES).unwrap_or(u32::MAX).max(1);
        let free = Semaphore::new(usize::try_from(all).unwrap_or(1).min(Semaphore::MAX_PERMITS));
        FrameBudget { free, all, quota: ConnectionQuota::new(budget) }
    }

    /// Waits until `bytes` fit. A frame larger than the whole budget waits until it is the only one.
    pub(super) async fn acquire(&self, bytes: usize) -> FramePermit<'_> {
        let permits = u32::try_from(bytes / PERMIT_BYTES).unwrap_or(u32::MAX).clamp(1, self.all);
        let permits = self.free.acquire_many(permits).await.expect("the semaphore is never closed");
        FramePermit { _permits: Some(permits), _reservation: self.charge(bytes) }
    }

    /// Like `acquire`, but exceeds the budget after `wait`. The caller must hold one frame at a time.
    pub(super) async fn acquire_within(&self, bytes: usize, wait: Duration) -> FramePermit<'_> {
        let permit = timeout(wait, self.acquire(bytes)).await;
        permit.unwrap_or_else(|_| FramePermit { _permits: None, _reservation: self.charge(bytes) })
    }

    /// Counts bytes against the node's memory, without waiting.
    pub(super) fn charge(&self, bytes: usize) -> Reservation {
        self.quota.force_reserve(bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn large_frames_wait_for_memory_and_an_oversized_one_runs_alone() {
        let budget = Arc::new(MemoryBudget::default());
        let frames = FrameBudget::new(10 << 20, &budget);
        let wait = Duration::from_secs(1);
        let (a, b) = (frames.acquire(4 << 20).await, frames.acquire(4 << 20).await);
        assert!(timeout(wait, frames.acquire(4 << 20)).await.is_err());
        assert_eq!(budget.held(), 8 << 20);
        drop(a);
        assert!(timeout(wait, frames.acquire(99 << 20)).await.is_err());
        drop(b);
        let _alone = timeout(wait, frames.acquire(99 << 20)).await.expect("nothing else is there");
        assert_eq!(budget.held(), 99 << 20);
    }

    #[tokio::test]
    async fn a_frame_that_is_stuck_delays_other_links_only_briefly() {
        let memory = Arc::<MemoryBudget>::default();
        let budget = FrameBudget::new(1 << 20, &memory);
        let _stuck = budget.acquire(1 << 20).await;
        let other =
            timeout(Duration::from_secs(30), budget.acquire_within(1 << 20, Duration::from_millis(1))).await;
        assert!(other.is_ok() && memory.held() >= 2 << 20);
    }
}
