//! A node's local users: those of its users file, and `root` if it has a root token or a secret. They need no
//! quorum.
//!
//! Invariant: a version of a file that is unreadable, invalid or empty changes nothing.

use crate::name_prefixes::PrefixRule;
use crate::users_file::{UsersFile, hash_of, token_of, unusable_file};
use config::Settings;
use config::root_token::{RootToken, RootTokenSource};
use core::time::Duration;
use errors::Diagnostic;
use secret::{LoadedSecrets, Secret, SecretFile};
use sha2::{Digest, Sha256};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Instant;

/// File times can be coarse, so a write soon after another may leave a file's `Stamp` as it is. After this
/// long, any write would change it.
const SETTLED_AFTER: Duration = Duration::from_secs(3);

/// The token with which nodes call each other, if they have no users file. The root token cannot be recovered
/// from it.
pub fn nodes_token_of(root_token: &str) -> String {
    token_of(&Sha256::new().chain_update("kvnode nodes token\0").chain_update(root_token).finalize())
}

/// The local users that are in force.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct LocalUsers {
    pub(crate) file: Option<UsersFile>,
    pub(crate) root: Option<RootToken>,
    pub(crate) secrets: Option<Arc<SecretFile>>,
    /// It applies to the ring's users too.
    pub(crate) prefix_rule: PrefixRule,
}

impl LocalUsers {
    /// The tokens of `root`. The root token precedes those of the secrets, because all nodes know it while a
    /// ring moves to a secret.
    pub(crate) fn root_tokens(&self) -> impl Iterator<Item = &str> {
        let of_secrets = self.secrets.iter().flat_map(|file| file.secrets()).map(Secret::root_token);
        self.root.iter().map(RootToken::as_str).chain(of_secrets)
    }

    /// A hash that is equal at nodes with the same users, whatever the layout of their files. It leaves out
    /// the secrets, which are compared by their ids.
    pub(crate) fn digest(&self) -> String {
        let file = self.file.as_ref().filter(|file| !file.users.is_empty());
        let users = serde_json::to_string(&file).unwrap_or_default();
        hash_of(&(users + &self.root.as_ref().map(|root| nodes_token_of(root.as_str())).unwrap_or_default()))
    }
}

/// The device, inode, size and change time of a file.
type Stamp = (u64, u64, u64, i64, i64);

#[derive(Debug)]
struct WatchedFile {
    path: PathBuf,
    /// The last stamp, and since when the file has had it.
    stamp: Option<(Stamp, Instant)>,
    /// Whether the file was read after it had kept its stamp for `SETTLED_AFTER`.
    is_settled: bool,
    last_read: Result<Vec<u8>, Diagnostic>,
    /// Why the file's current version is not in force.
    error: Option<Diagnostic>,
}

impl WatchedFile {
    /// The file's new version, if its bytes have changed. A large file is not read again while it stays the
    /// same.
    fn poll(&mut self) -> Option<Result<UsersFile, Diagnostic>> {
        let now = std::fs::metadata(&self.path)
            .ok()
            .map(|m| (m.dev(), m.ino(), m.len(), m.ctime(), m.ctime_nsec()));
        if now.is_none() || now != self.stamp.map(|(stamp, _)| stamp) {
            (self.stamp, self.is_settled) = (now.map(|stamp| (stamp, Instant::now())), false);
        }
        if self.is_settled && self.last_read.is_ok() {
            return None;
        }
        self.is_settled = self.stamp.is_some_and(|(_, since)| since.elapsed() >= SETTLED_AFTER);
        let read = UsersFile::read_bytes(&self.path);
        if read == self.last_read {
            return None;
        }
        self.last_read.clone_from(&read);
        let path = self.path.display().to_string();
        Some(read.and_then(|bytes| UsersFile::parse(&bytes, &path)).and_then(|file| {
            // A file from which `kvnode user` has removed the last user still has the token of the nodes, so
            // it is not refused as empty here.
            if file == UsersFile::default() {
                return Err(unusable_file(&path, "it is empty".to_owned(), "copy it to this node again"));
            }
            Ok(file)
        }))
    }
}

