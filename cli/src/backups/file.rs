//! Opens and verifies the backup that a command names: a file, standard input, or a point in a destination.
//!
//! A file may also be a snapshot that etcdctl has saved. That names no collection, so the reader is told into
//! which one its keys belong. The name is empty where it does not matter.

use super::report;
use super::source::BackupSource;
use super::stored::BackupChoice;
use crate::input::usage;
use crate::options::ClientOptions;
use crate::output::Format;
use backup::{FileError, Header, Reader, Summary};
use errors::Diagnostic;
use std::fs::File;
use std::io::{self, IsTerminal, Read, Seek};
use std::os::fd::AsFd;
use std::path::Path;

/// The collection that etcd's API serves by default.
pub(crate) const ETCD_COLLECTION: &str = "etcd";

/// Whether the path stands for standard input or output.
pub(crate) fn is_standard(path: &Path) -> bool {
    path == Path::new("-")
}

/// The file's name in messages.
pub(crate) fn name(path: &Path) -> String {
    if is_standard(path) {
        "standard input".to_owned()
    } else if path.file_name().is_some_and(|name| destination::name::is_delta(&name.to_string_lossy())) {
        format!("the chain up to {}", path.display())
    } else {
        path.display().to_string()
    }
}

fn open(path: &Path) -> Result<File, Diagnostic> {
    if is_standard(path) && io::stdin().is_terminal() {
        let fix = "redirect it, or name a file";
        return Err(usage("no backup was given", "standard input is a terminal", fix));
    }
    let file = if is_standard(path) {
        io::stdin().as_fd().try_clone_to_owned().map(File::from)
    } else {
        File::open(path)
    };
    file.map_err(|e| FileError::Io(e).diagnose(&name(path)))
}

/// Opens a file so that it can be read twice. A pipe is copied to a temporary file that has no name.
fn open_seekable(path: &Path) -> Result<File, Diagnostic> {
    let mut file = open(path)?;
    if file.stream_position().is_ok() {
        return Ok(file);
    }
    let copied = tempfile::tempfile().and_then(|mut copy| io::copy(&mut file, &mut copy).map(|_| copy));
    copied.map_err(|e| {
        let message = format!("cannot copy {} to a temporary file", name(path));
        let fix = "set TMPDIR to a directory with space for the backup, or name a file";
        Diagnostic::new(errors::BACKUP_UNWRITABLE, message, e.to_string(), fix)
    })
}

/// The backup that an argument names, for one pass or for several.
pub(crate) fn source(
    path: &Path,
    choice: &BackupChoice,
    target: &ClientOptions,
    is_read_again: bool,
) -> Result<BackupSource, Diagnostic> {
    if let Some(found) = choice.find(path)? {
        return BackupSource::of_destination(found, target);
    }
    let file = if is_read_again { open_seekable(path) } else { open(path) }?;
    BackupSource::of_file(file, path.to_owned(), target)
}

/// Verifies content of about this length.
pub(crate) fn verify_content(
    content: &mut dyn Read,
    bytes: u64,
    etcd_collection: &str,
    format: Format,
) -> Result<Summary, FileError> {
    let bar = report::bar("verifying", bytes, format);
    backup::verify(Reader::open(&mut bar.wrap_read(content), etcd_collection)?)
}

/// Reads the backup once from its start.
fn pass<T>(
    source: &BackupSource,
    read: impl FnOnce(&mut dyn Read) -> Result<T, FileError>,
) -> Result<T, FileError> {
    source.read().and_then(|mut content| read(&mut content)).map_err(|e| source.explain(e))
}

pub(crate) fn verify(
    source: &BackupSource,
    etcd_collection: &str,
    format: Format,
) -> Result<Summary, FileError> {
    pass(source, |content| verify_content(content, source.bytes(), etcd_collection, format))
}

/// Like [`verify`], but the summary has only one collection.
pub(crate) fn verify_collection(
    source: &BackupSource,
    collection: &str,
    format: Format,
) -> Result<Summary, FileError> {
    let bar = report::bar("verifying", source.bytes(), format);
    pass(source, |content| {
        backup::verify_collection(Reader::open(&mut bar.wrap_read(content), "")?, collection)
    })
}

/// The header, which an etcdctl snapshot does not have.
pub(crate) fn header(source: &BackupSource) -> Result<Option<Header>, FileError> {
    pass(source, |content| Ok(Reader::open(content, "")?.header().cloned()))
}
