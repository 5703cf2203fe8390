//! A ring buffer of recent log lines for the dashboard.
//!
//! Invariants:
//! 1. At most [`LINES_MAX`] lines of at most [`LINE_BYTES_MAX`] bytes.
//! 2. Only kvnode's own lines that pass the filter are kept. Libraries may log payloads, including keys and
//!    values; kvnode's own lines contain neither.

use crate::moment::Moment;
use config::log_filter::own_crates;
use core::fmt::{self, Write};
use parking_lot::Mutex;
use serde_json::{Value as Json, json};
use std::collections::VecDeque;
use std::sync::Arc;
use tracing::field::{Field, Visit};
use tracing::{Event, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::layer::Context;

const LINES_MAX: usize = 300;
const LINE_BYTES_MAX: usize = 1000;

#[derive(Clone, Debug)]
struct LogLine {
    number: u64,
    at: Moment,
    level: &'static str,
    text: String,
}

/// The latest lines. Cloning shares them.
#[derive(Clone, Debug, Default)]
pub struct LogTail(Arc<Mutex<VecDeque<LogLine>>>);

impl LogTail {
    fn add(&self, level: &'static str, text: String) {
        let mut lines = self.0.lock();
        let number = lines.back().map_or(1, |l| l.number + 1);
        if lines.len() >= LINES_MAX {
            lines.pop_front();
        }
        lines.push_back(LogLine { number, at: Moment::now(), level, text });
    }

    /// The lines numbered above `after`, oldest first.
    pub fn json(&self, after: u64) -> Json {
        let one = |l: &LogLine| json!({ "number": l.number, "at": l.at.unix_ms(), "level": l.level, "text": l.text });
        self.0.lock().iter().filter(|l| l.number > after).map(one).collect()
    }
}

impl<S: Subscriber> Layer<S> for LogTail {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let target = event.metadata().target();
        let name = target.split("::").next().unwrap_or(target);
        if !own_crates().any(|own| own == name) {
            return;
        }
        self.add(event.metadata().level().as_str(), EventText::of(event));
    }
}

/// An event's message followed by its fields.
#[derive(Default)]
pub(super) struct EventText {
    message: TruncatedString,
    fields: TruncatedString,
}

impl EventText {
    /// Formats an event as one line.
    pub(super) fn of(event: &Event<'_>) -> String {
        let mut text = EventText::default();
        event.record(&mut text);
        text.into_text()
    }

    fn into_text(self) -> String {
        let mut text = self.message;
        // Writing to it never fails.
        let _ = text.write_str(&self.fields.0);
        text.0
    }
}

impl Visit for EventText {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        let _ = match field.name() {
            "message" => write!(self.message, "{value:?}"),
            name => write!(self.fields, " {name}={value:?}"),
        };
    }
}

/// A string that is truncated at [`LINE_BYTES_MAX`].
#[derive(Default)]
struct TruncatedString(String);

impl Write for TruncatedString {
    fn write_str(&mut self, more: &str) -> fmt::Result {
        if self.0.ends_with('…') {
            return Ok(());
        }
        let bytes_left = LINE_BYTES_MAX.saturating_sub(self.0.len());
        if more.len() <= bytes_left {
            self.0.push_str(more);
        } else {
            self.0.push_str(&more[..more.floor_char_boundary(bytes_left)]);
            self.0.push('…');
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tracing::subscriber::with_default;
    use tracing_subscriber::Registry;
    use tracing_subscriber::filter::Targets;
    use tracing_subscriber::layer::SubscriberExt;

    fn logged(filter: &str, emit: impl FnOnce()) -> Vec<String> {
        let tail = LogTail::default();
        let subscriber = Registry::default().with(filter.parse::<Targets>().unwrap()).with(tail.clone());
        with_default(subscriber, emit);
        let lines = tail.json(0);
        let text = |l: &Json| format!("{} {}", l["level"].as_str().unwrap(), l["text"].as_str().unwrap());
        lines.as_array().unwrap().iter().map(text).collect()
    }

    #[test]
    fn own_lines_are_kept_if_they_pass_the_filter() {
        let lines = logged("info", || {
            tracing::info!(peer = %"10.0.0.1", n = 3, "peer connected");
            tracing::debug!("too fine");
            tracing::warn!(target: "h2::codec", "a frame with a value");
            tracing::warn!(why = "no \"reason\"", "odd");
        });
        assert_eq!(lines, ["INFO peer connected peer=10.0.0.1 n=3", "WARN odd why=\"no \\\"reason\\\"\""]);
    }

    #[test]
    fn lines_are_bounded_in_number_and_length() {
        let lines = logged("info", || {
            for i in 0..LINES_MAX + 5 {
                tracing::info!("{i} {}", "ü".repeat(LINE_BYTES_MAX));
            }
        });
        assert_eq!(lines.len(), LINES_MAX);
        assert!(lines[0].starts_with("INFO 5 ü") && lines[0].ends_with("ü…"), "{}", lines[0]);
        assert!(lines.iter().all(|l| l.len() <= LINE_BYTES_MAX + 10));
    }
}
