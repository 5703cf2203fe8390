//! The send queue of one watch stream. The stream's task and the watch hub fill it, and the response body
//! drains it.
//!
//! Invariants:
//! 1. Messages are sent in FIFO order, and the final status after all of them.
//! 2. Queued bytes are bounded. Events arrive with a grant for their memory, and the queue holds a grant for
//!    the messages around them.
//! 3. Large events are shared, not copied, however many clients receive them.

use bytes::{BufMut, Bytes, BytesMut};
use core::pin::Pin;
use core::task::{Context, Poll, Waker, ready};
use http::HeaderMap;
use hyper::body::{Body, Frame};
use parking_lot::Mutex;
use prost::Message as _;
use proto::etcd::etcdserverpb::WatchResponse;
use proto::framing::put_prefix;
use runtime::budget::{Account, Class, Grant};
use std::collections::VecDeque;
use std::sync::Arc;
use tokio::sync::Notify;
use tokio::task::coop::poll_proceed;
use tonic::Status;

/// A stream with this much queued accepts no further revision.
const STREAM_BYTES_MAX: usize = 1 << 20;
/// The memory that every stream holds anyway covers this many messages, and a frame of up to
/// [`COPIED_BYTES_MAX`].
const PREPAID_MESSAGES: usize = 8;
/// Encoded events above this size are shared instead of copied.
const COPIED_BYTES_MAX: usize = 4 << 10;
/// The approximate size of one body frame.
const FRAME_BYTES: usize = 32 << 10;

/// A response in two parts, so that its encoded events can be shared with other streams.
#[derive(Debug)]
struct QueuedResponse {
    head: WatchResponse,
    events: Bytes,
}

impl QueuedResponse {
    fn memory_bytes(&self) -> usize {
        size_of::<QueuedResponse>() + self.head.cancel_reason.len() + self.events.len()
    }
}

#[derive(Debug, Default)]
struct OutboxState {
    messages: VecDeque<QueuedResponse>,
    bytes: usize,
    /// The memory of `messages`, from when they exceed `PREPAID_MESSAGES` until the queue is empty.
    grant: Option<Grant>,
    /// The node's budget had no room for the grant, so the queue counts as full.
    is_over_budget: bool,
    /// The events of a message whose head has already been sent.
    pending_events: Bytes,
    /// The revision being offered, and whether there was space for it. All watchers of the stream get the
    /// same answer for one revision.
    revision: (u64, bool),
    /// The final status, until it is sent.
    end: Option<Status>,
    /// The stream has ended, or the client has disconnected.
    is_closed: bool,
    body_waker: Option<Waker>,
    /// The stream's task is waiting for space.
    wants_space: bool,
}

impl OutboxState {
    fn is_full(&self) -> bool {
        self.bytes >= STREAM_BYTES_MAX || self.is_over_budget
    }

    /// The next bytes to send: many small messages, or a large one.
    fn next_frame(&mut self, account: &Account) -> Option<Bytes> {
        if !self.pending_events.is_empty() {
            return Some(core::mem::take(&mut self.pending_events));
        }
        let mut frame = BytesMut::with_capacity(self.bytes.min(COPIED_BYTES_MAX));
        while frame.len() < FRAME_BYTES
            && let Some(message) = self.messages.pop_front()
        {
            self.bytes -= message.memory_bytes();
            let QueuedResponse { head, events } = message;
            put_prefix(&mut frame, head.encoded_len() + events.len());
            // `BytesMut` grows as needed.
            let _ = head.encode(&mut frame);
            if events.len() > COPIED_BYTES_MAX {
                self.pending_events = events;
                break;
            }
            frame.put(events);
        }
        // The grant has paid for the queue's capacity, so both are given up together.
        if self.messages.is_empty() && self.grant.take().is_some() {
            (self.messages, self.is_over_budget) = (VecDeque::new(), false);
        }
        if frame.len() > COPIED_BYTES_MAX {
            return Some(account.force(Class::Events, frame.capacity()).attach_to(frame.freeze()));
        }
        (!frame.is_empty()).then(|| frame.freeze())
    }
}

/// The send queue of one stream.
#[derive(Debug)]
pub(super) struct Outbox {
    state: Mutex<OutboxState>,
    account: Account,
    changed: Notify,
}

impl Outbox {
    pub(super) fn new(account: Account) -> Outbox {
        Outbox { state: Mutex::default(), account, changed: Notify::new() }
    }

    fn add(&self, state: &mut OutboxState, message: QueuedResponse) {
        if state.is_closed {
            return;
        }
        state.bytes += message.memory_bytes();
        state.messages.push_back(message);
        if state.messages.len() > PREPAID_MESSAGES {
            let bytes = state.messages.capacity() * size_of::<QueuedResponse>();
            let grant = state.grant.get_or_insert_with(|| self.account.grant(Class::Events));
            // The message is queued already, so its memory is counted even if the budget refuses it.
            state.is_over_budget |= grant.resize(bytes).is_err();
            grant.force(bytes);
        }
    }

    /// Queues a message regardless of the limits. `events` is its already encoded `events` field.
    pub(super) fn push(&self, head: WatchResponse, events: Bytes) {
        self.add(&mut self.state.lock(), QueuedResponse { head, events });
        self.wake();
    }

    /// Queues a revision's events if there was space when that revision was first offered. The caller must
    /// call [`Outbox::wake`] afterwards.
    pub(super) fn offer(&self, revision: u64, head: WatchResponse, events: Bytes) -> bool {
        let state = &mut *self.state.lock();
        if state.revision.0 != revision {
            state.revision = (revision, !state.is_full());
        }
        let fits = state.revision.1;
        if fits {
            self.add(state, QueuedResponse { head, events });
        }
        fits
    }

