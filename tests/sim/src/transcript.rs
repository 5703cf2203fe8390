//! The transcript of a run: a digest for comparing runs, and an optional readable trace.

use core::fmt;
use core::hash::{Hash, Hasher};
use ring::Time;
use std::hash::DefaultHasher;
use std::io::Write;

/// The transcript of a run.
#[derive(Debug)]
pub struct Transcript {
    hasher: DefaultHasher,
    events: u64,
    is_printed: bool,
}

impl Transcript {
    /// An empty transcript; printed line by line if `is_printed`.
    pub fn new(is_printed: bool) -> Transcript {
        Transcript { hasher: DefaultHasher::new(), events: 0, is_printed }
    }

    /// Whether the trace is printed.
    pub fn is_printed(&self) -> bool {
        self.is_printed
    }

    /// Hashes an event into the digest: its time, its kind and its identifying numbers. For the core's enums,
    /// `kind` is the discriminant, so that renaming a variant does not change a digest.
    pub fn note(&mut self, now: Time, kind: impl Hash, numbers: &[u64]) {
        self.events += 1;
        self.hasher.write_u64(now.0);
        kind.hash(&mut self.hasher);
        for n in numbers {
            self.hasher.write_u64(*n);
        }
    }

    /// Prints a line if tracing is on.
    pub fn line(&self, now: Time, text: fmt::Arguments<'_>) {
        if self.is_printed {
            // A reader such as `head` may close the pipe; the run continues.
            let _ = writeln!(std::io::stdout(), "{now} {text}");
        }
    }

    /// The hash of all events so far.
    pub fn digest(&self) -> u64 {
        self.hasher.finish()
    }

    /// How many events there were.
    pub fn events(&self) -> u64 {
        self.events
    }
}
