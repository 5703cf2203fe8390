//! A timer for an event loop, backed by a timerfd.
//!
//! A tokio timer wakes an idle thread up to five times per deadline: at the level boundaries of its timer
//! wheel, and whenever it is reset. A kernel timer wakes it once.

use core::task::{Context, Poll};
use core::time::Duration;
use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create, timerfd_settime,
};
use std::io;
use std::os::fd::OwnedFd;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

/// A timer that fires once each time that it is set.
#[derive(Debug)]
pub struct Alarm(AsyncFd<OwnedFd>);

impl Alarm {
    /// An alarm that is not set.
    pub fn new() -> io::Result<Alarm> {
        let flags = TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC;
        let timer = timerfd_create(TimerfdClockId::Monotonic, flags)?;
        #[expect(
            deprecated,
            reason = "unsound only for types that close a descriptor they lent out; OwnedFd does not"
        )]
        let timer = AsyncFd::with_interest(timer, Interest::READABLE)?;
        Ok(Alarm(timer))
    }

    /// Arms the alarm to fire after this delay, replacing the previous deadline.
    pub fn set(&self, after: Duration) -> io::Result<()> {
        // Zero would disarm the timer.
        let after = after.max(Duration::from_nanos(1));
        let it_value = Timespec {
            tv_sec: i64::try_from(after.as_secs()).unwrap_or(i64::MAX),
            tv_nsec: after.subsec_nanos().into(),
        };
        let it_interval = Timespec { tv_sec: 0, tv_nsec: 0 };
        timerfd_settime(self.0.get_ref(), TimerfdTimerFlags::empty(), &Itimerspec { it_interval, it_value })?;
        Ok(())
    }

    /// Registers the task's waker, and returns whether the alarm has fired since the last call.
    pub fn poll_fired(&self, context: &mut Context<'_>) -> io::Result<bool> {
        let mut has_fired = false;
        while let Poll::Ready(ready) = self.0.poll_read_ready(context) {
            ready?.clear_ready();
            has_fired = true;
        }
        Ok(has_fired)
    }
}
