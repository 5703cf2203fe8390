//! The permissions that a line of the audit log shows when a request writes a user or a role.

use crate::ring_users::{Record, RingUser, Role};
use crate::users_file::UserEntry;
use serde_json::{Value as Json, json};

/// The permissions in a record of the ring's own collection, if it is a user or a role. They include no
/// credential.
pub(super) fn of_record(key: &[u8], record: &[u8]) -> Option<Json> {
    let (entry, roles) = if RingUser::name_in(key).is_some() {
        RingUser::decode(record).map(|user| (user.entry, user.roles))?
    } else {
        Role::name_in(key)?;
        (Role::decode(record)?.permissions, Vec::new())
    };
    let UserEntry {
        read,
        write,
        monitor,
        administer,
        checks,
        collections,
        collection_prefixes,
        etcd_key_space,
        tokens: _,
        certificates: _,
    } = entry;
    let mut permissions = json!({
        "read": read, "write": write, "collections": collections, "monitor": monitor, "checks": checks,
        "administer": administer, "etcd_key_space": etcd_key_space, "roles": roles,
    });
    if !collection_prefixes.is_empty() {
        permissions["collection_prefixes"] = json!(collection_prefixes);
    }
    Some(permissions)
}
