//! The thread that reads the WAL and reports damage: slowly in the background, and fast for `kvnode verify`.
//! The writer then has it repaired.

use super::WalInput;
use core::time::Duration;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use storage::Scrubber;
use telemetry::disk::DiskStats;
use tokio::sync::mpsc::UnboundedSender;
use tracing::error;

/// The rate in the background. A gigabyte of data has a WAL of up to 3 GB, which takes 24 minutes to read.
const BYTES_PER_SECOND: u64 = 2 << 20;
/// The rate while an operator waits. It leaves half of a modest volume's throughput to the writer.
const DEMANDED_BYTES_PER_SECOND: u64 = 64 << 20;
/// The pause before each pass, which keeps a small log from being read all the time.
const PAUSE: Duration = Duration::from_mins(1);

/// Why a wait has ended early.
#[derive(Clone, Copy, Debug)]
enum Interruption {
    /// A fast pass has to start from the beginning.
    Demand,
    WriterEnded,
}

/// Runs passes until the WAL's writer drops the sender of `demands`. A *demand* asks for a fast pass, which
/// replaces the current one. Only the results of those passes are sent.
pub(super) fn run(
    scrubber: &Scrubber,
    stats: &DiskStats,
    demands: &Receiver<()>,
    results: &UnboundedSender<WalInput>,
) {
    let mut is_demanded = false;
    loop {
        // The count is only reported, so the last one stays if the directory cannot be listed.
        if let Ok(count) = scrubber.set_aside_count() {
            stats.update_scrub(|scrub| scrub.set_aside_folders = count);
        }
        let ended = if is_demanded {
            // A failure to send the result is ignored, because the event loop may have stopped.
            pass(scrubber, stats, demands, DEMANDED_BYTES_PER_SECOND)
                .map(|has_damage| _ = results.send(WalInput::Scrubbed { has_damage }))
        } else {
            sleep(demands, PAUSE).and_then(|()| pass(scrubber, stats, demands, BYTES_PER_SECOND)).map(drop)
        };
        is_demanded = match ended {
            Ok(()) => false,
            Err(Interruption::Demand) => true,
            Err(Interruption::WriterEnded) => return,
        };
    }
}

fn sleep(demands: &Receiver<()>, time: Duration) -> Result<(), Interruption> {
    match demands.recv_timeout(time) {
        Ok(()) => Err(Interruption::Demand),
        Err(RecvTimeoutError::Disconnected) => Err(Interruption::WriterEnded),
        Err(RecvTimeoutError::Timeout) => Ok(()),
    }
}

/// Reads all files once, and returns whether any is damaged.
fn pass(
    scrubber: &Scrubber,
    stats: &DiskStats,
    demands: &Receiver<()>,
    bytes_per_second: u64,
) -> Result<bool, Interruption> {
    let (mut slept, mut has_damage) = (Ok(()), false);
    // The scrubber calls this with the bytes that it has just read. False ends the pass, and `slept` says
    // why.
    let mut pace = |bytes: u64| {
        stats.update_scrub(|scrub| scrub.read_bytes += bytes);
        slept =
            slept.and_then(|()| sleep(demands, Duration::from_micros(bytes * 1_000_000 / bytes_per_second)));
        slept.is_ok()
    };
    let mut report = |cause: storage::Error| {
        let fix =
            "keep this node running until it has done so; then check the disk and the kernel log ('dmesg')";
        error!(%cause, fix, "the data directory is damaged: this node writes that data again from memory");
        has_damage = true;
        stats.update_scrub(|scrub| {
            scrub.errors += 1;
            scrub.last_error = cause.to_string();
        });
    };
    scrubber.pass(&mut pace, &mut report);
    slept?;
    stats.update_scrub(|scrub| scrub.passes += 1);
    Ok(has_damage)
}
