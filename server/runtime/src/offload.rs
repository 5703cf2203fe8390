//! Offloads CPU-heavy encoding and decoding of large values.
//!
//! Parsing or serializing a value with millions of elements takes seconds and never yields. So each call
//! counts the bytes that it has to convert, and above a threshold it is polled on a blocking thread. The
//! event loop and the IO threads have a lower threshold.
//!
//! For example, a handler that `run_call` drives awaits `charge` before it parses a body of 1 MiB. That
//! exceeds the threshold, so `charge` yields, and `run_call` polls the handler on a blocking thread from then
//! on. `convert` instead runs a single closure on such a thread.
//!
//! Invariants:
//! 1. A small call pays for an addition, not for a thread switch.
//! 2. A call has a thread only while it has a slot of [`Work::Conversion`], and never while it waits for
//!    something else.

use crate::allocator::trim_soon;
use crate::budget::{Account, Work};
use core::cell::Cell;
use core::future::poll_fn;
use core::pin::Pin;
use core::task::{Context, Poll, Waker};
use core::time::Duration;
use messages::Reply;
use messages::collections::QueryResult;
use std::sync::{Arc, LazyLock};
use std::task::Wake;
use store::{EditResult, Value};
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::Notify;
use tokio::task::JoinHandle;

/// A call that converts more than this is offloaded.
pub const LARGE_BYTES: usize = 256 << 10;
/// Lists, objects and numbers up to this size are parsed on the event loop's thread: about 1 ms of work.
pub const INLINE_PARSE_BYTES_MAX: usize = 16 << 10;
/// A blocking thread ends once it has been idle for this long.
///
/// Other threads free what it has converted. mimalloc leaves those blocks to the thread that allocated them,
/// so they stay resident, outside the budget, until that thread runs again or ends.
pub const THREAD_IDLE_TIME_MAX: Duration = Duration::from_millis(10);

/// The threads for clients' conversions. The pool has only as many threads as there are slots. A slot is
/// released just before its thread becomes idle, so a larger pool would start another thread in that moment.
static CLIENT_THREADS: LazyLock<Runtime> = LazyLock::new(|| {
    let mut pool = Builder::new_current_thread();
    pool.max_blocking_threads(Work::Conversion.slots_max()).thread_keep_alive(THREAD_IDLE_TIME_MAX);
    pool.build().expect("a runtime without drivers opens nothing")
});

/// What the call that is being polled has to convert, as far as that is known.
#[derive(Clone, Copy)]
struct Cost {
    bytes: usize,
    /// The most that it may convert on the current thread.
    bytes_max: usize,
    is_offloaded: bool,
}

thread_local! {
    /// Work outside of a call is never offloaded.
    static COST: Cell<Cost> = const { Cell::new(Cost { bytes: 0, bytes_max: usize::MAX, is_offloaded: false }) };
}

/// Whether the call is too large for the current thread. Any of its sub-futures may have pushed it over the
/// threshold.
pub fn needs_offload() -> bool {
    COST.get().bytes > COST.get().bytes_max
}

/// Adds `bytes` to what the current call has to convert.
pub fn add_cost(bytes: usize) {
    COST.set(Cost { bytes: COST.get().bytes.saturating_add(bytes), ..COST.get() });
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
    charge(COST.get().bytes.saturating_mul(n)).await;
}

/// The bytes of a core reply that need converting.
pub fn conversion_bytes(reply: &Reply) -> usize {
    // Strings and bytes are copied without conversion.
    sum_values(reply, |v| if matches!(v.type_name(), "string" | "bytes") { 0 } else { v.as_bytes().len() })
}

/// The bytes of all values in a core reply.
pub fn reply_bytes(reply: &Reply) -> usize {
    sum_values(reply, |value| value.as_bytes().len())
}

