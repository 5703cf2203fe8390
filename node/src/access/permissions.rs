//! Authorization: permissions are checked at the edge, before a request reaches the core.
//!
//! Invariants:
//! 1. A caller without access to a key learns nothing about it: the error depends only on the request.
//! 2. Write permission implies read permission, because a failed condition reveals the current value.

use super::users::User;
use crate::error::{self, Report, key_text};
use core::fmt;
use dht::Request;
use dht::collections::Query;
use std::sync::Arc;

/// An action that needs authorization.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Right<'a> {
    /// Read this key. The empty key stands for all keys.
    Read(&'a [u8]),
    /// Write or delete this key.
    Write(&'a [u8]),
    /// View nodes, load and settings.
    Watch,
    /// Run the named administrative action on nodes or the ring.
    Administer(&'static str),
}

impl fmt::Display for Right<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (verb, key) = match self {
            Right::Read(key) => ("read", key),
            Right::Write(key) => ("write", key),
            Right::Watch => return write!(f, "watch the ring"),
            Right::Administer(what) => return write!(f, "administer the ring ({what})"),
        };
        match key {
            [] => write!(f, "{verb} all keys"),
            key => write!(f, "{verb} \"{}\"", key_text(&String::from_utf8_lossy(key))),
        }
    }
}

/// The identity on whose behalf a request runs.
#[derive(Clone, Debug, Default)]
pub struct Caller(Who);

#[derive(Clone, Debug, Default)]
enum Who {
    /// The node itself.
    #[default]
    Node,
    /// Any client of a node that has no users file.
    Anybody,
    User {
        user: Arc<User>,
        token: Option<Arc<str>>,
    },
}

impl Caller {
    /// Any client of a node with authentication off.
    pub(crate) const ANYBODY: Caller = Caller(Who::Anybody);

    pub(super) fn user(user: &Arc<User>, token: Option<&str>) -> Caller {
        Caller(Who::User { user: Arc::clone(user), token: token.map(Arc::from) })
    }

    /// The caller's name, for logs and messages.
    pub fn name(&self) -> &str {
        match &self.0 {
            Who::Node => "this node",
            Who::Anybody => "unauthenticated client",
            Who::User { user, .. } => &user.name,
        }
    }

    /// The token that the caller presented, for requests to other nodes on its behalf.
    pub(crate) fn token(&self) -> Option<&str> {
        if let Who::User { token, .. } = &self.0 { token.as_deref() } else { None }
    }

    /// Checks the caller's current permissions; long-lived streams must check again. The error names the missing
    /// permission.
    pub fn may(&self, right: Right<'_>) -> Result<(), Report> {
        if let Who::User { user, .. } = &self.0 {
            check(user, right)?;
        }
        if let (Right::Administer(what), Who::Anybody | Who::User { .. }) = (right, &self.0) {
            tracing::info!(by = self.name(), what, "administrative request from a client");
        }
        Ok(())
    }

    /// Checks that the caller may submit this request to the core.
    pub(crate) fn may_ask(&self, request: &Request) -> Result<(), Report> {
        if matches!(self.0, Who::Node) {
            return Ok(());
        }
        let right = match request {
            Request::Get { key } | Request::Inspect { key } => Right::Read(key.as_bytes()),
            Request::Change { key, .. } => Right::Write(key.as_bytes()),
            Request::Transact(t) => {
                // The log comes from the client, too, and can name any key.
                let logged = t.log.entries.iter().map(|(key, e)| (key, e.write.is_some()));
                for (key, writes) in t.steps.iter().map(|s| (&s.key, s.change.is_some())).chain(logged) {
                    let key = key.as_bytes();
                    self.may(if writes { Right::Write(key) } else { Right::Read(key) })?;
                }
                return Ok(());
            }
            // A collection is authorized as a whole, and its name is matched against the key prefixes.
            Request::Edit { collection, edit: store::Edit::Txn(txn) } if txn.only_reads() => {
                Right::Read(collection.as_bytes())
            }
            Request::Look { collection, query: Query::Renew(_) } | Request::Edit { collection, .. } => {
                Right::Write(collection.as_bytes())
            }
            Request::Look { collection, .. } | Request::LookLocal { collection, .. } => {
                Right::Read(collection.as_bytes())
            }
            Request::Scan { .. } | Request::List => Right::Read(&[]),
            Request::Status
            | Request::Insight
            | Request::Members
            | Request::Ring
            | Request::Locate { .. }
            | Request::Salvage { is_dry: true }
            | Request::Dissolve { ring: None } => Right::Watch,
            Request::Salvage { is_dry: false } => Right::Administer("salvage"),
            Request::Dissolve { ring: Some(_) } => Right::Administer("dissolve"),
            Request::Leave => Right::Administer("leave"),
            Request::Start { .. } | Request::Seeds(_) => Right::Administer("join"),
        };
        self.may(right)
    }
}

