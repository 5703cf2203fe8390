//! Decides when a watch whose client does not read has to end, so that its events stop holding memory.
//!
//! Invariants:
//! 1. A watch ends only while memory is scarce, so a consumer of a node with room may pause for any time.
//! 2. A watch whose client still reads ends only for a request that nothing else could make room for.
//! 3. The time for which the node neglects a connection does not count against its client.

use super::{Account, Budget, Connection};
use core::pin::Pin;
use core::sync::atomic::Ordering;
use core::task::{Context, Poll, ready};
use core::time::Duration;
use tokio::time::{Instant, Sleep, sleep};

/// A watch is stalled if its client has taken nothing for this long.
pub(super) const STALL_TIME: Duration = Duration::from_secs(1);
const CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// Memory is scarce when watches hold this fraction of what data leaves. That is before a new watch would
/// have to wait.
const WATCHES_DIVISOR: usize = 4;

/// The time during which a client takes nothing of what a watch sends. It adds up the intervals of the checks
/// that were made, so it passes more slowly on a busy node (invariant 3).
#[derive(Debug)]
pub struct Stall {
    idle_for: Duration,
    check: Pin<Box<Sleep>>,
    /// How often the task of the stream's connection had run at the last check.
    turns: Option<usize>,
}

impl Stall {
    /// A stall that begins now.
    pub fn begin() -> Stall {
        Stall { idle_for: Duration::ZERO, check: Box::pin(sleep(CHECK_INTERVAL)), turns: None }
    }

    /// Ready when a connection whose socket is full has to end.
    pub fn poll_socket(&mut self, connection: &Connection, context: &mut Context<'_>) -> Poll<()> {
        loop {
            ready!(self.poll_check(context));
            let is_alone = connection.open_watches() >= connection.open_calls();
            if self.count_check(connection.budget(), is_alone) {
                return Poll::Ready(());
            }
        }
    }

    /// Ready when a stream that can send nothing has to end.
    pub fn poll_stream(&mut self, watch: &Account, context: &mut Context<'_>) -> Poll<()> {
        loop {
            ready!(self.poll_check(context));
            // Until its connection has had a turn, the stream may be waiting for this node and not for the
            // client.
            let turns = watch.ask_for_turn();
            if self.turns.replace(turns).is_some_and(|before| before != turns)
                && self.count_check(watch.budget(), true)
            {
                return Poll::Ready(());
            }
        }
    }

    fn poll_check(&mut self, context: &mut Context<'_>) -> Poll<()> {
        ready!(self.check.as_mut().poll(context));
        self.check.as_mut().reset(Instant::now() + CHECK_INTERVAL);
        Poll::Ready(())
    }

    /// Counts one check, and returns whether the watch has to end. A stalled watch ends if watches hold too
    /// much memory, or a request that waits for memory has asked for that (`shortage`). One that is merely
    /// slow ends only if such a request has asked for that too, and `is_alone`: no other kind of call would
    /// end with it.
    fn count_check(&mut self, budget: &Budget, is_alone: bool) -> bool {
        self.idle_for += CHECK_INTERVAL;
        let is_scarce = budget.watch_bytes.load(Ordering::Relaxed) > budget.capacity() / WATCHES_DIVISOR;
        let shortage = budget.shortage.lock();
        let ends = self.idle_for >= STALL_TIME && (is_scarce || shortage.ends_stalled_watches())
            || is_alone && shortage.ends_slow_watches();
        if ends {
            tracing::debug!("ended a watch whose client does not read, because memory is short");
        }
        ends
    }
}
