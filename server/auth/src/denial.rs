//! The errors for a caller that lacks a permission.
//!
//! Invariant: the suggested command only adds a permission, and never one for more keys than the request
//! needs.

use crate::access::Access;
use crate::effective::EffectivePermissions;
use crate::grant::{Grant, grant_command};
use crate::permission::Permission;
use crate::range_permission::RangePermission;
use crate::scope::Scope;
use errors::text::shell_word;
use errors::{Diagnostic, key_text};
use store::collection::{KeyRange, Put, RangeEnd};
use store::{Key, LeaseId};

/// A longer key or name is not repeated in a suggested command.
const SUGGESTED_BYTES_MAX: usize = 120;

/// The text for a suggested command. What cannot be typed becomes a placeholder, because a shortened prefix
/// would allow more.
fn suggested(bytes: &[u8], placeholder: &str) -> String {
    let typed =
        core::str::from_utf8(bytes).ok().filter(|t| t.len() <= SUGGESTED_BYTES_MAX && !t.contains('\0'));
    typed.unwrap_or(placeholder).to_owned()
}

/// The permission for exactly this range, if no prefix but the empty one covers it.
fn range_without_prefix(range: &KeyRange, access: Access) -> Option<RangePermission> {
    // etcd's clients write the start of all keys as one NUL.
    let from: &[u8] = if range.from.as_bytes() == b"\0" { &[] } else { range.from.as_bytes() };
    let until = match &range.until {
        RangeEnd::Before(end) => suggested(end.as_bytes(), "END"),
        RangeEnd::Unbounded if !from.is_empty() => String::new(),
        RangeEnd::Unbounded | RangeEnd::SingleKey => return None,
    };
    let (key, write) = (suggested(from, "KEY"), access == Access::Write);
    let has_no_prefix = !range.is_empty() && Scope::Range(range).common_prefix().is_empty();
    has_no_prefix.then_some(RangePermission { key, until: Some(until), write })
}

/// The narrowest grant for some keys of a collection. `Scope::Any` stands for a request that names no key,
/// such as granting a lease, so the prefix is left to the administrator.
fn grant_in(collection: &Key, access: Access, scope: Scope<'_>) -> Grant {
    let collection = suggested(collection.as_bytes(), "NAME");
    if let Scope::Range(span) = scope
        && let Some(range) = range_without_prefix(span, access)
    {
        return Grant::Range { collection, range };
    }
    let prefix =
        if scope == Scope::Any { "PREFIX".to_owned() } else { suggested(scope.common_prefix(), "PREFIX") };
    Grant::Keys { collection: Some(collection), access, prefix }
}

fn missing_grant(permission: Permission<'_>) -> Grant {
    let keys = |access, prefix| Grant::Keys { collection: None, access, prefix: suggested(prefix, "PREFIX") };
    match permission {
        Permission::Read(key) => keys(Access::Read, key),
        Permission::Write(key) => keys(Access::Write, key),
        Permission::ReadIn(collection, scope) => grant_in(collection, Access::Read, scope),
        Permission::WriteIn(collection, scope) => grant_in(collection, Access::Write, scope),
        Permission::ReadCollections(names) => Grant::Collections {
            names: suggested(names, "PREFIX"),
            access: Access::Read,
            prefix: String::new(),
        },
        Permission::Checks => Grant::Checks,
        Permission::Monitor => Grant::Monitor,
        Permission::Administer(_) => Grant::Administer,
    }
}

/// The start of the fix for a user who asks for a plain key, and has permissions only inside collections.
/// Empty for any other user. It names the user's etcd key space if the user has permissions there, and
/// otherwise the first collection.
fn own_collection_hint(entry: &EffectivePermissions, permission: Permission<'_>) -> String {
    let is_lost =
        matches!(permission, Permission::Read(_) | Permission::Write(_)) && entry.readable().next().is_none();
    let names = || entry.entries().flat_map(|entry| entry.collections.keys());
    let bound = entry.etcd_key_space().filter(|bound| names().any(|name| name == *bound));
    match bound.or_else(|| names().next()).filter(|_| is_lost) {
        Some(name) => {
            let word = shell_word(suggested(name.as_bytes(), "NAME"));
            format!("the user's keys are in a collection, so add --collection={word}; for plain keys, ")
        }
        None => String::new(),
    }
}

