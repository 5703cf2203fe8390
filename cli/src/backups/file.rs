//! Opens and verifies the file that a command names.

use super::report;
use crate::input::usage;
use crate::output::Format;
use backup::{FileError, Header, Reader, Summary};
use errors::Diagnostic;
use std::fs::File;
use std::io::{self, IsTerminal, Seek};
use std::os::fd::AsFd;
use std::path::Path;

/// The collection that etcd's API serves by default.
pub(crate) const ETCD_COLLECTION: &str = "etcd";

pub(crate) fn is_standard(path: &Path) -> bool {
    path == Path::new("-")
}

/// The file's name in messages.
pub(crate) fn name(path: &Path) -> String {
    if is_standard(path) { "standard input".to_owned() } else { path.display().to_string() }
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
pub(crate) fn open_seekable(path: &Path) -> Result<File, Diagnostic> {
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

/// Verifies a file, from its start unless it is a pipe.
pub(crate) fn verify(mut file: &File, etcd_collection: &str, format: Format) -> Result<Summary, FileError> {
    let length = if file.rewind().is_ok() { file.metadata()?.len() } else { 0 };
    let bar = report::bar("verifying", length, format);
    backup::verify(Reader::open(&mut bar.wrap_read(file), etcd_collection)?)
}

/// Like [`verify`] for a backup that is not a pipe, but the summary has only one collection.
pub(crate) fn verify_collection(
    mut file: &File,
    collection: &str,
    format: Format,
) -> Result<Summary, FileError> {
    file.rewind()?;
    let bar = report::bar("verifying", file.metadata()?.len(), format);
    backup::verify_collection(Reader::open(&mut bar.wrap_read(file), "")?, collection)
}

/// The header of a file that is not a pipe. An etcdctl snapshot has none.
pub(crate) fn header(mut file: &File) -> Result<Option<Header>, FileError> {
    file.rewind()?;
    Ok(Reader::open(&mut file, "")?.header().cloned())
}

pub(crate) fn verify_path(path: &Path, format: Format) -> Result<Summary, Diagnostic> {
    verify(&open(path)?, ETCD_COLLECTION, format).map_err(|e| e.diagnose(&name(path)))
}
