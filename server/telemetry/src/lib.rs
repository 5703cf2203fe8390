//! What a node reports about itself: logs, metrics, traces, and the recent history that the dashboard shows.
//!
//! Nothing here influences how a request is served.

pub mod disk;
pub mod event_feed;
pub mod hot_keys;
pub mod latency;
pub mod logging;
pub mod metrics;
pub mod moment;
pub mod recent;
pub mod samples;
pub mod traces;
