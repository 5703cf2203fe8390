//! The file format of backups: a streaming [`Writer`] and [`Reader`], [`verify`], and the [`chain`]s of
//! continuous backups.
//!
//! Invariants:
//! 1. Memory is bounded by one block, however long the file is. A chain needs some for each name in its
//!    deltas too.
//! 2. A length from a file is checked before anything is allocated for it.
//! 3. A file that [`verify`] accepts has exactly the bytes that were written.
//!
//! Source: `docs/design/backup-format.md`.

mod block;
pub mod chain;
mod chain_link;
mod change;
mod error;
mod etcd_snapshot;
mod expiry;
mod input;
mod reader;
pub mod ring_records;
mod schema;
mod summary;
mod writer;

pub use block::{Block, CONTENT_BYTES_MAX, ENTRIES_MAX, fuzz_block};
pub use chain_link::{ChainEnd, ChainLinkCut};
pub use change::ChangeCounts;
pub use error::FileError;
pub use expiry::{ExpiredLeases, ExpiryTimes, TtlRule};
pub use reader::Reader;
pub use schema::{ChainLink, Counts, Header};
pub use summary::{Summary, is_of_collection, verify, verify_collection};
pub use writer::{DeltaWriter, Writer};

/// The newest format that this release writes and reads.
pub const FORMAT: u32 = 4;
/// The first format of full backups. It holds everything but quotas.
pub const FIRST_FORMAT: u32 = 1;
/// The format in which full backups are written.
pub const FULL_FORMAT: u32 = 2;
/// The format of partial backups, and of no others. Earlier releases would take them for whole ones, and
/// refuse this number.
pub const PARTIAL_FORMAT: u32 = 3;
/// The format of deltas, and of no other files.
pub const DELTA_FORMAT: u32 = 4;
/// The most deltas in a chain.
pub const DELTAS_MAX: u32 = 65_535;

/// The first bytes of a file. A transfer in text mode changes the first or the last.
const MAGIC: [u8; 8] = *b"\x89KVBACK\n";

/// Whether a file that starts with these bytes is a backup.
pub fn is_backup(start: &[u8]) -> bool {
    start.starts_with(&MAGIC)
}

/// The start of a file of this format: the magic, the format and their CRC.
fn preamble(format: u32) -> Vec<u8> {
    let start = [&MAGIC[..], &format.to_le_bytes()].concat();
    [&start[..], &crc32fast::hash(&start).to_le_bytes()].concat()
}

fn to_u64(n: usize) -> u64 {
    u64::try_from(n).unwrap_or(u64::MAX)
}
