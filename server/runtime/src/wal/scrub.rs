//! The thread that reads the WAL slowly and reports damage. The writer then has it repaired.

use core::time::Duration;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use storage::Scrubber;
use telemetry::disk::DiskStats;
use tracing::error;

/// A gigabyte of data has a WAL of up to three, which takes 24 minutes at this rate.
const BYTES_PER_SECOND: u64 = 2 << 20;
/// The pause before each pass, which keeps a small log from being read all the time.
const PAUSE: Duration = Duration::from_secs(60);

/// Runs passes until the sender of `writer_ended` is dropped.
pub(super) fn run(scrubber: &Scrubber, stats: &DiskStats, writer_ended: &Receiver<()>) {
    let sleep = |time| writer_ended.recv_timeout(time) == Err(RecvTimeoutError::Timeout);
    let mut pace = |bytes: u64| {
        stats.update_scrub(|scrub| scrub.read_bytes += bytes);
        sleep(Duration::from_micros(bytes * 1_000_000 / BYTES_PER_SECOND))
    };
    let mut report = |cause: storage::Error| {
        let fix =
            "keep this node running until it has done so; then check the disk and the kernel log ('dmesg')";
        error!(%cause, fix, "the data directory is damaged: this node writes that data again from memory");
        stats.update_scrub(|scrub| {
            scrub.errors += 1;
            scrub.last_error = cause.to_string();
        });
    };
    loop {
        if let Ok(count) = scrubber.set_aside_count() {
            stats.update_scrub(|scrub| scrub.set_aside_folders = count);
        }
        if !sleep(PAUSE) || !scrubber.pass(&mut pace, &mut report) {
            return;
        }
        stats.update_scrub(|scrub| scrub.passes += 1);
    }
}
