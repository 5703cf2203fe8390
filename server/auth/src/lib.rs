//! Authentication and authorization on the client port.
//!
//! A request passes two checks at the edge, and none in the core:
//! 1. The CSRF check (`AccessControl::check_csrf`) refuses what a browser sent for another site's page. It
//!    applies to everything except plaintext gRPC over HTTP/2, which browsers cannot send.
//! 2. Authentication (`AccessControl::authenticate`), if there is a users file. The permissions of the
//!    [`Caller`] are checked when a request is submitted to the core (`runtime::handle::NodeHandle`). Handlers
//!    that bypass the core call [`Caller::authorize`] themselves. What a request does not show, such as the keys of
//!    a lease, is checked by `service::collections`.

mod caller;
mod credentials;
mod csrf;
pub mod denial;
mod exposure;
pub mod grant;
pub mod identity;
mod permission;
mod scope;
mod trusted_hosts;
mod users;
pub mod users_file;

pub use caller::Caller;
pub use credentials::{parse_credentials, set_cookie};
pub use csrf::is_browser_header;
pub use permission::Permission;
pub use scope::Scope;

use core::time::Duration;
use errors::Diagnostic;
use http::{Extensions, HeaderMap, Request};
use identity::CertificateNames;
use parking_lot::{Mutex, RwLock};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio::sync::watch;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use trusted_hosts::TrustedHosts;
use users::Users;
use users_file::UsersFile;

/// How often the users file is polled for changes. Container secrets are replaced without a signal.
const RELOAD_INTERVAL: Duration = Duration::from_secs(1);

/// The access rules of the client port.
#[derive(Debug, Default)]
pub struct AccessControl {
    trusted_hosts: TrustedHosts,
    /// `None` if authentication is off.
    users: Option<LoadedUsers>,
    reloads: watch::Sender<()>,
}

/// The last valid version of the users file.
#[derive(Debug)]
struct LoadedUsers {
    path: PathBuf,
    /// The result of the last read. A modification time could miss a change.
    last_read: Mutex<Result<Vec<u8>, Diagnostic>>,
    users: RwLock<Arc<Users>>,
    /// Why the file on disk is not in force, if it is not.
    error: RwLock<Option<Diagnostic>>,
}

impl AccessControl {
    /// `names` are additional host names under which browsers open the dashboard; `users` is the users file.
    pub fn new(names: &[String], users: Option<&Path>) -> Result<AccessControl, Diagnostic> {
        let loaded = |path: &Path| {
            let bytes = UsersFile::read_bytes(path)?;
            let users = Users::new(UsersFile::parse(&bytes, &path.display().to_string())?, &Users::default());
            Ok(LoadedUsers {
                path: path.to_owned(),
                last_read: Mutex::new(Ok(bytes)),
                users: RwLock::new(Arc::new(users)),
                error: RwLock::default(),
            })
        };
        let users = users.map(loaded).transpose()?;
        Ok(AccessControl {
            trusted_hosts: TrustedHosts::new(names),
            users,
            reloads: watch::Sender::default(),
        })
    }

    /// Changes whenever a new version of the users file is in force, so that idle streams need not poll their permissions.
    pub fn reloads(&self) -> watch::Receiver<()> {
        self.reloads.subscribe()
    }

    /// Whether authentication is on.
    #[inline]
    pub fn has_users(&self) -> bool {
        self.users.is_some()
    }

    /// Refuses a request that a browser sent for another site's page.
    pub fn check_csrf<B>(&self, request: &Request<B>) -> Result<(), Diagnostic> {
        csrf::check(&self.trusted_hosts, request.method(), request.uri(), request.headers())
    }

    /// Refuses a GET of keys that a browser may have sent for another site's page, after DNS rebinding.
    pub fn check_rebinding(&self, headers: &HeaderMap) -> Result<(), Diagnostic> {
        csrf::check_read(&self.trusted_hosts, headers)
    }

