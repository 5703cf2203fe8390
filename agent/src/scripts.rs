//! The commands that this agent may run as checks. The ring tells the agent which checks to run, so without
//! this list anyone who can write the registry could run commands on the host. A check is *local* if the ring
//! has it as registered through the host's agent.
//!
//! Invariants:
//! 1. A command is allowed only if it was in the body of a registration through this agent, by a caller with
//!    the permission for it. Nothing that the ring sends adds one.
//! 2. It stays allowed, also through a restart, until no check of the host has it.

use crate::log::Logger;
use crate::private_file::PrivateFile;
use errors::Diagnostic;
use formats::discovery::host::HostCheck;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::path::PathBuf;

type Commands = BTreeSet<Vec<String>>;

const NOT_ALLOWED: &str =
    "the agent runs only the scripts that were registered through it, with --script-checks";

/// The allowed commands. By default there are none, and none can be added.
#[derive(Debug, Default)]
pub struct Scripts {
    file: Option<PrivateFile>,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    allowed: Commands,
    /// Those that were registered after the last heartbeat was sent, so that its reply may lack them.
    recent: Commands,
    is_unsaved: bool,
}

impl Scripts {
    /// Allows script checks, and keeps their commands in a file. Only a path that cannot be a file is an
    /// error.
    pub fn open(path: PathBuf, log: Logger) -> Result<Scripts, Diagnostic> {
        if !path.with_file_name(".").is_dir() || path.exists() && !path.is_file() {
            return Err(Diagnostic::new(
                errors::FILE_UNREADABLE,
                format!("cannot use {}", path.display()),
                "it is not a regular file, or its directory does not exist",
                "give --script-checks a new file, in a directory that only the agent may write",
            ));
        }
        let file = PrivateFile::new(path, log);
        let state =
            State { allowed: file.read().unwrap_or_default(), recent: Commands::new(), is_unsaved: true };
        Ok(Scripts { file: Some(file), state: Mutex::new(state) })
    }

    pub(crate) fn is_enabled(&self) -> bool {
        self.file.is_some()
    }

    /// Refuses a registration with commands, unless scripts are enabled.
    pub(crate) fn check_enabled(&self, commands: &[Vec<String>]) -> Result<(), Diagnostic> {
        if self.is_enabled() || commands.is_empty() {
            return Ok(());
        }
        Err(Diagnostic::new(
            errors::PERMISSION_DENIED,
            "scripts are disabled on this agent; nothing was applied",
            "they let its callers run commands on its host",
            "start the agent with --script-checks FILE",
        ))
    }

    /// Allows the commands of an accepted registration.
    pub(crate) fn allow(&self, commands: Vec<Vec<String>>) {
        let state = &mut *self.state.lock();
        for command in commands.into_iter().filter(|_| self.is_enabled()) {
            state.is_unsaved |= state.allowed.insert(command.clone());
            state.recent.insert(command);
        }
    }

    pub(crate) fn begin_heartbeat(&self) {
        self.state.lock().recent.clear();
    }

    /// Forgets the commands that no local check has, according to the reply to the last heartbeat.
    pub(crate) fn forget_unused(&self, checks: &[HostCheck]) {
        let used = BTreeSet::from_iter(
            checks.iter().filter(|check| check.is_local).map(|check| &check.definition.command),
        );
        let State { allowed, recent, is_unsaved } = &mut *self.state.lock();
        let count = allowed.len();
        allowed.retain(|command| used.contains(command) || recent.contains(command));
        *is_unsaved |= allowed.len() < count;
    }

    /// Marks each check with a command as refused, unless the check is local and its command is allowed.
    pub(crate) fn judge(&self, checks: &mut [HostCheck]) {
        let state = self.state.lock();
        for check in checks.iter_mut().filter(|check| !check.definition.command.is_empty()) {
            if !check.is_local || !state.allowed.contains(&check.definition.command) {
                check.refusal = Some(NOT_ALLOWED.to_owned());
            }
        }
    }

    /// Writes the file if it is out of date, or if the last write has failed. It blocks.
    pub(crate) fn save(&self) {
        let is_unsaved = core::mem::take(&mut self.state.lock().is_unsaved);
        if let Some(file) = self.file.as_ref().filter(|file| is_unsaved || file.is_failing()) {
            let allowed = self.state.lock().allowed.clone();
            file.write(&allowed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_form_does_not_change() {
        let text = include_str!("golden/scripts.json");
        let stored: Commands = serde_json::from_str(text).unwrap();
        assert_eq!(serde_json::to_string(&stored).unwrap(), text.trim());
        assert_eq!(Vec::from_iter(stored), [&["test", "-w", "/srv"][..], &["true"]]);
    }
}
