//! Bounds the memory used by large peer frames, and counts it against the node's memory budget.

use crate::budget::{Account, Budget, Class, Grant};
use crate::task;
use core::time::Duration;
use std::sync::Arc;
use tokio::sync::{Semaphore, oneshot};
use tokio::time::timeout;

/// The bytes that one semaphore permit stands for.
const PERMIT_BYTES: usize = 64 << 10;
/// The longest that one frame keeps others waiting. A frame that takes longer, as on a slow link, gives up
/// its permits, but still counts towards the node's memory.
const HOLD_MAX: Duration = Duration::from_millis(400);

/// The memory budget for large frames in one direction.
#[derive(Debug)]
pub(super) struct FrameBudget {
    free: Arc<Semaphore>,
    /// The number of permits, including those in use.
    all: u32,
    pub(super) account: Account,
}

/// The memory held by one large frame, released on drop.
#[derive(Debug)]
pub(super) struct FramePermit {
    /// Dropping it tells the task that holds the permits to release them. `None` for a frame without permits.
    _held: Option<oneshot::Sender<()>>,
    _grant: Grant,
}

impl FrameBudget {
    pub(super) fn new(bytes_max: usize, budget: &Arc<Budget>) -> FrameBudget {
        let all = u32::try_from(bytes_max / PERMIT_BYTES).unwrap_or(u32::MAX).max(1);
        let free = Semaphore::new(usize::try_from(all).unwrap_or(1).min(Semaphore::MAX_PERMITS));
        FrameBudget { free: Arc::new(free), all, account: Account::of_node(budget) }
    }

    /// Waits until `bytes` fit. A frame larger than the whole budget waits until it is the only one.
    pub(super) async fn acquire(&self, bytes: usize) -> FramePermit {
        let permits = u32::try_from(bytes / PERMIT_BYTES).unwrap_or(u32::MAX).clamp(1, self.all);
        let permits =
            Arc::clone(&self.free).acquire_many_owned(permits).await.expect("the semaphore is never closed");
        let (held, released) = oneshot::channel();
        task::spawn(async move {
            let _ = timeout(HOLD_MAX, released).await;
            drop(permits);
        });
        FramePermit { _held: Some(held), _grant: self.charge(bytes) }
    }

    /// Takes memory whether it fits or not. The caller must hold only a few frames at a time.
    pub(super) fn exceed(&self, bytes: usize) -> FramePermit {
        FramePermit { _held: None, _grant: self.charge(bytes) }
    }

    /// Counts bytes against the node's memory, without waiting.
    pub(super) fn charge(&self, bytes: usize) -> Grant {
        self.account.force(Class::Peers, bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn large_frames_wait_for_memory_and_an_oversized_one_runs_alone() {
        let budget = Arc::new(Budget::default());
        let frames = FrameBudget::new(10 << 20, &budget);
        let wait = HOLD_MAX / 4;
        let (a, b) = (frames.acquire(4 << 20).await, frames.acquire(4 << 20).await);
        assert!(timeout(wait, frames.acquire(4 << 20)).await.is_err());
        assert_eq!(budget.held(), 8 << 20);
        drop(a);
        assert!(timeout(wait, frames.acquire(99 << 20)).await.is_err());
        drop(b);
        let _alone = timeout(wait, frames.acquire(99 << 20)).await.expect("nothing else is there");
        assert_eq!(budget.held(), 99 << 20);
    }

    #[tokio::test(start_paused = true)]
    async fn a_frame_that_is_stuck_delays_other_links_only_briefly() {
        let memory = Arc::<Budget>::default();
        let budget = FrameBudget::new(1 << 20, &memory);
        let _stuck = budget.acquire(1 << 20).await;
        let other = timeout(2 * HOLD_MAX, budget.acquire(1 << 20)).await;
        assert!(other.is_ok() && memory.held() >= 2 << 20);
    }
}