/// The files that the local users come from.
#[derive(Debug)]
pub(crate) struct LocalSources {
    users: LocalUsers,
    file: Option<WatchedFile>,
    root_file: Option<PathBuf>,
    root_error: Option<Diagnostic>,
    secrets: Option<Arc<LoadedSecrets>>,
    secrets_error: Option<Diagnostic>,
}

impl LocalSources {
    /// `None` if the node requires no login.
    pub(crate) fn load(
        settings: &Settings,
        secrets: Option<Arc<LoadedSecrets>>,
    ) -> Result<Option<LocalSources>, Diagnostic> {
        // With the empty directory, a relative path starts at the working directory.
        let root = settings.root_token.as_ref().map(|source| source.token(Path::new(""))).transpose()?;
        let root_file = if let Some(RootTokenSource::File(path)) = &settings.root_token {
            Some(path.clone())
        } else {
            None
        };
        let mut sources = LocalSources {
            users: LocalUsers {
                root,
                secrets: secrets.as_deref().map(LoadedSecrets::current),
                ..LocalUsers::default()
            },
            file: None,
            root_file,
            root_error: None,
            secrets,
            secrets_error: None,
        };
        if let Some(path) = settings.users.clone() {
            let bytes = UsersFile::read_bytes(&path)?;
            sources.users.file = Some(UsersFile::parse(&bytes, &path.display().to_string())?);
            sources.file =
                Some(WatchedFile { path, stamp: None, is_settled: false, last_read: Ok(bytes), error: None });
        }
        Ok(Some(sources).filter(|sources| sources.users != LocalUsers::default()))
    }

    pub(crate) fn users(&self) -> &LocalUsers {
        &self.users
    }

    /// Reads the files again. Returns whether a new version of one is in force.
    pub(crate) fn reload(&mut self) -> bool {
        let warn = |Diagnostic { message, cause, fix, .. }: &Diagnostic| {
            tracing::warn!(cause, fix, "{message}; the previous version stays in force");
        };
        let mut has_changed = false;
        if let Some(watched) = &mut self.file
            && let Some(parsed) = watched.poll()
        {
            watched.error = parsed.as_ref().inspect_err(|report| warn(report)).err().cloned();
            if let Ok(file) = parsed {
                tracing::info!(users = file.users.len(), file = %watched.path.display(), "reloaded the users file");
                (self.users.file, has_changed) = (Some(file), true);
            }
        }
        // These two files are read on every call, so an error is logged only if it differs from the last one.
        if let Some(read) = self.root_file.as_deref().map(RootToken::read) {
            let error = read.as_ref().err().cloned();
            error.iter().filter(|_| error != self.root_error).for_each(warn);
            self.root_error = error;
            if let Some(token) = read.ok().filter(|token| self.users.root.as_ref() != Some(token)) {
                tracing::info!("reloaded the root token");
                (self.users.root, has_changed) = (Some(token), true);
            }
        }
        if let Some(read) = self.secrets.as_deref().map(LoadedSecrets::reload) {
            let error = read.as_ref().err().cloned();
            error.iter().filter(|_| error != self.secrets_error).for_each(warn);
            self.secrets_error = error;
            if let Some(file) = read.ok().filter(|file| self.users.secrets.as_ref() != Some(file)) {
                tracing::info!(ids = file.ids().join(", "), "reloaded the secret file");
                (self.users.secrets, has_changed) = (Some(file), true);
            }
        }
        has_changed
    }

    /// What an operator should know: a file on disk is not in force, so a removed user still has access, or
    /// no user can log in.
    pub(crate) fn problem(&self) -> Option<String> {
        let error = self.file.as_ref().and_then(|file| file.error.as_ref()).or(self.root_error.as_ref());
        if let Some(Diagnostic { message, cause, .. }) = error.or(self.secrets_error.as_ref()) {
            return Some(format!("{message} ({cause}): its last valid version stays in force"));
        }
        let is_empty =
            self.users.root_tokens().next().is_none() && self.users.file.as_ref()?.users.is_empty();
        let path = self.file.as_ref().filter(|_| is_empty)?.path.display();
        Some(format!(
            "the users file {path} has no users: add one with 'kvnode user --users FILE add', or set --root-token-file"
        ))
    }
}
