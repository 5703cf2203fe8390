//! The users that are in force at a node, indexed by credential: a token or a certificate's name. *Local*
//! users come from the node's users file and root tokens, and the others are stored in the ring.
//!
//! Invariants:
//! 1. A [`User`] follows its source: an open stream that holds one sees every later change of permissions.
//! 2. It is revoked when its credential no longer belongs to a user of that name, or expires, and only then.
//!    So it outlives a move from the users file into the ring.
//! 3. A local user hides the ring's user of the same name, with all its credentials.

use crate::effective::EffectivePermissions;
use crate::identity::CertificateNames;
use crate::local::{LocalUsers, nodes_token_of};
use crate::name_prefixes::PrefixRule;
use crate::password::Password;
use crate::peer_tokens::PeerTokens;
use crate::ring_users::{ROOT, RingUser, Role};
use crate::users_file::{ANONYMOUS, NODES, UserEntry, hash_of, is_hash};
use parking_lot::{RwLock, RwLockReadGuard};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// A node's copy of the ring's users and roles.
#[derive(Debug, Default)]
pub(crate) struct RingCopy {
    pub(crate) users: BTreeMap<String, Arc<RingUser>>,
    pub(crate) roles: BTreeMap<String, Arc<Role>>,
}

/// A user, as authenticated by one of its credentials.
#[derive(Debug)]
pub(crate) struct User {
    pub(super) name: String,
    entry: RwLock<Option<Arc<EffectivePermissions>>>,
}

impl User {
    /// A user without permissions.
    pub(super) fn nobody() -> Arc<User> {
        Arc::new(User { name: "nobody".to_owned(), entry: RwLock::new(Some(Arc::default())) })
    }

    /// A user whose permissions never change.
    pub(super) fn fixed(name: &str, entry: UserEntry) -> Arc<User> {
        User::updated(None, name, &EffectivePermissions::without_roles(entry))
    }

    /// The user's current permissions. `None` once the credential is revoked.
    pub(super) fn entry(&self) -> RwLockReadGuard<'_, Option<Arc<EffectivePermissions>>> {
        self.entry.read()
    }

    /// Updates `before` in place if it is the same user, so that its open streams continue.
    fn updated(before: Option<&Arc<User>>, name: &str, entry: &Arc<EffectivePermissions>) -> Arc<User> {
        let new = || Arc::new(User { name: name.to_owned(), entry: RwLock::default() });
        let user = before.filter(|u| u.name == name).map_or_else(new, Arc::clone);
        *user.entry.write() = Some(Arc::clone(entry));
        user
    }

    /// Revokes this user, unless `now`, the user to which its credential belongs from now on, is the same
    /// one.
    fn revoke_unless(self: &Arc<User>, now: Option<&Arc<User>>) {
        if !now.is_some_and(|now| Arc::ptr_eq(now, self)) {
            *self.entry.write() = None;
        }
    }
}

/// The users at one instant.
#[derive(Debug, Default)]
pub(super) struct Users {
    /// The tokens with which nodes call each other. This node sends the first.
    nodes_tokens: Vec<String>,
    /// Whether the users file lets clients without credentials do everything. Peers then need no token
    /// either.
    is_open: bool,
    /// By token hash or certificate name.
    by_credential: BTreeMap<String, Arc<User>>,
    /// The local users and `anonymous`. A client is identified by name alone if it has no credentials, or has
    /// proved a secret of its interface, such as the Erlang cookie.
    by_name: BTreeMap<String, Arc<User>>,
    local_names: BTreeSet<String>,
    passwords: BTreeMap<String, Password>,
    /// The user for a caller with both a token of the nodes and a node certificate. It may read all keys,
    /// because such a caller could also join the ring.
    nodes: Option<Arc<User>>,
    /// When the next token expires, in Unix seconds.
    pub(super) next_expiry_s: Option<u64>,
    /// The number of users in the file, if there is one.
    pub(super) file_count: Option<usize>,
    /// The number of the ring's users, if the node has a copy of them.
    pub(super) ring_count: Option<usize>,
    pub(super) has_root_token: bool,
}

impl Users {
    /// The users that replace `before` at the Unix time `now_s`. `ring` is `None` while the node has no copy
    /// of the ring's users. The users of `before` are updated in place, or revoked.
    pub(super) fn new(local: &LocalUsers, ring: Option<&RingCopy>, now_s: u64, before: &Users) -> Users {
        let mut users = Users { has_root_token: local.root_tokens().next().is_some(), ..Users::default() };
        users.add_local(local, before);
        users.local_names = users.by_name.keys().cloned().collect();
        if let Some(ring) = ring {
            users.add_ring(ring, local.prefix_rule, now_s, before);
        }
        for (credential, user) in &before.by_credential {
            user.revoke_unless(users.by_credential.get(credential));
        }
        for (name, user) in &before.by_name {
            user.revoke_unless(users.by_name.get(name));
        }
        let may_read = EffectivePermissions::without_roles(UserEntry {
            // The empty prefix covers all keys.
            read: vec![String::new()],
            monitor: true,
            ..UserEntry::default()
        });
        Users { nodes: Some(User::updated(before.nodes.as_ref(), NODES, &may_read)), ..users }
    }

