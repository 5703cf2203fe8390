//! Who can log in at a node, for an administrator to review.

use crate::local::LocalUsers;
use crate::ring_users::{ROOT, RingUser, Role};
use crate::users::RingCopy;
use crate::users_file::UserEntry;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Where a user is defined.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum UserSource {
    /// The node's root token or secret.
    RootToken,
    /// The node's users file.
    File,
    /// The ring.
    Ring,
}

/// The users and roles that are in force at a node.
#[derive(Debug)]
pub struct UserListing {
    /// The users, without those of the ring that a local one hides. A users file can have a `root` besides
    /// that of the root token.
    pub users: BTreeMap<(String, UserSource), Arc<RingUser>>,
    /// The ring's roles.
    pub roles: BTreeMap<String, Arc<Role>>,
}

impl UserListing {
    pub(crate) fn new(local: &LocalUsers, ring: Option<&RingCopy>) -> UserListing {
        let mut users = BTreeMap::new();
        for (name, user) in ring.iter().flat_map(|ring| &ring.users) {
            users.insert((name.clone(), UserSource::Ring), Arc::clone(user));
        }
        let mut add_local = |name: &str, source, entry: UserEntry| {
            users.remove(&(name.to_owned(), UserSource::Ring));
            users.insert((name.to_owned(), source), Arc::new(entry.into()));
        };
        for (name, entry) in local.file.iter().flat_map(|file| &file.users) {
            add_local(name, UserSource::File, entry.clone());
        }
        if local.root_tokens().next().is_some() {
            add_local(ROOT, UserSource::RootToken, UserEntry::with_all_permissions());
        }
        UserListing { users, roles: ring.map(|ring| ring.roles.clone()).unwrap_or_default() }
    }
}
