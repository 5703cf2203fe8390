//! Connections that have not sent their first bytes yet.
//!
//! They have a limit of their own, which rises by the number of unused slots for served connections, because
//! thousands of clients connect at once when another node fails. If there are too many, the oldest is closed.

use parking_lot::Mutex;
use std::collections::VecDeque;
use tokio::sync::oneshot;

/// Idle connections, oldest first. Some may have become active since.
#[derive(Debug)]
pub(super) struct IdleConnections {
    all: Mutex<VecDeque<oneshot::Sender<()>>>,
    max: usize,
}

impl IdleConnections {
    pub(super) fn new(max: usize) -> IdleConnections {
        IdleConnections { all: Mutex::default(), max }
    }

    /// Registers a connection while `free` slots are unused. The receiver completes when the connection must
    /// close; drop it when the connection becomes active.
    pub(super) fn enter(&self, free: usize) -> oneshot::Receiver<()> {
        let (all, max) = (&mut *self.all.lock(), self.max.saturating_add(free));
        if all.len() >= max {
            all.retain(|s| !s.is_closed());
        }
        if all.len() >= max {
            all.pop_front();
        }
        let (keep_open, evicted_signal) = oneshot::channel();
        all.push_back(keep_open);
        evicted_signal
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_idle_connection_is_evicted_and_active_ones_do_not_count() {
        let silent = IdleConnections::new(2);
        let (mut a, b, mut c) = (silent.enter(0), silent.enter(0), silent.enter(0));
        assert!(a.try_recv() == Err(oneshot::error::TryRecvError::Closed), "it is evicted");
        drop(b);
        let _d = silent.enter(0);
        assert!(c.try_recv() == Err(oneshot::error::TryRecvError::Empty), "it is not evicted");
        let _e = silent.enter(1);
        assert!(c.try_recv() == Err(oneshot::error::TryRecvError::Empty), "a free slot is used");
    }
}