fn sum_values(reply: &Reply, bytes: fn(&Value) -> usize) -> usize {
    match reply {
        Reply::Value { value, .. } | Reply::Changed { value, .. } | Reply::Refused { value, .. } => {
            value.as_ref().map_or(0, bytes)
        }
        Reply::Stale { read, .. } => sum_values(read, bytes),
        Reply::Transacted(done) => {
            let plain_bytes: usize = done.results.iter().map(|result| sum_values(result, bytes)).sum();
            plain_bytes + done.edit_result().map_or(0, EditResult::wire_bytes)
        }
        Reply::Scanned { keys: held, .. } => held.iter().map(|h| bytes(&h.value)).sum(),
        Reply::Keys(page) => page.keys.iter().flat_map(|k| &k.value).map(bytes).sum(),
        Reply::History(answer) => answer.wire_bytes(),
        Reply::Found(page) => {
            page.iter().flat_map(|page| &page.found).flat_map(|f| &f.item.value).map(bytes).sum()
        }
        Reply::Swept(swept) => swept.page.found.iter().flat_map(|f| &f.item.value).map(bytes).sum(),
        Reply::Edited(edited) => edited.as_ref().as_ref().map_or(0, EditResult::wire_bytes),
        Reply::Queried(queried) => queried.as_ref().as_ref().map_or(0, QueryResult::wire_bytes),
        Reply::Differences(kept) => {
            let states = kept.iter().flat_map(|kept| &kept.report.items).flat_map(|item| &item.states);
            states.flatten().flat_map(|state| &state.value).map(bytes).sum()
        }
        Reply::Ok
        | Reply::Failed(_)
        | Reply::KeyChanges(_)
        | Reply::PositionLost(_)
        | Reply::Point { .. }
        | Reply::ClientSnapshot(_)
        | Reply::Status(_)
        | Reply::Stats(_)
        | Reply::Inspected(_)
        | Reply::Verified(_)
        | Reply::Collections(_)
        | Reply::LocalCollections(_)
        | Reply::Members(_)
        | Reply::Ring(_)
        | Reply::Located(_)
        | Reply::LookedUp(_)
        | Reply::Layout(_)
        | Reply::Recovered(_)
        | Reply::Dissolved(_)
        | Reply::Left { .. }
        | Reply::Stopped { .. }
        | Reply::Removed(_)
        | Reply::Backup(_)
        | Reply::Upgrade(_) => 0,
    }
}

/// Whether even copying this many bytes is too slow for the event loop's thread.
#[inline]
pub fn is_large(bytes: usize) -> bool {
    bytes > LARGE_BYTES
}

/// The size of the value that a read returns.
#[inline]
pub fn value_bytes(reply: &Reply) -> usize {
    if let Reply::Value { value: Some(value), .. } = reply.without_age() { value.as_bytes().len() } else { 0 }
}

/// Whether a reply is too expensive to convert on the event loop's thread.
#[inline]
pub fn is_expensive(reply: &Reply) -> bool {
    is_large(value_bytes(reply)) || conversion_bytes(reply) > INLINE_PARSE_BYTES_MAX
}

/// Runs `work` on a blocking thread in the context of `runtime`, when it is the account's turn.
pub async fn convert<T: Send + 'static>(
    account: &Account,
    runtime: &Handle,
    work: impl FnOnce() -> T + Send + 'static,
) -> T {
    if COST.get().is_offloaded {
        // The call already runs on a blocking thread. If it waited for a second slot, it could deadlock,
        // because it needs yet another slot to be polled again.
        return work();
    }
    let slot = account.wait_for(Work::Conversion, false).await;
    let (pool, context) =
        (if account.is_client() { CLIENT_THREADS.handle() } else { runtime }, runtime.clone());
    let task = pool.spawn_blocking(move || {
        let _context = context.enter();
        let output = work();
        trim_soon();
        drop(slot);
        output
    });
    join(task).await
}

/// Encodes or decodes `bytes`, on a blocking thread if that is large.
pub async fn convert_if_large<T: Send + 'static>(
    account: &Account,
    bytes: usize,
    work: impl FnOnce() -> T + Send + 'static,
) -> T {
    if is_large(bytes) { convert(account, &Handle::current(), work).await } else { work() }
}

