//! Avoids needless polls of futures that a busy task awaits on the side, such as a shutdown signal.

use core::future::poll_fn;
use core::sync::atomic::{AtomicBool, Ordering};
use core::task::{Context, Poll, Waker};
use std::sync::Arc;
use std::task::Wake;

/// A waker that records that it was woken.
struct WakeFlag {
    was_woken: AtomicBool,
    task: Waker,
}

impl Wake for WakeFlag {
    fn wake(self: Arc<Self>) {
        self.was_woken.store(true, Ordering::Release);
        self.task.wake_by_ref();
    }
}

/// Wraps `future` so that it is polled only after it has woken its task. That saves the lock which
/// cancellation tokens and timers take on every poll.
pub fn poll_when_woken<F: Future>(future: F) -> impl Future<Output = F::Output> + Unpin {
    let mut future = Box::pin(future);
    let mut flag: Option<Arc<WakeFlag>> = None;
    poll_fn(move |context| {
        let task = context.waker();
        // The future has not woken since its last poll, and the waker that it holds still leads to this task.
        // So it is still pending, and will wake the task when that changes.
        if flag.as_ref().is_some_and(|b| !b.was_woken.load(Ordering::Acquire) && b.task.will_wake(task)) {
            return Poll::Pending;
        }
        let flag = flag.insert(Arc::new(WakeFlag { was_woken: AtomicBool::new(false), task: task.clone() }));
        future.as_mut().poll(&mut Context::from_waker(&Waker::from(Arc::clone(flag))))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use core::cell::RefCell;
    use futures_util::FutureExt;

    #[test]
    fn polls_only_initially_after_a_wake_or_in_another_task() {
        let wakers = RefCell::new(Vec::new());
        let mut future = poll_when_woken(poll_fn(|context| {
            wakers.borrow_mut().push(context.waker().clone());
            Poll::<()>::Pending
        }));
        let mut polls = |task: &Waker| {
            assert!(future.poll_unpin(&mut Context::from_waker(task)).is_pending());
            wakers.borrow().len()
        };
        let flag = Arc::new(WakeFlag { was_woken: AtomicBool::new(false), task: Waker::noop().clone() });
        let task = Waker::from(Arc::clone(&flag));
        assert_eq!([polls(&task), polls(&task)], [1, 1]);
        wakers.borrow()[0].wake_by_ref();
        assert!(flag.was_woken.load(Ordering::Acquire));
        assert_eq!([polls(&task), polls(&task), polls(Waker::noop())], [2, 2, 3]);
    }
}
