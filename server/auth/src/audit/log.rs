//! The buffer between the threads that serve clients and the one that writes the audit log.
//!
//! Invariants:
//! 1. No client waits for the disk. A line that does not fit into the buffer is lost.
//! 2. Lost lines are counted, and a line in their place gives their number.

use super::entry::member;
use super::writer::Writer;
use core::time::Duration;
use errors::{Diagnostic, SETTING_INVALID};
use jiff::Timestamp;
use parking_lot::{Condvar, Mutex};
use std::io::{self, Write};
use std::path::Path;
use std::sync::{Arc, Weak};
use std::thread;
use std::time::{Instant, SystemTime};

/// Lines wait this long, so that many share one write.
const BATCH_TIME: Duration = Duration::from_millis(50);
/// How often an idle writer looks for a rotation, and a failing one tries again.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// A write that takes this long is a finding.
const STALLED_AFTER: Duration = Duration::from_secs(5);
/// A loss stays a finding for this long.
const LOSS_REPORTED_FOR: Duration = Duration::from_hours(1);
/// The buffer's share of the memory limit, and its bounds. The writer holds a second buffer while it writes.
const MEMORY_DIVISOR: usize = 256;
const BUFFER_BYTES_MIN: usize = 1 << 20;
const BUFFER_BYTES_MAX: usize = 16 << 20;
/// A transaction's lines arrive at once. So the buffer may grow to this multiple of its limit, unless a write
/// has failed or has been running for `BEHIND_AFTER`.
const BURST_FACTOR: usize = 8;
const BEHIND_AFTER: Duration = Duration::from_secs(1);

/// A node's audit log.
#[derive(Debug)]
pub struct AuditLog {
    state: Mutex<State>,
    /// Signals the first line in the buffer, and the end of a write.
    changed: Condvar,
    buffer_bytes_max: usize,
}

/// Counts the buffers towards the node's memory. The budget itself is in a crate that depends on this one.
pub trait MemoryMeter: core::fmt::Debug + Send {
    /// Called with their size, whenever that may have changed.
    fn set_bytes(&mut self, bytes: usize);
}

#[derive(Debug, Default)]
struct State {
    buffer: Vec<u8>,
    /// The size of the writer's buffer.
    writer_bytes: usize,
    meter: Option<Box<dyn MemoryMeter>>,
    /// The Unix time in ms of the last line, and how that line starts.
    line_start: (u128, Vec<u8>),
    lines_lost: u64,
    /// How many of the lost lines a line in the log has reported.
    lines_lost_logged: u64,
    lost_at: Option<Instant>,
    /// When the writer took the lines that it still has.
    writing_since: Option<Instant>,
    /// The error of the latest write, if that has failed.
    error: Option<io::Error>,
}

impl State {
    /// Appends a line, which is a JSON object. Its first member is the time, and `write_members` adds the
    /// others. The time is formatted only once in each millisecond.
    fn push(&mut self, write_members: impl FnOnce(&mut Vec<u8>)) {
        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
        let (cached_ms, start) = &mut self.line_start;
        if core::mem::replace(cached_ms, now.as_millis()) != now.as_millis() || start.is_empty() {
            let time = Timestamp::UNIX_EPOCH.checked_add(now).unwrap_or(Timestamp::MAX);
            start.clear();
            _ = write!(start, r#"{{"time":"{time:.3}""#);
        }
        self.buffer.extend_from_slice(start);
        write_members(&mut self.buffer);
        self.buffer.extend_from_slice(b"}\n");
        self.count_memory();
    }

    fn count_memory(&mut self) {
        if let Some(meter) = &mut self.meter {
            meter.set_bytes(self.buffer.capacity() + self.writer_bytes);
        }
    }

    fn has_room(&self, bytes_max: usize) -> bool {
        let keeps_up =
            || self.error.is_none() && self.writing_since.is_none_or(|at| at.elapsed() < BEHIND_AFTER);
        self.buffer.len() < bytes_max || self.buffer.len() < BURST_FACTOR * bytes_max && keeps_up()
    }

    /// Hands the buffer to the writer, with a last line that counts the lines which were lost since the
    /// previous time.
    fn take(&mut self) -> Vec<u8> {
        let lost = self.lines_lost - core::mem::replace(&mut self.lines_lost_logged, self.lines_lost);
        if lost > 0 {
            self.push(|line| {
                member(line, "action", "lost");
                member(line, "lines", lost);
            });
        }
        (self.writing_since, self.writer_bytes) = (Some(Instant::now()), self.buffer.capacity());
        core::mem::take(&mut self.buffer)
    }
}

impl AuditLog {
    /// Opens a file, or standard output for `-`, and starts the thread that writes to it.
    pub(crate) fn open(path: &Path, memory_bytes_max: usize) -> Result<Arc<AuditLog>, Diagnostic> {
        let buffer_bytes_max = (memory_bytes_max / MEMORY_DIVISOR).clamp(BUFFER_BYTES_MIN, BUFFER_BYTES_MAX);
        let log = Arc::new(AuditLog { state: Mutex::default(), changed: Condvar::new(), buffer_bytes_max });
        let weak = Arc::downgrade(&log);
        let spawn = |writer| {
            thread::Builder::new().name("audit-log".to_owned()).spawn(move || write_all(&weak, writer))
        };
        Writer::open(path).and_then(spawn).map(|_| log).map_err(|error| {
            let fix = "set --audit-log (KVNODE_AUDIT_LOG) to a file in a directory that the node may write to, or to - for standard output";
            Diagnostic::new(SETTING_INVALID, "cannot open the audit log", format!("{}: {error}", path.display()), fix)
        })
    }

