//! Where a process gets its secrets, and the version that is in force while their file changes.
//!
//! Invariant: a version of the file that is unreadable or invalid changes nothing. At a node, neither does
//! one that is unrelated to the version in force.

use crate::SecretFile;
use errors::{Diagnostic, FILE_UNREADABLE, SETTING_INVALID};
use parking_lot::RwLock;
use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Enough for the backup keys of a daily rotation over twenty years.
const FILE_BYTES_MAX: u64 = 1 << 20;
const FIX: &str = "pass a readable copy of the ring's secret with --secret-file FILE (KVNODE_SECRET_FILE), or its content in \
    KVNODE_SECRET; for a new ring, 'kvnode secret new' creates one";

/// Where the secrets come from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SecretSource {
    /// A flag, a variable or the configuration file.
    Given(SecretFile),
    /// A file of their own, which may change while the process runs.
    File(PathBuf),
}

fn unusable(path: &Path, cause: impl ToString, fix: &str) -> Diagnostic {
    Diagnostic::new(
        FILE_UNREADABLE,
        format!("cannot use the secret file {}", path.display()),
        cause.to_string(),
        fix,
    )
}

fn read(path: &Path) -> Result<SecretFile, Diagnostic> {
    let mut bytes = Vec::new();
    let mut file = File::open(path).map_err(|e| unusable(path, e, FIX))?.take(FILE_BYTES_MAX + 1);
    file.read_to_end(&mut bytes).map_err(|e| unusable(path, e, FIX))?;
    if file.limit() == 0 {
        return Err(unusable(path, format!("it has more than {FILE_BYTES_MAX} bytes"), FIX));
    }
    let text = errors::text::decode(&bytes).map_err(|e| unusable(path, &e, e.fix()))?;
    SecretFile::parse(&text).map_err(|cause| unusable(path, cause, FIX))
}

impl SecretSource {
    /// The source that the values of `--secret` and `--secret-file` select. An empty value is not set.
    pub fn new(text: &str, path: &str) -> Result<Option<SecretSource>, Diagnostic> {
        let source = match (text, path) {
            ("", "") => return Ok(None),
            ("", path) if tls::line::contains_secret(path) => {
                Err("--secret-file (KVNODE_SECRET_FILE) holds the secret itself instead of a file name"
                    .to_owned())
            }
            ("", path) => Ok(SecretSource::File(path.into())),
            (text, "") => SecretFile::parse(text)
                .map(SecretSource::Given)
                .map_err(|cause| format!("--secret (KVNODE_SECRET): {cause}")),
            _ => {
                Err("both --secret (KVNODE_SECRET) and --secret-file (KVNODE_SECRET_FILE) are set".to_owned())
            }
        };
        source
            .map(Some)
            .map_err(|cause| Diagnostic::new(SETTING_INVALID, "cannot use the secret", cause, FIX))
    }

    /// The file, if the secrets are in one.
    pub fn path(&self) -> Option<&Path> {
        match self {
            SecretSource::Given(_) => None,
            SecretSource::File(path) => Some(path),
        }
    }

    /// Makes a relative path start at `directory`.
    pub fn within(self, directory: &Path) -> SecretSource {
        self.path().map(|path| SecretSource::File(directory.join(path))).unwrap_or(self)
    }

    /// Reads the secrets.
    pub fn read(&self) -> Result<SecretFile, Diagnostic> {
        match self {
            SecretSource::Given(file) => Ok(file.clone()),
            SecretSource::File(path) => read(path),
        }
    }

    /// Reads the secrets for a process that follows their changes.
    pub fn load(&self) -> Result<Arc<LoadedSecrets>, Diagnostic> {
        let current = RwLock::new(Arc::new(self.read()?));
        // A pipe can be read only once.
        let path = self.path().filter(|path| path.is_file()).map(Path::to_owned);
        Ok(Arc::new(LoadedSecrets { path, current }))
    }
}

/// The secrets that are in force in a process.
#[derive(Debug)]
pub struct LoadedSecrets {
    path: Option<PathBuf>,
    current: RwLock<Arc<SecretFile>>,
}

impl LoadedSecrets {
    /// The last valid version.
    pub fn current(&self) -> Arc<SecretFile> {
        Arc::clone(&self.current.read())
    }

    /// Reads the file again for a command, and returns its last valid version. A command that was idle may
    /// have missed a whole rotation, so the versions need not have a secret in common.
    pub fn latest(&self) -> Arc<SecretFile> {
        if let Some(Ok(new)) = self.path.as_deref().map(read) {
            *self.current.write() = Arc::new(new);
        }
        self.current()
    }

    /// Reads the file again for a node, and returns the version that is then in force.
    pub fn reload(&self) -> Result<Arc<SecretFile>, Diagnostic> {
        let Some(path) = &self.path else { return Ok(self.current()) };
        let (new, current) = (Arc::new(read(path)?), self.current());
        // A file that was overwritten by mistake would cut the node off from its peers and from all clients.
        if !current.secrets().any(|secret| new.contains(secret)) {
            let cause = format!("it has none of the secrets that are in force, {}", current.ids().join(", "));
            let fix = "put the former file back and rotate with 'kvnode secret add', or restart the node to use the new file";
            return Err(unusable(path, cause, fix));
        }
        *self.current.write() = Arc::clone(&new);
        Ok(new)
    }
}
