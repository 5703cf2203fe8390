//! The calls of one stream, from when they are made until they have an answer.
//!
//! Calls are numbered from 0, and are appended to the last unsent message. The body of the HTTP/2 request
//! takes those messages once the stream is *open*, which is when the node's response has begun. Each answer
//! names the number of its call. A call that is *handed back* has not run, so its caller can send it another
//! way.

use super::Encode;
use bytes::Bytes;
use core::pin::Pin;
use core::task::{Context, Poll, Waker, ready};
use parking_lot::Mutex;
use proto::framing::{PREFIX_BYTES, put_prefix};
use proto::packed::{OPEN_CALLS_MAX, REQUEST_BYTES_MAX, call_bytes, put_call_head};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, oneshot};
use tokio::time::Instant;
use tonic::Status;

/// With so many messages that the connection has not taken, further calls get another stream.
const UNSENT_MESSAGES_MAX: usize = 64;
/// By default, nginx resets a request whose body exceeds 1 MiB, even if that is a stream.
const PROXIED_BYTES_MAX: usize = 1_000_000;
/// A stream takes no more calls if it has owed a response for this long. A load balancer leaves an open
/// stream at a node that has fallen silent, while health checks reach other nodes and do not notice.
const UNANSWERED_MAX: Duration = Duration::from_secs(2);
/// The room that a new message has.
const FIRST_BYTES: usize = 1 << 10;

/// How a call on a stream ends.
#[derive(Clone, Debug)]
pub(super) enum Answer {
    Response(Bytes),
    Failed(Box<Status>),
    /// The node has not run it, and another stream may take it.
    NotTaken,
    /// It was not sent, because the stream did not open.
    NoStream,
}

/// Why a call is not queued.
#[derive(Debug)]
pub(super) enum Refusal {
    /// The stream is still opening, and this call may not wait for that.
    NotOpen,
    /// The stream is closed, full or silent, so another one is needed.
    Closed,
}

/// The status of a call that may have been applied. It has neither details nor a source, which could claim
/// otherwise.
pub(super) fn unanswered(cause: &str) -> Answer {
    Answer::Failed(Box::new(Status::unknown(format!(
        "the stream has ended without the call's result: {cause}"
    ))))
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// The response has not begun. With `writes_wait`, writes are queued until it does. Other calls are
    /// refused.
    Opening { writes_wait: bool },
    /// The response has begun, so calls are sent.
    Open,
}

/// A `CallsRequest` that begins with room for gRPC's prefix.
#[derive(Debug)]
struct Message {
    bytes: Vec<u8>,
    calls: u64,
}

#[derive(Debug)]
struct State {
    phase: Phase,
    /// It takes no more calls.
    is_closed: bool,
    unsent: VecDeque<Message>,
    /// How much more it may send. `None` once it is known that no proxy limits that.
    bytes_left: Option<usize>,
    /// How many calls have a number, and how many of those the connection has taken.
    numbered: u64,
    sent: u64,
    waiting: BTreeMap<u64, oneshot::Sender<Answer>>,
    /// When the first call after the last response was sent, if one was.
    asked_at: Option<Instant>,
    /// Whether the last message had several calls.
    was_busy: bool,
    /// Wakes the body of the request when there is something to send.
    sender: Option<Waker>,
}

impl State {
    /// Forgets the calls that were not sent. Returns their callers, and those of the calls from `number` on.
    fn withdraw_from(&mut self, number: u64) -> BTreeMap<u64, oneshot::Sender<Answer>> {
        self.unsent.clear();
        self.numbered = self.sent;
        self.waiting.split_off(&number.min(self.sent))
    }
}

/// Shared by the callers, the body of the request, and the task that reads the response.
#[derive(Debug)]
pub(super) struct Queue {
    state: Mutex<State>,
    /// Tells that task that the queue is closed, or that it is closed and no caller is left.
    is_ending: Notify,
}

fn answer_all(callers: BTreeMap<u64, oneshot::Sender<Answer>>, answer: &Answer) {
    // A caller may have stopped waiting.
    callers.into_values().for_each(|caller| drop(caller.send(answer.clone())));
}

impl Queue {
    pub(super) fn new(writes_wait: bool) -> Queue {
        let state = State {
            phase: Phase::Opening { writes_wait },
            is_closed: false,
            unsent: VecDeque::new(),
            bytes_left: Some(PROXIED_BYTES_MAX),
            numbered: 0,
            sent: 0,
            waiting: BTreeMap::new(),
            asked_at: None,
            was_busy: false,
            sender: None,
        };
        Queue { state: Mutex::new(state), is_ending: Notify::new() }
    }

