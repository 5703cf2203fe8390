//! Log rate limiting. A repeated message fills disks and hides other lines, so each call site may log only a
//! fixed number of lines per window. A summary then reports how many were suppressed.
//!
//! Invariants:
//! 1. Limits apply per call site. `debug` and `trace` lines are never suppressed.

use super::tail::EventText;
use core::time::Duration;
use parking_lot::Mutex;
use std::collections::HashMap;
use tokio::time::Instant;
use tracing::{Event, Level, Subscriber, warn};
use tracing_subscriber::Layer;
use tracing_subscriber::layer::Context;

/// The most warnings or errors, and the most `info` lines, that a call site may log in one [`WINDOW`].
const WARNINGS_MAX: u32 = 8;
const INFO_LINES_MAX: u32 = 200;
/// After this time the count resets and suppressed lines are reported.
const WINDOW: Duration = Duration::from_secs(30);
/// The log target of the summary line.
const TARGET: &str = "kvnode::log";

/// A file and a line.
type CallSite = (&'static str, u32);

#[derive(Debug)]
struct CallSiteState {
    since: Instant,
    count: u32,
    suppressed: u64,
    /// The first suppressed line.
    example: String,
}

/// A layer that suppresses lines from call sites that log too often.
#[derive(Debug, Default)]
pub(super) struct LogRateLimiter(Mutex<HashMap<CallSite, CallSiteState>>);

impl LogRateLimiter {
    /// Whether this call site may log another line.
    fn allows(&self, place: CallSite, most: u32, now: Instant, text: impl FnOnce() -> String) -> bool {
        let mut kinds = self.0.lock();
        let new = || CallSiteState { since: now, count: 0, suppressed: 0, example: String::new() };
        let kind = kinds.entry(place).or_insert_with(new);
        kind.count = kind.count.saturating_add(1);
        if kind.count <= most {
            return true;
        }
        if kind.suppressed == 0 {
            kind.example = text();
        }
        kind.suppressed += 1;
        false
    }

    /// Ends expired windows, and returns the count and an example of their suppressed lines.
    fn due(&self, now: Instant) -> Vec<(u64, String)> {
        let mut due = Vec::new();
        self.0.lock().retain(|_, kind| {
            let is_over = now.duration_since(kind.since) >= WINDOW;
            if is_over && kind.suppressed > 0 {
                due.push((kind.suppressed, core::mem::take(&mut kind.example)));
            }
            !is_over
        });
        due
    }
}

impl<S: Subscriber> Layer<S> for LogRateLimiter {
    fn event_enabled(&self, event: &Event<'_>, _: Context<'_, S>) -> bool {
        let metadata = event.metadata();
        let most = match *metadata.level() {
            _ if metadata.target() == TARGET => return true,
            Level::ERROR | Level::WARN => WARNINGS_MAX,
            Level::INFO => INFO_LINES_MAX,
            _ => return true,
        };
        let now = Instant::now();
        // There is no timer, so a summary appears only when another line is logged.
        for (left_out, example) in self.due(now) {
            warn!(target: TARGET, left_out, example, "suppressed repeated log lines");
        }
        let place = (metadata.file().unwrap_or_default(), metadata.line().unwrap_or_default());
        self.allows(place, most, now, || EventText::of(event))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::logging::LogTail;
    use tracing::subscriber::with_default;
    use tracing_subscriber::Registry;
    use tracing_subscriber::layer::SubscriberExt;

    #[test]
    fn only_the_flooding_call_site_is_suppressed() {
        let tail = LogTail::default();
        with_default(Registry::default().with(tail.clone()).with(LogRateLimiter::default()), || {
            for i in 0..1000 {
                warn!(i, "out of files");
            }
            warn!("something else");
        });
        let lines = tail.json(0);
        let lines = lines.as_array().unwrap();
        assert_eq!(lines.len(), usize::try_from(WARNINGS_MAX).unwrap() + 1);
        assert_eq!(lines.last().unwrap()["text"], "something else");
    }

    #[tokio::test(start_paused = true)]
    async fn suppressed_lines_are_reported_and_the_count_resets() {
        let flood = LogRateLimiter::default();
        let one =
            |flood: &LogRateLimiter| flood.allows(("here", 1), 2, Instant::now(), || "a flood".to_owned());
        assert_eq!([one(&flood), one(&flood), one(&flood), one(&flood)], [true, true, false, false]);
        assert!(flood.due(Instant::now()).is_empty());
        tokio::time::advance(WINDOW).await;
        assert_eq!(flood.due(Instant::now()), [(2, "a flood".to_owned())]);
        assert!(one(&flood));
    }
}
