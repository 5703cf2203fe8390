//! A user's own permissions together with those of its roles.
//!
//! Invariant: a role is shared and never copied, so memory grows with the sum of users and roles, and not
//! with their product.

use crate::name_prefixes::PrefixRule;
use crate::ring_users::{RingUser, Role};
use crate::users_file::UserEntry;
use std::sync::Arc;

#[derive(Debug, Default)]
pub(crate) struct EffectivePermissions {
    pub(crate) user: Arc<RingUser>,
    pub(crate) roles: Box<[Arc<Role>]>,
    /// Whether a prefix that was granted without a collection covers only plain keys, or also the collections
    /// whose names have it. That depends on the ring's feature level.
    pub(crate) prefix_rule: PrefixRule,
}

impl EffectivePermissions {
    pub(crate) fn without_roles(entry: UserEntry) -> Arc<EffectivePermissions> {
        EffectivePermissions::under_rule(entry, PrefixRule::OnlyKeys)
    }

    pub(crate) fn under_rule(entry: UserEntry, prefix_rule: PrefixRule) -> Arc<EffectivePermissions> {
        Arc::new(EffectivePermissions { user: Arc::new(entry.into()), roles: Box::default(), prefix_rule })
    }

    /// The user's own permissions, and those of each role. The user may do what any of these allows.
    pub(crate) fn entries(&self) -> impl Iterator<Item = &UserEntry> {
        core::iter::once(&self.user.entry).chain(self.roles.iter().map(|role| &role.permissions))
    }

    /// The prefixes of the plain keys that the user may read. A permission to write includes reading.
    pub(crate) fn readable(&self) -> impl Iterator<Item = &String> {
        self.entries().flat_map(|entry| entry.read.iter().chain(&entry.write))
    }

    /// The prefixes that the user may read inside any collection.
    pub(crate) fn readable_inside(&self) -> impl Iterator<Item = &String> {
        let collections = self.entries().flat_map(UserEntry::inside_any);
        collections.flat_map(|keys| keys.read.iter().chain(&keys.write))
    }

    /// The key space of the user's etcd requests, if it has one of its own. Roles do not affect it.
    pub(crate) fn etcd_key_space(&self) -> Option<&String> {
        self.user.entry.etcd_key_space.as_ref()
    }
}