    /// Wakes the response body, so that it sends what is queued.
    pub(super) fn wake(&self) {
        if let Some(body_task) = self.state.lock().body_waker.take() {
            body_task.wake();
        }
    }

    /// Ends the stream with `status` after everything that is queued.
    pub(super) fn end(&self, status: Status) {
        self.state.lock().end = Some(status);
        self.wake();
    }

    /// Whether there is space. If there is none, [`Outbox::changed`] completes once the queue has drained.
    pub(super) fn has_space(&self) -> bool {
        let state = &mut *self.state.lock();
        state.wants_space = state.is_full();
        !state.wants_space
    }

    pub(super) fn is_empty(&self) -> bool {
        self.state.lock().messages.is_empty()
    }

    /// Whether the stream has ended or the client has disconnected.
    pub(super) fn is_closed(&self) -> bool {
        self.state.lock().is_closed
    }

    /// Completes the current or next call of [`Outbox::changed`].
    pub(super) fn notify_changed(&self) {
        self.changed.notify_one();
    }

    /// Waits for space, for a disconnect, or for an explicit notification.
    pub(super) async fn changed(&self) {
        self.changed.notified().await;
    }
}

/// The response body that drains an outbox. Dropping it ends the stream's task.
#[derive(Debug)]
pub(super) struct OutboxBody(pub(super) Arc<Outbox>);

impl Body for OutboxBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        // Yield cooperatively, so that many streams on one connection do not starve the thread's other tasks.
        let coop = ready!(poll_proceed(context));
        let outbox = &*self.0;
        let state = &mut *outbox.state.lock();
        if let Some(bytes) = state.next_frame(&outbox.account) {
            if state.messages.is_empty() && core::mem::take(&mut state.wants_space) {
                outbox.changed.notify_one();
            }
            coop.made_progress();
            return Poll::Ready(Some(Ok(Frame::data(bytes))));
        }
        if state.is_closed {
            return Poll::Ready(None);
        }
        let Some(status) = state.end.take() else {
            state.body_waker = Some(context.waker().clone());
            return Poll::Pending;
        };
        state.is_closed = true;
        let mut trailers = HeaderMap::new();
        Poll::Ready(Some(status.add_header(&mut trailers).map(|()| Frame::trailers(trailers))))
    }
}

impl Drop for OutboxBody {
    fn drop(&mut self) {
        let state = &mut *self.0.state.lock();
        *state = OutboxState { is_closed: true, ..OutboxState::default() };
        self.0.changed.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use http::Response;
    use http_server::transcoder::ResponseReader;
    use proto::etcd::mvccpb::{Event, KeyValue};

    fn outbox(all: &Account) -> (Arc<Outbox>, OutboxBody) {
        let outbox = Arc::new(Outbox::new(all.clone()));
        (Arc::clone(&outbox), OutboxBody(outbox))
    }

    fn head(watch_id: i64) -> WatchResponse {
        WatchResponse { watch_id, ..WatchResponse::default() }
    }

    fn events(value_bytes: usize) -> Bytes {
        let kv = Some(KeyValue { value: vec![7; value_bytes].into(), ..KeyValue::default() });
        let events = vec![Event { kv, ..Event::default() }];
        WatchResponse { events, ..WatchResponse::default() }.encode_to_vec().into()
    }

    #[tokio::test]
    async fn messages_arrive_complete_and_in_order_before_the_status() {
        let all = Account::with_limit(1 << 20);
        let (outbox, body) = outbox(&all);
        let sent = [(1, 10), (2, COPIED_BYTES_MAX), (3, 1 << 20), (4, FRAME_BYTES), (5, 1), (6, 2)];
        for (id, value_bytes) in sent {
            outbox.push(head(id), events(value_bytes));
        }
        outbox.end(Status::unavailable("over"));
        let mut messages = ResponseReader::new(Response::new(tonic::body::Body::new(body)));
        for (id, value_bytes) in sent {
            let message = messages.next().await.expect("the stream is open").expect("a message");
            let message = WatchResponse::decode(message).expect("a complete message");
            let value = message.events[0].kv.as_ref().map(|kv| kv.value.len());
            assert_eq!((message.watch_id, value), (id, Some(value_bytes)));
        }
        assert_eq!(messages.next().await.expect_err("it has ended").message(), "over");
        assert_eq!(all.budget().held(), 0);
    }

    #[test]
    fn the_queue_is_bounded_and_never_splits_a_revision() {
        let all = Account::with_limit(1 << 20);
        let (outbox, body) = self::outbox(&all);
        let shared = events(100 << 10);
        let offer = |outbox: &Outbox, revision| outbox.offer(revision, head(1), shared.clone());
        let accepted_count = (1..100).take_while(|revision| offer(&outbox, *revision)).count();
        assert_eq!(accepted_count, 11, "the limit is exceeded by one revision");
        assert!(!outbox.has_space() && !offer(&outbox, 12));
        let (other, other_taken) = self::outbox(&all);
        assert!((0..5000).all(|_| offer(&other, 12)), "a revision is never split");
        let (third, third_body) = self::outbox(&all);
        let accepted = (1..1000).take_while(|revision| third.offer(*revision, head(1), Bytes::new()));
        assert_eq!(accepted.count(), PREPAID_MESSAGES + 1, "the other has taken the memory");
        drop((body, other_taken, third_body));
        assert!(offer(&outbox, 15) && all.budget().held() == 0, "a closed outbox queues nothing");
    }
}
