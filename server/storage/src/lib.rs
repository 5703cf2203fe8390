//! The data directory of a durable node: its identity and its write-ahead log (WAL). In this crate, *log*
//! means the WAL, which is a sequence of files called *segments*.
//!
//! [`DataDir`] locks and replays a directory, and [`Wal`] appends the core's batches to it. All IO blocks and
//! goes through the [`Disk`] trait. There is no thread and no clock, so the simulator runs this code on a
//! disk in memory.
//!
//! Invariants:
//! 1. A batch is atomic, and durable after one sync.
//! 2. A batch is cut off only if it can be the torn last write. Any other bad batch is damage.
//! 3. A directory that is foreign, newer, read-only or damaged is not modified unless the caller asks for
//!    that. A damaged one may get its empty lock file.
//! 4. A failed sync is never retried, and a failed write only if it found no space.
//! 5. Bytes from the disk reach no assertion, and allocate at most in proportion to the size of their file.
//!
//! Source: `docs/design/storage-format.md`; Rebello et al. 2020, Can applications recover from fsync
//! failures?; Alagappan et al. 2018, Protocol-aware recovery for consensus-based storage.

pub mod codec;
mod directory;
mod disk;
mod error;
mod file;
mod frame;
mod header;
mod layout;
mod maintenance;
#[cfg(feature = "memory-disk")]
pub mod memory_disk;
mod names;
mod needed_streams;
mod recent;
mod relocate;
mod scan;
mod scrub;
mod wal;

pub use directory::{DataDir, Replayed};
pub use disk::{Access, Disk, DiskFile, DiskLock, OsDisk, SECTOR_BYTES};
pub use error::{Damage, DamageKind, Error, Location};
pub use header::FORMAT_VERSION;
pub use maintenance::Maintenance;
pub use needed_streams::NeededStreams;
pub use scan::{DamagedChunk, Found, Progress, Report};
pub use scrub::Scrubber;
pub use wal::{SEGMENT_BYTES_DEFAULT, Wal};

/// A length on disk as a length in memory. It saturates, so that a bounds check fails.
fn to_usize(length: u64) -> usize {
    usize::try_from(length).unwrap_or(usize::MAX)
}
