//! The file operations of a backup destination, which is a bucket or a directory.
//!
//! A new file counts only once it is *published*. A directory receives it as `NAME.partial`, and publishes it
//! by renaming. A bucket cannot rename, so the file is uploaded under its final name, and `NAME.partial` only
//! marks it as unfinished. Its receipt, the empty object `NAME.verified`, publishes it. The trait's default
//! methods are those of a bucket.
//!
//! Invariant: from its first stored byte until it is published or discarded, a full backup `NAME` has an
//! entry `NAME.partial`. A delta needs none, because it counts only with its receipt, also in a directory.

use config::backup::Location;
use core::ops::Range;
use errors::Diagnostic;
use std::collections::BTreeMap;
use std::io::{Read, Write};

pub(crate) const PARTIAL_SUFFIX: &str = ".partial";
pub(crate) const RECEIPT_SUFFIX: &str = ".verified";
/// The most files in a listing. A ring keeps about 60 backups, but in a write-once bucket each stays, and has
/// three files.
pub(crate) const FILES_MAX: usize = 150_000;
/// The detail of an error that a write-once bucket has given for an object that is still locked.
pub(crate) const LOCKED: &str = "locked";
/// The detail of an error with which a server asks for fewer requests.
pub(crate) const THROTTLED: &str = "throttled";

/// A flat set of files. The errors of its readers and writers contain a [`Diagnostic`].
pub trait Storage {
    /// Where the files are.
    fn location(&self) -> Location;
    /// The sizes of the files whose names have a prefix.
    fn list(&self, prefix: &str) -> Result<BTreeMap<String, u64>, Diagnostic>;
    /// Like `list`, but only the first `files_max` files whose names are between the two ends of a range.
    fn list_range(
        &self,
        prefix: &str,
        range: Range<&str>,
        files_max: usize,
    ) -> Result<BTreeMap<String, u64>, Diagnostic>;
    /// Opens a file.
    fn read(&self, name: &str) -> Result<Box<dyn Read>, Diagnostic>;
    /// Writes an empty file.
    fn write_empty(&self, name: &str) -> Result<(), Diagnostic>;
    /// Writes a small file at once, in place of an earlier one. A write-once bucket may refuse that.
    fn overwrite(&self, name: &str, content: &[u8]) -> Result<(), Diagnostic>;
    /// Deletes a file, if it exists.
    fn delete(&self, name: &str) -> Result<(), Diagnostic>;
    /// Starts a file of about this size, or less.
    fn create(&self, name: &str, bytes_estimate: u64) -> Result<Box<dyn Upload + '_>, Diagnostic>;
    /// Starts a file under its final name. It gets an entry `NAME.partial` only if an interruption could
    /// leave hidden parts.
    fn create_unmarked(&self, name: &str, bytes_estimate: u64) -> Result<Box<dyn Upload + '_>, Diagnostic>;
    /// Removes the parts of an upload that was not completed, even if another process started it.
    fn abort(&self, name: &str) -> Result<(), Diagnostic>;

    /// Reads small files of known sizes at once, where that saves round trips. The caller opens any that are
    /// left out with `read`.
    fn read_together(&self, _files: &[(&str, u64)]) -> BTreeMap<String, Vec<u8>> {
        BTreeMap::new()
    }

    /// The file that holds an upload until it is published.
    fn upload_file(&self, name: &str) -> String {
        name.to_owned()
    }

    /// Makes sure that an empty file exists.
    fn touch(&self, name: &str) -> Result<(), Diagnostic> {
        // A write-once bucket also refuses the repetition of a request whose response was lost.
        let exists = || self.list(name).is_ok_and(|found| found.contains_key(name));
        self.write_empty(name).or_else(|refusal| if exists() { Ok(()) } else { Err(refusal) })
    }

    /// Makes a finished upload count.
    fn publish(&self, name: &str) -> Result<(), Diagnostic> {
        // A write-once bucket refuses this. The receipt alone is enough.
        _ = self.delete(&partial(name));
        self.confirm(name)
    }

    /// Writes the receipt of a backup that was verified.
    fn confirm(&self, name: &str) -> Result<(), Diagnostic> {
        self.touch(&receipt(name))
    }

    /// Removes what an upload has left, but never a file with the final name.
    fn discard(&self, name: &str) -> Result<(), Diagnostic> {
        self.abort(name)?;
        self.delete(&partial(name))
    }
}

/// A file that is being written.
pub trait Upload: Write {
    /// Stores the rest durably. Returns the file's size, and a reader of what was stored.
    fn finish(self: Box<Self>) -> Result<(u64, Box<dyn Read>), Diagnostic>;
}

pub(crate) fn partial(name: &str) -> String {
    format!("{name}{PARTIAL_SUFFIX}")
}

pub(crate) fn receipt(name: &str) -> String {
    format!("{name}{RECEIPT_SUFFIX}")
}

pub(crate) fn is_locked(error: &Diagnostic) -> bool {
    error.details.contains_key(LOCKED)
}

/// The error of a destination. `action` is a verb such as "write to".
pub fn unusable(
    action: &str,
    location: &Location,
    cause: impl Into<String>,
    fix: impl Into<String>,
) -> Diagnostic {
    Diagnostic::new(errors::DESTINATION_UNUSABLE, format!("cannot {action} {location}"), cause, fix)
}

/// The error for a file that exists, but is not in a listing that should have it.
pub(crate) fn unlisted(location: &Location, name: &str) -> Diagnostic {
    let cause = format!("a listing omits {name}, so a restore would not find it");
    let fix = "if the bucket is versioned, remove its delete markers or upgrade its server; otherwise use another destination";
    unusable("rely on", location, cause, fix)
}

pub(crate) fn too_many_files(location: &Location) -> Diagnostic {
    let fix = "delete the backups of former rings, or use another path";
    unusable("list", location, format!("it has more than {FILES_MAX} files of kvnode"), fix)
}
