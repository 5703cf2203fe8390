//! Holds back an export's output for a pipe until it is complete. An export begins again if it loses its
//! snapshot, and what a pipe has received cannot be taken back.
//!
//! Invariants:
//! 1. What is on disk is in a file without a name, and encrypted with a key that only this process has.
//! 2. The file leaves most of the disk's free space to others, such as a node on the same machine.

use destination::encryption::{BackupKeys, Encrypting};
use ring::to_u64;
use std::fs::File;
use std::io::{self, Seek, Write};
use std::path::{Path, PathBuf};

/// The start of the output stays in memory, so a small export needs no file.
const MEMORY_BYTES_MAX: usize = 4 << 20;
/// The file takes at most this fraction of the free space, which the output may need once more.
const FREE_SPACE_DIVISOR: u64 = 3;

/// The output beyond `MEMORY_BYTES_MAX`.
struct Overflow {
    keys: BackupKeys,
    file: Encrypting<File>,
    room_bytes: u64,
}

impl Overflow {
    fn create(folder: &Path) -> io::Result<Overflow> {
        let file = tempfile::tempfile_in(folder)?;
        let disk = rustix::fs::fstatvfs(&file)?;
        let room_bytes = disk.f_bavail.saturating_mul(disk.f_frsize) / FREE_SPACE_DIVISOR;
        let keys = BackupKeys::random();
        Ok(Overflow { file: keys.encrypt(file)?, keys, room_bytes })
    }
}

#[derive(Default)]
pub(super) struct Spool {
    start: Vec<u8>,
    overflow: Option<Overflow>,
}

impl Spool {
    /// Appends the bytes. Returns false if there is no room for them, or if no file can be created. The
    /// caller then stops holding its output back.
    pub(super) fn push(&mut self, bytes: &[u8]) -> io::Result<bool> {
        if self.overflow.is_none() {
            if self.start.len() + bytes.len() <= MEMORY_BYTES_MAX {
                self.start.extend_from_slice(bytes);
                return Ok(true);
            }
            self.overflow = folders().iter().find_map(|folder| Overflow::create(folder).ok());
        }
        let Some(overflow) = &mut self.overflow else { return Ok(false) };
        let Some(room_bytes) = overflow.room_bytes.checked_sub(to_u64(bytes.len())) else { return Ok(false) };
        overflow.room_bytes = room_bytes;
        overflow.file.write_all(bytes).map(|()| true)
    }

    /// Writes all that it has to `out`.
    pub(super) fn drain(self, out: &mut impl Write) -> io::Result<()> {
        out.write_all(&self.start)?;
        let Some(Overflow { keys, file, .. }) = self.overflow else { return Ok(()) };
        let mut file = file.finish()?;
        file.rewind()?;
        io::copy(&mut keys.decrypt(Box::new(file)).map_err(io::Error::other)?, out).map(drop)
    }
}

/// The folders for the file, best first. `/tmp` is often in memory.
fn folders() -> Vec<PathBuf> {
    let chosen = std::env::var_os("TMPDIR").filter(|folder| !folder.is_empty());
    chosen.map_or_else(|| vec!["/var/tmp".into(), "/tmp".into()], |folder| vec![folder.into()])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_spool_that_runs_out_of_room_returns_all_that_it_has_accepted() {
        let (mut spool, mut expected) = (Spool::default(), Vec::new());
        // The short part would fit into memory, but has to follow the long one.
        for part in [vec![1; 10], vec![2; MEMORY_BYTES_MAX], vec![3; 10]] {
            assert!(spool.push(&part).unwrap());
            expected.extend(part);
        }
        spool.overflow.as_mut().unwrap().room_bytes = 9;
        assert!(!spool.push(&[4; 10]).unwrap());
        let mut out = Vec::new();
        spool.drain(&mut out).unwrap();
        assert!(out == expected);
    }
}
