//! The threads that write a durable node's write-ahead log (WAL).
//!
//! The event loop hands one batch at a time to the *writer* thread, which encodes, writes and syncs it. The
//! *maintenance* thread deletes obsolete segments and preallocates the next, so that neither delays a commit.
//! The *scrubber* thread looks for damage (`scrub`).
//!
//! Invariants:
//! 1. The event loop never waits for the disk.
//! 2. After a failed write or sync, no batch is reported as synced.
//! 3. No batch is reported as synced after a file of the WAL has vanished (`presence`). The process then
//!    keeps running, because its memory may hold the only copy.

mod diagnosis;
mod presence;
mod scrub;
mod space;

pub use diagnosis::diagnose;
pub use space::WalSizes;

use crate::allocator;
use core::sync::atomic::{AtomicU64, Ordering};
use core::time::Duration;
use messages::storage::{WalSpace, WriteBatch};
use presence::{Presence, Vanished};
use std::io;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, SyncSender, channel, sync_channel};
use std::thread::{Builder, sleep};
use std::time::Instant;
use storage::{Error, Maintenance, Wal};
use telemetry::disk::DiskStats;
use tokio::sync::mpsc;
use tracing::{error, info, warn};

/// How often the free space is read while batches are written, and how often a batch that found none is
/// retried.
const SPACE_INTERVAL_BUSY: Duration = Duration::from_millis(50);
/// How often it is read on an idle node. Other programs may use or free space.
const SPACE_INTERVAL_IDLE: Duration = Duration::from_secs(1);
/// How often every file of the log is checked, even if the directory has not changed.
const PRESENCE_INTERVAL: Duration = Duration::from_secs(1);
/// The WAL's peak size is estimated again when the data has changed by this much.
const ESTIMATE_STEP_BYTES: usize = 64 << 10;

/// What the writer tells the event loop.
#[derive(Clone, Copy, Debug)]
pub(crate) enum WalInput {
    /// The batch in flight is durable, and ends at this position.
    Synced(u64),
    /// The disk has become nearly full, or has space again.
    DiskFull(bool),
    /// The space that is left has changed.
    Space(WalSpace),
    /// The batches up to this one have to become obsolete, so that a damaged segment can be deleted.
    Damaged(u64),
    /// The scrubber's pass that the event loop has asked for has ended, with or without finding damage.
    Scrubbed { has_damage: bool },
    /// Files of the log have vanished. Nothing follows this.
    DiskGone,
}

/// What the event loop asks of the writer.
#[derive(Debug)]
enum WalJob {
    Append(WriteBatch),
    /// Have the scrubber check all files now.
    Scrub,
}

/// The event loop's connection to the writer, which ends when this is dropped.
#[derive(Debug)]
pub struct WalPort {
    pub(crate) sender: BatchSender,
    /// Bounded by the protocol: one batch and one pass of the scrubber are in flight, and a space check
    /// reports at most two changes.
    pub(crate) inputs: mpsc::UnboundedReceiver<WalInput>,
}

/// The sending half of a [`WalPort`].
#[derive(Debug)]
pub(crate) struct BatchSender {
    jobs: Sender<WalJob>,
    /// The largest size that the WAL can reach with the present data. The writer reserves space for it.
    peak_bytes: Arc<AtomicU64>,
    /// The size of the data when `peak_bytes` was estimated.
    estimated_at: Option<usize>,
}

impl BatchSender {
    pub(crate) fn send(&self, batch: WriteBatch) {
        // If the writer has ended, it has reported why.
        let _ = self.jobs.send(WalJob::Append(batch));
    }

    /// Asks for a fast pass of the scrubber, which ends with [`WalInput::Scrubbed`].
    pub(crate) fn scrub(&self) {
        let _ = self.jobs.send(WalJob::Scrub);
    }

    /// Updates how large the WAL may get. Small changes of the data are ignored.
    pub(crate) fn update_peak(&mut self, data_bytes: usize, estimate: impl FnOnce() -> u64) {
        if self.estimated_at.is_none_or(|at| at.abs_diff(data_bytes) >= ESTIMATE_STEP_BYTES) {
            self.estimated_at = Some(data_bytes);
            self.peak_bytes.store(estimate(), Ordering::Relaxed);
        }
    }
}

