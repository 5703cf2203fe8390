//! Slows a backup down so that it yields to clients, and lets another thread watch and cancel it.

use core::sync::atomic::{AtomicBool, Ordering};
use core::time::Duration;
use errors::Diagnostic;
use std::io::{self, Read};
use std::time::Instant;

/// A backup rests this many times as long as it has worked. Waiting for the ring counts as work, so a busy
/// ring gets longer rests.
const REST_FACTOR: u32 = 3;
const WORK_MIN: Duration = Duration::from_millis(1);
/// The longest rest. Work that seems to take longer was a wait for the network, which left the CPU to
/// clients.
const REST_MAX: Duration = Duration::from_millis(50);
const STEP_BYTES_MAX: usize = 64 << 10;

/// What a running backup shares with the task that has started it, and that cancels it if it stops advancing.
#[derive(Debug, Default)]
pub struct Supervision {
    has_advanced: AtomicBool,
    is_cancelled: AtomicBool,
    skips_rests: bool,
}

impl Supervision {
    /// For a command, which shares its process with no client.
    pub(crate) fn without_rests() -> Supervision {
        Supervision { skips_rests: true, ..Supervision::default() }
    }

    /// Makes the backup fail at its next step.
    pub fn cancel(&self) {
        self.is_cancelled.store(true, Ordering::Relaxed);
    }

    /// Whether the backup has taken a step since the last call.
    pub fn has_advanced(&self) -> bool {
        self.has_advanced.swap(false, Ordering::Relaxed)
    }

    /// Shows that the backup goes on, and fails if it was cancelled.
    pub fn step(&self) -> Result<(), Diagnostic> {
        if self.is_cancelled.load(Ordering::Relaxed) {
            let message = "the backup was interrupted";
            return Err(Diagnostic::new(
                errors::BACKUP_INTERRUPTED,
                message,
                "it was cancelled",
                "start it again",
            ));
        }
        self.has_advanced.store(true, Ordering::Relaxed);
        Ok(())
    }

    pub(crate) fn pace<'a>(&'a self, source: Box<dyn Read + 'a>) -> Box<dyn Read + 'a> {
        Box::new(Paced { source, supervision: self, working_since: Instant::now() })
    }
}

struct Paced<'a> {
    source: Box<dyn Read + 'a>,
    supervision: &'a Supervision,
    working_since: Instant,
}

impl Read for Paced<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.supervision.step().map_err(io::Error::other)?;
        let worked = self.working_since.elapsed();
        if worked >= WORK_MIN && !self.supervision.skips_rests {
            std::thread::sleep((worked * REST_FACTOR).min(REST_MAX));
            self.working_since = Instant::now();
        }
        let length = buffer.len().min(STEP_BYTES_MAX);
        self.source.read(&mut buffer[..length])
    }
}
