//! Appends to the audit log's file, and follows its rotation.
//!
//! Invariant: after a failed write, the next one continues at the same byte. A new file starts with a whole
//! line.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

#[derive(Debug)]
pub(super) struct Writer {
    /// `None` for standard output.
    path: Option<PathBuf>,
    file: File,
    /// The lines that are being written.
    pub(super) lines: Vec<u8>,
    /// How much of `lines` is in the file already.
    written_bytes: usize,
}

fn open(path: &Path) -> io::Result<File> {
    OpenOptions::new().append(true).create(true).mode(0o600).open(path)
}

/// Whether a crash has left half a line at the end of the file.
fn ends_within_line(path: &Path) -> bool {
    let (mut last, length) = ([0], fs::metadata(path).map_or(0, |file| file.len()));
    length > 0
        && File::open(path).and_then(|file| file.read_exact_at(&mut last, length - 1)).is_ok()
        && last != *b"\n"
}

impl Writer {
    pub(super) fn open(path: &Path) -> io::Result<Writer> {
        if path == "-" {
            let file = io::stdout().as_fd().try_clone_to_owned()?.into();
            return Ok(Writer { path: None, file, lines: Vec::new(), written_bytes: 0 });
        }
        let lines = Vec::from_iter(ends_within_line(path).then_some(b'\n'));
        Ok(Writer { path: Some(path.to_owned()), file: open(path)?, lines, written_bytes: 0 })
    }

    /// Writes the rest of `lines`, and empties them.
    pub(super) fn write(&mut self) -> io::Result<()> {
        self.follow_rotation()?;
        while let rest @ [_, ..] = &self.lines[self.written_bytes..] {
            match self.file.write(rest)? {
                0 => return Err(io::ErrorKind::WriteZero.into()),
                bytes => self.written_bytes += bytes,
            }
        }
        self.lines = Vec::new();
        self.written_bytes = 0;
        Ok(())
    }

    fn follow_rotation(&mut self) -> io::Result<()> {
        let Some(path) = &self.path else { return Ok(()) };
        let own = self.file.metadata()?;
        let is_moved =
            !fs::metadata(path).is_ok_and(|named| (named.dev(), named.ino()) == (own.dev(), own.ino()));
        if is_moved {
            self.file = open(path)?;
        }
        // The file was renamed or truncated, so a line that is half written starts over.
        if is_moved || own.is_file() && own.len() == 0 {
            let line_end = self.lines[..self.written_bytes].iter().rposition(|byte| *byte == b'\n');
            self.written_bytes = line_end.map_or(0, |end| end + 1);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn half_a_line_never_spoils_the_next() {
        let path = std::env::temp_dir().join(format!("kvnode-audit-{}", std::process::id()));
        fs::write(&path, "cra").unwrap();
        let mut writer = Writer::open(&path).unwrap();
        writer.lines.extend(b"one\ntw");
        writer.write().unwrap();
        let mut resume = || {
            (writer.lines, writer.written_bytes) = (b"one\ntwo\n".to_vec(), 6);
            writer.write().unwrap();
            fs::read_to_string(&path).unwrap()
        };
        assert_eq!(resume(), "cra\none\ntwo\n");
        fs::write(&path, "").unwrap();
        assert_eq!(resume(), "two\n");
        fs::remove_file(&path).unwrap();
        assert_eq!(resume(), "two\n");
        fs::remove_file(&path).unwrap();
    }
}
