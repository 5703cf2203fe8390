//! Authorization: permissions are checked at the edge, before a request reaches the core.
//!
//! Invariants:
//! 1. A caller without access to a key learns nothing about it: the error depends only on the request.
//! 2. Write permission implies read permission, because a failed condition reveals the current value.

use super::users::User;
use super::users_file::{NODES, UserEntry};
use core::fmt;
use errors::{Diagnostic, key_text};
use messages::Request;
use messages::api::backup::BackupRequest;
use messages::collections::Query;
use std::sync::Arc;

/// An action that needs authorization.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Permission<'a> {
    /// Read this key. The empty key stands for all keys.
    Read(&'a [u8]),
    /// Write or delete this key.
    Write(&'a [u8]),
    /// View nodes, load and settings.
    Monitor,
    /// Run the named administrative action on nodes or the ring.
    Administer(&'static str),
}

impl fmt::Display for Permission<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (verb, key) = match self {
            Permission::Read(key) => ("read", key),
            Permission::Write(key) => ("write", key),
            // Clients get this text in the detail `right`, so it stays as released.
            Permission::Monitor => return write!(f, "watch the ring"),
            Permission::Administer(what) => return write!(f, "administer the ring ({what})"),
        };
        match key {
            [] => write!(f, "{verb} all keys"),
            key => write!(f, "{verb} \"{}\"", key_text(&String::from_utf8_lossy(key))),
        }
    }
}

/// The identity on whose behalf a request runs.
#[derive(Clone, Debug, Default)]
pub struct Caller(Principal);

#[derive(Clone, Debug, Default)]
enum Principal {
    /// The node itself.
    #[default]
    Node,
    /// Any client of a node that has no users file.
    Unauthenticated,
    User {
        user: Arc<User>,
        token: Option<Arc<str>>,
    },
}

impl Caller {
    /// Any client of a node with authentication off.
    pub const UNAUTHENTICATED: Caller = Caller(Principal::Unauthenticated);

    pub(super) fn user(user: &Arc<User>, token: Option<&str>) -> Caller {
        Caller(Principal::User { user: Arc::clone(user), token: token.map(Arc::from) })
    }

    /// The caller's name, for logs and messages.
    pub fn name(&self) -> &str {
        match &self.0 {
            Principal::Node => "this node",
            Principal::Unauthenticated => "unauthenticated client",
            Principal::User { user, .. } => &user.name,
        }
    }

    /// The token that the caller presented, for requests to other nodes on its behalf.
    pub fn token(&self) -> Option<&str> {
        if let Principal::User { token, .. } = &self.0 { token.as_deref() } else { None }
    }

    /// Checks the caller's current permissions; long-lived streams must check again. The error names the missing
    /// permission.
    pub fn authorize(&self, permission: Permission<'_>) -> Result<(), Diagnostic> {
        if let Principal::User { user, .. } = &self.0 {
            check(user, permission)?;
        }
        if let (Permission::Administer(what), Principal::Unauthenticated | Principal::User { .. }) =
            (permission, &self.0)
        {
            tracing::info!(by = self.name(), what, "administrative request from a client");
        }
        Ok(())
    }

    /// Whether statistics may show the caller the name of this key. Nodes collect each other's statistics, and filter them when they
    /// show them.
    pub fn may_see_key(&self, key: &[u8]) -> bool {
        let Principal::User { user, .. } = &self.0 else { return true };
        user.entry().as_deref().is_some_and(|entry| user.name == NODES || may_read(entry, key))
    }

    /// The prefixes of the keys under `prefix` that the caller may read. They are disjoint and in order.
    pub fn readable_prefixes(&self, prefix: &str) -> Vec<String> {
        let Principal::User { user, .. } = &self.0 else { return vec![prefix.to_owned()] };
        let entry = user.entry();
        let granted = entry.as_deref().into_iter().flat_map(|entry| entry.read.iter().chain(&entry.write));
        let within =
            granted.filter(|granted| granted.starts_with(prefix) || prefix.starts_with(granted.as_str()));
        let mut prefixes: Vec<String> =
            within.map(|granted| granted.as_str().max(prefix).to_owned()).collect();
        prefixes.sort();
        prefixes.dedup_by(|later, earlier| later.starts_with(earlier.as_str()));
        prefixes
    }