/// The output of a task.
pub async fn join<T>(task: JoinHandle<T>) -> T {
    match task.await.map_err(|error| error.try_into_panic()) {
        Ok(output) => output,
        Err(Ok(panic)) => std::panic::resume_unwind(panic),
        // The runtime is shutting down, and will drop this task.
        Err(Err(_)) => core::future::pending().await,
    }
}

type Call<T> = Pin<Box<dyn Future<Output = T> + Send>>;

fn poll_counted<T>(call: &mut Call<T>, cost: &mut Cost, waker: &Waker) -> Poll<T> {
    let outer = COST.replace(*cost);
    let polled = call.as_mut().poll(&mut Context::from_waker(waker));
    *cost = COST.replace(outer);
    polled
}

/// Remembers a wakeup that arrives while its call is on another thread.
#[derive(Default)]
struct Wakeup(Notify);

impl Wake for Wakeup {
    fn wake(self: Arc<Self>) {
        self.0.notify_one();
    }
}

/// Runs a call on the current thread until it has more than `inline_bytes_max` to convert, and then on
/// blocking threads.
pub async fn run_call<T: Send + 'static>(
    account: Account,
    runtime: Handle,
    inline_bytes_max: usize,
    mut call: Call<T>,
) -> T {
    let mut cost = Cost { bytes: 0, bytes_max: inline_bytes_max, is_offloaded: false };
    // This ends with `Ready` if the call has finished here, and with `Pending` if it has to be offloaded.
    let mut polled = poll_fn(|context| match poll_counted(&mut call, &mut cost, context.waker()) {
        Poll::Pending if cost.bytes <= inline_bytes_max => Poll::Pending,
        polled @ (Poll::Pending | Poll::Ready(_)) => Poll::Ready(polled),
    })
    .await;
    if let Poll::Ready(output) = polled {
        return output;
    }
    let wakeup = Arc::<Wakeup>::default();
    (cost.bytes_max, cost.is_offloaded) = (usize::MAX, true);
    loop {
        let waker = Waker::from(Arc::clone(&wakeup));
        let poll = move || (poll_counted(&mut call, &mut cost, &waker), call);
        (polled, call) = convert(&account, &runtime, poll).await;
        match polled {
            Poll::Ready(output) => return output,
            Poll::Pending => wakeup.0.notified().await,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use core::sync::atomic::{AtomicUsize, Ordering};
    use std::sync::mpsc;
    use tokio::task::JoinSet;

    #[tokio::test]
    async fn other_tasks_run_while_a_large_call_is_converted() {
        let (sender, receiver) = mpsc::channel();
        let call = Box::pin(async move {
            charge(LARGE_BYTES + 1).await;
            tokio::spawn(async move { sender.send(()) });
            receiver.recv_timeout(Duration::from_secs(10))
        });
        assert_eq!(run_call(Account::default(), Handle::current(), LARGE_BYTES, call).await, Ok(()));
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_small_node_converts_two_large_calls_at_a_time_and_all_finish() {
        static NOW: AtomicUsize = AtomicUsize::new(0);
        async fn part(account: Account) {
            charge(LARGE_BYTES + 1).await;
            convert(&account, &Handle::current(), || ()).await;
            assert!(NOW.fetch_add(1, Ordering::SeqCst) < 2);
            std::thread::sleep(Duration::from_millis(2));
            NOW.fetch_sub(1, Ordering::SeqCst);
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        let account = Account::with_limit(64 << 20);
        let call = || {
            let parts = (part(account.clone()), part(account.clone()));
            Box::pin(async { tokio::join!(parts.0, parts.1) })
        };
        let calls = (0..20).map(|_| run_call(account.clone(), Handle::current(), LARGE_BYTES, call()));
        assert_eq!(JoinSet::from_iter(calls).join_all().await.len(), 20);
    }
}
