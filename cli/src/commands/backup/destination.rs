//! Where a backup is stored.
//!
//! Invariants:
//! 1. The final name never refers to a partial or unverified file, even after a power cut.
//! 2. Only its owner can read a backup, from its first byte on.

use crate::backups::{file, report};
use crate::output::Format;
use backup::Summary;
use errors::Diagnostic;
use std::fs::{self, File};
use std::io;
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use tempfile::NamedTempFile;

/// The name of a backup in a directory, with 0 for any digit.
const NAME_PATTERN: &str = "kvnode-00000000T000000Z.backup";

pub(super) struct Destination {
    directory: PathBuf,
    /// `None` if the file is named by its time.
    file: Option<PathBuf>,
}

/// The error for a destination or flags with which no backup can be taken.
pub(super) fn usage(cause: &str, fix: &str) -> Diagnostic {
    Diagnostic::new(errors::USAGE, "no backup was taken", cause, fix)
}

pub(super) fn write_error(name: &str, error: &io::Error) -> Diagnostic {
    let fix = "check that the destination exists, is writable and has space";
    Diagnostic::new(
        errors::BACKUP_UNWRITABLE,
        format!("cannot write the backup to {name}"),
        error.to_string(),
        fix,
    )
}

fn is_backup_name(name: &str) -> bool {
    let fits = |(found, wanted): (u8, u8)| found == wanted || (wanted == b'0' && found.is_ascii_digit());
    name.len() == NAME_PATTERN.len() && name.bytes().zip(NAME_PATTERN.bytes()).all(fits)
}

impl Destination {
    pub(super) fn new(path: &Path) -> Result<Destination, Diagnostic> {
        let failed = |e: io::Error| write_error(&path.display().to_string(), &e);
        let file = match fs::metadata(path) {
            Ok(found) if found.is_dir() => return Ok(Destination { directory: path.to_owned(), file: None }),
            // Renaming would replace the device or pipe itself.
            Ok(found) if !found.is_file() => {
                return Err(usage(
                    &format!("{} is not a regular file", path.display()),
                    "pass -, and redirect it",
                ));
            }
            Ok(_) if path.is_symlink() => fs::canonicalize(path).map_err(failed)?,
            Err(e) if path.as_os_str().as_encoded_bytes().ends_with(b"/") => return Err(failed(e)),
            _ => path.to_owned(),
        };
        let directory = file.parent().filter(|parent| !parent.as_os_str().is_empty());
        Ok(Destination { directory: directory.unwrap_or(Path::new(".")).to_owned(), file: Some(file) })
    }

    pub(super) fn error(&self, error: &io::Error) -> Diagnostic {
        write_error(&self.file.as_ref().unwrap_or(&self.directory).display().to_string(), error)
    }

    /// A file with mode 0600, which is deleted when dropped.
    pub(super) fn create(&self) -> Result<NamedTempFile, Diagnostic> {
        let created =
            tempfile::Builder::new().prefix(".kvnode-").suffix(".partial").tempfile_in(&self.directory);
        created.map_err(|e| self.error(&e))
    }

    /// Syncs and verifies a complete file, and gives it its name.
    pub(super) fn commit(
        &self,
        temporary: NamedTempFile,
        format: Format,
    ) -> Result<(PathBuf, Summary), Diagnostic> {
        temporary.as_file().sync_all().map_err(|e| self.error(&e))?;
        let summary =
            file::verify(temporary.as_file(), "", format).map_err(|e| e.diagnose("the new backup"))?;
        let path = self.file.clone().unwrap_or_else(|| {
            let time = report::time_text(summary.header.as_ref().map_or(0, |header| header.time_ms));
            self.directory.join(format!("kvnode-{}.backup", time.replace(['-', ':'], "")))
        });
        temporary.persist(&path).map_err(|e| self.error(&e.error))?;
        File::open(&self.directory).and_then(|directory| directory.sync_all()).map_err(|e| self.error(&e))?;
        Ok((path, summary))
    }

    /// Deletes the oldest backups of a directory, and returns their names. `saved` stays even if a clock was wrong.
    pub(super) fn prune(&self, saved: &Path, keep: NonZeroUsize) -> Result<Vec<String>, Diagnostic> {
        let failed = |e: io::Error| {
            let message = format!("{} was saved, but older backups cannot be deleted", saved.display());
            Diagnostic::new(
                errors::BACKUP_UNWRITABLE,
                message,
                e.to_string(),
                "check the directory's permissions",
            )
        };
        let mut names = Vec::new();
        for entry in fs::read_dir(&self.directory).map_err(failed)? {
            let name = entry.map_err(failed)?.file_name();
            if Some(name.as_os_str()) != saved.file_name() {
                names.extend(name.into_string().ok().filter(|name| is_backup_name(name)));
            }
        }
        names.sort();
        names.truncate(names.len().saturating_sub(keep.get() - 1));
        names.iter().try_for_each(|name| fs::remove_file(self.directory.join(name))).map_err(failed)?;
        Ok(names)
    }
}
