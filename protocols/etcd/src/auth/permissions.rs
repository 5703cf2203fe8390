//! Converts between etcd's permissions on ranges and kvnode's. A *grant* is here one permission of a user.
//!
//! Invariant: a permission that no grant represents exactly is refused, never widened.

use auth::access::Access;
use auth::grant::Grant;
use auth::range_permission::RangePermission;
use bytes::Bytes;
use proto::etcd::authpb::Permission;
use proto::etcd::authpb::permission::Type;
use store::Key;
use store::collection::{KeyRange, RangeEnd};
use tonic::Status;

/// etcd's byte for an open bound. As a key it is the lowest one, and as the end of a range it means no end.
const OPEN: &[u8] = b"\0";

/// The keys that a permission names.
pub(super) fn span_of(key: &[u8], range_end: &[u8]) -> KeyRange {
    let until = match range_end {
        OPEN if key == OPEN => return KeyRange::all(),
        OPEN => RangeEnd::Unbounded,
        [] => RangeEnd::SingleKey,
        end => RangeEnd::Before(Key::new(end)),
    };
    KeyRange { from: Key::new(key), until }
}

/// The grant in a key space that a permission stands for.
pub(super) fn to_grant(key_space: &str, permission: &Permission) -> Result<Grant, Status> {
    let inexact =
        |why: &str| Status::invalid_argument(format!("kvnode cannot grant exactly this permission: {why}"));
    let text =
        |key: &Key| String::from_utf8(key.as_bytes().to_vec()).map_err(|_| inexact("its keys are not UTF-8"));
    let access = match Type::try_from(permission.perm_type) {
        Ok(Type::Read) => Access::Read,
        Ok(Type::Readwrite) => Access::Write,
        Ok(Type::Write) | Err(_) => return Err(inexact("writing includes reading; grant readwrite")),
    };
    let span = span_of(&permission.key, &permission.range_end);
    let (collection, key) = (key_space.to_owned(), text(&span.from)?);
    if span == KeyRange::prefix(key.as_bytes()) {
        return Ok(Grant::Keys { collection: Some(collection), access, prefix: key });
    } else if key.is_empty() || span.is_empty() {
        return Err(inexact("its key is empty, or its range does not end after its key"));
    }
    // A stored range has no `until` for a single key, and an empty one if it has no end.
    let until = match &span.until {
        RangeEnd::SingleKey => None,
        RangeEnd::Unbounded => Some(String::new()),
        RangeEnd::Before(end) => Some(text(end)?),
    };
    Ok(Grant::Range { collection, range: RangePermission { key, until, write: access == Access::Write } })
}

/// The permission that a grant gives in a key space, if any.
pub(super) fn to_permission(key_space: &str, grant: &Grant) -> Option<Permission> {
    let (collection, access, span) = if let Grant::Collections { names, access, prefix } = grant {
        let collection = key_space.starts_with(names.as_str()).then_some(key_space)?;
        (Some(collection), *access, KeyRange::prefix(prefix.as_bytes()))
    } else {
        grant.keys()?
    };
    // A grant without a collection is for plain keys. It covers collections only if it is for all keys.
    let span = match collection {
        Some(name) => (name == key_space).then_some(span)?,
        None => (span == KeyRange::all()).then_some(span)?,
    };
    let key = if span == KeyRange::all() { OPEN } else { span.from.as_bytes() };
    let range_end = match &span.until {
        RangeEnd::SingleKey => Bytes::new(),
        RangeEnd::Unbounded => OPEN.into(),
        RangeEnd::Before(end) => Bytes::copy_from_slice(end.as_bytes()),
    };
    let kind = if access == Access::Read { Type::Read } else { Type::Readwrite };
    Some(Permission { perm_type: kind.into(), key: Bytes::copy_from_slice(key), range_end })
}

/// Whether a grant is the one for exactly these keys of a key space.
pub(super) fn is_for(grant: &Grant, key_space: &str, wanted: &KeyRange) -> bool {
    grant.keys().is_some_and(|(collection, _, span)| collection == Some(key_space) && span == *wanted)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prefix_of_collections_is_a_permission_in_the_key_spaces_that_it_covers() {
        let grant = Grant::Collections { names: "t/".into(), access: Access::Read, prefix: "/a/".into() };
        let shown = to_permission("t/one", &grant).unwrap();
        assert_eq!((&shown.key[..], &shown.range_end[..]), (&b"/a/"[..], &b"/a0"[..]));
        assert_eq!(to_permission("other", &grant), None);
    }

    #[test]
    fn a_permission_reads_back_unchanged_or_is_refused() {
        let permission = |kind: Type, key: &'static [u8], end: &'static [u8]| Permission {
            perm_type: kind.into(),
            key: key.into(),
            range_end: end.into(),
        };
        for exact in [
            permission(Type::Readwrite, b"/a/", b"/a0"),
            permission(Type::Read, OPEN, OPEN),
            permission(Type::Readwrite, b"/a/", b""),
            permission(Type::Read, b"/a/", OPEN),
            permission(Type::Read, b"/a/", b"/a1"),
            permission(Type::Read, OPEN, b""),
        ] {
            let grant = to_grant("etcd", &exact).unwrap();
            assert_eq!((to_permission("etcd", &grant), to_permission("other", &grant)), (Some(exact), None));
        }
        for inexact in [
            permission(Type::Write, b"/a/", b"/a0"),
            permission(Type::Read, b"/b", b"/a"),
            permission(Type::Read, b"", b""),
            permission(Type::Read, b"\xfe", b"\xff"),
        ] {
            assert!(to_grant("etcd", &inexact).is_err(), "{inexact:?}");
        }
    }
}
