//! Sends the small calls that wait for one node in one request of `Kv.Combine`.
//!
//! This happens within one attempt, below retries and routing. A call gets the result or the status that it would get on its own.
//!
//! Invariants:
//! 1. No call waits for a timer, or for the response to another call.
//! 2. A call is sent again on its own only if the node certainly has not applied it.
//! 3. Once a response has begun, a failure of the stream leaves the outcome of each unanswered call unknown.

use crate::error::{Outcome, failed};
use core::task::{Context, Poll};
use futures_util::TryFutureExt;
use futures_util::future::MapOk;
use http::{Request, Response, StatusCode};
use parking_lot::Mutex;
use proto::operations::{COMBINED_CALLS_MAX, OperationKind};
use proto::v1::kv_client::KvClient;
use proto::v1::operation_result::Kind as Done;
use proto::v1::{CombineRequest, CombineResponse, CombinedCall, CombinedResult};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::time::Instant;
use tonic::body::Body;
use tonic::transport::channel::ResponseFuture;
use tonic::{Code, Status};
use tower_service::Service;

/// A larger call gains little, and would delay the others.
const CALL_BYTES_MAX: usize = 4 << 10;
/// The tags and lengths around a call.
const CALL_OVERHEAD_BYTES: usize = 16;
/// A node serves larger requests more slowly.
const REQUEST_BYTES_MAX: usize = 64 << 10;
/// How long calls go on their own to a node that lacks the method. It may be upgraded meanwhile.
const PAUSE_IF_UNSUPPORTED: Duration = Duration::from_secs(60);
/// How long they do so after a node has declined most calls of a request, which cost them a round trip.
const PAUSE_IF_DECLINED: Duration = Duration::from_secs(1);
/// How long the end of a stream is awaited after its last result.
const END_TIMEOUT: Duration = Duration::from_secs(1);

/// The end of a call, or `None` if it must be sent on its own.
type Answer = Option<Result<Done, Status>>;

/// A connection to a node, with its credentials.
pub(crate) trait Connection:
    Service<
        Request<Body>,
        Response = Response<Body>,
        Error = tonic::transport::Error,
        Future = ResponseFuture,
    > + Clone
    + Send
    + 'static
{
}

/// Shared by the connections to one node.
#[derive(Debug)]
pub(crate) struct Combiner {
    /// The runtime of those connections. That of a caller may stop while others still wait for the same request.
    runtime: Handle,
    /// The small calls that are in flight, combined or not.
    in_flight: AtomicUsize,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// It belongs to the task that will send it.
    latest: Weak<Mutex<Gathering>>,
    paused_until: Option<Instant>,
}

/// The calls of the next request.
#[derive(Debug, Default)]
struct Gathering {
    calls: Vec<(CombinedCall, oneshot::Sender<Answer>)>,
    bytes: usize,
    is_sent: bool,
}

impl Gathering {
    fn has_room(&self, bytes: usize) -> bool {
        !self.is_sent && self.calls.len() < COMBINED_CALLS_MAX && self.bytes + bytes <= REQUEST_BYTES_MAX
    }

    fn push(&mut self, call: CombinedCall, bytes: usize, caller: oneshot::Sender<Answer>) {
        self.calls.push((call, caller));
        self.bytes += bytes;
    }
}