    /// The first user to claim a credential keeps it.
    fn add_credential(
        &mut self,
        credential: &str,
        name: &str,
        entry: &Arc<EffectivePermissions>,
        before: &Users,
    ) {
        let user = || User::updated(before.by_credential.get(credential), name, entry);
        self.by_credential.entry(credential.to_owned()).or_insert_with(user);
    }

    fn add_name(&mut self, name: &str, entry: &Arc<EffectivePermissions>, before: &Users) {
        self.by_name
            .entry(name.to_owned())
            .or_insert_with(|| User::updated(before.by_name.get(name), name, entry));
    }

    fn add_local(&mut self, local: &LocalUsers, before: &Users) {
        let file = &local.file;
        let all = EffectivePermissions::without_roles(UserEntry::with_all_permissions());
        for token in local.root_tokens() {
            self.add_credential(&hash_of(token), ROOT, &all, before);
            self.add_name(ROOT, &all, before);
        }
        for (name, entry) in file.iter().flat_map(|file| &file.users) {
            let permissions = EffectivePermissions::under_rule(entry.clone(), local.prefix_rule);
            for credential in entry.tokens.iter().chain(&entry.certificates) {
                self.add_credential(credential, name, &permissions, before);
            }
            self.add_name(name, &permissions, before);
        }
        if self.has_root_token {
            // As in etcd, a certificate with the name `root` is that user. Software that provisions tenants
            // logs in with one.
            self.add_credential(ROOT, ROOT, &all, before);
        }
        let of_file = file.iter().map(|file| file.nodes.clone()).filter(|token| !token.is_empty());
        let may_monitor =
            EffectivePermissions::without_roles(UserEntry { monitor: true, ..UserEntry::default() });
        for token in of_file.chain(local.root_tokens().map(nodes_token_of)) {
            self.add_credential(&hash_of(&token), NODES, &may_monitor, before);
            self.nodes_tokens.push(token);
        }
        let anonymous = file.as_ref().and_then(|file| file.users.get(ANONYMOUS));
        self.is_open =
            anonymous.is_some_and(|user| user.administer && user.write.iter().any(String::is_empty));
        self.file_count = file.as_ref().map(|file| file.users.len());
    }

    fn add_ring(&mut self, ring: &RingCopy, prefix_rule: PrefixRule, now_s: u64, before: &Users) {
        let root = Arc::new(Role { permissions: UserEntry::with_all_permissions() });
        let role = |name: &String| if name == ROOT { Some(&root) } else { ring.roles.get(name) };
        for (name, user) in &ring.users {
            if self.local_names.contains(name) {
                continue;
            }
            let roles = user.roles.iter().filter_map(role).cloned().collect();
            let entry = Arc::new(EffectivePermissions { user: Arc::clone(user), roles, prefix_rule });
            for credential in user.credentials() {
                let expiry_s = user.expiries.get(credential).copied();
                if expiry_s.is_none_or(|at| at > now_s) {
                    self.add_credential(credential, name, &entry, before);
                    self.next_expiry_s = self.next_expiry_s.into_iter().chain(expiry_s).min();
                }
            }
            // No other user of the ring can be identified by its name alone.
            if name == ANONYMOUS {
                self.add_name(name, &entry, before);
            }
            self.passwords.extend(user.password.clone().map(|password| (name.clone(), password)));
        }
        self.ring_count = Some(ring.users.len());
    }

    /// Looks up the token's hash, so that timing reveals nothing about valid tokens.
    pub(super) fn by_token(&self, token: &str) -> Option<&Arc<User>> {
        self.by_credential.get(&hash_of(token))
    }