    /// Checks that the caller may submit this request to the core.
    pub fn authorize_request(&self, request: &Request) -> Result<(), Diagnostic> {
        if matches!(self.0, Principal::Node) {
            return Ok(());
        }
        let permission = match request {
            Request::Get { key } | Request::Inspect { key } => Permission::Read(key.as_bytes()),
            Request::Change { key, .. } => Permission::Write(key.as_bytes()),
            Request::Transact(t) => {
                // The log comes from the client, too, and can name any key.
                let logged = t.log.entries.iter().map(|(key, e)| (key, e.write.is_some()));
                for (key, writes) in t.steps.iter().map(|s| (&s.key, s.change.is_some())).chain(logged) {
                    let key = key.as_bytes();
                    self.authorize(if writes { Permission::Write(key) } else { Permission::Read(key) })?;
                }
                return Ok(());
            }
            // A collection is authorized as a whole, and its name is matched against the key prefixes.
            Request::Edit { collection, edit: store::CollectionEdit::Txn(txn) } if txn.is_read_only() => {
                Permission::Read(collection.as_bytes())
            }
            Request::Query { collection, query: Query::Renew(_) } | Request::Edit { collection, .. } => {
                Permission::Write(collection.as_bytes())
            }
            Request::Query { collection, .. } => Permission::Read(collection.as_bytes()),
            Request::Keys(query) => Permission::Read(query.prefix().as_bytes()),
            Request::ReadStale { target, .. } => Permission::Read(target.name().as_bytes()),
            Request::Backup(step) => return self.authorize_backup(step),
            Request::Scan { .. } | Request::ListCollections => Permission::Read(&[]),
            Request::Status
            | Request::Stats
            | Request::Members
            | Request::Ring
            | Request::Locate { .. }
            | Request::ForceRecovery { is_dry_run: true }
            | Request::FinishUpgrade { is_dry_run: true }
            | Request::Dissolve { ring: None } => Permission::Monitor,
            Request::ForceRecovery { is_dry_run: false } => Permission::Administer("salvage"),
            Request::Dissolve { ring: Some(_) } => Permission::Administer("dissolve"),
            Request::Leave | Request::Stop => Permission::Administer("leave"),
            Request::Remove { .. } => Permission::Administer("remove"),
            Request::FinishUpgrade { is_dry_run: false } => Permission::Administer("upgrade"),
            Request::Start { .. } | Request::Seeds(_) | Request::SeedsUnresolved(_) => {
                Permission::Administer("join")
            }
        };
        self.authorize(permission)
    }

    /// Every step is checked, but only the first of a backup or restore is logged.
    fn authorize_backup(&self, step: &BackupRequest) -> Result<(), Diagnostic> {
        let (keys, what, is_first) = match step {
            BackupRequest::Begin => (Permission::Read(&[]), "backup", true),
            BackupRequest::Next { .. } | BackupRequest::End { .. } => {
                (Permission::Read(&[]), "backup", false)
            }
            BackupRequest::BeginRestore { .. } => (Permission::Write(&[]), "restore", true),
            BackupRequest::Load { .. } | BackupRequest::FinishRestore { .. } => {
                (Permission::Write(&[]), "restore", false)
            }
            BackupRequest::RaiseRevision { collection, .. } => {
                (Permission::Write(collection.as_bytes()), "raise-revision", true)
            }
        };
        self.authorize(keys)?;
        match &self.0 {
            _ if is_first => self.authorize(Permission::Administer(what)),
            Principal::User { user, .. } => check(user, Permission::Administer(what)),
            Principal::Node | Principal::Unauthenticated => Ok(()),
        }
    }
}

fn has_prefix(prefixes: &[String], key: &[u8]) -> bool {
    prefixes.iter().any(|prefix| key.starts_with(prefix.as_bytes()))
}

