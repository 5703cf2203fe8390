//! A timer for an event loop, backed by tokio's.

use core::cell::RefCell;
use core::pin::Pin;
use core::task::{Context, Poll, Waker};
use core::time::Duration;
use std::io;
use tokio::time::{Sleep, sleep};

/// A timer that fires once each time that it is set.
#[derive(Debug)]
pub struct Alarm {
    timer: RefCell<Option<Pin<Box<Sleep>>>>,
    waker: RefCell<Waker>,
}

impl Alarm {
    /// An alarm that is not set.
    pub fn new() -> io::Result<Alarm> {
        Ok(Alarm { timer: RefCell::new(None), waker: RefCell::new(Waker::noop().clone()) })
    }

    /// Arms the alarm to fire after this delay, replacing the previous deadline.
    pub fn set(&self, after: Duration) -> io::Result<()> {
        let (mut timer, waker) = (Box::pin(sleep(after)), self.waker.borrow());
        // The task that has polled the alarm before must be woken by the new timer.
        if timer.as_mut().poll(&mut Context::from_waker(&waker)).is_ready() {
            waker.wake_by_ref();
        }
        self.timer.replace(Some(timer));
        Ok(())
    }

    /// Registers the task's waker, and returns whether the alarm has fired since the last call.
    pub fn poll_fired(&self, context: &mut Context<'_>) -> io::Result<bool> {
        self.waker.borrow_mut().clone_from(context.waker());
        Ok(self.timer.borrow_mut().take_if(|timer| timer.as_mut().poll(context) == Poll::Ready(())).is_some())
    }
}
