//! Connections on which nothing was said yet.
//!
//! They take no place of those who speak, but use those that are free: thousands connect at once when another node has gone.
//! The one that has been silent for longest goes when there are too many.

use core::cell::RefCell;
use std::collections::VecDeque;
use tokio::sync::oneshot;

/// Those that there are, the oldest first. Some may have spoken meanwhile.
#[derive(Debug)]
pub(super) struct Silent {
    all: RefCell<VecDeque<oneshot::Sender<()>>>,
    max: usize,
}

impl Silent {
    pub(super) fn new(max: usize) -> Silent {
        Silent { all: RefCell::default(), max }
    }

    /// Another one, while so many places are `free`. What it gets is ready when it has to go, and is dropped when it speaks.
    pub(super) fn enter(&self, free: usize) -> oneshot::Receiver<()> {
        let (all, max) = (&mut *self.all.borrow_mut(), self.max.saturating_add(free));
        if all.len() >= max {
            all.retain(|s| !s.is_closed());
        }
        if all.len() >= max {
            all.pop_front();
        }
        let (stays, goes) = oneshot::channel();
        all.push_back(stays);
        goes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_silent_one_goes_and_whoever_speaks_counts_no_more() {
        let silent = Silent::new(2);
        let (mut a, b, mut c) = (silent.enter(0), silent.enter(0), silent.enter(0));
        assert!(a.try_recv() == Err(oneshot::error::TryRecvError::Closed), "it has to go");
        drop(b);
        let _d = silent.enter(0);
        assert!(c.try_recv() == Err(oneshot::error::TryRecvError::Empty), "it may stay");
        let _e = silent.enter(1);
        assert!(c.try_recv() == Err(oneshot::error::TryRecvError::Empty), "a free place is used");
    }
}
