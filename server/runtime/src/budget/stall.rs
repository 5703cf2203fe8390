//! Decides when a watch whose client does not read has to end, so that its events stop holding memory.
//!
//! Invariants:
//! 1. A watch ends only while memory is scarce, so a consumer of a node with room may pause for any time.
//! 2. A watch whose client still reads ends only for a request that nothing else could make room for.

use super::Budget;
use core::pin::Pin;
use core::sync::atomic::Ordering;
use core::task::{Context, Poll, ready};
use core::time::Duration;
use tokio::time::{Instant, Sleep, sleep};

/// A watch is stalled if its client has taken nothing for this long.
pub(super) const STALL_TIME: Duration = Duration::from_secs(1);
const CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// Memory is scarce when watches hold this fraction of what data leaves. That is before a new watch would have to wait.
const WATCHES_DIVISOR: usize = 4;

/// The time during which a client takes nothing of what a watch sends.
#[derive(Debug)]
pub struct Stall {
    began: Instant,
    check: Pin<Box<Sleep>>,
}

impl Stall {
    /// A stall that begins now.
    pub fn begin() -> Stall {
        Stall { began: Instant::now(), check: Box::pin(sleep(CHECK_INTERVAL)) }
    }

    /// Ready when the watch has to end. `is_alone` says that no other kind of call would end with it.
    pub fn poll_end(&mut self, budget: &Budget, is_alone: bool, context: &mut Context<'_>) -> Poll<()> {
        loop {
            ready!(self.check.as_mut().poll(context));
            let is_scarce = budget.watch_bytes.load(Ordering::Relaxed) > budget.capacity() / WATCHES_DIVISOR;
            let shortage = budget.shortage.lock();
            if self.began.elapsed() >= STALL_TIME && (is_scarce || shortage.ends_stalled_watches())
                || is_alone && shortage.ends_slow_watches()
            {
                tracing::debug!("ended a watch whose client does not read, because memory is short");
                return Poll::Ready(());
            }
            self.check.as_mut().reset(Instant::now() + CHECK_INTERVAL);
        }
    }
}
