//! Polling for conditions with a deadline, instead of sleeping.

use crate::Res;
use std::thread::sleep;
use std::time::{Duration, Instant};

const PAUSE: Duration = Duration::from_millis(25);

/// Retries `check` until it succeeds or `limit` has passed. On timeout the error includes the last failure.
pub fn until<T>(what: &str, limit: Duration, mut check: impl FnMut() -> Res<T>) -> Res<T> {
    let started = Instant::now();
    loop {
        match check() {
            Ok(answer) => return Ok(answer),
            Err(reason) if started.elapsed() >= limit => {
                return Err(format!("{what}: not within {limit:?}; {reason}"));
            }
            Err(_) => sleep(PAUSE),
        }
    }
}

/// Fails with the message from `otherwise` unless the condition holds.
pub fn ensure(holds: bool, otherwise: impl FnOnce() -> String) -> Res<()> {
    if holds { Ok(()) } else { Err(otherwise()) }
}
