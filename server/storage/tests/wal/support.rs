//! Drives a data directory as a node would.

use crate::samples::{BATCHES, NODE};
use messages::storage::WriteBatch;
use std::assert_matches;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use storage::memory_disk::{Loss, MemoryDisk};
use storage::{Damage, DataDir, Error, Found, Replayed, Wal};

pub(crate) const PATH: &str = "/var/kvnode";
pub(crate) const SEGMENT_BYTES: u64 = 3072;

/// A kill that keeps the page cache, and power cuts. Random loss is repeated, for use with different seeds.
pub(crate) const CRASHES: [Option<Loss>; 6] =
    [None, Some(Loss::All), Some(Loss::Nothing), Some(Loss::Random), Some(Loss::Random), Some(Loss::Random)];

pub(crate) fn crash(disk: &MemoryDisk, loss: Option<Loss>) {
    match loss {
        Some(loss) => disk.power_cut(loss),
        None => disk.kill(),
    }
}

pub(crate) fn open(disk: &MemoryDisk) -> Result<DataDir, Error> {
    DataDir::open(Arc::new(disk.clone()), Path::new(PATH))
}

pub(crate) fn replay(dir: &DataDir) -> Result<(Vec<WriteBatch>, Replayed), Error> {
    let mut batches = Vec::new();
    let replayed = dir.replay(|batch, _, _| {
        batches.push(batch);
        Ok::<(), !>(())
    })?;
    Ok((batches, replayed))
}

/// The batches on a disk.
pub(crate) fn stored(disk: &MemoryDisk) -> Result<Vec<WriteBatch>, Error> {
    Ok(replay(&open(disk)?)?.0)
}

/// The numbers of the intact batches, and the damage between them.
pub(crate) fn scan(disk: &MemoryDisk) -> (Vec<u64>, Vec<Damage>) {
    let (mut numbers, mut damage) = (Vec::new(), Vec::new());
    let dir = DataDir::open_read_only(Arc::new(disk.clone()), Path::new(PATH)).expect("a directory");
    let visit = |found| match found {
        Found::Batch { batch, .. } => numbers.push(batch.number),
        Found::Damage(found) => damage.push(found),
    };
    dir.scan(visit).expect("a scan continues past damage");
    (numbers, damage)
}

/// A disk whose log has these batches, none of them deleted.
pub(crate) fn disk_with(batches: &[WriteBatch], segment_bytes: u64) -> MemoryDisk {
    let disk = MemoryDisk::new(0);
    let mut wal = open(&disk).and_then(|dir| dir.create(NODE, segment_bytes)).expect("a new log");
    for batch in batches {
        wal.append(batch).expect("an append");
    }
    disk
}

pub(crate) fn segment(number: u64) -> PathBuf {
    Path::new(PATH).join(format!("{number:016x}.wal"))
}

pub(crate) fn image(disk: &MemoryDisk) -> Vec<(PathBuf, Option<Vec<u8>>)> {
    disk.files().into_iter().map(|(path, _)| (path.clone(), disk.contents(&path))).collect()
}

/// A node that writes [`BATCHES`] across restarts, and checks at each start that nothing is lost.
#[derive(Debug)]
pub(crate) struct Node {
    pub(crate) disk: MemoryDisk,
    /// How many batches it has acted on: those that were synced, or replayed at a completed start.
    pub(crate) acknowledged: usize,
    has_identity: bool,
}

impl Node {
    pub(crate) fn new(seed: u64) -> Node {
        Node { disk: MemoryDisk::new(seed), acknowledged: 0, has_identity: false }
    }

    pub(crate) fn start(&mut self) -> Result<Wal, Error> {
        let dir = open(&self.disk)?;
        let wal = if let Some(id) = dir.node_id()? {
            assert_eq!(id, NODE);
            let (batches, replayed) = replay(&dir)?;
            let last = usize::try_from(replayed.report().last_batch).expect("a small number");
            assert!(last >= self.acknowledged, "batch {} is lost", self.acknowledged);
            assert!(BATCHES[..last].ends_with(&batches), "the batches differ");
            assert!(batches.len() >= last.min(5), "a retained batch is deleted");
            assert_eq!(replayed.report().damaged_chunks, []);
            let wal = replayed.into_wal(SEGMENT_BYTES)?;
            self.acknowledged = last;
            wal
        } else {
            assert!(!self.has_identity, "the identity is lost");
            dir.create(NODE, SEGMENT_BYTES)?
        };
        self.has_identity = true;
        Ok(wal)
    }

    /// Starts, and writes the remaining batches until a simulated IO error. Returns whether it finished.
    pub(crate) fn run(&mut self) -> bool {
        let result = self.start().and_then(|mut wal| {
            for batch in &BATCHES[self.acknowledged..] {
                wal.append(batch)?;
                self.acknowledged += 1;
                // Some segments are prepared ahead, and others by the commit that needs them.
                if batch.number.is_multiple_of(2) {
                    wal.maintenance().run()?;
                }
            }
            Ok(())
        });
        assert_matches!(result, Ok(()) | Err(Error::Io { .. }));
        result.is_ok()
    }

    /// Writes the remaining batches, and checks them after a power cut.
    pub(crate) fn finish(&mut self) {
        assert!(self.run());
        self.disk.power_cut(Loss::All);
        self.start().expect("a restart");
        assert_eq!(self.acknowledged, BATCHES.len());
    }
}