/// The error for a user who lacks `permission`, with the command that would grant it. `entry` has the
/// permissions of the user and of its roles.
pub(crate) fn denied(user: &str, entry: &EffectivePermissions, permission: Permission<'_>) -> Diagnostic {
    let grant = missing_grant(permission);
    let has_prefixes =
        |collection: &Key| entry.entries().any(|entry| entry.prefixes_in(collection).next().is_some());
    // Clients read the error's detail `right`. For a user without any permission inside the collection, it
    // names the whole collection, as in earlier releases.
    let (right, cause) = match permission {
        Permission::ReadIn(collection, _) | Permission::WriteIn(collection, _)
            if has_prefixes(collection) =>
        {
            (permission, "no single prefix that the user was granted in this collection covers the request")
        }
        Permission::ReadIn(collection, _) => {
            (Permission::ReadIn(collection, Scope::All), "the user was not granted this for the collection")
        }
        Permission::WriteIn(collection, _) => {
            (Permission::WriteIn(collection, Scope::All), "the user was not granted this for the collection")
        }
        Permission::Monitor => {
            (permission, "'kvnode status' and the dashboard's views of the ring need --monitor")
        }
        Permission::Read(_)
        | Permission::Write(_)
        | Permission::ReadCollections(_)
        | Permission::Checks
        | Permission::Administer(_) => (permission, "the user was not granted this permission"),
    };
    let is_narrow = matches!(&grant, Grant::Keys { prefix, .. } if !prefix.is_empty());
    let wider = if matches!(permission, Permission::ReadIn(_, Scope::Any)) {
        ", with the prefix of the keys that the user needs"
    } else if matches!(permission, Permission::WriteIn(_, Scope::Any)) {
        ", with the prefix of the keys that the user needs; that of a lock is its name and a slash"
    } else if matches!(grant, Grant::Range { .. }) {
        "; a users file has no ranges, so it needs the prefix \"\" instead"
    } else if is_narrow {
        "; a shorter prefix allows more keys"
    } else {
        ""
    };
    let fix = format!(
        "{}ask an administrator to run '{}'{wider}",
        own_collection_hint(entry, permission),
        grant_command(user, &grant)
    );
    may_not(user, &right.to_string(), cause, &fix)
}

/// Corrects the advice for a refused put that joins a lock's queue. The put's key is the lock's name, a slash
/// and the lease's ID. The next attempt has another lease, so the advice names only the lock.
pub(crate) fn advise_for_lock(report: Diagnostic, collection: &Key, put: &Put) -> Diagnostic {
    let lease = put.lease.filter(|lease| *lease != LeaseId::NONE).map(|lease| format!("{:x}", lease.0));
    let name = lease.and_then(|lease| put.key.as_bytes().strip_suffix(lease.as_bytes()));
    match (name.filter(|name| name.ends_with(b"/")), report.details.get("user")) {
        (Some(name), Some(user)) if report.code == errors::PERMISSION_DENIED => {
            let grant = grant_in(collection, Access::Write, Scope::Key(&Key::new(name)));
            Diagnostic {
                fix: format!("ask an administrator to run '{}'", grant_command(user, &grant)),
                ..report
            }
        }
        _ => report,
    }
}

/// The error for a user that lacks a right.
pub fn may_not(user: &str, right: &str, cause: &str, fix: &str) -> Diagnostic {
    let message = format!("the user {user} may not {right}; nothing was applied");
    Diagnostic::new(errors::PERMISSION_DENIED, message, cause, fix).with("user", user).with("right", right)
}

/// The error for a lease with keys that the user may not write. It does not name them.
pub fn foreign_lease(user: &str, collection: &Key, lease: LeaseId) -> Diagnostic {
    let name = key_text(&String::from_utf8_lossy(collection.as_bytes()));
    let right = format!("use the lease {} of the collection \"{name}\"", lease.0);
    let cause = "the lease holds keys that the user may not write";
    may_not(user, &right, cause, "grant a separate lease for this user's keys")
}

pub(crate) fn revoked(user: &str) -> Diagnostic {
    Diagnostic::new(
        errors::UNAUTHENTICATED,
        "the credentials were revoked; nothing was applied",
        format!("the user {user}, or the credential that it authenticated with, was removed or has expired"),
        "log in again",
    )
}

pub(crate) fn not_decidable_yet() -> Diagnostic {
    Diagnostic::new(
        errors::NODE_NOT_READY,
        "this node cannot check the permission yet; nothing was applied",
        "it is in no ring, and whether a prefix covers this collection depends on the ring's feature level",
        "retry, or use another node",
    )
}