    /// Identifies the caller by token, else by client certificate, else as the anonymous user if there is one.
    pub fn authenticate(&self, headers: &HeaderMap, extensions: &Extensions) -> Result<Caller, Diagnostic> {
        let Some(loaded) = &self.users else { return Ok(Caller::UNAUTHENTICATED) };
        let users = loaded.users.read();
        let refused = |cause: &str| Err(unauthenticated(cause));
        match parse_credentials(headers) {
            Err(cause) => refused(cause),
            Ok(Some(credentials)) => match users.by_token(&credentials.token) {
                Some(user) if credentials.name.as_ref().is_none_or(|n| *n == user.name || n.is_empty()) => {
                    Ok(Caller::user(user, Some(&credentials.token)))
                }
                Some(_) => refused("the token belongs to a different user than the one named"),
                None => refused("the token is not in the users file"),
            },
            Ok(None) => {
                let certificate = extensions.get::<CertificateNames>();
                let user = certificate.and_then(|c| users.by_certificate(c)).or_else(|| users.anonymous());
                match user {
                    Some(user) => Ok(Caller::user(user, None)),
                    None if certificate.is_some() => {
                        refused("no name in the client certificate is in the users file")
                    }
                    None => refused("the request has no credentials"),
                }
            }
        }
    }

    /// The caller for a client that has proved the Erlang cookie, which stands for the user `name` if authentication is on.
    pub fn caller_named(&self, name: Option<&str>) -> Result<Caller, Diagnostic> {
        let Some(loaded) = &self.users else { return Ok(Caller::UNAUTHENTICATED) };
        let name = name.unwrap_or_default();
        loaded.users.read().by_name(name).map(|user| Caller::user(user, None)).ok_or_else(|| {
            Diagnostic::new(
                errors::UNAUTHENTICATED,
                "the user for Erlang clients does not exist",
                format!("--erlang-user is \"{name}\", which is not in the users file"),
                "add the user with 'kvnode user', or set --erlang-user (KVNODE_ERLANG_USER) to an existing one",
            )
        })
    }

    /// The token with which this node fetches monitoring data from other nodes, if the users file has one.
    pub fn nodes_token(&self) -> Option<String> {
        self.users.as_ref().and_then(|loaded| loaded.users.read().nodes_token())
    }

    /// A finding for `status` while the users file is unreadable or invalid: a removed user still has access then.
    pub fn finding(&self) -> Option<String> {
        let error = self.users.as_ref()?.error.read();
        let report = error.as_ref()?;
        Some(format!("{} ({}): its last valid version stays in force", report.message, report.cause))
    }

    /// Reloads the users file whenever it changes, until `shutdown`. An invalid version changes nothing.
    pub async fn watch_users_file(self: Arc<Self>, shutdown: CancellationToken) {
        while self.has_users() && shutdown.run_until_cancelled(sleep(RELOAD_INTERVAL)).await.is_some() {
            let access = Arc::clone(&self);
            let Ok(()) = tokio::task::spawn_blocking(move || access.reload()).await else { return };
        }
    }

    /// Parses the users file only if its bytes have changed.
    fn reload(&self) {
        let Some(loaded) = &self.users else { return };
        let (read, mut last_read) = (UsersFile::read_bytes(&loaded.path), loaded.last_read.lock());
        if read == *last_read {
            return;
        }
        last_read.clone_from(&read);
        let path = loaded.path.display().to_string();
        let parsed = read.and_then(|bytes| UsersFile::parse(&bytes, &path));
        *loaded.error.write() = parsed.as_ref().err().cloned();
        match parsed {
            Ok(file) => {
                tracing::info!(users = file.users.len(), file = %path, "reloaded the users file");
                let before = Arc::clone(&loaded.users.read());
                *loaded.users.write() = Arc::new(Users::new(file, &before));
                self.reloads.send_replace(());
            }
            Err(Diagnostic { message, cause, fix, .. }) => {
                tracing::warn!(cause, fix, "{message}; the previous version stays in force");
            }
        }
    }
}

fn unauthenticated(cause: &str) -> Diagnostic {
    Diagnostic::new(
        errors::UNAUTHENTICATED,
        "authentication is required; nothing was applied",
        cause,
        "authenticate with --token TOKEN (KVNODE_TOKEN) or 'Authorization: Bearer TOKEN', or log in on the dashboard; \
         'kvnode user' creates tokens",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_users_file_is_parsed_only_when_its_bytes_change() {
        let path = std::env::temp_dir().join(format!("kvnode-reload-{}.toml", std::process::id()));
        let write = |comment| std::fs::write(&path, format!("[users.anonymous] # {comment}")).unwrap();
        write("a");
        let access = AccessControl::new(&[], Some(&path)).unwrap();
        for (comment, is_parsed) in [("a", false), ("b", true), ("b", false)] {
            let reloads = access.reloads();
            write(comment);
            access.reload();
            assert_eq!(reloads.has_changed().unwrap(), is_parsed, "{comment}");
        }
        std::fs::remove_file(path).unwrap();
    }
}