/// The running threads, as the process supervises them.
#[derive(Debug)]
pub struct WalThreads {
    /// Closed when all threads have released the WAL.
    failures: mpsc::UnboundedReceiver<Error>,
}

impl WalThreads {
    /// Waits for a write or sync to fail. Returns `None` once the threads have ended, which they do after the
    /// event loop.
    pub async fn ended(&mut self) -> Option<Error> {
        self.failures.recv().await
    }
}

/// Starts the threads that append to `wal`.
pub fn start(wal: Wal, sizes: WalSizes, stats: Arc<DiskStats>) -> io::Result<(WalPort, WalThreads)> {
    let (jobs, queue) = channel();
    let (to_loop, inputs) = mpsc::unbounded_channel();
    let (failed, failures) = mpsc::unbounded_channel();
    let (wake_maintenance, wakeups) = sync_channel(1);
    let (maintenance_failed, maintenance_failures) = channel();
    let (maintenance, peak_bytes) = (wal.maintenance(), Arc::new(AtomicU64::new(0)));
    let (demand_scrub, demands) = channel();
    let (scrubber, scrub_stats, results) = (wal.scrubber(), Arc::clone(&stats), to_loop.clone());
    spawn("kvnode-scrub", failed.clone(), move || {
        scrub::run(&scrubber, &scrub_stats, &demands, &results);
        Ok(())
    })?;
    let writer = Writer {
        demand_scrub,
        last_damaged_batch: None,
        position: wal.end_position(),
        maintenance: maintenance.clone(),
        presence: Presence::new(stats.path.clone()),
        checked_all_at: Instant::now(),
        maintenance_failures,
        wal,
        sizes,
        stats,
        to_loop,
        wake_maintenance,
        peak_bytes: Arc::clone(&peak_bytes),
        space: WalSpace::default(),
    };
    spawn("kvnode-wal", failed.clone(), move || writer.run(&queue))?;
    spawn("kvnode-wal-gc", failed, move || {
        // The writer decides whether an error is fatal, unless it has ended.
        maintain(&maintenance, &wakeups).or_else(|e| maintenance_failed.send(e).map_err(|unsent| unsent.0))
    })?;
    let sender = BatchSender { jobs, peak_bytes, estimated_at: None };
    Ok((WalPort { sender, inputs }, WalThreads { failures }))
}

fn spawn(
    name: &str,
    failed: mpsc::UnboundedSender<Error>,
    run: impl FnOnce() -> Result<(), Error> + Send + 'static,
) -> io::Result<()> {
    let thread = Builder::new().name(name.to_owned()).spawn(move || match run() {
        // The other thread reports the error that poisoned the log.
        Ok(()) | Err(Error::Poisoned) => {}
        Err(e) => drop(failed.send(e)),
    });
    thread.map(drop)
}

/// Runs maintenance at each wakeup, until the writer has ended. A full disk is not fatal, so that work is
/// left for a later wakeup.
fn maintain(maintenance: &Maintenance, wakeups: &Receiver<()>) -> Result<(), Error> {
    while wakeups.recv().is_ok() {
        match maintenance.run() {
            Err(Error::Full { .. }) => sleep(SPACE_INTERVAL_BUSY),
            result => result?,
        }
    }
    Ok(())
}

