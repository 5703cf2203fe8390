//! The errors of backup files, and the code and the advice that a user gets for each.

use crate::FORMAT;
use errors::Diagnostic;

/// Why a backup cannot be read or written. In the variants and their messages, "it" is the backup's file.
#[derive(Debug, thiserror::Error)]
pub enum FileError {
    /// Reading failed.
    #[error(transparent)]
    Io(#[from] std::io::Error),
    /// It is some other kind of file.
    #[error("it does not start like a backup, or like a snapshot that etcdctl saved from kvnode")]
    Foreign,
    /// It is a snapshot of etcd itself.
    #[error("it is a database of etcd itself")]
    EtcdDatabase,
    /// It is encrypted, and there is no key.
    #[error("it is encrypted, and no secret was given")]
    Encrypted,
    /// It is encrypted for none of the keys.
    #[error("no line of the secret has its key")]
    OtherKey,
    /// A later release wrote it.
    #[error("it has format {0}, and this release reads up to format {FORMAT}")]
    Newer(u32),
    /// It lacks this many partitions, and the reader needs a whole backup.
    #[error("it was taken with --partial, and lacks {}", errors::count_text(*.0, "partition"))]
    Partial(usize),
    /// It is a delta, and the reader needs a full backup.
    #[error("it holds only the changes since the file before it")]
    Delta,
    /// It is a link that a chain lacks.
    #[error("the later deltas of its chain cannot be read without it")]
    Missing,
    /// It is not the link that its chain needs in that place, for this reason.
    #[error("{0}")]
    Unlinked(String),
    /// It ends early, after this many bytes.
    #[error("it ends after {0} bytes, before its checksum")]
    Truncated(u64),
    /// Something follows its end.
    #[error("the backup ends after {0} bytes, but the file goes on")]
    Trailing(u64),
    /// It was altered.
    #[error("at byte {offset}, {what}")]
    Damaged {
        /// The start of the damaged block or line.
        offset: u64,
        /// What is wrong there.
        what: &'static str,
    },
    /// An entry of this size does not fit into a block.
    #[error("an entry has {0} bytes, which is more than a block holds")]
    EntryTooLarge(usize),
    /// A quota was to be written in this format, which has none.
    #[error("the ring's quotas changed while it was saved in format {0}")]
    QuotaUnsupported(u32),
}

impl FileError {
    /// The diagnostic inside an IO error, if the underlying reader or writer has already made one.
    pub fn carried(&self) -> Option<&Diagnostic> {
        self.inner()
    }

    fn inner<E: core::error::Error + 'static>(&self) -> Option<&E> {
        if let FileError::Io(error) = self { error.get_ref()?.downcast_ref() } else { None }
    }

    /// The error for a user. `name` is the file's path, or a description of it.
    pub fn diagnose(&self, name: &str) -> Diagnostic {
        // A reader, such as one that decrypts, can only return an IO error, so it wraps the real error in
        // one.
        if let Some(diagnostic) = self.carried() {
            return diagnostic.clone();
        } else if let Some(inner) = self.inner::<FileError>() {
            return inner.diagnose(name);
        }
        let other_copy = "copy the file again from where it was written, or use an earlier backup";
        let (code, problem, fix) = match self {
            FileError::Io(_) => (errors::FILE_UNREADABLE, "cannot be read", "check its path and permissions"),
            FileError::Foreign => (
                errors::NOT_A_BACKUP,
                "is not a backup",
                "pass a file of 'kvnode backup'; decompress or decrypt it first, and load an export with 'kvnode import'",
            ),
            FileError::EtcdDatabase => (
                errors::NOT_A_BACKUP,
                "is not a backup of kvnode",
                "restore it into an etcd, and copy that with 'kvnode copy --from etcd://HOST:PORT'",
            ),
            FileError::Encrypted | FileError::OtherKey => (
                errors::BACKUP_KEY_MISSING,
                "cannot be decrypted",
                "pass the secret of the ring that wrote it with --secret-file or KVNODE_SECRET, including its retired lines",
            ),
            FileError::Newer(_) => (
                errors::BACKUP_NEWER,
                "needs a newer release",
                "use the release that wrote it, or a later one",
            ),
            FileError::Partial(_) => (
                errors::BACKUP_PARTIAL,
                "is a partial backup",
                "use a whole backup, or add --partial to accept that keys and collections are missing",
            ),
            FileError::Delta => (
                errors::BACKUP_DELTA,
                "is a delta of a continuous backup",
                "name its destination instead, which is the directory or s3://BUCKET/PATH, and select the point with --at TIME",
            ),
            FileError::Missing => (errors::BACKUP_CHAIN_BROKEN, "is missing", other_copy),
            FileError::Unlinked(_) => (errors::BACKUP_CHAIN_BROKEN, "does not fit its chain", other_copy),
            FileError::Truncated(_) => (errors::BACKUP_TRUNCATED, "is incomplete", other_copy),
            FileError::Trailing(_) => (
                errors::BACKUP_TRAILING,
                "has extra bytes at its end",
                "if something was appended, cut it off with 'head -c LENGTH'; otherwise use another copy",
            ),
            FileError::Damaged { .. } => (errors::BACKUP_DAMAGED, "is damaged", other_copy),
            FileError::QuotaUnsupported(_) => {
                (errors::BACKUP_INTERRUPTED, "was interrupted", "start it again")
            }
            FileError::EntryTooLarge(_) => {
                (errors::VALUE_TOO_LONG, "has an entry that is too large", "shorten that key or its value")
            }
        };
        Diagnostic::new(code, format!("{name} {problem}"), self.to_string(), fix)
    }
}
