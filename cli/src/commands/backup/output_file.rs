//! The file that `kvnode backup` writes. It is written under a temporary name, as a *partial file* (which is
//! unrelated to `--partial`), and then renamed: to the user's name, or in a directory to one with its time.
//!
//! Invariants:
//! 1. The final name never refers to a partial or unverified file, even after a power cut.
//! 2. Only its owner can read a backup, from its first byte on.
//! 3. A partial file is deleted by a later backup, but never while its own backup runs.
//! 4. A backup that is named by its time replaces no other, not even one of the same second.

use super::earlier;
use crate::backups::{file, report};
use crate::output::Format;
use backup::{Header, Summary};
use core::time::Duration;
use destination::encryption::BackupKeys;
use destination::manual;
use errors::Diagnostic;
use ring::RingId;
use std::fs::{self, File, TryLockError};
use std::io::{self, Seek};
use std::path::{Path, PathBuf};
use tempfile::NamedTempFile;

/// The names of a backup in a directory after their [`name_prefix`], with 0 for any digit. The second is for
/// further backups of the same second, and sorts later.
const NAME_PATTERNS: [&str; 2] = ["00000000T000000Z.backup", "00000000T000000Z_000.backup"];
const ENCRYPTED_SUFFIX: &str = ".age";
const BACKUPS_PER_SECOND_MAX: u32 = 999;
/// A file's name has at most this much of its collection's name.
const LABEL_CHARS_MAX: usize = 64;

/// The names of partial files. The backup that writes one holds a lock on it.
const PARTIAL_PREFIX: &str = ".kvnode-backup-";
const PARTIAL_SUFFIX: &str = ".partial";
/// A partial file that is empty or cannot be locked counts as abandoned after this long without a write.
const ABANDONED_AFTER: Duration = Duration::from_hours(1);

pub(super) struct OutputFile {
    directory: PathBuf,
    /// `None` if the file is named by its time.
    file: Option<PathBuf>,
    name_prefix: String,
    is_encrypted: bool,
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

/// What precedes the time in a file's name. Two collections can share it, so only the header tells their
/// files apart.
fn name_prefix(collection: Option<&str>) -> String {
    let Some(name) = collection else { return "kvnode-".to_owned() };
    let portable = |c: char| if c.is_ascii_alphanumeric() || matches!(c, '-' | '.') { c } else { '_' };
    let label: String = name.chars().take(LABEL_CHARS_MAX).map(portable).collect();
    format!("kvnode-{label}-")
}

/// Whether the command gives such a name to a backup of this collection, or of a whole ring.
pub(super) fn is_backup_name(name: &str, collection: Option<&str>) -> bool {
    if collection.is_none() && manual::is_encrypted_name(name) {
        return true;
    }
    let Some(name) = name.strip_prefix(&name_prefix(collection)) else { return false };
    let name = name.strip_suffix(ENCRYPTED_SUFFIX).unwrap_or(name);
    let fits = |(found, wanted): (u8, u8)| found == wanted || (wanted == b'0' && found.is_ascii_digit());
    NAME_PATTERNS
        .iter()
        .any(|pattern| name.len() == pattern.len() && name.bytes().zip(pattern.bytes()).all(fits))
}

fn is_abandoned(partial: &Path) -> io::Result<bool> {
    let file = File::open(partial)?;
    let metadata = file.metadata()?;
    Ok(match file.try_lock() {
        Err(TryLockError::WouldBlock) => false,
        // An empty file may be about to be locked.
        Ok(()) if metadata.len() > 0 => true,
        Ok(()) | Err(TryLockError::Error(_)) => {
            metadata.modified()?.elapsed().is_ok_and(|age| age > ABANDONED_AFTER)
        }
    })
}

impl OutputFile {
    /// `path` is either a directory, in which the backup is named by its time, or the backup's own name.
    pub(super) fn new(
        path: &Path,
        collection: Option<&str>,
        is_encrypted: bool,
    ) -> Result<OutputFile, Diagnostic> {
        let name_prefix = name_prefix(collection);
        let failed = |e: io::Error| write_error(&path.display().to_string(), &e);
        let file = match fs::metadata(path) {
            Ok(found) if found.is_dir() => {
                return Ok(OutputFile { directory: path.to_owned(), file: None, name_prefix, is_encrypted });
            }
            // Renaming would replace the device or pipe itself.
            Ok(found) if !found.is_file() => {
                return Err(usage(
                    &format!("{} is not a regular file", path.display()),
                    "pass -, and redirect it",
                ));
            }
            // Renaming would replace the link, and not the file to which it points.
            Ok(_) if path.is_symlink() => fs::canonicalize(path).map_err(failed)?,
            // A final slash asks for a directory, so the path must not be taken for a new file's name.
            Err(e) if path.as_os_str().as_encoded_bytes().ends_with(b"/") => return Err(failed(e)),
            _ => path.to_owned(),
        };
        let directory = file.parent().filter(|parent| !parent.as_os_str().is_empty());
        Ok(OutputFile {
            directory: directory.unwrap_or(Path::new(".")).to_owned(),
            file: Some(file),
            name_prefix,
            is_encrypted,
        })
    }

