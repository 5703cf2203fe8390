//! A data directory: the server's storage code on an in-memory disk.
//!
//! Invariants:
//! 1. A batch is first written and later synced, so that a process can die between the two.
//! 2. A volume without an injected fault is never refused as damaged or outdated.

mod lazy;

use core::time::Duration;
use dht::{Replay, RestoreError};
use lazy::Lazy;
use messages::storage::{WalSpace, WriteBatch};
use ring::NodeId;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use storage::memory_disk::{Loss, MemoryDisk};
use storage::{DataDir, Wal};

/// The path of the data directory on every volume.
pub const DATA_DIR: &str = "/data";
/// More operations than any run performs.
const NEVER: u64 = 1 << 48;

/// The number of a volume.
pub type VolumeId = u16;

/// The size of segments and the speed of all disks in a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskSettings {
    /// The size of a WAL segment.
    pub segment_bytes: u64,
    /// The mean duration of a sync.
    pub sync_latency: Duration,
}

impl Default for DiskSettings {
    fn default() -> DiskSettings {
        DiskSettings { segment_bytes: 4096, sync_latency: Duration::from_millis(2) }
    }
}

/// Why a process ended, or did not start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Exit {
    /// It was killed, or lost power.
    Killed,
    /// It stopped gracefully and is still a member.
    Stopped,
    /// It left its ring.
    Left,
    /// An operator has removed it from its ring.
    Retired,
    /// Its directory is an old copy.
    Outdated,
    /// Another process answers at its address.
    Replaced,
    /// It does not support its ring's feature level.
    FeatureLevel,
    /// A disk operation failed.
    DiskError(String),
    /// Its directory is damaged.
    Damaged(String),
}

impl From<storage::Error> for Exit {
    fn from(error: storage::Error) -> Exit {
        use storage::Error::{Full, Io, Poisoned, ReadOnly};
        if matches!(error, Io { .. } | Poisoned | Full { .. } | ReadOnly { .. }) {
            Exit::DiskError(error.to_string())
        } else {
            Exit::Damaged(error.to_string())
        }
    }
}

impl From<RestoreError> for Exit {
    fn from(error: RestoreError) -> Exit {
        match error {
            RestoreError::HasLeft => Exit::Left,
            RestoreError::Removed => Exit::Retired,
            RestoreError::Outdated => Exit::Outdated,
            RestoreError::FeatureLevel(_) => Exit::FeatureLevel,
            RestoreError::WrongNode(_) | RestoreError::Inconsistent => Exit::Damaged(error.to_string()),
        }
    }
}

/// The batch that is on its way to the disk.
#[derive(Debug)]
pub(crate) struct InFlight {
    pub(crate) batch: WriteBatch,
    pub(crate) is_written: bool,
}

/// A disk with one data directory.
#[derive(Debug)]
pub struct Volume {
    disk: MemoryDisk,
    /// Open while a process runs on this volume.
    pub(crate) wal: Option<Wal>,
    pub(crate) in_flight: Option<InFlight>,
    /// The node that runs on it, or did last.
    pub node: Option<NodeId>,
    /// Why its last process ended; `None` while one runs.
    pub exit: Option<Exit>,
    pub(crate) is_stalled: bool,
    /// Added to each sync.
    pub(crate) sync_delay: Duration,
    /// Whether a write or sync waits for the stall to end.
    pub(crate) is_blocked: bool,
    pub(crate) is_nearly_full: bool,
    /// What a power cut loses that is due in the middle of the storage code.
    pending_cut: Option<Loss>,
    is_tampered: bool,
}

impl Volume {
    pub(crate) fn new(disk: MemoryDisk) -> Volume {
        Volume {
            disk,
            wal: None,
            in_flight: None,
            node: None,
            exit: None,
            is_stalled: false,
            sync_delay: Duration::ZERO,
            is_blocked: false,
            is_nearly_full: false,
            pending_cut: None,
            is_tampered: false,
        }
    }

    /// The disk, for inspection and for faults that destroy nothing that was synced.
    pub fn disk(&self) -> &MemoryDisk {
        &self.disk
    }

    /// The disk, for destructive faults. From now on the volume may be refused, or may have lost synced data.
    pub fn tamper(&mut self) -> &MemoryDisk {
        self.is_tampered = true;
        &self.disk
    }

