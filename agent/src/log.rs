//! Passes the lines that the process logs to the callers of Consul's endpoint `agent/monitor`, which streams
//! them.

use futures_util::{Stream, StreamExt, stream};
use std::sync::LazyLock;
use tokio::sync::broadcast::{Sender, error::RecvError};

/// The most lines that wait for a caller. One that is further behind misses lines.
const LINES_MAX: usize = 256;

static LINES: LazyLock<Sender<(Level, String)>> = LazyLock::new(|| Sender::new(LINES_MAX));

/// The function through which the agent logs a line.
pub type Logger = fn(Level, String);

/// How much a line matters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Level {
    /// An ordinary event, such as a host that is reported as alive.
    Info,
    /// A problem that stops nothing.
    Warn,
    /// Something has failed, and is retried.
    Error,
}

impl Level {
    /// Parses one of Consul's levels. The empty name stands for the default, and no line is less than `Info`.
    pub(crate) fn parse(name: &str) -> Option<Level> {
        match name.to_ascii_lowercase().as_str() {
            "" | "trace" | "debug" | "info" => Some(Level::Info),
            "warn" => Some(Level::Warn),
            "err" | "error" => Some(Level::Error),
            _ => None,
        }
    }
}

/// Passes a line to those who follow the log, if there are any.
pub fn publish(level: Level, line: String) {
    let _ = LINES.send((level, line));
}

/// The lines from now on that have at least this level.
pub(crate) fn follow(least: Level) -> impl Stream<Item = (Level, String)> {
    let all = stream::unfold(LINES.subscribe(), |mut lines| async {
        match lines.recv().await {
            Ok(line) => Some((line, lines)),
            Err(RecvError::Lagged(count)) => {
                Some(((Level::Error, format!("{count} lines are missing")), lines))
            }
            Err(RecvError::Closed) => None,
        }
    });
    all.filter(move |(level, _)| core::future::ready(*level >= least))
}