/// Counts a call as in flight until it is dropped.
struct InFlight<'a>(&'a AtomicUsize);

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Combiner {
    /// A combiner for connections that were made in the current runtime.
    pub(crate) fn new() -> Combiner {
        Combiner { runtime: Handle::current(), in_flight: AtomicUsize::new(0), state: Mutex::default() }
    }

    /// Makes one attempt of a call, together with others if there are any, or else by awaiting `single`.
    pub(crate) async fn call(
        self: &Arc<Combiner>,
        channel: &impl Connection,
        operation: &OperationKind,
        single: impl Future<Output = Result<Done, Status>>,
    ) -> Result<Done, Status> {
        let bytes = operation.request_bytes() + CALL_OVERHEAD_BYTES;
        if bytes > CALL_BYTES_MAX {
            return single.await;
        }
        let is_alone = self.in_flight.fetch_add(1, Ordering::Relaxed) == 0;
        let _in_flight = InFlight(&self.in_flight);
        if !is_alone
            && let Some(answer) = self.enqueue(channel, operation, bytes)
            && let Some(done) = answer.await.map_err(|_| unanswered("the client's runtime has stopped"))?
        {
            return done;
        }
        single.await
    }

    /// Adds a call to the next request, unless combining is paused.
    fn enqueue(
        self: &Arc<Combiner>,
        channel: &impl Connection,
        operation: &OperationKind,
        bytes: usize,
    ) -> Option<oneshot::Receiver<Answer>> {
        let call = CombinedCall { operation: Some(operation.clone().into()), ..CombinedCall::default() };
        let (caller, answer) = oneshot::channel();
        let mut state = self.state.lock();
        if state.paused_until.is_some_and(|until| Instant::now() < until) {
            return None;
        }
        state.paused_until = None;
        if let Some(latest) = state.latest.upgrade()
            && let mut latest = latest.lock()
            && latest.has_room(bytes)
        {
            latest.push(call, bytes, caller);
            return Some(answer);
        }
        let next = Arc::new(Mutex::new(Gathering::default()));
        next.lock().push(call, bytes, caller);
        state.latest = Arc::downgrade(&next);
        drop(state);
        self.runtime.spawn(Arc::clone(self).send(channel.clone(), next));
        Some(answer)
    }

    fn pause(&self, time: Duration) {
        let paused_until = &mut self.state.lock().paused_until;
        *paused_until = Some(Instant::now() + time).max(*paused_until);
    }

    /// Sends the calls that have gathered once the other ready tasks have run, and passes on the answers.
    async fn send(self: Arc<Combiner>, channel: impl Connection, gathering: Arc<Mutex<Gathering>>) {
        tokio::task::yield_now().await;
        let sent = Gathering { is_sent: true, ..Gathering::default() };
        let gathered = core::mem::replace(&mut *gathering.lock(), sent).calls;
        let waiting = gathered.into_iter().filter(|(_, caller)| !caller.is_closed());
        let (calls, callers): (Vec<_>, _) = waiting.map(|(call, caller)| (call, Some(caller))).unzip();
        let mut callers = Callers { callers, declined: 0 };
        let rest = if calls.len() < 2 { None } else { self.exchange(channel, calls, &mut callers).await };
        for caller in callers.callers.into_iter().flatten() {
            _ = caller.send(rest.clone().map(Err));
        }
    }

    /// Makes the request. Returns the status for the calls that got no answer, or `None` if they must be sent on their own.
    async fn exchange(
        &self,
        channel: impl Connection,
        calls: Vec<CombinedCall>,
        callers: &mut Callers,
    ) -> Option<Status> {
        let count = calls.len();
        let mut client = KvClient::new(ProxyRefusals(channel)).max_decoding_message_size(usize::MAX);
        let mut responses = match callers.unless_gone(client.combine(CombineRequest { calls })).await {
            Ok(responses) => responses.into_inner(),
            Err(status) => {
                let Some(pause) = pause_after(&status) else { return Some(status) };
                self.pause(pause);
                return None;
            }
        };
        loop {
            // Dropping a stream before its end would reset it, so the end is awaited even if no caller is left.
            let next = responses.message();
            let next = if callers.are_answered() {
                tokio::time::timeout(END_TIMEOUT, next).await.unwrap_or(Ok(None))
            } else {
                callers.unless_gone(next).await
            };
            match next {
                Ok(Some(response)) if !callers.are_answered() => callers.answer(response),
                Ok(_) => return Some(unanswered("the node has ended the stream")),
                Err(status) => return Some(unanswered(status.message())),
            }
            if 2 * callers.declined >= count {
                self.pause(PAUSE_IF_DECLINED);
            }
        }
    }
}

/// Turns a proxy's plain 403 or 404 into a gRPC status. tonic would report it as a stream that has begun and then failed.
struct ProxyRefusals<C>(C);

impl<C: Connection> Service<Request<Body>> for ProxyRefusals<C> {
    type Response = Response<Body>;
    type Error = tonic::transport::Error;
    type Future = MapOk<ResponseFuture, fn(Response<Body>) -> Response<Body>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.0.poll_ready(context)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        self.0.call(request).map_ok(|response| match response.status() {
            StatusCode::FORBIDDEN | StatusCode::NOT_FOUND => Status::unimplemented("").into_http(),
            _ => response,
        })
    }
}

/// If the refusal of a request would not have met its calls on their own, how long they should go that way.
fn pause_after(refusal: &Status) -> Option<Duration> {
    let code = refusal.code();
    // A proxy may allow only the methods that it knows.
    let is_unsupported = matches!(code, Code::Unimplemented | Code::PermissionDenied);
    let is_refused = (is_unsupported || code == Code::ResourceExhausted)
        && failed(refusal, "", false).error.outcome() == Outcome::NotDone;
    is_refused.then_some(if is_unsupported { PAUSE_IF_UNSUPPORTED } else { PAUSE_IF_DECLINED })
}

/// The status of a call that may have been applied. It has neither details nor a source, which could claim otherwise.
fn unanswered(cause: &str) -> Status {
    Status::unknown(format!("a combined call got no result: {cause}"))
}

/// Those who wait for the calls of a request.
struct Callers {
    /// In the order of the request. A caller is removed when it is answered.
    callers: Vec<Option<oneshot::Sender<Answer>>>,
    declined: usize,
}

impl Callers {
    fn are_answered(&self) -> bool {
        self.callers.iter().all(Option::is_none)
    }

    /// Awaits a step of the request, or cancels it when all callers have stopped waiting.
    async fn unless_gone<T>(&mut self, step: impl Future<Output = Result<T, Status>>) -> Result<T, Status> {
        let gone = async {
            for caller in self.callers.iter_mut().flatten() {
                caller.closed().await;
            }
        };
        tokio::select! {
            biased;
            result = step => result,
            () = gone => Err(Status::cancelled("all callers have stopped waiting")),
        }
    }

    fn answer(&mut self, response: CombineResponse) {
        self.declined += response.declined.len();
        let results = response.results.into_iter().map(|CombinedResult { index, result }| {
            let kind = result.and_then(|result| result.kind);
            let done = match kind.ok_or_else(|| unanswered("its result is empty")) {
                Ok(Done::Error(error)) => Err(error.into()),
                done @ (Ok(_) | Err(_)) => done,
            };
            (index, Some(done))
        });
        for (index, answer) in results.chain(response.declined.into_iter().map(|index| (index, None))) {
            let caller = usize::try_from(index).ok().and_then(|index| self.callers.get_mut(index)?.take());
            if let Some(caller) = caller {
                // It may have stopped waiting.
                _ = caller.send(answer);
            }
        }
    }
}
