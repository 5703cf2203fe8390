//! Permissions for a single key of a collection, or for a range of its keys.
//!
//! Invariant: they are stored and sent in fields of their own, so that an earlier release never takes such a
//! key for a prefix.

use crate::access::Access;
use crate::scope::Scope;
use serde::{Deserialize, Serialize};
use store::Key;
use store::collection::{KeyRange, RangeEnd};

/// A permission for one key or one range.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RangePermission {
    /// The first key.
    pub key: String,
    /// The key before which the range ends, or empty if it has no end. `None` for a single key.
    pub until: Option<String>,
    /// Whether the keys may be written as well as read.
    pub write: bool,
}

impl RangePermission {
    /// What it allows.
    pub fn access(&self) -> Access {
        if self.write { Access::Write } else { Access::Read }
    }

    /// Its keys.
    pub fn span(&self) -> KeyRange {
        let until = match self.until.as_deref() {
            None => RangeEnd::SingleKey,
            Some("") => RangeEnd::Unbounded,
            Some(end) => RangeEnd::Before(Key::new(end.as_bytes())),
        };
        KeyRange { from: Key::new(self.key.as_bytes()), until }
    }

    /// Whether it allows this access to all keys of the scope.
    pub(crate) fn allows(&self, access: Access, scope: Scope<'_>) -> bool {
        let (first, end) = match scope {
            _ if access > self.access() => return false,
            // The request names no key, so a permission for any part of the collection is enough.
            Scope::Any => return true,
            Scope::All => (&[][..], &RangeEnd::Unbounded),
            Scope::Key(key) => (key.as_bytes(), &RangeEnd::SingleKey),
            Scope::Range(range) => (range.from.as_bytes(), &range.until),
        };
        let own = self.key.as_bytes();
        // The scope must start at or after `own`, and end within the permission. An empty limit is no limit,
        // and `None` permits only the key `own`.
        match (self.until.as_deref().map(str::as_bytes), end) {
            _ if first < own => false,
            (Some([]), _) => true,
            (_, RangeEnd::Unbounded) => false,
            (Some(limit), RangeEnd::SingleKey) => first < limit,
            (Some(limit), RangeEnd::Before(end)) => end.as_bytes() <= limit,
            (None, RangeEnd::SingleKey) => first == own,
            // The range from a key to that key with a zero byte holds only the key itself.
            (None, RangeEnd::Before(end)) => end.as_bytes().strip_suffix(&[0]) == Some(own),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BOUNDS: [&str; 6] = ["", "a", "a\0", "ab", "b", "c"];

    fn all() -> impl Iterator<Item = RangePermission> {
        let ends = BOUNDS.map(Some).into_iter().chain([None]);
        let all = ends.flat_map(|end| {
            BOUNDS.map(|key| RangePermission { key: key.into(), until: end.map(Into::into), write: false })
        });
        all.filter(|range| !range.span().is_empty())
    }

    #[test]
    fn a_range_is_allowed_exactly_if_all_of_its_keys_are_granted() {
        let keys = BOUNDS.map(|key| ["", "\0"].map(|end| Key::new([key, end].concat().as_bytes()))).concat();
        for granted in all() {
            let (span, may_read) = (granted.span(), |scope: Scope<'_>| granted.allows(Access::Read, scope));
            for asked in all().map(|range| range.span()) {
                let is_inside = keys.iter().all(|key| !asked.contains(key) || span.contains(key));
                assert_eq!(may_read(Scope::Range(&asked)), is_inside, "{granted:?} {asked:?}");
            }
            assert!(keys.iter().all(|key| may_read(Scope::Key(key)) == span.contains(key)), "{granted:?}");
            assert_eq!(may_read(Scope::All), span == KeyRange::all());
            assert!(!granted.allows(Access::Write, Scope::Any));
        }
    }
}
