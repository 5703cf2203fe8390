//! Bounds the listings of plain keys that a node runs at once.
//!
//! Invariants:
//! 1. A stale listing never waits for a linearizable one, which holds its permit until its deadline if a quorum is missing.
//! 2. The wait for a permit is bounded, however many calls are queued.

use core::time::Duration;
use errors::{Diagnostic, duration_text};
use tokio::sync::{Semaphore, SemaphorePermit};

/// How many pages of each kind are assembled at once.
const LISTINGS_MAX: usize = 4;
/// How long a further one waits.
pub(super) const WAIT_MAX: Duration = Duration::from_secs(4);

#[derive(Debug)]
pub(crate) struct ListingPermits {
    linearizable: Semaphore,
    stale: Semaphore,
}

impl Default for ListingPermits {
    fn default() -> ListingPermits {
        ListingPermits { linearizable: Semaphore::new(LISTINGS_MAX), stale: Semaphore::new(LISTINGS_MAX) }
    }
}

impl ListingPermits {
    pub(super) async fn acquire(&self, is_stale: bool) -> Result<SemaphorePermit<'_>, Diagnostic> {
        let permits = if is_stale { &self.stale } else { &self.linearizable };
        tokio::time::timeout(WAIT_MAX, permits.acquire()).await.ok().and_then(Result::ok).ok_or_else(|| {
            Diagnostic::new(
                errors::NODE_BUSY,
                "the node is busy with other listings of plain keys",
                format!(
                    "it runs {LISTINGS_MAX} at a time, and this one has waited for {}",
                    duration_text(WAIT_MAX)
                ),
                "retry later, or at another node; keys that are listed often belong in a collection",
            )
        })
    }
}
