//! A directory as a destination. A full backup is written as `NAME.partial`, and published by renaming it, so
//! it needs no receipt.
//!
//! The directory is never created, because a missing one usually means that a file system is not mounted.

use crate::storage::{FILES_MAX, Storage, Upload, partial, too_many_files, unusable};
use config::backup::Location;
use core::ops::Range;
use errors::Diagnostic;
use platform::atomic_file::{self, Readers};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, ErrorKind, Read, Seek, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::PathBuf;

/// One sync of a whole backup would stall a write-ahead log on the same disk.
const UNSYNCED_BYTES_MAX: usize = 4 << 20;

pub(crate) struct Directory(pub(crate) PathBuf);

impl Directory {
    fn error(&self, action: &str, error: &io::Error) -> Diagnostic {
        let fix = if matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded) {
            "free some space there, or enlarge the file system"
        } else if error.kind() == ErrorKind::ReadOnlyFilesystem {
            "mount it writable; under systemd, add it to ReadWritePaths= with 'systemctl edit kvnode'"
        } else {
            "check that the directory exists, is mounted, and belongs to the user that runs kvnode"
        };
        unusable(action, &self.location(), error.to_string(), fix)
    }

    fn create_private(&self, name: &str) -> io::Result<File> {
        File::options().read(true).write(true).create_new(true).mode(0o600).open(self.0.join(name))
    }

    fn start(&self, name: &str) -> Result<Box<dyn Upload + '_>, Diagnostic> {
        let file = self.create_private(name).map_err(|e| self.error("write to", &e))?;
        Ok(Box::new(PartialFile { directory: self, file, unsynced_bytes: 0 }))
    }

    /// The sizes of the first `files_max` wanted files by name. One that is deleted meanwhile is left out.
    fn first_files(
        &self,
        is_wanted: impl Fn(&str) -> bool,
        files_max: usize,
    ) -> Result<BTreeMap<String, u64>, Diagnostic> {
        let (mut names, failed) = (BTreeSet::new(), |e| self.error("list", &e));
        for entry in fs::read_dir(&self.0).map_err(failed)? {
            let name = entry.map_err(failed)?.file_name();
            names.extend(name.into_string().ok().filter(|name| is_wanted(name)));
            if names.len() > files_max {
                names.pop_last();
            }
        }
        let mut files = BTreeMap::new();
        for name in names {
            match fs::metadata(self.0.join(&name)) {
                Ok(found) if found.is_file() => _ = files.insert(name, found.len()),
                Err(e) if e.kind() != ErrorKind::NotFound => return Err(failed(e)),
                Ok(_) | Err(_) => {}
            }
        }
        Ok(files)
    }

    fn sync(&self) -> io::Result<()> {
        File::open(&self.0)?.sync_all()
    }
}

impl Storage for Directory {
    fn location(&self) -> Location {
        Location::Directory(self.0.clone())
    }

    fn list(&self, prefix: &str) -> Result<BTreeMap<String, u64>, Diagnostic> {
        // One more than the limit shows whether there are too many.
        let files = self.first_files(|name| name.starts_with(prefix), FILES_MAX + 1)?;
        if files.len() > FILES_MAX { Err(too_many_files(&self.location())) } else { Ok(files) }
    }

    fn list_range(
        &self,
        prefix: &str,
        range: Range<&str>,
        files_max: usize,
    ) -> Result<BTreeMap<String, u64>, Diagnostic> {
        self.first_files(|name| name.starts_with(prefix) && range.start < name && name < range.end, files_max)
    }

    fn read(&self, name: &str) -> Result<Box<dyn Read>, Diagnostic> {
        Ok(Box::new(File::open(self.0.join(name)).map_err(|e| self.error(&format!("read {name} in"), &e))?))
    }

    fn write_empty(&self, name: &str) -> Result<(), Diagnostic> {
        self.create_private(name).and_then(|_| self.sync()).map_err(|e| self.error("write to", &e))
    }

    fn overwrite(&self, name: &str, content: &[u8]) -> Result<(), Diagnostic> {
        atomic_file::write(&self.0.join(name), content, Readers::OnlyOwner)
            .map_err(|e| self.error("write to", &e))
    }

    fn delete(&self, name: &str) -> Result<(), Diagnostic> {
        match fs::remove_file(self.0.join(name)) {
            Err(e) if e.kind() != ErrorKind::NotFound => Err(self.error("delete from", &e)),
            Ok(()) | Err(_) => Ok(()),
        }
    }

    fn create(&self, name: &str, _: u64) -> Result<Box<dyn Upload + '_>, Diagnostic> {
        self.start(&partial(name))
    }

    /// Writes under the final name at once, without `NAME.partial`.
    fn create_unmarked(&self, name: &str, _: u64) -> Result<Box<dyn Upload + '_>, Diagnostic> {
        self.start(name)
    }

    /// Unlike a bucket, a directory keeps no hidden parts of an upload.
    fn abort(&self, _: &str) -> Result<(), Diagnostic> {
        Ok(())
    }

    /// The rename in `publish` takes the place of a receipt.
    fn confirm(&self, _: &str) -> Result<(), Diagnostic> {
        Ok(())
    }

    fn upload_file(&self, name: &str) -> String {
        partial(name)
    }

    fn publish(&self, name: &str) -> Result<(), Diagnostic> {
        let (from, to) = (self.0.join(partial(name)), self.0.join(name));
        // The process that wrote the file may have died before it synced it.
        let renamed = File::open(&from).and_then(|file| file.sync_all()).and_then(|()| fs::rename(from, &to));
        // Another node may have published it.
        let renamed =
            renamed.or_else(|e| if e.kind() == ErrorKind::NotFound && to.exists() { Ok(()) } else { Err(e) });
        renamed.and_then(|()| self.sync()).map_err(|e| self.error("write to", &e))
    }
}

struct PartialFile<'a> {
    directory: &'a Directory,
    file: File,
    unsynced_bytes: usize,
}

impl Write for PartialFile<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let failed = |e| io::Error::other(self.directory.error("write to", &e));
        self.file.write_all(bytes).map_err(failed)?;
        self.unsynced_bytes += bytes.len();
        if self.unsynced_bytes >= UNSYNCED_BYTES_MAX {
            self.file.sync_data().map_err(failed)?;
            self.unsynced_bytes = 0;
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Upload for PartialFile<'_> {
    fn finish(self: Box<Self>) -> Result<(u64, Box<dyn Read>), Diagnostic> {
        let PartialFile { directory, mut file, .. } = *self;
        let stored = file.sync_all().and_then(|()| file.rewind()).and_then(|()| file.metadata());
        Ok((stored.map_err(|e| directory.error("write to", &e))?.len(), Box::new(file)))
    }
}
