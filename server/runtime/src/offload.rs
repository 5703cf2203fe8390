//! Offloads CPU-heavy encoding and decoding of large values.
//!
//! Parsing or serializing a value with millions of elements takes seconds and never yields. Such work stays
//! off the event loop's thread, and off the IO threads, which count as event loops here: the loop checks [`is_expensive`] before it converts a reply, and converts
//! large peer messages with [`run_blocking_if_large`]. On the multi-threaded runtime, each call counts the
//! bytes that it has to convert. Above a threshold it is polled in `block_in_place`, so that health probes
//! and HTTP pages stay responsive.
//!
//! Invariants:
//! 1. A small call pays for an addition, not for a thread switch.
//! 2. At most one large call per CPU is polled at a time. A call acquires and releases its permit within one
//!    poll, so it never holds one while it waits for something else.

use crate::allocator::reclaim_freed_blocks;
use bytes::Bytes;
use core::cell::Cell;
use core::convert::Infallible;
use core::future::poll_fn;
use core::num::NonZero;
use core::pin::{Pin, pin};
use core::task::{Context, Poll, Waker, ready};
use core::time::Duration;
use http::Response;
use hyper::body::{Body as HttpBody, Frame, SizeHint};
use messages::Reply;
use messages::collections::QueryResult;
use parking_lot::Mutex;
use std::sync::LazyLock;
use std::thread::available_parallelism;
use store::{EditResult, Value};
use tokio::runtime::{Handle, RuntimeFlavor};
use tonic::Status;
use tonic::body::Body;

/// A call that converts more than this is offloaded.
pub const LARGE_BYTES: usize = 256 << 10;
/// Lists, objects and numbers up to this size are parsed on the event loop's thread: about 1 ms of work.
pub const INLINE_PARSE_BYTES_MAX: usize = 16 << 10;
/// Idle time after which a blocking thread exits. Memory that it allocated and other threads freed stays
/// resident until it allocates again or exits.
pub const THREAD_KEEP_ALIVE: Duration = Duration::from_millis(10);

/// Per-call state that decides whether the call is offloaded.
#[derive(Default)]
struct ConversionCost {
    /// The bytes to convert that are known so far.
    bytes: Cell<usize>,
    /// Whether the current poll is offloaded.
    is_offloaded: Cell<bool>,
}

tokio::task_local! {
    static WORK: ConversionCost;
}

thread_local! {
    /// This thread runs the event loop, so large calls must move off it.
    static IS_EVENT_LOOP: Cell<bool> = const { Cell::new(false) };
    /// The call that was just polled must move off this thread.
    static HAS_TO_LEAVE: Cell<bool> = const { Cell::new(false) };
}

/// Marks the current thread as the event loop's, so that large calls move off it.
pub(crate) fn mark_event_loop_thread() {
    IS_EVENT_LOOP.set(true);
}

/// Moves the current call off the event loop's thread, whatever its size.
pub async fn leave_event_loop() {
    let mut is_first = true;
    poll_fn(|_| {
        if IS_EVENT_LOOP.get() && core::mem::take(&mut is_first) {
            HAS_TO_LEAVE.set(true);
            return Poll::Pending;
        }
        Poll::Ready(())
    })
    .await;
}

fn charged_bytes() -> usize {
    WORK.try_with(|w| w.bytes.get()).unwrap_or(0)
}

/// Whether the call is large and not offloaded yet. Several sub-futures of a call may run in one poll, and
/// any of them may have pushed it over the threshold.
pub fn needs_offload() -> bool {
    let most = if IS_EVENT_LOOP.get() { INLINE_PARSE_BYTES_MAX } else { LARGE_BYTES };
    WORK.try_with(|w| w.bytes.get() > most && !w.is_offloaded.get()).unwrap_or(false)
}

/// Adds `bytes` to what the current call has to convert.
pub fn add_cost(bytes: usize) {
    // Work outside of a call is not counted.
    let _ = WORK.try_with(|w| w.bytes.set(w.bytes.get().saturating_add(bytes)));
}

/// Await this before converting `bytes`. If they make the call large, it resumes offloaded.
pub async fn charge(bytes: usize) {
    add_cost(bytes);
    while needs_offload() {
        tokio::task::yield_now().await;
    }
}

/// Like [`charge`], before each of `n` operations converts everything that was charged so far.
pub async fn charge_repeated(n: usize) {
    charge(charged_bytes().saturating_mul(n)).await;
}

