//! Logs: text on a terminal, JSON elsewhere, always on standard error.

mod rate_limit;
mod tail;

pub use tail::LogTail;

use config::log_filter::{LogSettings, STARTUP_TARGET, expand_aliases};
use rate_limit::LogRateLimiter;
use std::io::IsTerminal;
use tracing::Metadata;
use tracing_appender::non_blocking::{NonBlockingBuilder, WorkerGuard};
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::fmt::writer::MakeWriterExt;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{Layer, Registry};

/// The log target of the line that reports that the node has joined a ring.
pub const SERVING_TARGET: &str = "kvnode::serving";
/// Log targets that the start-up screen replaces in a terminal.
const HIDDEN_IN_TERMINAL: [&str; 2] = [STARTUP_TARGET, SERVING_TARGET];
/// Lines buffered for writing; further lines are dropped.
const BUFFERED_LINES_MAX: usize = 8192;
/// The format of log lines.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LogFormat {
    /// Text on a terminal, JSON elsewhere.
    #[default]
    Auto,
    /// Text.
    Text,
    /// One JSON object per line.
    Json,
}

/// Initializes logging. Returns the buffer of recent lines, and a guard that flushes the log when dropped.
/// Lines that cannot be written, or not fast enough, are dropped, so logging never blocks the node.
pub fn init(format: LogFormat, settings: &LogSettings) -> Result<(LogTail, WorkerGuard), String> {
    let filter = expand_aliases(&settings.filter).parse::<Targets>();
    let filter = filter.map_err(|cause| format!("`{}` is not a log filter: {cause}", settings.filter))?;
    let is_terminal = std::io::stderr().is_terminal();
    let (writer, guard) =
        NonBlockingBuilder::default().buffered_lines_limit(BUFFERED_LINES_MAX).finish(std::io::stderr());
    let is_shown = move |m: &Metadata<'_>| !is_terminal || !HIDDEN_IN_TERMINAL.contains(&m.target());
    // The log macros first compare their level with this global maximum. If it were higher than the filter
    // needs, each of the many trace lines of the `h2` crate would cost a further check.
    let level_max = Layer::<Registry>::max_level_hint(&filter).unwrap_or(LevelFilter::TRACE);
    let builder = tracing_subscriber::fmt()
        .with_max_level(level_max)
        .with_writer(writer.with_filter(is_shown))
        // The library would print its internal errors to standard error, and end the process if that failed.
        .log_internal_errors(false)
        .with_ansi(is_terminal)
        .with_target(false);
    let is_json = match format {
        LogFormat::Auto => !is_terminal,
        LogFormat::Text => false,
        LogFormat::Json => true,
    };
    let tail = LogTail::default();
    let done = if is_json {
        builder
            .json()
            .flatten_event(true)
            .finish()
            .with(filter)
            .with(tail.clone())
            .with(LogRateLimiter::default())
            .try_init()
    } else {
        builder.finish().with(filter).with(tail.clone()).with(LogRateLimiter::default()).try_init()
    };
    done.map_err(|_| "logging is already initialized")?;
    for warning in &settings.warnings {
        tracing::warn!("{warning}");
    }
    Ok((tail, guard))
}
