//! A JSON file that only the agent's user can read, and whose failures are only logged.
//!
//! Invariant: after a crash it has its old or its new contents.

use crate::log::{Level, Logger};
use platform::atomic_file::{self, Readers};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::fs::{self, File};
use std::io::{self, BufReader};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};

#[derive(Debug)]
pub(crate) struct PrivateFile {
    pub(crate) path: PathBuf,
    log: Logger,
    is_failing: AtomicBool,
}

impl PrivateFile {
    pub(crate) fn new(path: PathBuf, log: Logger) -> PrivateFile {
        PrivateFile { path, log, is_failing: AtomicBool::new(false) }
    }

    /// `None` if it is missing or unusable. An unusable file gets another name, so that it is not
    /// overwritten.
    pub(crate) fn read<T: DeserializeOwned>(&self) -> Option<T> {
        if !self.path.is_file() {
            return None;
        }
        let cause = match File::open(&self.path).map(BufReader::new).map(serde_json::from_reader) {
            Ok(Ok(contents)) => return Some(contents),
            // The parser's message could quote a token.
            Ok(Err(e)) => format!("it is damaged at line {}, column {}", e.line(), e.column()),
            Err(e) => e.to_string(),
        };
        let kept = self.path.with_added_extension("damaged");
        let kept = fs::rename(&self.path, &kept)
            .map(|()| format!("; it is now {}", kept.display()))
            .unwrap_or_default();
        let (path, fix) = (self.path.display(), "register the host's services and checks again");
        (self.log)(Level::Warn, format!("warning: starting without {path}: {cause}{kept}; {fix}"));
        None
    }

    /// Whether the last write has failed.
    pub(crate) fn is_failing(&self) -> bool {
        self.is_failing.load(Ordering::Relaxed)
    }

    /// Replaces its contents. It blocks.
    pub(crate) fn write(&self, contents: &impl Serialize) {
        let path = self.path.display();
        let result = serde_json::to_vec(contents)
            .map_err(io::Error::from)
            .and_then(|bytes| atomic_file::write(&self.path, &bytes, Readers::OnlyOwner));
        match (self.is_failing.swap(result.is_err(), Ordering::Relaxed), result) {
            (false, Err(e)) => (self.log)(
                Level::Error,
                format!(
                    "cannot write {path}, retrying: {e}; until then, a restart makes the agent forget registrations"
                ),
            ),
            (true, Ok(())) => (self.log)(Level::Info, format!("{path} is up to date again")),
            (false, Ok(())) | (true, Err(_)) => {}
        }
    }
}
