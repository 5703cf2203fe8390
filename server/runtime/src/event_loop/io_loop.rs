//! An IO thread's side of its link to the event loop: requests go there in batches, and replies return in
//! batches. An *iteration* of the thread runs its ready tasks, and ends by sending their requests as one
//! batch. *Admission control* (`admission`) limits those requests, and queues the connections that have to
//! wait.
//!
//! Invariants:
//! 1. The requests of a thread reach the core in the order in which they were submitted.
//! 2. The requests on their way to the core are bounded in count and in bytes. While the event loop is
//!    behind, the thread's iteration does not end, so admission control stops its connections from reading.
//! 3. While a thread is behind with its replies, the event loop starts none of its requests.
//! 4. A callback never leaves its thread.

use super::admission::{REQUESTS_PER_ITERATION_MAX, RequestAdmission};
use super::clock::{CachedClock, Clock};
use super::waiter::{CallbackId, DeadlineExpired, ReplyCallback, Submission, request_bytes};
use crate::in_transit::InTransit;
use crate::offload::conversion_bytes;
use core::cell::{Cell, RefCell};
use messages::Reply;
use rustc_hash::FxHashMap;
use std::sync::Arc;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, mpsc};

/// A request's weight is 1, plus 1 for each so many of its bytes. Admission control counts weights, which
/// limits a batch to about 4 MiB.
const WEIGHT_BYTES: usize = 8 << 10;
/// The weight of the requests that a thread has sent and the event loop has not started.
const IN_TRANSIT_MAX: usize = 2 * REQUESTS_PER_ITERATION_MAX;

/// The requests of one iteration of an IO thread.
pub(super) struct RequestBatch {
    pub(super) requests: Vec<(CallbackId, Submission)>,
    /// Dropped when the requests have started.
    pub(super) permit: OwnedSemaphorePermit,
}

/// The replies of one iteration of the event loop to one IO thread.
#[derive(Default)]
pub(super) struct ReplyBatch {
    replies: Vec<(CallbackId, Result<Reply, DeadlineExpired>)>,
    /// The bytes that the IO thread has to convert. They count towards its backlog until it has run the
    /// callbacks (invariant 3).
    bytes: usize,
}

/// The requests of the current IO thread.
pub(super) struct IoLoop {
    pub(super) clock: CachedClock,
    pub(super) admission: RefCell<RequestAdmission>,
    callbacks: RefCell<FxHashMap<CallbackId, ReplyCallback>>,
    /// The id of the next callback.
    callback_last: Cell<u64>,
    unsent: RefCell<Vec<(CallbackId, Submission)>>,
    unsent_weight: Cell<usize>,
    /// Notified when `unsent` gets its first request.
    has_unsent: Notify,
}

impl IoLoop {
    pub(super) fn new(clock: Clock) -> IoLoop {
        IoLoop {
            clock: CachedClock::new(clock),
            admission: RefCell::default(),
            callbacks: RefCell::default(),
            callback_last: Cell::new(0),
            unsent: RefCell::default(),
            unsent_weight: Cell::new(0),
            has_unsent: Notify::new(),
        }
    }

    pub(super) fn submit(&self, submission: Submission, callback: ReplyCallback) {
        let weight = 1 + request_bytes(&submission.request) / WEIGHT_BYTES;
        self.admission.borrow_mut().record_requests(submission.began, weight);
        if self.unsent_weight.replace(self.unsent_weight.get() + weight) == 0 {
            self.has_unsent.notify_one();
        }
        let id = CallbackId(self.callback_last.replace(self.callback_last.get() + 1));
        self.callbacks.borrow_mut().insert(id, callback);
        self.unsent.borrow_mut().push((id, submission));
    }

    /// Sends a batch whenever the runnable tasks have submitted their requests, until the event loop stops.
    pub(super) async fn send_requests(&self, batches: mpsc::UnboundedSender<RequestBatch>) {
        let in_transit = Arc::new(Semaphore::new(IN_TRANSIT_MAX));
        loop {
            if self.admission.borrow_mut().end_iteration() {
                // Admission control has woken queued connections. They submit first, and another iteration
                // must follow even if they submit nothing.
                tokio::task::yield_now().await;
            } else {
                self.has_unsent.notified().await;
            }
            // A batch that weighs more than all permits takes just all of them, or it would wait forever.
            let weight = u32::try_from(self.unsent_weight.take().min(IN_TRANSIT_MAX)).unwrap_or(u32::MAX);
            if weight == 0 {
                continue;
            }
            let requests = self.unsent.replace_with(|sent| Vec::with_capacity(sent.len()));
            let Ok(permit) = Arc::clone(&in_transit).acquire_many_owned(weight).await else { return };
            if batches.send(RequestBatch { requests, permit }).is_err() {
                return;
            }
        }
    }