fn check(user: &User, right: Right<'_>) -> Result<(), Report> {
    let name = &user.name;
    let entry = user.entry();
    let Some(entry) = entry.as_deref() else {
        let cause = format!("the user {name}, or the credential that it authenticated with, was removed");
        return Err(Report::new(
            error::NOT_KNOWN,
            "the credentials were revoked; the request was not applied",
            cause,
            "log in again",
        ));
    };
    let has = |prefixes: &[String], key: &[u8]| prefixes.iter().any(|p| key.starts_with(p.as_bytes()));
    let (is_given, flag) = match right {
        Right::Read(key) => (has(&entry.read, key) || has(&entry.write, key), "--read PREFIX"),
        Right::Write(key) => (has(&entry.write, key), "--write PREFIX"),
        Right::Watch => (entry.watch || entry.administer, "--watch"),
        Right::Administer(_) => (entry.administer, "--administer"),
    };
    if is_given {
        return Ok(());
    }
    let report = Report::new(
        error::RIGHT_MISSING,
        format!("the user {name} may not {right}; the request was not applied"),
        "the users file does not grant this permission",
        format!("ask an administrator to run 'kvnode user set {name} {flag}'"),
    );
    Err(report.with("user", name).with("right", right))
}

#[cfg(test)]
mod tests {
    use super::super::users::{Entry, Users, UsersFile, hash_of};
    use super::*;
    use dht::api::Transact;
    use dht::tx::{LogEntry, Step, TxLog};
    use std::collections::BTreeMap;
    use store::{Change, Condition, Key, Seen};

    fn caller(entry: Entry) -> Caller {
        let entry = Entry { tokens: vec![hash_of("t")], ..entry };
        let file = UsersFile { users: BTreeMap::from([("u".to_owned(), entry)]), ..UsersFile::default() };
        Caller::user(Users::new(file, &Users::default()).of_token("t").unwrap(), None)
    }

    #[test]
    fn each_request_needs_its_right_and_the_refusal_names_it() {
        let u = caller(Entry { read: vec!["r/".into()], write: vec!["w/".into()], ..Entry::default() });
        let key = |k: &str| Key::new(k.as_bytes());
        let delete = |k: &str| Request::Change {
            key: key(k),
            change: Change::Delete { condition: Condition::Always },
        };
        for allowed in [Request::Get { key: key("r/1") }, Request::Get { key: key("w/1") }, delete("w/1")] {
            assert!(u.may_ask(&allowed).is_ok(), "{allowed:?}");
        }
        for (refused, right) in [
            (Request::Get { key: key("x") }, "read \"x\""),
            (delete("r/1"), "write \"r/1\""),
            (Request::Scan { from: 0, to: 9, after: None }, "read all keys"),
            (Request::Status, "watch the ring"),
            (Request::Leave, "administer the ring (leave)"),
        ] {
            let report = u.may_ask(&refused).expect_err(right);
            assert!(report.message.contains(right) && report.facts["right"] == right, "{report}");
        }
        assert!(caller(Entry { administer: true, ..Entry::default() }).may_ask(&Request::Status).is_ok());
    }

    #[test]
    fn a_log_that_a_client_made_up_opens_no_key() {
        let u = caller(Entry { read: vec!["r/".into()], write: vec!["w/".into()], ..Entry::default() });
        let asked = |key: &str, write| {
            let entry = LogEntry { seen: Seen::Absent(0), value: None, write };
            let entries = BTreeMap::from([(Key::new(key.as_bytes()), entry)]);
            let steps = vec![Step { key: Key::new(b"w/1"), change: None }];
            let log = TxLog { entries, ..TxLog::default() };
            u.may_ask(&Request::Transact(Box::new(Transact { log, steps, ..Transact::default() })))
        };
        assert!(asked("r/1", None).is_ok() && asked("w/1", Some(None)).is_ok());
        assert!(asked("r/1", Some(None)).is_err() && asked("x", None).is_err());
    }
}
