//! Converts between etcd's permissions on ranges and the grants of prefixes in a key space.
//!
//! Invariant: a permission that no grant represents exactly is refused, never widened.

use auth::grant::{Access, Grant};
use bytes::Bytes;
use proto::etcd::authpb::Permission;
use proto::etcd::authpb::permission::Type;
use store::collection::{KeyRange, RangeEnd};
use tonic::Status;

/// As a key, the lowest that etcd has. As the end of a range, no end.
const OPEN: &[u8] = b"\0";

/// The start and the end of the range of the keys with a prefix.
fn range_of(prefix: &str) -> (Bytes, Bytes) {
    match KeyRange::prefix(prefix.as_bytes()).until {
        RangeEnd::Before(end) => {
            (Bytes::copy_from_slice(prefix.as_bytes()), Bytes::copy_from_slice(end.as_bytes()))
        }
        RangeEnd::SingleKey | RangeEnd::Unbounded => (OPEN.into(), OPEN.into()),
    }
}

/// The prefix whose keys are exactly this range, if there is one.
pub(super) fn prefix_of<'a>(key: &'a [u8], range_end: &[u8]) -> Option<&'a str> {
    let prefix = if key == OPEN && range_end == OPEN { "" } else { core::str::from_utf8(key).ok()? };
    (range_of(prefix).1 == range_end).then_some(prefix)
}

/// The grant in a key space that a permission stands for.
pub(super) fn to_grant(key_space: &str, permission: &Permission) -> Result<Grant, Status> {
    let inexact =
        |why: &str| Status::invalid_argument(format!("kvnode cannot grant exactly this permission: {why}"));
    let prefix = prefix_of(&permission.key, &permission.range_end).ok_or_else(|| {
        inexact("it grants UTF-8 prefixes, and neither single keys nor other ranges; add --prefix")
    })?;
    let access = match Type::try_from(permission.perm_type) {
        Ok(Type::Read) => Access::Read,
        Ok(Type::Readwrite) => Access::Write,
        Ok(Type::Write) | Err(_) => return Err(inexact("writing includes reading; grant readwrite")),
    };
    Ok(Grant::Keys { collection: Some(key_space.to_owned()), access, prefix: prefix.to_owned() })
}

/// The permission that a grant gives in a key space, if any.
pub(super) fn to_permission(key_space: &str, grant: &Grant) -> Option<Permission> {
    let Grant::Keys { collection, access, prefix } = grant else { return None };
    let (key, range_end) = match collection {
        Some(name) => (name == key_space).then(|| range_of(prefix))?,
        None => key_space.starts_with(prefix).then(|| range_of(""))?,
    };
    let kind = if *access == Access::Read { Type::Read } else { Type::Readwrite };
    Some(Permission { perm_type: kind.into(), key, range_end })
}

/// Whether a grant is the one for this prefix in a key space.
pub(super) fn is_for(grant: &Grant, key_space: &str, wanted: &str) -> bool {
    matches!(grant, Grant::Keys { collection: Some(name), prefix, .. } if name == key_space && prefix == wanted)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_prefixes_are_granted_and_they_read_back_unchanged() {
        let permission = |kind: Type, key: &'static [u8], end: &'static [u8]| Permission {
            perm_type: kind.into(),
            key: key.into(),
            range_end: end.into(),
        };
        for exact in [permission(Type::Readwrite, b"/a/", b"/a0"), permission(Type::Read, OPEN, OPEN)] {
            let grant = to_grant("etcd", &exact).unwrap();
            assert_eq!((to_permission("etcd", &grant), to_permission("other", &grant)), (Some(exact), None));
        }
        for inexact in [
            permission(Type::Write, b"/a/", b"/a0"),
            permission(Type::Read, b"/a/", b""),
            permission(Type::Read, b"/a/", OPEN),
            permission(Type::Read, b"/a/", b"/a1"),
            permission(Type::Read, b"", b""),
            permission(Type::Read, OPEN, b""),
            permission(Type::Read, b"\xfe", b"\xff"),
        ] {
            assert!(to_grant("etcd", &inexact).is_err(), "{inexact:?}");
        }
    }
}
