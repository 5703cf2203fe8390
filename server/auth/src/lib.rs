//! Authentication and authorization on the client port.
//!
//! A request passes two checks at the edge, and none in the core:
//! 1. The CSRF check (`AccessControl::check_csrf`) refuses what a browser sent for another site's page. It
//!    applies to everything except plaintext gRPC over HTTP/2, which browsers cannot send.
//! 2. Authentication (`AccessControl::authenticate`), if the node requires a login. The permissions of the
//!    [`Caller`] are checked when a request is submitted to the core (`runtime::handle::NodeHandle`).
//!    Handlers that bypass the core call [`Caller::authorize`] themselves. What a request does not show, such
//!    as the keys of a lease, is checked by `service::collections`.
//!
//! One rule decides who may call, at every port: a caller needs a credential, or an address that
//! [`AccessControl::sources`] admits. The user `anonymous` therefore never applies to a public address.
//!
//! Whether a node requires a login follows from its own settings, never from the ring's state. Otherwise a
//! memory-only ring would restart open to everyone.
//!
//! *Local* users come from the node's own users file, root token or secret. The *ring's* users are stored in
//! the ring's own collection, and each node keeps a copy of them.

pub mod access;
pub mod audit;
mod caller;
mod credentials;
mod csrf;
pub mod denial;
mod effective;
mod exposure;
pub mod grant;
pub mod identity;
pub mod listing;
mod local;
pub mod name_prefixes;
pub mod password;
pub mod peer_tokens;
mod permission;
pub mod range_permission;
pub mod ring_users;
mod scope;
mod trusted_hosts;
mod users;
pub mod users_file;

pub use caller::Caller;
pub use credentials::{parse_credentials, set_cookie};
pub use csrf::is_browser_header;
pub use local::nodes_token_of;
pub use permission::Permission;
pub use scope::Scope;

use audit::{AuditLog, AuditSource};
use config::Settings;
use config::sources::{PUBLIC_FIX, Sources};
use core::time::Duration;
use errors::Diagnostic;
use http::header::USER_AGENT;
use http::{Extensions, HeaderMap, Request};
use identity::{CertificateNames, PublicAddress};
use local::{LocalSources, LocalUsers};
use name_prefixes::PrefixRule;
use parking_lot::{Mutex, RwLock};
use password::Password;
use proto::v1;
use ring_users::{Record, RingUser, Role};
use secret::LoadedSecrets;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::SystemTime;
use tls::UserCredential;
use tokio::sync::watch;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use trusted_hosts::TrustedHosts;
use users::{RingCopy, Users};
use users_file::UserEntry;

/// How often the local files are polled, and tokens are expired. Container secrets are replaced without a
/// signal.
const RELOAD_INTERVAL: Duration = Duration::from_secs(1);

/// The access rules of the client port.
#[derive(Debug, Default)]
pub struct AccessControl {
    trusted_hosts: TrustedHosts,
    sources: Sources,
    /// Whether TLS is configured, so that node certificates can identify the peers.
    has_tls: bool,
    /// `None` if authentication is off.
    logins: Option<Logins>,
    secrets: Option<Arc<LoadedSecrets>>,
    reloads: watch::Sender<()>,
    audit_log: Option<Arc<AuditLog>>,
}

/// Who may log in. Requests take only the lock of `users`, which is never held for long.
#[derive(Debug)]
struct Logins {
    /// Where the local users are read from.
    files: Mutex<LocalSources>,
    /// What `users` is built from. The ring's part is `None` until the node has a copy.
    sources: Mutex<(LocalUsers, Option<RingCopy>)>,
    /// The local users and the ring's, merged for lookups.
    users: RwLock<Arc<Users>>,
    report: RwLock<v1::LocalLogins>,
}

/// The Unix time in seconds, by which tokens expire.
pub fn now_s() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().map_or(0, |time| time.as_secs())
}

/// Stores a record of the kind `R`, and ignores other keys. `None` or invalid bytes remove the record.
fn apply_record<R: Record>(all: &mut BTreeMap<String, Arc<R>>, key: &[u8], bytes: Option<&[u8]>) {
    let Some(name) = R::name_in(key) else { return };
    match bytes.and_then(R::decode) {
        Some(record) => all.insert(name.to_owned(), Arc::new(record)),
        None => all.remove(name),
    };
}