/// The bytes of a core reply that need converting.
pub fn conversion_bytes(reply: &Reply) -> usize {
    // Strings and bytes are copied without conversion.
    let structured_bytes =
        |v: &Value| if matches!(v.type_name(), "string" | "bytes") { 0 } else { v.as_bytes().len() };
    match reply {
        Reply::Value { value, .. } | Reply::Changed { value, .. } | Reply::Refused { value, .. } => {
            value.as_ref().map_or(0, structured_bytes)
        }
        Reply::Stale { read, .. } => conversion_bytes(read),
        Reply::Transacted(done) => done.results.iter().map(conversion_bytes).sum(),
        Reply::Scanned { keys: held, .. } => held.iter().map(|h| structured_bytes(&h.value)).sum(),
        Reply::Keys(page) => page.keys.iter().flat_map(|k| &k.value).map(structured_bytes).sum(),
        Reply::Edited(edited) => edited.as_ref().as_ref().map_or(0, EditResult::size_bytes),
        Reply::Queried(queried) => queried.as_ref().as_ref().map_or(0, QueryResult::size_bytes),
        Reply::Ok
        | Reply::Failed(_)
        | Reply::Status(_)
        | Reply::Stats(_)
        | Reply::Inspected(_)
        | Reply::Collections(_)
        | Reply::LocalCollections(_)
        | Reply::Members(_)
        | Reply::Ring(_)
        | Reply::Located(_)
        | Reply::Recovered(_)
        | Reply::Dissolved(_)
        | Reply::Left { .. }
        | Reply::Stopped { .. }
        | Reply::Removed(_)
        | Reply::Backup(_)
        | Reply::Upgrade(_) => 0,
    }
}

/// The number of permits in use, and the calls that wait for one.
struct OffloadSlots {
    taken: usize,
    waiting: Vec<Waker>,
}

static SLOTS: Mutex<OffloadSlots> = Mutex::new(OffloadSlots { taken: 0, waiting: Vec::new() });
static SLOTS_MAX: LazyLock<usize> = LazyLock::new(|| available_parallelism().map_or(1, NonZero::get));

/// Permission to poll one large call.
struct OffloadPermit;

impl OffloadPermit {
    fn poll_take(context: &Context<'_>) -> Poll<OffloadPermit> {
        let mut slots = SLOTS.lock();
        if slots.taken < *SLOTS_MAX {
            slots.taken += 1;
            return Poll::Ready(OffloadPermit);
        }
        if !slots.waiting.iter().any(|w| w.will_wake(context.waker())) {
            slots.waiting.push(context.waker().clone());
        }
        Poll::Pending
    }
}

impl Drop for OffloadPermit {
    fn drop(&mut self) {
        let mut slots = SLOTS.lock();
        slots.taken -= 1;
        let waiting = core::mem::take(&mut slots.waiting);
        drop(slots);
        // Wake all: a single waker might belong to a call that is no longer polled.
        waiting.into_iter().for_each(Waker::wake);
    }
}

/// Polls a large call or its response body once a permit is available.
fn poll_offloaded<T>(context: &mut Context<'_>, poll: impl FnOnce(&mut Context<'_>) -> Poll<T>) -> Poll<T> {
    if IS_EVENT_LOOP.get() {
        HAS_TO_LEAVE.set(true);
        return Poll::Pending;
    }
    let _permit = ready!(OffloadPermit::poll_take(context));
    reclaim_freed_blocks();
    if is_multi_threaded() { tokio::task::block_in_place(|| poll(context)) } else { poll(context) }
}

/// Whether even copying this many bytes is too slow for the event loop's thread.
#[inline]
pub fn is_large(bytes: usize) -> bool {
    bytes > LARGE_BYTES
}

/// Whether a reply is too expensive to convert on the event loop's thread.
#[inline]
pub fn is_expensive(reply: &Reply) -> bool {
    let copied = if let Reply::Value { value: Some(value), .. } = reply { value.as_bytes().len() } else { 0 };
    is_large(copied) || conversion_bytes(reply) > INLINE_PARSE_BYTES_MAX
}

/// Encodes or decodes `bytes` of peer traffic, on a blocking thread if that is large.
pub async fn run_blocking_if_large<T: Send + 'static>(
    bytes: usize,
    convert: impl FnOnce() -> T + Send + 'static,
) -> T {
    if !is_large(bytes) {
        return convert();
    }
    let convert = || {
        reclaim_freed_blocks();
        convert()
    };
    match tokio::task::spawn_blocking(convert).await {
        Ok(converted) => converted,
        // The closure panicked, or the runtime is shutting down and will drop this task.
        Err(e) => match e.try_into_panic() {
            Ok(panic) => std::panic::resume_unwind(panic),
            Err(_) => core::future::pending().await,
        },
    }
}