/// Why the writer cannot go on.
#[derive(Debug, thiserror::Error)]
enum WriterFailure {
    #[error(transparent)]
    Storage(#[from] Error),
    #[error(transparent)]
    Vanished(#[from] Vanished),
}

struct Writer {
    wal: Wal,
    presence: Presence,
    /// When the presence of all files was last checked.
    checked_all_at: Instant,
    maintenance_failures: Receiver<Error>,
    maintenance: Maintenance,
    sizes: WalSizes,
    stats: Arc<DiskStats>,
    to_loop: mpsc::UnboundedSender<WalInput>,
    wake_maintenance: SyncSender<()>,
    peak_bytes: Arc<AtomicU64>,
    /// The end position of the last synced batch.
    position: u64,
    /// What the event loop was last told about the space.
    space: WalSpace,
    /// The scrubber's thread ends when this is dropped.
    demand_scrub: Sender<()>,
    /// What the event loop was last told about damage.
    last_damaged_batch: Option<u64>,
}

impl Writer {
    /// Writes batches until the event loop ends. A storage error is returned, and ends the process, unless
    /// files of the WAL have vanished.
    fn run(mut self, queue: &Receiver<WalJob>) -> Result<(), Error> {
        let vanished = match self.write_all(queue) {
            Ok(()) => return Ok(()),
            Err(WriterFailure::Vanished(vanished)) => vanished,
            // A storage error may only be the effect of a deleted directory, which must not end the process.
            Err(WriterFailure::Storage(error)) => match self.presence.check_all(self.wal.needed_files()) {
                Ok(()) => return Err(self.root_cause(error)),
                Err(vanished) => vanished,
            },
        };
        let fix = "if the other nodes have no quorum without this one, first read what you need with 'kvnode get --stale'; then \
                   stop it, start it with an empty data directory, and run 'kvnode remove' for its old id";
        let dir = self.stats.path.display();
        error!(%dir, cause = %vanished, fix, "the data directory is gone: this node acknowledges no more writes");
        self.notify(WalInput::DiskGone);
        drop(self);
        // The node keeps running (invariant 3), so its batches are discarded until the event loop ends.
        queue.iter().for_each(drop);
        Ok(())
    }

    /// A failure in one thread poisons the WAL, so that all later calls fail with `Poisoned`. This replaces
    /// that error by the original one of the maintenance thread.
    fn root_cause(&self, error: Error) -> Error {
        let is_poisoned = matches!(error, Error::Poisoned);
        is_poisoned
            .then(|| self.maintenance_failures.recv_timeout(SPACE_INTERVAL_IDLE).ok())
            .flatten()
            .unwrap_or(error)
    }

    fn write_all(&mut self, queue: &Receiver<WalJob>) -> Result<(), WriterFailure> {
        self.check_files()?;
        self.check_space(false)?;
        // The time and the WAL's position at the last check of the free space.
        let mut checked = (Instant::now(), self.position);
        loop {
            match queue.recv_timeout(SPACE_INTERVAL_IDLE) {
                Ok(WalJob::Append(batch)) => self.append(&batch)?,
                Ok(WalJob::Scrub) => _ = self.demand_scrub.send(()),
                Err(RecvTimeoutError::Timeout) => self.check_files()?,
                Err(RecvTimeoutError::Disconnected) => return Ok(()),
            }
            if let Ok(error) = self.maintenance_failures.try_recv() {
                return Err(error.into());
            }
            self.start_maintenance();
            // Only this thread can return the pages in which it has encoded batches.
            allocator::trim();
            let has_grown = self.position - checked.1 >= self.sizes.segment_bytes / 4;
            if has_grown || checked.0.elapsed() >= SPACE_INTERVAL_BUSY {
                self.repair_damage()?;
                self.check_space(false)?;
                checked = (Instant::now(), self.position);
            }
        }
    }

    /// Makes a batch durable. Without space for it, this waits until there is some, and the node does not
    /// vote meanwhile.
    fn append(&mut self, batch: &WriteBatch) -> Result<(), WriterFailure> {
        let began = Instant::now();
        let mut is_reported = false;
        let position = loop {
            match self.wal.append(batch) {
                // The event loop has ended, so nothing waits for this batch.
                Err(Error::Full { .. }) if self.to_loop.is_closed() => return Ok(()),
                Err(e @ Error::Full { .. }) => {
                    if !core::mem::replace(&mut is_reported, true) {
                        error!(
                            fix = diagnose(&e).fix,
                            "{e}; this node acknowledges nothing until there is space"
                        );
                    }
                    self.check_files()?;
                    self.check_space(true)?;
                    self.start_maintenance();
                    sleep(SPACE_INTERVAL_BUSY);
                }
                result => break result?,
            }
        };
        // A sync also succeeds on a deleted file, so the files are checked first (invariant 3).
        self.check_files()?;
        self.notify(WalInput::Synced(position));
        self.stats.record_batch(position - self.position, began.elapsed());
        self.position = position;
        Ok(())
    }

    /// Starts the repair of what the scrubber has found, and reports its end.
    fn repair_damage(&mut self) -> Result<(), WriterFailure> {
        if self.maintenance.is_damaged() {
            self.stats.set_damaged(true);
            // A file that was replaced is not this node's to repair.
            self.presence.check_all(self.wal.needed_files())?;
            if let Some(last_batch) = self.wal.abandon_damaged()?
                && self.last_damaged_batch.replace(last_batch) != Some(last_batch)
            {
                self.notify(WalInput::Damaged(last_batch));
            }
        } else if self.stats.set_damaged(false) {
            // `set_damaged` has returned true, which means that a repair has just ended.
            info!(dir = %self.stats.path.display(), "the damaged data was written again from memory");
        }
        Ok(())
    }

    fn check_files(&mut self) -> Result<(), Vanished> {
        if self.checked_all_at.elapsed() < PRESENCE_INTERVAL {
            return self.presence.check_changed(self.wal.active_file(), || self.wal.needed_files());
        }
        self.checked_all_at = Instant::now();
        self.presence.check_all(self.wal.needed_files())
    }

    fn start_maintenance(&self) {
        if self.maintenance.is_due() {
            // One pending wakeup is enough.
            let _ = self.wake_maintenance.try_send(());
        }
    }

    /// Reads the free space, and tells the event loop what has changed. `is_blocked` says that a batch has
    /// just failed for lack of space.
    fn check_space(&mut self, is_blocked: bool) -> Result<(), Error> {
        let (used_bytes, free_bytes) = (self.wal.used_bytes(), self.wal.free_bytes()?);
        let (was_full, peak_bytes) = (self.stats.is_full(), self.peak_bytes.load(Ordering::Relaxed));
        let reserve_bytes = self.sizes.reserve_bytes(used_bytes, peak_bytes, was_full);
        let is_full = is_blocked || free_bytes < reserve_bytes;
        self.stats.set_space(used_bytes, free_bytes, is_full);
        let space = self.wal.space(free_bytes);
        if core::mem::replace(&mut self.space, space) != space {
            self.notify(WalInput::Space(space));
        }
        if is_full == was_full {
            return Ok(());
        }
        self.notify(WalInput::DiskFull(is_full));
        let dir = self.stats.path.display();
        if is_full {
            let fix = "free space on that volume, enlarge it or its quota, delete keys, or add nodes";
            warn!(%dir, used_bytes, free_bytes, reserve_bytes, fix, "the disk is nearly full: refusing writes that add data");
        } else {
            info!(%dir, used_bytes, free_bytes, "the disk has free space again: accepting all writes");
        }
        Ok(())
    }

    fn notify(&self, input: WalInput) {
        // The event loop may have stopped.
        let _ = self.to_loop.send(input);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ring::NodeId;
    use std::assert_matches;
    use std::fs;
    use std::path::{Path, PathBuf};
    use storage::{DataDir, OsDisk};

    /// Segments of two batches each.
    const SIZES: WalSizes = WalSizes { segment_bytes: 2048 };

    struct Log {
        dir: PathBuf,
        port: WalPort,
        threads: WalThreads,
        batches: u64,
    }

    impl Log {
        /// A log with five synced batches in three segments.
        fn new(name: &str) -> Log {
            let dir =
                std::env::temp_dir().join(format!("kvnode-wal-{}-{name}", std::process::id())).join("data");
            let wal = DataDir::open(Arc::new(OsDisk::default()), &dir)
                .unwrap()
                .create(NodeId(1), SIZES.segment_bytes)
                .unwrap();
            let (port, threads) =
                start(wal, SIZES, Arc::new(DiskStats::new(dir.clone(), Duration::ZERO))).unwrap();
            let mut log = Log { dir, port, threads, batches: 0 };
            assert!((0..5).all(|_| log.append(1)));
            while !log.dir.join("spare.tmp").exists() {
                sleep(Duration::from_millis(5));
            }
            // The directory's time of change may be as coarse as the kernel's tick.
            sleep(Duration::from_millis(20));
            log
        }

        /// Whether the next batch is reported as synced, and not the disk as gone.
        fn append(&mut self, retain_from: u64) -> bool {
            self.batches += 1;
            self.port.sender.send(WriteBatch { number: self.batches, retain_from, records: Vec::new() });
            self.is_synced_next()
        }

        fn is_synced_next(&mut self) -> bool {
            loop {
                match self.port.inputs.blocking_recv().expect("the writer reports something") {
                    WalInput::Synced(_) => return true,
                    WalInput::DiskGone => return false,
                    WalInput::DiskFull(_)
                    | WalInput::Space(_)
                    | WalInput::Damaged(_)
                    | WalInput::Scrubbed { .. } => {}
                }
            }
        }

        /// Whether a pass that starts now finds damage.
        fn scrub(&mut self) -> bool {
            self.port.sender.scrub();
            loop {
                if let WalInput::Scrubbed { has_damage } = self.port.inputs.blocking_recv().unwrap() {
                    return has_damage;
                }
            }
        }

        /// Checks that the threads run for as long as the event loop, and end without an error.
        fn finish(mut self) {
            assert_matches!(self.threads.failures.try_recv(), Err(mpsc::error::TryRecvError::Empty));
            drop(self.port);
            assert!(self.threads.failures.blocking_recv().is_none());
            fs::remove_dir_all(self.dir.parent().unwrap()).unwrap();
        }
    }

    fn segment(dir: &Path, number: u64) -> PathBuf {
        dir.join(format!("{number:016x}.wal"))
    }

    #[test]
    fn no_batch_is_reported_as_synced_after_a_needed_file_has_vanished() {
        type Fault = fn(&Path) -> io::Result<()>;
        let faults: [(&str, Fault); 7] = [
            ("deleted", |dir| fs::remove_dir_all(dir)),
            ("moved", |dir| fs::rename(dir, dir.with_file_name("moved"))),
            ("identity", |dir| fs::remove_file(dir.join("identity"))),
            ("oldest", |dir| fs::remove_file(segment(dir, 1))),
            ("active", |dir| fs::remove_file(segment(dir, 3))),
            ("truncated", |dir| fs::write(segment(dir, 3), [])),
            ("replaced", |dir| {
                fs::copy(segment(dir, 3), dir.join("copy"))?;
                fs::rename(dir.join("copy"), segment(dir, 3))
            }),
        ];
        for (name, fault) in faults {
            let mut log = Log::new(name);
            fault(&log.dir).unwrap();
            assert!(!log.append(1), "{name}");
            assert!(log.port.inputs.blocking_recv().is_none(), "{name}");
            log.finish();
        }
    }

    #[test]
    fn a_demanded_pass_starts_at_once_and_reports_damage() {
        use std::os::unix::fs::FileExt;
        let mut log = Log::new("demanded");
        assert!(!log.scrub());
        let file = fs::File::options().write(true).open(segment(&log.dir, 2)).unwrap();
        file.write_all_at(b"rotten", 520).unwrap();
        assert!(log.scrub());
        log.finish();
    }

    #[test]
    fn an_idle_writer_notices_a_truncated_segment() {
        let mut log = Log::new("idle");
        fs::write(segment(&log.dir, 1), []).unwrap();
        assert!(!log.is_synced_next());
        log.finish();
    }

    #[test]
    fn files_that_a_restart_does_not_need_may_vanish() {
        let mut log = Log::new("obsolete");
        fs::remove_file(log.dir.join("spare.tmp")).unwrap();
        assert!((6..40).all(|batch| log.append(batch)));
        while segment(&log.dir, 1).exists() {
            sleep(Duration::from_millis(5));
        }
        assert!(log.append(40));
        log.finish();
    }
}