impl AccessControl {
    /// Reads the users file, the root token and the secret that the settings name, and opens the audit log.
    pub fn new(settings: &Settings) -> Result<AccessControl, Diagnostic> {
        let secrets = settings.secret.as_ref().map(|source| source.load()).transpose()?;
        let logins = LocalSources::load(settings, secrets.clone())?.map(|files| Logins {
            sources: Mutex::new((files.users().clone(), None)),
            users: RwLock::new(Arc::new(Users::new(files.users(), None, now_s(), &Users::default()))),
            report: RwLock::new(v1::LocalLogins {
                digest: files.users().digest(),
                problem: files.problem().unwrap_or_default(),
            }),
            files: Mutex::new(files),
        });
        Ok(AccessControl {
            trusted_hosts: TrustedHosts::new(&settings.http_names),
            sources: Sources::PrivateAnd(settings.trusted_networks.clone()),
            has_tls: settings.security.is_some(),
            logins,
            secrets,
            reloads: watch::Sender::default(),
            audit_log: settings
                .audit_log
                .as_ref()
                .map(|path| AuditLog::open(path, settings.core.memory_bytes_max))
                .transpose()?,
        })
    }

    /// The ring's secrets, if the node has any. They are reloaded along with the users file.
    pub fn secrets(&self) -> Option<&Arc<LoadedSecrets>> {
        self.secrets.as_ref()
    }

    /// The audit log, if the node has one.
    pub fn audit_log(&self) -> Option<&Arc<AuditLog>> {
        self.audit_log.as_ref()
    }

    /// What records the calls from an address, if the node has an audit log.
    pub fn audit_source(&self, address: SocketAddr) -> Option<AuditSource> {
        self.audit_log.as_ref().map(|log| AuditSource::new(log, address))
    }

    /// Changes whenever other users or permissions are in force, so that idle streams need not poll theirs.
    pub fn reloads(&self) -> watch::Receiver<()> {
        self.reloads.subscribe()
    }

    /// Whether authentication is on.
    #[inline]
    pub fn has_users(&self) -> bool {
        self.logins.is_some()
    }

    /// The source addresses that the node's ports serve without a credential.
    pub fn sources(&self) -> &Sources {
        &self.sources
    }

    /// What this node proves to its peers, and expects of them. `None` if it requires no login.
    pub fn peer_tokens(&self) -> Option<peer_tokens::PeerTokens> {
        Some(self.logins.as_ref()?.users.read().peer_tokens())
    }

    /// Refuses a request that a browser sent for another site's page.
    pub fn check_csrf<B>(&self, request: &Request<B>) -> Result<(), Diagnostic> {
        csrf::check(&self.trusted_hosts, request.method(), request.uri(), request.headers())
    }

    /// Refuses a GET of keys that a browser may have sent for another site's page, after DNS rebinding.
    pub fn check_rebinding(&self, headers: &HeaderMap) -> Result<(), Diagnostic> {
        csrf::check_read(&self.trusted_hosts, headers)
    }

    /// Identifies the caller by token, else by client certificate, else as the anonymous user if there is one
    /// and the request has no [`PublicAddress`].
    pub fn authenticate(&self, headers: &HeaderMap, extensions: &Extensions) -> Result<Caller, Diagnostic> {
        let public = || extensions.get::<PublicAddress>().copied();
        let Some(logins) = &self.logins else {
            return public()
                .map_or(Ok(Caller::UNAUTHENTICATED), |address| Err(public_without_login(address)));
        };
        let users = logins.users.read();
        // Until the ring's users are loaded, an unknown credential may be valid, so the client should retry.
        // `ring_count` is `None` until then.
        let unknown =
            |cause: &str| Err(if users.ring_count.is_some() { unauthenticated(cause) } else { not_loaded() });
        let presented = parse_credentials(headers).map_err(unauthenticated)?;
        // `with_whole_name` repairs a user name that contains a colon. `token_in` takes the token out of a
        // credential that has further parts.
        match presented.map(|credentials| {
            credentials.with_whole_name(|token| users.by_token(UserCredential::token_in(token)).is_some())
        }) {
            Some(credentials) => match users.by_token(UserCredential::token_in(&credentials.token)) {
                Some(user) if credentials.name.as_ref().is_none_or(|n| *n == user.name || n.is_empty()) => {
                    // The nodes' token grants more if it comes with a node certificate.
                    let user = users.with_certificate(user, extensions.get());
                    Ok(Caller::user(user, Some(UserCredential::token_in(&credentials.token))))
                }
                Some(_) => Err(unauthenticated("the token belongs to a different user than the one named")),
                None => unknown("the token is unknown, revoked or expired"),
            },
            None => {
                let certificate = extensions.get::<CertificateNames>();
                let anonymous = if public().is_none() { users.anonymous() } else { None };
                let user = certificate.and_then(|c| users.by_certificate(c)).or(anonymous);
                let is_browser =
                    || headers.get(USER_AGENT).is_some_and(|agent| agent.as_bytes().starts_with(b"Mozilla/"));
                match user {
                    Some(user) => Ok(Caller::user(user, None)),
                    None if certificate.is_some() => {
                        unknown("no name in the client certificate belongs to a user")
                    }
                    None if let Some(address) = public() => Err(public_without_credentials(address)),
                    // The dashboard must offer its login form at a node that is in no ring.
                    None if is_browser() => Err(unauthenticated(NO_CREDENTIALS)),
                    None => unknown(NO_CREDENTIALS),
                }
            }
        }
    }