/// `block_in_place` needs the multi-threaded runtime.
fn is_multi_threaded() -> bool {
    Handle::try_current().is_ok_and(|h| h.runtime_flavor() == RuntimeFlavor::MultiThread)
}

/// Polls a call, offloaded if it is large.
fn poll_call<F: Future>(call: Pin<&mut F>, context: &mut Context<'_>) -> Poll<F::Output> {
    if !needs_offload() {
        return call.poll(context);
    }
    let note = |is_offloaded| WORK.with(|w| w.is_offloaded.set(is_offloaded));
    poll_offloaded(context, |context| {
        note(true);
        let polled = call.poll(context);
        note(false);
        polled
    })
}

/// Runs a call, and offloads it once it becomes large.
pub async fn run_call<F>(answer: F) -> Result<Response<Body>, Infallible>
where
    F: Future<Output = Result<Response<Body>, Infallible>>,
{
    let counted = async {
        let mut answer = pin!(answer);
        let response = poll_fn(|context| poll_call(answer.as_mut(), context)).await?;
        Ok(if needs_offload() { response.map(|body| Body::new(OffloadedBody(body))) } else { response })
    };
    WORK.scope(ConversionCost::default(), counted).await
}

/// Runs a call on the event loop's thread while it is small, then moves it to `runtime`.
pub async fn run_inline_first<F>(runtime: &Handle, mut answer: Pin<Box<F>>) -> F::Output
where
    F: Future<Output: Send> + Send + 'static,
{
    let counted = poll_fn(move |context| poll_call(answer.as_mut(), context));
    let mut answer = Box::pin(WORK.scope(ConversionCost::default(), counted));
    let here = poll_fn(|context| match answer.as_mut().poll(context) {
        Poll::Ready(response) => Poll::Ready(Some(response)),
        Poll::Pending if HAS_TO_LEAVE.take() => Poll::Ready(None),
        Poll::Pending => Poll::Pending,
    });
    match here.await {
        Some(response) => response,
        None => run_on(runtime, answer).await,
    }
}

/// Runs a future on `runtime` and awaits its output.
pub async fn run_on<F>(runtime: &Handle, answer: F) -> F::Output
where
    F: Future<Output: Send> + Send + 'static,
{
    match runtime.spawn(answer).await {
        Ok(response) => response,
        Err(e) => match e.try_into_panic() {
            Ok(panic) => std::panic::resume_unwind(panic),
            // The runtime is shutting down, and so is the process.
            Err(_) => core::future::pending().await,
        },
    }
}

/// The response body of a large call. tonic encodes lazily, so polling the body is offloaded too.
struct OffloadedBody(Body);

impl HttpBody for OffloadedBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        if IS_EVENT_LOOP.get() {
            // The call has returned to the event loop's thread with a finished response.
            return Pin::new(&mut self.0).poll_frame(context);
        }
        poll_offloaded(context, |context| Pin::new(&mut self.0).poll_frame(context))
    }

    fn is_end_stream(&self) -> bool {
        self.0.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.0.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use core::sync::atomic::{AtomicUsize, Ordering};
    use std::sync::mpsc;

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn other_tasks_run_while_a_large_call_is_converted() {
        let (sender, receiver) = mpsc::channel();
        let call = tokio::spawn(run_call(async move {
            charge(LARGE_BYTES + 1).await;
            let other = tokio::spawn(async move { sender.send(()) });
            // Blocks the only worker thread until the other task has run.
            assert_eq!(receiver.recv_timeout(Duration::from_secs(10)), Ok(()));
            assert_eq!(other.await.expect("ends"), Ok(()));
            Ok(Response::new(Body::empty()))
        }));
        assert!(call.await.is_ok());
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn large_calls_are_limited_to_one_per_cpu_and_all_finish() {
        static NOW: AtomicUsize = AtomicUsize::new(0);
        async fn part() {
            charge(LARGE_BYTES + 1).await;
            assert!(!needs_offload());
            assert!(NOW.fetch_add(1, Ordering::SeqCst) < *SLOTS_MAX);
            std::thread::sleep(Duration::from_millis(2));
            NOW.fetch_sub(1, Ordering::SeqCst);
            // The call holds no permit while it sleeps.
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        let calls = (0..4 * *SLOTS_MAX).map(|_| {
            tokio::spawn(run_call(async move {
                tokio::join!(part(), part(), part());
                Ok(Response::new(Body::empty()))
            }))
        });
        for call in calls.collect::<Vec<_>>() {
            assert!(call.await.is_ok());
        }
    }
}