    /// Changes the state, and wakes the tasks that this may concern.
    fn update<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let mut state = self.state.lock();
        let output = change(&mut state);
        let has_work = state.is_closed || !state.unsent.is_empty();
        let (sender, is_closed) = (state.sender.take_if(|_| has_work), state.is_closed);
        drop(state);
        if let Some(sender) = sender {
            sender.wake();
        }
        if is_closed {
            self.is_ending.notify_one();
        }
        output
    }

    /// Adds a call, whose request has `request_bytes`.
    pub(super) fn push(
        self: &Arc<Self>,
        path: &str,
        request: &dyn Encode,
        request_bytes: usize,
        is_write: bool,
    ) -> Result<Pending, Refusal> {
        self.update(|state| {
            if state.is_closed
                || state.waiting.len() >= OPEN_CALLS_MAX
                || state.unsent.len() >= UNSENT_MESSAGES_MAX
                || state.asked_at.is_some_and(|at| at.elapsed() > UNANSWERED_MAX)
            {
                return Err(Refusal::Closed);
            } else if matches!(state.phase, Phase::Opening { writes_wait } if !(writes_wait && is_write)) {
                return Err(Refusal::NotOpen);
            }
            let added_bytes = call_bytes(path, request_bytes);
            if let Some(left) = &mut state.bytes_left {
                // A stream's first call is exempt, because it would not fit into any other request either.
                if PREFIX_BYTES + added_bytes > *left && state.numbered > 0 {
                    return Err(Refusal::Closed);
                }
                *left = left.saturating_sub(PREFIX_BYTES + added_bytes);
            }
            if state.unsent.back().is_none_or(|last| last.bytes.len() + added_bytes > REQUEST_BYTES_MAX) {
                let mut bytes = Vec::with_capacity(FIRST_BYTES.max(PREFIX_BYTES + added_bytes));
                bytes.resize(PREFIX_BYTES, 0);
                state.unsent.push_back(Message { bytes, calls: 0 });
            }
            let message = state.unsent.back_mut().expect("one was just added");
            put_call_head(&mut message.bytes, path, request_bytes);
            request.write_to(&mut message.bytes);
            message.calls += 1;
            let ((caller, answer), number) = (oneshot::channel(), state.numbered);
            state.numbered += 1;
            state.waiting.insert(number, caller);
            Ok(Pending { queue: Arc::clone(self), number, answer, is_answered: false })
        })
    }

    /// Ready if there is something to send, or nothing more will come. `true` says that further calls are
    /// likely to follow, so the body yields first to let them share the message.
    pub(super) fn poll_ready(&self, context: &Context<'_>) -> Poll<bool> {
        let state = &mut *self.state.lock();
        let is_ready = if state.unsent.is_empty() { state.is_closed } else { state.phase == Phase::Open };
        if is_ready {
            return Poll::Ready(state.was_busy || state.waiting.len() > 1);
        }
        state.sender = Some(context.waker().clone());
        Poll::Pending
    }

    /// After [`Queue::poll_ready`]: removes the next framed message. `None` ends the request.
    pub(super) fn take_message(&self) -> Option<Bytes> {
        let state = &mut *self.state.lock();
        let Message { mut bytes, calls } = state.unsent.pop_front()?;
        (state.sent, state.was_busy) = (state.sent + calls, calls > 1);
        state.asked_at.get_or_insert_with(Instant::now);
        let message_bytes = bytes.len() - PREFIX_BYTES;
        put_prefix(&mut &mut bytes[..PREFIX_BYTES], message_bytes);
        Some(bytes.into())
    }

    /// The response has begun. `is_direct` says that the node has confirmed that no proxy is in between.
    pub(super) fn set_open(&self, is_direct: bool) {
        self.update(|state| {
            state.phase = Phase::Open;
            if is_direct {
                state.bytes_left = None;
            }
        });
    }

    /// Hands back the calls that wait for the stream to open, and lets no others wait.
    pub(super) fn stop_waiting(&self) {
        let callers = self.update(|state| {
            state.phase = Phase::Opening { writes_wait: false };
            state.withdraw_from(0)
        });
        answer_all(callers, &Answer::NoStream);
    }

    /// Takes no more calls. Those that it has are still sent.
    pub(super) fn close(&self) {
        self.update(|state| state.is_closed = true);
    }

    pub(super) fn is_closed(&self) -> bool {
        self.state.lock().is_closed
    }

    /// Closes it, and gives `answer` to the calls that were not sent, and to those from `number` on.
    pub(super) fn close_from(&self, number: u64, answer: &Answer) {
        let callers = self.update(|state| {
            state.is_closed = true;
            state.withdraw_from(number)
        });
        answer_all(callers, answer);
    }

    /// Ends all calls, because no more results will come.
    pub(super) fn fail(&self, cause: &str) {
        // Only the unsent calls are handed back. The sent ones may have been applied.
        self.close_from(u64::MAX, &Answer::NotTaken);
        let callers = self.update(|state| core::mem::take(&mut state.waiting));
        if !callers.is_empty() {
            answer_all(callers, &unanswered(cause));
        }
    }

    /// Passes on the answers to the calls with these numbers.
    pub(super) fn answer(&self, answers: &mut Vec<(u64, Answer)>) {
        let callers: Vec<_> = self.update(|state| {
            state.asked_at = None;
            answers.iter().map(|(number, _)| state.waiting.remove(number)).collect()
        });
        for (caller, (_, answer)) in callers.into_iter().zip(answers.drain(..)) {
            if let Some(caller) = caller {
                // It may have stopped waiting.
                _ = caller.send(answer);
            }
        }
    }

    /// Completes when it is closed and no caller is left.
    pub(super) async fn abandoned(&self) {
        while !self.is_abandoned() {
            self.is_ending.notified().await;
        }
    }

    fn is_abandoned(&self) -> bool {
        let state = self.state.lock();
        state.is_closed && state.waiting.is_empty()
    }
}

/// The answer to one call.
pub(super) struct Pending {
    queue: Arc<Queue>,
    number: u64,
    answer: oneshot::Receiver<Answer>,
    is_answered: bool,
}

impl Future for Pending {
    type Output = Answer;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Answer> {
        let answer = ready!(Pin::new(&mut self.answer).poll(context));
        self.is_answered = true;
        Poll::Ready(answer.unwrap_or_else(|_| unanswered("the call was lost")))
    }
}

impl Drop for Pending {
    fn drop(&mut self) {
        if self.is_answered {
            return;
        }
        self.answer.close();
        self.queue.update(|state| {
            // The number of a call that was handed back may have passed to another.
            if state.waiting.get(&self.number).is_some_and(oneshot::Sender::is_closed) {
                state.waiting.remove(&self.number);
            }
        });
    }
}
