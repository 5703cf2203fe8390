//! The log of an agent, and of the registration of containers.

use crate::output::print_stderr;
use agent::log::{Level, publish};

pub(super) fn log(level: Level, line: impl Into<String>) {
    let line = line.into();
    print_stderr(&line);
    publish(level, line);
}