    /// The caller for a client that has proved the Erlang cookie, which stands for the local user `name` if
    /// authentication is on.
    pub fn caller_named(&self, name: Option<&str>) -> Result<Caller, Diagnostic> {
        let Some(logins) = &self.logins else { return Ok(Caller::UNAUTHENTICATED) };
        let name = name.unwrap_or_default();
        logins.users.read().local(name).map(|user| Caller::user(user, None)).ok_or_else(|| {
            Diagnostic::new(
                errors::UNAUTHENTICATED,
                "the user for Erlang clients does not exist",
                format!("--erlang-user is \"{name}\", which is not in the users file"),
                "add the user with 'kvnode user --users FILE add', or set --erlang-user (KVNODE_ERLANG_USER) to a user of the \
                 file, or to root with a root token",
            )
        })
    }

    /// The token with which this node calls other nodes, if it has one.
    pub fn nodes_token(&self) -> Option<String> {
        self.logins.as_ref()?.users.read().nodes_token()
    }

    /// Whether a user of this name is local, and so hides the ring's.
    pub fn is_local(&self, name: &str) -> bool {
        self.logins.as_ref().is_some_and(|logins| logins.users.read().local(name).is_some())
    }

    /// The names of the local users, in order.
    pub fn local_names(&self) -> Vec<String> {
        let users = self.logins.as_ref().map(|logins| Arc::clone(&logins.users.read()));
        users.iter().flat_map(|users| users.local_names()).cloned().collect()
    }

    /// The users and roles that are in force, or `None` if the node requires no login. It waits for a change
    /// that is being applied.
    pub fn listing(&self) -> Option<listing::UserListing> {
        let (local, ring) = &*self.logins.as_ref()?.sources.lock();
        Some(listing::UserListing::new(local, ring.as_ref()))
    }

    /// The password of a user who is in force.
    pub fn password_of(&self, name: &str) -> Option<Password> {
        self.logins.as_ref()?.users.read().password(name).cloned()
    }

    /// What `status` reports, and compares between the nodes.
    pub fn local_logins(&self) -> v1::LocalLogins {
        self.logins.as_ref().map(|logins| logins.report.read().clone()).unwrap_or_default()
    }

    /// Whether the node has a copy of the ring's users.
    pub fn has_ring_users(&self) -> bool {
        self.logins.as_ref().is_some_and(|logins| logins.users.read().ring_count.is_some())
    }