    /// Runs the callbacks of the replies, until the event loop stops.
    pub(super) async fn deliver_replies(
        &self,
        mut batches: mpsc::UnboundedReceiver<ReplyBatch>,
        backlog: &InTransit,
    ) {
        while let Some(ReplyBatch { replies, bytes }) = batches.recv().await {
            for (id, reply) in replies {
                // A callback may submit a new request.
                let callback = self.callbacks.borrow_mut().remove(&id);
                callback.expect("each request completes once")(reply);
            }
            backlog.release(bytes);
        }
    }

    /// Drops the callbacks, because they may own a handle to this loop.
    pub(super) fn abandon_requests(&self) {
        self.callbacks.take();
    }
}

/// The event loop's end of the way back to one IO thread.
pub(super) struct ReplySender {
    unsent: ReplyBatch,
    /// The channel needs no bound, because it holds at most one reply for each call that the thread has open.
    batches: mpsc::UnboundedSender<ReplyBatch>,
    backlog: Arc<InTransit>,
}

impl ReplySender {
    pub(super) fn new(batches: mpsc::UnboundedSender<ReplyBatch>, backlog: Arc<InTransit>) -> ReplySender {
        ReplySender { unsent: ReplyBatch::default(), batches, backlog }
    }

    pub(super) fn push(&mut self, id: CallbackId, reply: Result<Reply, DeadlineExpired>) {
        self.unsent.bytes += reply.as_ref().map_or(0, conversion_bytes);
        self.unsent.replies.push((id, reply));
    }

    pub(super) fn flush(&mut self) {
        if !self.unsent.replies.is_empty() {
            self.backlog.add(self.unsent.bytes);
            let replies = Vec::with_capacity(self.unsent.replies.len().min(REQUESTS_PER_ITERATION_MAX));
            // This fails only while the node stops.
            let _ = self.batches.send(core::mem::replace(&mut self.unsent, ReplyBatch { replies, bytes: 0 }));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::{AdmissionTicket, CoreHandle};
    use super::*;
    use crate::task;
    use core::time::Duration;
    use messages::Request;
    use std::rc::Rc;
    use store::Key;
    use tokio::runtime::{Builder, LocalOptions};
    use tokio::time::sleep;

    /// Lets a client submit as fast as it is admitted, to an event loop that takes nothing for a while.
    /// Returns how many it submits.
    fn submitted_while_the_core_stalls(key_bytes: usize) -> usize {
        const TOTAL: u64 = 10_000;
        let runtime = Builder::new_current_thread()
            .enable_time()
            .start_paused(true)
            .build_local(LocalOptions::default());
        runtime.expect("a runtime").block_on(async {
            let (io_loop, (sender, mut batches)) =
                (Rc::new(IoLoop::new(Clock::start())), mpsc::unbounded_channel());
            let (core, sending) = (CoreHandle::batched(Rc::clone(&io_loop)), Rc::clone(&io_loop));
            task::spawn_local(async move { sending.send_requests(sender).await });
            task::spawn_local(async move {
                let (mut ticket, key) = (AdmissionTicket::default(), Key::new(&vec![b'k'; key_bytes]));
                for _ in 0..TOTAL {
                    core.wait_for_admission(&mut ticket).await;
                    core.submit(
                        &Default::default(),
                        Request::Get { key: key.clone() },
                        None,
                        None,
                        Box::new(drop),
                    );
                }
            });
            sleep(Duration::from_secs(1)).await;
            let submitted = io_loop.callbacks.borrow().len();
            let mut ids = Vec::new();
            while ids.last() != Some(&(TOTAL - 1)) {
                ids.extend(batches.recv().await.expect("a batch").requests.iter().map(|(id, _)| id.0));
            }
            assert!(ids.into_iter().eq(0..TOTAL), "all arrive, in order");
            submitted
        })
    }

    #[test]
    fn a_stalled_core_stops_admission_by_count_and_by_bytes() {
        assert!((IN_TRANSIT_MAX..=2 * IN_TRANSIT_MAX).contains(&submitted_while_the_core_stalls(16)));
        assert!(submitted_while_the_core_stalls(64 << 10) * (64 << 10) <= 16 << 20);
    }
}
