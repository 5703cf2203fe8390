//! Protects the file that an export would replace, because it may be the last copy of a ring that has lost
//! its data.

use crate::transfer::RecordReader;
use errors::Diagnostic;
use std::fs::File;
use std::path::{Path, PathBuf};

/// A file that has keys, or other content.
pub(super) struct Replaced {
    path: PathBuf,
    /// The ring that its first record names.
    ring: Option<String>,
}

impl Replaced {
    /// The regular file at this path, unless it has nothing to lose.
    pub(super) fn find(path: &Path) -> Option<Replaced> {
        path.metadata().ok().filter(|found| found.is_file() && found.len() > 0)?;
        let mut reader = File::open(path).ok().and_then(|file| RecordReader::new(file, None).ok());
        if reader.as_mut().is_some_and(|reader| matches!(reader.read(), Ok(None))) {
            return None;
        }
        Some(Replaced { path: path.to_owned(), ring: reader.and_then(|reader| reader.bounds().ring.clone()) })
    }

    /// Fails if the file is known to be of another ring.
    pub(super) fn check_ring(&self, own: Option<&str>) -> Result<(), Diagnostic> {
        match (self.ring.as_deref(), own) {
            (Some(other), Some(own)) if other != own => Err(self.refusal(format!(
                "it is an export of ring {}, and this is ring {own}, which may have started without that data",
                errors::abbreviate(other)
            ))),
            _ => Ok(()),
        }
    }

    /// Fails if the new export has no keys.
    pub(super) fn check_keys(&self, exported: u64) -> Result<(), Diagnostic> {
        if exported > 0 {
            return Ok(());
        }
        Err(self.refusal("the file is not empty, and the ring has no keys to export".to_owned()))
    }

    fn refusal(&self, cause: String) -> Diagnostic {
        Diagnostic::new(
            errors::EXPORT_WOULD_REPLACE,
            format!("{} was not replaced", self.path.display()),
            cause,
            "move the file away or name another one; if it is no longer needed, add --overwrite",
        )
    }
}
