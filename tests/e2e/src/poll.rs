//! Polling for conditions with a deadline, instead of sleeping.

use crate::Res;
use std::panic::resume_unwind;
use std::thread::sleep;
use std::time::{Duration, Instant};

const PAUSE_MIN: Duration = Duration::from_millis(5);
const PAUSE_MAX: Duration = Duration::from_millis(25);

/// Retries `check` until it succeeds or `limit` has passed. On timeout the error includes the last failure.
pub fn until<T>(what: &str, limit: Duration, mut check: impl FnMut() -> Res<T>) -> Res<T> {
    let started = Instant::now();
    loop {
        match check() {
            Ok(answer) => return Ok(answer),
            Err(reason) if started.elapsed() >= limit => {
                return Err(format!("{what}: not within {limit:?}; {reason}"));
            }
            Err(_) => sleep((started.elapsed() / 4).clamp(PAUSE_MIN, PAUSE_MAX)),
        }
    }
}

/// Fails with the message from `otherwise` unless the condition holds.
pub fn ensure(holds: bool, otherwise: impl FnOnce() -> String) -> Res<()> {
    if holds { Ok(()) } else { Err(otherwise()) }
}

/// Waits for a future on a thread and runtime of its own, so that asynchronous code can call it too.
pub fn block_on<T: Send>(future: impl Future<Output = T> + Send) -> T {
    let runtime = || tokio::runtime::Builder::new_current_thread().enable_all().build();
    let run = || runtime().expect("a runtime can be created").block_on(future);
    std::thread::scope(|scope| scope.spawn(run).join()).unwrap_or_else(|panic| resume_unwind(panic))
}