    pub(super) fn error(&self, error: &io::Error) -> Diagnostic {
        write_error(&self.file.as_ref().unwrap_or(&self.directory).display().to_string(), error)
    }

    /// A file with mode 0600, which is deleted when dropped.
    pub(super) fn create(&self) -> Result<NamedTempFile, Diagnostic> {
        let created = tempfile::Builder::new()
            .prefix(PARTIAL_PREFIX)
            .suffix(PARTIAL_SUFFIX)
            .tempfile_in(&self.directory);
        // Some network file systems have no locks.
        created.inspect(|file| _ = file.as_file().lock()).map_err(|e| self.error(&e))
    }

    /// Deletes the partial files that killed backups have left, and returns their names.
    pub(super) fn remove_abandoned(&self) -> Vec<String> {
        let files = fs::read_dir(&self.directory).into_iter().flatten().flatten();
        let files = files.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_file()));
        let names = files.filter_map(|entry| entry.file_name().into_string().ok());
        let partial = names.filter(|name| name.starts_with(PARTIAL_PREFIX) && name.ends_with(PARTIAL_SUFFIX));
        let remove = |name: &String| {
            let path = self.directory.join(name);
            is_abandoned(&path).unwrap_or(false) && fs::remove_file(path).is_ok()
        };
        partial.filter(remove).collect()
    }

    /// Syncs and verifies a complete file, and gives it its name.
    pub(super) fn commit(
        &self,
        temporary: NamedTempFile,
        keys: &BackupKeys,
        format: Format,
    ) -> Result<(PathBuf, Summary), Diagnostic> {
        let mut written = temporary.as_file();
        let synced = written.sync_all().and_then(|()| written.rewind()).and_then(|()| written.metadata());
        let bytes = synced.map_err(|e| self.error(&e))?.len();
        // The empty argument is the collection for a snapshot of etcd, which this file is not.
        let summary = keys
            .decrypt(Box::new(written))
            .and_then(|mut content| file::verify_content(&mut content, bytes, "", format))
            .map_err(|e| e.diagnose("the new backup"))?;
        let persisted = match &self.file {
            Some(path) => {
                earlier::check_replaceable(path, &summary, keys)?;
                temporary.persist(path).map(|_| path.clone()).map_err(|e| e.error)
            }
            None => self.persist_by_time(temporary, &summary.header.clone().unwrap_or_default()),
        };
        let path = persisted.map_err(|e| self.error(&e))?;
        File::open(&self.directory).and_then(|directory| directory.sync_all()).map_err(|e| self.error(&e))?;
        Ok((path, summary))
    }

    /// The name of the backup with this number among those of its second.
    fn name_by_time(&self, header: &Header, number: u32) -> String {
        // This form of name has no place for a number, so further backups take the following seconds.
        if self.is_encrypted && header.collection.is_none() {
            return manual::encrypted_name(
                RingId(header.ring),
                header.time_ms / 1000 + u64::from(number - 1),
            );
        }
        let time = report::time_text(header.time_ms).replace(['-', ':'], "");
        let number = if number == 1 { String::new() } else { format!("_{number:03}") };
        format!(
            "{}{time}{number}.backup{}",
            self.name_prefix,
            if self.is_encrypted { ENCRYPTED_SUFFIX } else { "" }
        )
    }

    fn persist_by_time(&self, mut temporary: NamedTempFile, header: &Header) -> io::Result<PathBuf> {
        let path_of = |number: u32| self.directory.join(self.name_by_time(header, number));
        // A number that `--keep` has freed would sort this backup before older ones.
        let last = (1..=BACKUPS_PER_SECOND_MAX).rfind(|number| path_of(*number).exists()).unwrap_or(0);
        for path in (last + 1..=BACKUPS_PER_SECOND_MAX).map(path_of) {
            match temporary.persist_noclobber(&path) {
                Ok(_) => return Ok(path),
                // Another backup has taken this name meanwhile, so the next number is tried.
                Err(e) if path.symlink_metadata().is_ok() => temporary = e.file,
                // Some network file systems have neither hard links nor an exclusive rename. The name was
                // just seen to be free, so a plain rename is used.
                Err(e) => return e.file.persist(&path).map(|_| path).map_err(|e| e.error),
            }
        }
        Err(io::ErrorKind::AlreadyExists.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Write;

    #[test]
    fn only_the_partial_files_of_ended_backups_are_removed() {
        let folder = tempfile::tempdir().unwrap();
        let destination = OutputFile::new(folder.path(), None, false).unwrap();
        let mut running = destination.create().unwrap();
        running.write_all(b"x").unwrap();
        for (name, content, age) in [
            (".kvnode-backup-killed.partial", "x", 0),
            (".kvnode-backup-old.partial", "", 2),
            (".kvnode-backup-recent.partial", "", 0),
            ("other.partial", "x", 2),
        ] {
            let mut file = File::create(folder.path().join(name)).unwrap();
            file.write_all(content.as_bytes()).unwrap();
            file.set_modified(file.metadata().unwrap().modified().unwrap() - age * ABANDONED_AFTER).unwrap();
        }
        let mut removed = destination.remove_abandoned();
        removed.sort();
        assert_eq!(removed, [".kvnode-backup-killed.partial", ".kvnode-backup-old.partial"]);
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 3);
    }
}
