//! The operating system's file system.

use super::owner::Owner;
use super::{Access, Disk, DiskFile, DiskLock};
use crate::to_usize;
use rustix::fs::{OFlags, StatVfs};
use std::ffi::OsString;
use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt};
use std::path::Path;

/// The free space of a file system that reports no size. It fits the signed integers of clients.
const UNLIMITED_BYTES: u64 = u64::MAX >> 1;

/// The size of one write that fills a file with zeros.
const ZEROS_BYTES: usize = 256 << 10;

/// The operating system's file system.
#[derive(Clone, Copy, Debug, Default)]
pub struct OsDisk {
    owner: Option<Owner>,
}

impl OsDisk {
    /// The disk of a data directory. If this process is root, the files that it creates go to the directory's
    /// user.
    pub fn for_directory(path: &Path) -> OsDisk {
        OsDisk { owner: Owner::of(path) }
    }

    /// Gives a file that root has created to the directory's user.
    fn hand_over(&self, file: &File) -> io::Result<()> {
        self.owner.map_or(Ok(()), |owner| owner.take(file))
    }
}

/// Options that follow no symbolic link. Otherwise the directory's user could place one, and so make root
/// give away a file elsewhere.
fn without_links() -> fs::OpenOptions {
    let mut options = File::options();
    options.read(true).custom_flags(OFlags::NOFOLLOW.bits().cast_signed());
    options
}

fn free_bytes(stats: &StatVfs) -> u64 {
    if stats.f_blocks == 0 && stats.f_bavail == 0 {
        return UNLIMITED_BYTES;
    }
    stats.f_bavail.saturating_mul(stats.f_frsize)
}

impl Disk for OsDisk {
    fn open(&self, path: &Path, access: Access) -> io::Result<Box<dyn DiskFile>> {
        let mut options = File::options();
        options.read(true).write(access != Access::Read).create_new(access == Access::Create).mode(0o600);
        let file = options.open(path)?;
        if access == Access::Create {
            self.hand_over(&file)?;
        }
        Ok(Box::new(OsFile(file)))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path)
    }

    fn create_dir(&self, path: &Path) -> io::Result<()> {
        DirBuilder::new().mode(0o700).create(path)?;
        self.owner.map_or(Ok(()), |owner| owner.take(&without_links().open(path)?))
    }

    fn remove_dir(&self, path: &Path) -> io::Result<()> {
        fs::remove_dir(path)
    }

    fn list(&self, path: &Path) -> io::Result<Vec<OsString>> {
        fs::read_dir(path)?.map(|entry| Ok(entry?.file_name())).collect()
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        File::open(path)?.sync_all()
    }

    fn lock(&self, path: &Path) -> io::Result<DiskLock> {
        let directory = File::open(path)?;
        directory.try_lock()?;
        Ok(Box::new(directory))
    }

    fn lock_file(&self, path: &Path, is_writing: bool) -> io::Result<DiskLock> {
        // NFS grants an exclusive lock only on a file that is open for writing.
        let file = match without_links().write(is_writing).create(is_writing).mode(0o600).open(path) {
            // Release 0.3 has no such file.
            Err(error) if error.kind() == ErrorKind::NotFound && !is_writing => return Ok(Box::new(())),
            result => result?,
        };
        if is_writing {
            file.try_lock()?;
            let metadata = file.metadata()?;
            // Only a file that looks newly created is given away: it is root's, empty, and has no other hard
            // link.
            if (metadata.uid(), metadata.len(), metadata.nlink()) == (0, 0, 1) {
                self.hand_over(&file)?;
            }
        } else {
            file.try_lock_shared()?;
        }
        Ok(Box::new(file))
    }

    fn check_writable(&self, path: &Path) -> io::Result<()> {
        Ok(rustix::fs::access(path, rustix::fs::Access::WRITE_OK)?)
    }

    fn free_bytes(&self, path: &Path) -> io::Result<u64> {
        Ok(free_bytes(&rustix::fs::statvfs(path)?))
    }
}

#[derive(Debug)]
struct OsFile(File);

impl DiskFile for OsFile {
    fn size(&self) -> io::Result<u64> {
        Ok(self.0.metadata()?.len())
    }

    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        self.0.read_exact_at(buffer, offset)
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.0.write_all_at(bytes, offset)
    }

    fn allocate(&self, size: u64) -> io::Result<()> {
        let old_size = self.size()?;
        if size <= old_size || platform::preallocate(&self.0, size)? {
            return Ok(());
        }
        // The file system cannot preallocate, so zeros are written instead. The space is checked first,
        // because on a full disk this call is repeated many times a second, and must not write each time.
        if free_bytes(&rustix::fs::fstatvfs(&self.0)?) < size - old_size {
            return Err(ErrorKind::StorageFull.into());
        }
        let zeros = vec![0; ZEROS_BYTES];
        (old_size..size)
            .step_by(ZEROS_BYTES)
            .try_for_each(|offset| self.write_at(offset, &zeros[..ZEROS_BYTES.min(to_usize(size - offset))]))
    }

    fn sync(&self) -> io::Result<()> {
        self.0.sync_data()
    }

    fn evict_cached(&self) {
        // A file system that refuses the advice is read through its cache.
        let _ = platform::evict_cached(&self.0);
    }
}