    /// Whether a destructive fault has hit it.
    pub fn is_tampered(&self) -> bool {
        self.is_tampered
    }

    /// Replaces the contents with a copy from [`MemoryDisk::fork`]. No process may run on the volume.
    pub fn restore(&mut self, copy: MemoryDisk) {
        assert!(self.wal.is_none(), "a volume in use cannot be restored");
        // The copy may be from a time when another program had filled the disk.
        copy.set_capacity(None);
        (self.disk, self.is_tampered) = (copy, true);
    }

    /// Whether a process runs on it.
    pub fn is_in_use(&self) -> bool {
        self.wal.is_some()
    }

    /// The space that is left for the WAL.
    pub(crate) fn wal_space(&self) -> WalSpace {
        let space = |wal: &Wal| Some(wal.space(wal.free_bytes().ok()?));
        self.wal.as_ref().filter(|_| self.is_nearly_full).and_then(space).unwrap_or_default()
    }

    /// The batch in flight, and whether it is written and only awaits its sync.
    pub fn batch_in_flight(&self) -> Option<(&WriteBatch, bool)> {
        self.in_flight.as_ref().map(|f| (&f.batch, f.is_written))
    }

    /// The files and their lengths.
    pub fn files(&self) -> Vec<(PathBuf, u64)> {
        self.disk.files()
    }

    /// Cuts the power after this many more modifying disk operations, which may be those of the next start.
    pub fn cut_power_after(&mut self, operations: u64, loss: Loss) {
        self.disk.crash_after(operations);
        self.pending_cut = Some(loss);
    }

    /// Cancels a pending power cut or sync failure.
    pub fn cancel_faults(&mut self) {
        self.disk.crash_after(NEVER);
        self.disk.fail_sync_after(NEVER);
        self.pending_cut = None;
    }

    /// Starts a node as the server does. An empty directory gets the id `fresh`. `skips_tail` is the mutation
    /// that does not write and sync the recovered tail again.
    pub(crate) fn boot<M>(
        &mut self,
        fresh: NodeId,
        segment_bytes: u64,
        skips_tail: bool,
        mut on_batch: impl FnMut(&WriteBatch),
        restore: impl Fn(NodeId, Replay) -> Result<M, RestoreError>,
    ) -> Result<(NodeId, M), Exit> {
        let is_lazy = Arc::new(AtomicBool::new(false));
        let disk = Lazy { inner: self.disk.clone(), is_lazy: Arc::clone(&is_lazy) };
        let dir = DataDir::open(Arc::new(disk), Path::new(DATA_DIR))?;
        let mut empty = Replay::default();
        if let Some(id) = dir.node_id()? {
            self.node = Some(id);
            let (mut replay, needed) = (Replay::default(), dir.needed_streams(|_| ())?);
            let replayed = dir.replay(|batch, end_position, _| {
                on_batch(&batch);
                replay.apply(needed.filter(batch), end_position)
            })?;
            match restore(id, replay) {
                Ok(node) => {
                    is_lazy.store(skips_tail, Ordering::Relaxed);
                    self.wal = Some(replayed.into_wal(segment_bytes)?);
                    is_lazy.store(false, Ordering::Relaxed);
                    return Ok((id, node));
                }
                Err(RestoreError::HasLeft) => {
                    drop(replayed);
                    dir.reset()?;
                    empty = Replay::succeeding(id);
                }
                Err(error) => return Err(error.into()),
            }
        }
        self.node = Some(fresh);
        self.wal = Some(dir.create(fresh, segment_bytes)?);
        Ok((fresh, restore(fresh, empty)?))
    }

    /// Sets the directory's contents aside, so that the next start makes a new node.
    pub(crate) fn set_aside(&mut self) -> Result<(), Exit> {
        DataDir::open(Arc::new(self.disk.clone()), Path::new(DATA_DIR))?.set_aside()?;
        Ok(())
    }

    /// Records the end of the process. The page cache stays, unless a pending power cut was the cause.
    pub(crate) fn release(&mut self, exit: Exit) {
        (self.wal, self.in_flight, self.is_blocked) = (None, None, false);
        match self.pending_cut.take().filter(|_| matches!(exit, Exit::DiskError(_))) {
            Some(loss) => self.disk.power_cut(loss),
            None => self.disk.kill(),
        }
        self.exit = Some(exit);
    }
}