fn may_read(entry: &UserEntry, key: &[u8]) -> bool {
    has_prefix(&entry.read, key) || has_prefix(&entry.write, key)
}

fn check(user: &User, permission: Permission<'_>) -> Result<(), Diagnostic> {
    let name = &user.name;
    let entry = user.entry();
    let Some(entry) = entry.as_deref() else {
        let cause = format!("the user {name}, or the credential that it authenticated with, was removed");
        return Err(Diagnostic::new(
            errors::UNAUTHENTICATED,
            "the credentials were revoked; nothing was applied",
            cause,
            "log in again",
        ));
    };
    let (is_granted, flag) = match permission {
        Permission::Read(key) => (may_read(entry, key), "--read PREFIX"),
        Permission::Write(key) => (has_prefix(&entry.write, key), "--write PREFIX"),
        Permission::Monitor => (entry.monitor || entry.administer, "--monitor"),
        Permission::Administer(_) => (entry.administer, "--administer"),
    };
    if is_granted {
        return Ok(());
    }
    let report = Diagnostic::new(
        errors::PERMISSION_DENIED,
        format!("the user {name} may not {permission}; nothing was applied"),
        "the users file does not grant this permission",
        format!("ask an administrator to run 'kvnode user set {name} {flag}'"),
    );
    Err(report.with("user", name).with("right", permission))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::users::Users;
    use crate::users_file::{UsersFile, hash_of};
    use messages::api::TxRequest;
    use messages::tx::{Step, TxLog, TxLogEntry};
    use std::collections::BTreeMap;
    use store::{Change, Condition, Key, ObservedState};

    fn caller(entry: UserEntry) -> Caller {
        let entry = UserEntry { tokens: vec![hash_of("t")], ..entry };
        let file = UsersFile { users: BTreeMap::from([("u".to_owned(), entry)]), ..UsersFile::default() };
        Caller::user(Users::new(file, &Users::default()).by_token("t").unwrap(), None)
    }

    #[test]
    fn each_request_needs_its_permission_and_the_error_names_it() {
        let u =
            caller(UserEntry { read: vec!["r/".into()], write: vec!["w/".into()], ..UserEntry::default() });
        let key = |k: &str| Key::new(k.as_bytes());
        let delete = |k: &str| Request::Change {
            key: key(k),
            change: Change::Delete { condition: Condition::Always },
        };
        for allowed in [Request::Get { key: key("r/1") }, Request::Get { key: key("w/1") }, delete("w/1")] {
            assert!(u.authorize_request(&allowed).is_ok(), "{allowed:?}");
        }
        for (refused, permission) in [
            (Request::Get { key: key("x") }, "read \"x\""),
            (delete("r/1"), "write \"r/1\""),
            (Request::Scan { from: 0, to: 9, after: None }, "read all keys"),
            (Request::Status, "watch the ring"),
            (Request::Leave, "administer the ring (leave)"),
        ] {
            let report = u.authorize_request(&refused).expect_err(permission);
            assert!(report.message.contains(permission) && report.details["right"] == permission, "{report}");
        }
        assert!(
            caller(UserEntry { administer: true, ..UserEntry::default() })
                .authorize_request(&Request::Status)
                .is_ok()
        );
    }

    #[test]
    fn a_forged_transaction_log_grants_no_access() {
        let u =
            caller(UserEntry { read: vec!["r/".into()], write: vec!["w/".into()], ..UserEntry::default() });
        let request_for = |key: &str, write| {
            let entry = TxLogEntry { seen: ObservedState::Absent(0), value: None, write };
            let entries = BTreeMap::from([(Key::new(key.as_bytes()), entry)]);
            let steps = vec![Step { key: Key::new(b"w/1"), change: None }];
            let log = TxLog { entries, ..TxLog::default() };
            u.authorize_request(&Request::Transact(Box::new(TxRequest {
                log,
                steps,
                ..TxRequest::default()
            })))
        };
        assert!(request_for("r/1", None).is_ok() && request_for("w/1", Some(None)).is_ok());
        assert!(request_for("r/1", Some(None)).is_err() && request_for("x", None).is_err());
    }
}