    /// The user for a caller that has the token of `user`, and has also presented this certificate. The
    /// certificate matters only to a token of the nodes (see the field `nodes`).
    pub(super) fn with_certificate<'a>(
        &'a self,
        user: &'a Arc<User>,
        presented: Option<&CertificateNames>,
    ) -> &'a Arc<User> {
        match &self.nodes {
            Some(nodes) if user.name == NODES && presented.is_some_and(|certificate| certificate.is_node) => {
                nodes
            }
            Some(_) | None => user,
        }
    }

    pub(super) fn by_certificate(&self, presented: &CertificateNames) -> Option<&Arc<User>> {
        // A certificate can carry any name, so one that looks like a token hash must not match.
        presented.names.iter().filter(|n| !is_hash(n)).find_map(|n| self.by_credential.get(n))
    }

    pub(super) fn local(&self, name: &str) -> Option<&Arc<User>> {
        self.by_name.get(name).filter(|_| self.local_names.contains(name))
    }

    pub(super) fn local_names(&self) -> &BTreeSet<String> {
        &self.local_names
    }

    pub(super) fn anonymous(&self) -> Option<&Arc<User>> {
        self.by_name.get(ANONYMOUS)
    }

    pub(super) fn password(&self, name: &str) -> Option<&Password> {
        self.passwords.get(name)
    }

    pub(super) fn nodes_token(&self) -> Option<String> {
        self.nodes_tokens.first().cloned()
    }

    pub(super) fn peer_tokens(&self) -> PeerTokens {
        PeerTokens::new(self.nodes_tokens.clone(), !self.is_open)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::users_file::UsersFile;

    /// Users by name, tokens and the prefix that they may read.
    fn users(all: &[(&str, &[&str], &str)], before: &Users) -> Users {
        let entry = |(name, tokens, read): &(&str, &[&str], &str)| {
            let tokens = tokens.iter().map(|t| hash_of(t)).collect();
            ((*name).to_owned(), UserEntry { tokens, read: vec![(*read).to_owned()], ..UserEntry::default() })
        };
        let file = UsersFile { nodes: String::new(), users: all.iter().map(entry).collect() };
        Users::new(&LocalUsers { file: Some(file), ..LocalUsers::default() }, None, 0, before)
    }

    fn reads(user: &User) -> Option<String> {
        user.entry().as_ref().map(|e| e.readable().cloned().collect())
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

    fn ring_user(tokens: &[&str], roles: &[&str]) -> RingUser {
        let entry = UserEntry { tokens: tokens.iter().map(|t| hash_of(t)).collect(), ..UserEntry::default() };
        RingUser { roles: roles.iter().map(|role| (*role).to_owned()).collect(), ..entry.into() }
    }

    #[test]
    fn a_stream_outlives_the_move_of_its_user_into_the_ring_and_ends_when_its_token_expires() {
        let mut user = ring_user(&["old", "new"], &["r"]);
        user.expiries.insert(hash_of("old"), 100);
        let role = Role { permissions: UserEntry { read: vec!["ring/".into()], ..UserEntry::default() } };
        let ring = RingCopy {
            users: [("a".to_owned(), user.into())].into(),
            roles: [("r".to_owned(), role.into())].into(),
        };
        let entry = UserEntry { read: vec!["file/".into()], ..ring_user(&["old"], &[]).entry };
        let file = UsersFile { users: [("a".to_owned(), entry)].into(), ..UsersFile::default() };

        let hidden = Users::new(
            &LocalUsers { file: Some(file), ..LocalUsers::default() },
            Some(&ring),
            0,
            &Users::default(),
        );
        let open = Arc::clone(hidden.by_token("old").unwrap());
        assert_eq!((reads(&open).as_deref(), hidden.by_token("new").is_some()), (Some("file/"), false));
        let moved = Users::new(&LocalUsers::default(), Some(&ring), 99, &hidden);
        assert_eq!((reads(&open).as_deref(), moved.next_expiry_s), (Some("ring/"), Some(100)));
        assert!(moved.local("a").is_none());
        let expired = Users::new(&LocalUsers::default(), Some(&ring), 100, &moved);
        assert_eq!(
            (reads(&open), expired.next_expiry_s, expired.by_token("new").is_some()),
            (None, None, true)
        );
    }

    #[test]
    fn a_certificate_cannot_pose_as_a_token() {
        let all = users(&[("a", &["a"], "")], &Users::default());
        assert!(
            all.by_certificate(&CertificateNames { names: [hash_of("a")].into(), is_node: false }).is_none()
        );
    }

    #[test]
    fn a_node_reads_keys_only_with_both_its_token_and_its_certificate() {
        let file = UsersFile { nodes: "n".to_owned(), ..UsersFile::default() };
        let all =
            Users::new(&LocalUsers { file: Some(file), ..LocalUsers::default() }, None, 0, &Users::default());
        let [of_node, of_client] =
            [true, false].map(|is_node| CertificateNames { names: ["n1".into()].into(), is_node });
        assert!(all.by_certificate(&of_node).is_none());
        for (presented, may_read) in [(Some(&of_node), true), (Some(&of_client), false), (None, false)] {
            let user = all.with_certificate(all.by_token("n").unwrap(), presented);
            assert_eq!(crate::Caller::user(user, None).may(crate::Permission::Read(&[])), may_read);
        }
    }
}
