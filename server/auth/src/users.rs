//! The users of the current users file, indexed by credential.
//!
//! Invariants:
//! 1. A [`User`] follows the file: an open stream that holds one sees every later change of permissions.
//! 2. It is revoked when its credential (token or certificate name) no longer belongs to that user, and only then.

use crate::identity::CertificateNames;
use crate::users_file::{ANONYMOUS, NODES, UserEntry, UsersFile, hash_of, is_hash};
use parking_lot::{RwLock, RwLockReadGuard};
use std::collections::BTreeMap;
use std::sync::Arc;

/// A user, as authenticated by one of its credentials.
#[derive(Debug)]
pub(crate) struct User {
    pub(super) name: String,
    entry: RwLock<Option<Arc<UserEntry>>>,
}

impl User {
    /// A user who is in no file, and so has no permissions.
    pub(super) fn nobody() -> Arc<User> {
        Arc::new(User { name: "nobody".to_owned(), entry: RwLock::new(Some(Arc::default())) })
    }

    /// Its current permissions; none once the credential is revoked.
    pub(super) fn entry(&self) -> RwLockReadGuard<'_, Option<Arc<UserEntry>>> {
        self.entry.read()
    }

    /// Updates `before` in place if it is the same user, so that its open streams continue.
    fn updated(before: Option<&Arc<User>>, name: &str, entry: &Arc<UserEntry>) -> Arc<User> {
        let new = || Arc::new(User { name: name.to_owned(), entry: RwLock::default() });
        let user = before.filter(|u| u.name == name).map_or_else(new, Arc::clone);
        *user.entry.write() = Some(Arc::clone(entry));
        user
    }

    /// Revokes this credential unless `now`, its holder in the new file, is the same user.
    fn revoke_unless(self: &Arc<User>, now: Option<&Arc<User>>) {
        if !now.is_some_and(|now| Arc::ptr_eq(now, self)) {
            *self.entry.write() = None;
        }
    }
}

/// One version of the users file.
#[derive(Debug, Default)]
pub(super) struct Users {
    nodes_token: String,
    /// By token hash or certificate name.
    by_credential: BTreeMap<String, Arc<User>>,
    /// For interfaces whose own secret stands for a configured user.
    by_name: BTreeMap<String, Arc<User>>,
    /// The user for holders of a node certificate, who can get all data over the peer protocol anyway.
    nodes: Option<Arc<User>>,
}

impl Users {
    /// The users of a file that replaces `before`. Updates or revokes those of `before`.
    pub(super) fn new(file: UsersFile, before: &Users) -> Users {
        let (mut by_credential, mut by_name) = (BTreeMap::new(), BTreeMap::new());
        let mut add = |credential: &String, name: &str, entry: &Arc<UserEntry>| {
            let user = User::updated(before.by_credential.get(credential), name, entry);
            by_credential.insert(credential.clone(), user);
        };
        for (name, entry) in &file.users {
            let entry = Arc::new(entry.clone());
            entry.tokens.iter().chain(&entry.certificates).for_each(|c| add(c, name, &entry));
            by_name.insert(name.clone(), User::updated(before.by_name.get(name), name, &entry));
        }
        if !file.nodes.is_empty() {
            add(&hash_of(&file.nodes), NODES, &Arc::new(UserEntry { monitor: true, ..UserEntry::default() }));
        }
        for (credential, user) in &before.by_credential {
            user.revoke_unless(by_credential.get(credential));
        }
        for (name, user) in &before.by_name {
            user.revoke_unless(by_name.get(name));
        }
        let may_read =
            Arc::new(UserEntry { read: vec![String::new()], monitor: true, ..UserEntry::default() });
        let nodes = Some(User::updated(before.nodes.as_ref(), NODES, &may_read));
        Users { nodes_token: file.nodes, by_credential, by_name, nodes }
    }

    /// Looks up the token's hash, so that timing reveals nothing about valid tokens.
    pub(super) fn by_token(&self, token: &str) -> Option<&Arc<User>> {
        self.by_credential.get(&hash_of(token))
    }

    pub(super) fn by_certificate(&self, presented: &CertificateNames) -> Option<&Arc<User>> {
        // A certificate can carry any name, so one that looks like a token hash must not match.
        let named = presented.names.iter().filter(|n| !is_hash(n)).find_map(|n| self.by_credential.get(n));
        named.or_else(|| self.nodes.as_ref().filter(|_| presented.is_node))
    }

    pub(super) fn by_name(&self, name: &str) -> Option<&Arc<User>> {
        self.by_name.get(name)
    }

    pub(super) fn anonymous(&self) -> Option<&Arc<User>> {
        self.by_name(ANONYMOUS)
    }

    pub(super) fn count(&self) -> usize {
        self.by_name.len()
    }

    pub(super) fn nodes_token(&self) -> Option<String> {
        Some(self.nodes_token.clone()).filter(|t| !t.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Users by name, tokens and the prefix that they may read.
    fn users(all: &[(&str, &[&str], &str)], before: &Users) -> Users {
        let entry = |(name, tokens, read): &(&str, &[&str], &str)| {
            let tokens = tokens.iter().map(|t| hash_of(t)).collect();
            ((*name).to_owned(), UserEntry { tokens, read: vec![(*read).to_owned()], ..UserEntry::default() })
        };
        Users::new(UsersFile { nodes: String::new(), users: all.iter().map(entry).collect() }, before)
    }

    fn reads(user: &User) -> Option<String> {
        user.entry().as_ref().map(|e| e.read.concat())
    }

    #[test]
    fn open_streams_follow_permissions_and_lose_only_revoked_credentials() {
        let first = users(
            &[
                ("a", &["a1", "a2"], "x/"),
                ("b", &["b"], ""),
                ("c", &["c"], ""),
                ("d", &["d"], ""),
                (ANONYMOUS, &[], ""),
            ],
            &Users::default(),
        );
        let open = ["a1", "a2", "b", "c", "d"].map(|t| Arc::clone(first.by_token(t).unwrap()));
        let second = users(&[("a", &["a2", "a3"], ""), ("b", &["b"], "less/"), ("e", &["d"], "")], &first);
        let expected = [None, Some(String::new()), Some("less/".to_owned()), None, None];
        assert_eq!(open.map(|u| reads(&u)), expected);
        assert_eq!(reads(first.anonymous().unwrap()), None);
        assert!(second.by_token("c").is_none() && second.anonymous().is_none());
    }

    #[test]
    fn a_certificate_cannot_pose_as_a_token() {
        let all = users(&[("a", &["a"], "")], &Users::default());
        let presented = |name: String, is_node| CertificateNames { names: [name].into(), is_node };
        assert!(all.by_certificate(&presented(hash_of("a"), false)).is_none());
        assert_eq!(all.by_certificate(&presented("n1".into(), true)).map(|u| u.name.as_str()), Some(NODES));
    }
}