    /// Sets what counts the log's memory.
    pub fn charge_to(&self, meter: Box<dyn MemoryMeter>) {
        self.state.lock().meter = Some(meter);
    }

    /// Adds a line and wakes the writer, or counts the line as lost if the buffer is full.
    pub(super) fn append(&self, write_members: impl FnOnce(&mut Vec<u8>)) {
        let state = &mut *self.state.lock();
        if !state.has_room(self.buffer_bytes_max) {
            state.lines_lost += 1;
            state.lost_at = Some(Instant::now());
            return;
        } else if state.buffer.is_empty() {
            self.changed.notify_all();
        }
        state.push(write_members);
    }

    /// Waits until all lines are written, but no longer than `timeout`.
    pub fn flush(&self, timeout: Duration) {
        let is_pending = |state: &mut State| !state.buffer.is_empty() || state.writing_since.is_some();
        self.changed.wait_while_for(&mut self.state.lock(), is_pending, timeout);
    }

    /// The lines that were lost since the process started.
    pub fn lines_lost(&self) -> u64 {
        self.state.lock().lines_lost
    }

    /// The finding for `status`, if lines cannot be written or were lost lately.
    pub fn problem(&self) -> Option<String> {
        let state = self.state.lock();
        let condition = match &state.error {
            Some(error) => format!("cannot be written ({error})"),
            None if state.writing_since.is_some_and(|at| at.elapsed() >= STALLED_AFTER) => {
                "is stalled".to_owned()
            }
            None if state.lost_at?.elapsed() < LOSS_REPORTED_FOR => {
                "fell behind within the last hour".to_owned()
            }
            None => return None,
        };
        let fix = "check the space and speed of its disk, or the program that reads it";
        Some(format!(
            "the audit log {condition}, and has lost {}: {fix}",
            errors::count_text(state.lines_lost, "line")
        ))
    }
}

/// Writes lines for as long as the log exists.
fn write_all(log: &Weak<AuditLog>, mut writer: Writer) {
    while let Some(log) = log.upgrade() {
        // After a failed write, the remaining lines are tried again before new ones are taken.
        if writer.lines.is_empty() {
            // The wait ends even without lines, so that the writer notices a rotated file or a dropped log.
            log.changed.wait_while_for(&mut log.state.lock(), |state| state.buffer.is_empty(), POLL_INTERVAL);
            thread::sleep(BATCH_TIME);
            writer.lines = log.state.lock().take();
        }
        let (error, mut state) = (writer.write().err(), log.state.lock());
        if let (Some(error), None) = (&error, &state.error) {
            tracing::warn!(%error, "cannot write the audit log");
        }
        state.error = error;
        if state.error.is_some() {
            drop(state);
            thread::sleep(POLL_INTERVAL);
        } else {
            (state.writing_since, state.writer_bytes) = (None, 0);
            state.count_memory();
            log.changed.notify_all();
        }
    }
}
