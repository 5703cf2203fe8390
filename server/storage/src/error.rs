//! What can be wrong with a data directory.

use std::path::{Path, PathBuf};
use std::{fmt, io};

/// A place in a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Location {
    /// The file.
    pub file: PathBuf,
    /// Bytes from its start.
    pub offset: u64,
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} at offset {}", self.file.display(), self.offset)
    }
}

/// How synced data was lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DamageKind {
    /// The identity file or a segment does not exist.
    #[error("the file is missing")]
    MissingFile,
    /// The header of a file fails its checksum.
    #[error("the file header is corrupt")]
    CorruptHeader,
    /// A segment is from another directory, or was renamed.
    #[error("the file belongs to another node or has another name")]
    MisplacedFile,
    /// A segment does not have the size that it was created with.
    #[error("the file was truncated or extended")]
    WrongSize,
    /// A batch fails its checksum, and is not a torn last write.
    #[error("a synced batch is corrupt")]
    CorruptBatch,
    /// The batch numbers have a gap, or the log starts too late.
    #[error("batches are missing or out of order")]
    MissingBatches,
}

/// Loss of data that was synced.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{location}: {kind}")]
pub struct Damage {
    /// Where the damaged part starts.
    pub location: Location,
    /// What is wrong there.
    pub kind: DamageKind,
}

impl Damage {
    pub(crate) fn new(file: &Path, offset: u64, kind: DamageKind) -> Damage {
        Damage { location: Location { file: file.to_owned(), offset }, kind }
    }
}

/// Why an operation on a data directory failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Another process has the directory open.
    #[error("{} is locked by another process", path.display())]
    Locked {
        /// The directory.
        path: PathBuf,
    },
    /// The directory does not exist, or holds no log to read.
    #[error("there is no data directory at {}", path.display())]
    NotFound {
        /// The directory.
        path: PathBuf,
    },
    /// The directory has no log, and holds files of another program.
    #[error("{} is not a kvnode data directory and is not empty: it contains {entry:?}", path.display())]
    Foreign {
        /// The directory.
        path: PathBuf,
        /// The name of one such file.
        entry: String,
    },
    /// The file system or the permissions forbid writing.
    #[error("{} is not writable", path.display())]
    ReadOnly {
        /// The directory or file.
        path: PathBuf,
    },
    /// A later release wrote the directory.
    #[error("{} has storage format {version}, which this release cannot read", path.display())]
    Newer {
        /// The file that states the format.
        path: PathBuf,
        /// Its format version.
        version: u32,
    },
    /// A record passes its checksum but cannot be decoded. It is not damage: a later release may have written
    /// it.
    #[error("{location}: this release cannot decode an intact record: {reason}")]
    Undecodable {
        /// The batch.
        location: Location,
        /// The decoder's error.
        reason: String,
    },
    /// Synced data is lost.
    #[error(transparent)]
    Damaged(#[from] Damage),
    /// The caller's replay function returned an error.
    #[error("{location}: {reason}")]
    Rejected {
        /// The batch.
        location: Location,
        /// That error.
        reason: String,
    },
    /// A read-only open found files that were being moved. Opening the directory for writing finishes the
    /// move.
    #[error("{} was being set aside or recovered when its process stopped", path.display())]
    Interrupted {
        /// The directory.
        path: PathBuf,
    },
    /// The file system or a quota has no space. The log has the same batches, and the operation may be
    /// retried.
    #[error("no space is left on the device or in the quota for {}", path.display())]
    Full {
        /// The file.
        path: PathBuf,
    },
    /// The operating system reported an error.
    #[error("cannot {operation} {}: {source}", path.display())]
    Io {
        /// What was tried, as a verb.
        operation: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The error.
        source: io::Error,
    },
    /// An earlier write or sync failed, so the contents of the disk are unknown.
    #[error("the write-ahead log is unusable after a failed write or sync")]
    Poisoned,
}

/// Adds the operation and the path to an IO error.
pub(crate) trait IoContext<T> {
    fn context(self, operation: &'static str, path: &Path) -> Result<T, Error>;
}

impl<T> IoContext<T> for io::Result<T> {
    fn context(self, operation: &'static str, path: &Path) -> Result<T, Error> {
        self.map_err(|source| Error::Io { operation, path: path.to_owned(), source })
    }
}

impl Error {
    /// Whether the cause is a lack of space. Only [`Error::Full`] may also be retried.
    pub fn is_out_of_space(&self) -> bool {
        matches!(self, Error::Full { .. })
            || matches!(self.io_kind(), Some(io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded))
    }

    pub(crate) fn io_kind(&self) -> Option<io::ErrorKind> {
        if let Error::Io { source, .. } = self { Some(source.kind()) } else { None }
    }

    /// Turns a refusal to write to `path` into [`Error::ReadOnly`].
    pub(crate) fn or_read_only(self, path: &Path) -> Error {
        match self.io_kind() {
            Some(io::ErrorKind::PermissionDenied | io::ErrorKind::ReadOnlyFilesystem) => {
                Error::ReadOnly { path: path.to_owned() }
            }
            _ => self,
        }
    }

    /// Turns a lack of space for `path` into [`Error::Full`].
    pub(crate) fn or_full(self, path: &Path) -> Error {
        if self.is_out_of_space() { Error::Full { path: path.to_owned() } } else { self }
    }
}
