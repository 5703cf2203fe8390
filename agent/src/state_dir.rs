//! The directory of `--state-dir`, in which the registrations outlast the process.
//! `golden/registrations.json` pins its one file.
//!
//! Invariants:
//! 1. No failure of it stops the agent or fails a request.
//! 2. A file that has missed a deregistration is deleted, so that the next process does not write that
//!    instance back.

use crate::log::{Level, Logger};
use crate::private_file::PrivateFile;
use crate::registrations::SavedRegistrations;
use consul::at_agent::definition::Subject;
use formats::discovery::host::ServicePermissions;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, DirBuilder};
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;

/// The contents of the file. An incompatible format needs another file name.
#[derive(Serialize, Deserialize)]
pub(crate) struct SavedState {
    pub(crate) host: String,
    pub(crate) registrations: SavedRegistrations,
    /// Those of the anonymous caller and of the callers with a registration, by the header `Authorization`.
    pub(crate) permissions: BTreeMap<String, ServicePermissions>,
}

impl SavedState {
    fn registered(&self) -> BTreeSet<Subject> {
        let entries = self.registrations.entries.iter().filter(|(_, entry)| entry.definition.is_some());
        entries.map(|(subject, _)| subject.clone()).collect()
    }
}

pub(crate) struct StateDir {
    path: PathBuf,
    pub(crate) file: PrivateFile,
    registered_in_file: Mutex<BTreeSet<Subject>>,
}

impl StateDir {
    /// Returns it with what an earlier agent of this host has saved.
    pub(crate) fn open(path: PathBuf, host: &str, log: Logger) -> (StateDir, Option<SavedState>) {
        let file = PrivateFile::new(path.join("registrations.json"), log);
        let mut saved = file.read::<SavedState>();
        if let Some(other) = saved.take_if(|saved| saved.host != host) {
            let (path, other) = (file.path.display(), errors::abbreviate(&other.host));
            log(Level::Warn, format!("warning: starting without {path}: it belongs to the host \"{other}\""));
        }
        let registered_in_file = Mutex::new(saved.as_ref().map(SavedState::registered).unwrap_or_default());
        (StateDir { path, file, registered_in_file }, saved)
    }

    /// It blocks.
    pub(crate) fn save(&self, state: &SavedState) {
        // If this fails, so does the write, which reports it.
        let _ = DirBuilder::new().recursive(true).mode(0o700).create(&self.path);
        self.file.write(state);
        let mut in_file = self.registered_in_file.lock();
        if !self.file.is_failing() {
            *in_file = state.registered();
        } else if !in_file.is_subset(&state.registered()) {
            let _ = fs::remove_file(&self.file.path);
        }
    }
}
