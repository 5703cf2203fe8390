//! Where an export goes: a file that appears only when it is complete, a device or pipe, or stdout.
//!
//! The first and the last record are marked, so that an import can tell an export that was cut short. Output
//! for a pipe can be *kept back* in a spool, so that the export can begin again without a reader having seen
//! any of it.

use super::spool::Spool;
use crate::transfer::{Place, Record, RecordLayout};
use errors::Diagnostic;
use errors::text::{escape_for_terminal, escape_json_controls};
use std::fs::File;
use std::io::{self, BufWriter, IsTerminal, Seek, Write};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use tempfile::TempPath;

const BUFFER_BYTES: usize = 256 << 10;

pub(super) struct Sink {
    path: PathBuf,
    out: BufWriter<File>,
    /// The file that is being written, and the path that it gets at the end. Only its owner can read it.
    temporary: Option<(TempPath, PathBuf)>,
    /// The output that is kept back from a pipe or a device.
    spool: Option<Spool>,
    layout: RecordLayout,
    /// The id of the ring, for the first record. It is `None` unless the output is a regular file.
    ring: Option<String>,
    /// The latest record. It is written only when it is known whether it is the last one.
    pending: Option<Record>,
    has_written: bool,
    is_terminal: bool,
    is_closed: bool,
}

impl Sink {
    pub(super) fn open(path: &Path, layout: RecordLayout, ring: Option<String>) -> Result<Sink, Diagnostic> {
        let (file, temporary) = create(path).map_err(|e| unwritable(path, &e))?;
        let is_terminal = file.is_terminal();
        let out = BufWriter::with_capacity(BUFFER_BYTES, file);
        let (path, ring) = (path.to_owned(), ring.filter(|_| temporary.is_some()));
        Ok(Sink {
            path,
            out,
            temporary,
            spool: None,
            layout,
            ring,
            pending: None,
            has_written: false,
            is_terminal,
            is_closed: false,
        })
    }

    /// Lets [`Sink::restart`] succeed until the end, as far as there is room to keep the output back. It is
    /// called before the first record.
    pub(super) fn keep_back(&mut self) {
        if !self.is_temporary() && !self.is_terminal {
            self.spool = Some(Spool::default());
        }
    }

    pub(super) fn is_stdout(&self) -> bool {
        ["-", "/dev/stdout"].iter().any(|name| self.path.as_os_str() == *name)
    }

    pub(super) fn is_temporary(&self) -> bool {
        self.temporary.is_some()
    }

    /// Whether a write has failed because the reader closed the pipe.
    pub(super) fn is_closed(&self) -> bool {
        self.is_closed
    }

    /// Discards all records. Returns false if a reader may have some already.
    pub(super) fn restart(&mut self) -> Result<bool, Diagnostic> {
        if self.is_temporary() {
            self.out.rewind().and_then(|()| self.out.get_ref().set_len(0)).map_err(|e| self.failed(&e))?;
        } else if let Some(spool) = &mut self.spool {
            *spool = Spool::default();
        } else if self.has_written {
            return Ok(false);
        }
        (self.pending, self.has_written) = (None, false);
        Ok(true)
    }

    pub(super) fn write(&mut self, record: Record) -> Result<(), Diagnostic> {
        self.pending.replace(record).map_or(Ok(()), |earlier| self.write_record(&earlier, false))
    }

    fn write_record(&mut self, record: &Record, is_last: bool) -> Result<(), Diagnostic> {
        let is_first = !std::mem::replace(&mut self.has_written, true);
        // A terminal gets no marks, because nothing is imported from it.
        let place = if self.is_terminal {
            Place::default()
        } else {
            Place { is_first, is_last, ring: self.ring.as_deref() }
        };
        // Control characters are escaped, because some terminals obey them. JSON's escapes are right for CSV
        // too, whose lines have such characters only inside JSON.
        let mut line = escape_json_controls(self.layout.format(record, place));
        if is_first {
            line.insert_str(0, &self.layout.header(place));
        }
        self.write_text(&if self.is_terminal { escape_for_terminal(line.as_bytes()) } else { line })
    }

    /// Keeps the text back if there is a spool with room for it. Otherwise the spool is released first.
    fn write_text(&mut self, text: &str) -> Result<(), Diagnostic> {
        if let Some(spool) = &mut self.spool
            && spool.push(text.as_bytes()).map_err(|e| temporary_unwritable(&e))?
        {
            return Ok(());
        }
        self.release()?;
        self.out.write_all(text.as_bytes()).map_err(|e| self.failed(&e))
    }

    /// Passes on what was kept back, and keeps nothing back from now on.
    fn release(&mut self) -> Result<(), Diagnostic> {
        let Some(spool) = self.spool.take() else { return Ok(()) };
        spool.drain(&mut self.out).map_err(|e| self.failed(&e))
    }

    /// Ends the output. Only a whole export gets the mark of its end.
    pub(super) fn finish(&mut self, is_whole: bool) -> Result<(), Diagnostic> {
        match self.pending.take() {
            Some(last) => self.write_record(&last, is_whole)?,
            None => self.write_text(&self.layout.header(Place::default()))?,
        }
        self.release()?;
        self.out.flush().map_err(|e| self.failed(&e))?;
        let Some((temporary, path)) = self.temporary.take() else { return Ok(()) };
        let renamed = self.out.get_ref().sync_all().and_then(|()| Ok(temporary.persist(&path)?));
        renamed.and_then(|()| platform::atomic_file::sync_name(&path)).map_err(|e| self.failed(&e))
    }

    fn failed(&mut self, e: &io::Error) -> Diagnostic {
        self.is_closed = e.kind() == io::ErrorKind::BrokenPipe;
        unwritable(&self.path, e)
    }
}

/// Opens the output. For a regular file, that is a temporary file beside it, which is returned with the final
/// path.
fn create(path: &Path) -> io::Result<(File, Option<(TempPath, PathBuf)>)> {
    if path.as_os_str() == "-" || path.as_os_str() == "/dev/stdout" {
        return Ok((io::stdout().as_fd().try_clone_to_owned()?.into(), None));
    }
    if path.metadata().is_ok_and(|metadata| !metadata.is_file()) {
        return Ok((File::options().write(true).open(path)?, None));
    }
    // A symbolic link stays one.
    let path = path.canonicalize().or_else(|_| std::path::absolute(path))?;
    let folder = path.parent().unwrap_or(&path);
    let (file, temporary) =
        tempfile::Builder::new().prefix(".kvnode-export-").tempfile_in(folder)?.into_parts();
    Ok((file, Some((temporary, path))))
}

fn unwritable(path: &Path, e: &io::Error) -> Diagnostic {
    let name = if path.as_os_str() == "-" { "to stdout".to_owned() } else { path.display().to_string() };
    let fix = "pass a file in a writable directory with enough free space";
    Diagnostic::new(errors::FILE_UNREADABLE, format!("cannot write {name}"), e.to_string(), fix)
}

pub(super) fn temporary_unwritable(e: &io::Error) -> Diagnostic {
    let fix = "free some space in the directory for temporary files, or set TMPDIR";
    Diagnostic::new(errors::BACKUP_UNWRITABLE, "cannot write a temporary file", e.to_string(), fix)
}
