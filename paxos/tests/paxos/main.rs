//! Tests of the log through its public API.

mod announcements;
mod bounded;
mod exhaustive;
mod scenarios;
mod schedules;
mod support;
