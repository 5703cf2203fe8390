//! The content of a backup, from a file or from a chain in a destination. A command reads it in several
//! *passes*, such as one to check it and one to restore it.
//!
//! Invariant: each pass decrypts and merges the files again, so no decrypted byte reaches a disk, and a
//! container needs no writable directory.

use super::chain::{StoredChain, TRUST_FILE};
use super::report;
use super::stored::Found;
use crate::options::ClientOptions;
use crate::output::Output;
use backup::FileError;
use backup::chain::{BrokenChainLink, Chain, ChainFiles};
use destination::decryption::{Decryption, START_BYTES};
use destination::encryption;
use errors::{Diagnostic, count_text};
use serde_json::json;
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::rc::Rc;

enum Medium {
    File(File, Decryption),
    Destination(Rc<StoredChain>, Chain),
}

pub(crate) struct BackupSource {
    medium: Medium,
    /// The path or URL of the file, or of a chain's last file.
    pub(crate) path: PathBuf,
}

/// `is_selected` says that the command has chosen the backup, and the user has not named its file. If there
/// is a secret, such a backup must be encrypted.
fn decryption_for(target: &ClientOptions, is_selected: bool) -> Result<Decryption, Diagnostic> {
    // The first keys belong to secrets that are not retired.
    let trusted = target.secrets.as_ref().map_or(0, |secrets| secrets.current().secrets().count());
    Decryption::new(&target.backup_keys(), trusted, is_selected)
}

impl BackupSource {
    /// A file that the user has named. If it is a pipe, only one pass is possible.
    pub(crate) fn of_file(
        file: File,
        path: PathBuf,
        target: &ClientOptions,
    ) -> Result<BackupSource, Diagnostic> {
        Ok(BackupSource { medium: Medium::File(file, decryption_for(target, false)?), path })
    }

    pub(crate) fn of_destination(found: Found, target: &ClientOptions) -> Result<BackupSource, Diagnostic> {
        // `history` is empty if the user has named a file in the destination.
        let decryption = decryption_for(target, !found.history.is_empty())?;
        let files = StoredChain::new(found, decryption)?;
        let (path, chain) = (files.name(files.deltas()).into(), files.chain());
        Ok(BackupSource { medium: Medium::Destination(files, chain), path })
    }

    /// Whether it is an unencrypted file or pipe that the user named.
    pub(crate) fn is_plain_file(&self) -> bool {
        let (Medium::File(file, _), mut start) = (&self.medium, [0; START_BYTES]) else { return false };
        // `read_at` fails for a pipe, which therefore always counts as unencrypted.
        file.read_at(&mut start, 0).is_err() || !encryption::is_encrypted(&start)
    }

    /// About the length of the content, or 0 if that is unknown.
    pub(crate) fn bytes(&self) -> u64 {
        match &self.medium {
            Medium::File(file, _) => file.metadata().map_or(0, |metadata| metadata.len()),
            Medium::Destination(files, _) => files.bytes(),
        }
    }

    /// Begins a pass over the content. A chain is read as one full backup of its last point.
    pub(crate) fn read(&self) -> Result<Box<dyn Read>, FileError> {
        match &self.medium {
            Medium::File(file, decryption) => {
                let mut file = file.try_clone()?;
                // Only a pipe cannot be rewound, and its one pass begins at its start anyway.
                _ = file.rewind();
                decryption.open(Box::new(file), &self.path.to_string_lossy(), TRUST_FILE)
            }
            Medium::Destination(_, chain) => chain.read(),
        }
    }

    /// Suggests an undamaged point in the error of a base without deltas. With deltas, the reader that merges
    /// them has already done so.
    pub(crate) fn explain(&self, error: FileError) -> FileError {
        match &self.medium {
            Medium::Destination(files, _) if files.deltas() == 0 => {
                let broken = BrokenChainLink { number: 0, error: error.diagnose(&files.name(0)) };
                io::Error::other(files.explain(broken)).into()
            }
            Medium::Destination(..) | Medium::File(..) => error,
        }
    }

    /// Adds to a command's result which files were merged, if several were.
    pub(crate) fn describe(&self, output: &mut Output) {
        if let Medium::Destination(files, _) = &self.medium
            && files.deltas() > 0
        {
            let text = format!("{} and {}", files.name(0), count_text(files.deltas(), "delta"));
            output.plain.extend(format!("{}\n", report::line("chain", &text)).bytes());
            output.table.push(vec!["chain".to_owned(), text]);
            (output.json["base"], output.json["deltas"]) = (json!(files.name(0)), json!(files.deltas()));
        }
    }

    pub(crate) fn into_rewindable(self) -> Result<Rewindable, FileError> {
        Ok(Rewindable { pass: self.read()?, source: self })
    }
}

/// A source that stands in for a file. It can seek only to its start.
pub(crate) struct Rewindable {
    pass: Box<dyn Read>,
    source: BackupSource,
}

impl Read for Rewindable {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.pass.read(buffer)
    }
}

impl Seek for Rewindable {
    fn seek(&mut self, position: SeekFrom) -> io::Result<u64> {
        if position != SeekFrom::Start(0) {
            return Err(io::ErrorKind::NotSeekable.into());
        }
        self.pass = self.source.read().map_err(io::Error::other)?;
        Ok(0)
    }
}