    /// Applies written and deleted (`None`) records to the copy of the ring's users, and creates the copy if
    /// there is none. It takes time in proportion to the number of all users.
    pub fn update_ring_users<'a>(&self, records: impl IntoIterator<Item = (&'a [u8], Option<&'a [u8]>)>) {
        self.rebuild(|_, ring| {
            let ring = ring.get_or_insert_default();
            for (key, bytes) in records {
                apply_record::<RingUser>(&mut ring.users, key, bytes);
                apply_record::<Role>(&mut ring.roles, key, bytes);
            }
        });
    }

    /// Sets what the prefixes of all users cover, which follows from the ring's feature level.
    pub fn set_prefix_rule(&self, rule: PrefixRule) {
        if self.logins.as_ref().is_some_and(|logins| logins.sources.lock().0.prefix_rule != rule) {
            self.rebuild(|local, _| local.prefix_rule = rule);
        }
    }

    /// The users of the users file, by name.
    pub fn file_users(&self) -> BTreeMap<String, UserEntry> {
        let file = self.logins.as_ref().and_then(|logins| logins.sources.lock().0.file.clone());
        file.unwrap_or_default().users
    }

    /// Drops the copy of the ring's users, for a node that starts over.
    pub fn forget_ring_users(&self) {
        if self.has_ring_users() {
            self.rebuild(|_, ring| *ring = None);
        }
    }

    fn rebuild(&self, change: impl FnOnce(&mut LocalUsers, &mut Option<RingCopy>)) {
        let Some(logins) = &self.logins else { return };
        let (local, ring) = &mut *logins.sources.lock();
        change(local, ring);
        let before = Arc::clone(&logins.users.read());
        let users = Arc::new(Users::new(local, ring.as_ref(), now_s(), &before));
        *logins.users.write() = users;
        self.reloads.send_replace(());
    }

    /// Reloads the local files whenever they change, and expires tokens, until `shutdown`.
    pub async fn watch_users_file(self: Arc<Self>, shutdown: CancellationToken) {
        while self.has_users() && shutdown.run_until_cancelled(sleep(RELOAD_INTERVAL)).await.is_some() {
            let access = Arc::clone(&self);
            let Ok(()) = tokio::task::spawn_blocking(move || access.reload()).await else { return };
        }
    }

    fn reload(&self) {
        let Some(logins) = &self.logins else { return };
        if logins.users.read().next_expiry_s.is_some_and(|at| at <= now_s()) {
            // A rebuild leaves out the tokens that have expired.
            self.rebuild(|_, _| {});
        }
        let mut files = logins.files.lock();
        if files.reload() {
            let digest = files.users().digest();
            self.rebuild(|local, _| {
                *local = LocalUsers { prefix_rule: local.prefix_rule, ..files.users().clone() }
            });
            logins.report.write().digest = digest;
        }
        logins.report.write().problem = files.problem().unwrap_or_default();
    }
}

const NO_CREDENTIALS: &str = "the request has no credentials";

fn public_without_login(PublicAddress(address): PublicAddress) -> Diagnostic {
    Diagnostic::new(
        errors::PUBLIC_CLIENT,
        "this node serves only private networks; nothing was applied",
        format!("it requires no login, and the request comes from the public address {address}"),
        PUBLIC_FIX,
    )
}

/// The error has the code of a missing login, at which etcd's clients log in and the dashboard shows its
/// form.
fn public_without_credentials(PublicAddress(address): PublicAddress) -> Diagnostic {
    let report = unauthenticated(&format!("{NO_CREDENTIALS}, and comes from the public address {address}"));
    let fix = format!("{}; to treat that address as private, add it to --trusted-networks", report.fix);
    Diagnostic { fix, ..report }
}

fn not_loaded() -> Diagnostic {
    Diagnostic::new(
        errors::NODE_NOT_READY,
        "this node cannot check the credentials yet; nothing was applied",
        "it has not loaded the ring's users, because it is in no ring, reaches none of their replicas, awaits a restore, or is a standby",
        "retry, or use another node; the root token and the users of the users file work at any time",
    )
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
    fn the_users_file_is_parsed_only_when_its_bytes_change_and_never_replaced_by_an_empty_one() {
        let path = std::env::temp_dir().join(format!("kvnode-reload-{}.toml", std::process::id()));
        std::fs::write(&path, "[users.anonymous] # a").unwrap();
        let access =
            AccessControl::new(&Settings { users: Some(path.clone()), ..Settings::default() }).unwrap();
        for (text, is_parsed, problem) in [
            ("[users.anonymous] # a", false, ""),
            ("[users.anonymous] # b", true, ""),
            ("[users.anonymous] # b", false, ""),
            ("# only a comment", false, "it is empty"),
            ("nodes = 'n'", true, "has no users"),
        ] {
            let reloads = access.reloads();
            std::fs::write(&path, text).unwrap();
            access.reload();
            let found = access.local_logins().problem;
            assert_eq!(
                (reloads.has_changed().unwrap(), found.is_empty()),
                (is_parsed, problem.is_empty()),
                "{text}"
            );
            assert!(found.contains(problem), "{found}");
            assert_eq!(access.is_local("anonymous"), problem != "has no users");
        }
        std::fs::remove_file(path).unwrap();
    }
}
