//! The keys of a collection that an action touches, and whether a prefix covers them.

use store::Key;
use store::collection::{KeyRange, RangeEnd};

/// The keys of a collection for which a permission is needed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope<'a> {
    /// The whole collection.
    All,
    /// A range, which must lie within one permitted prefix or range.
    Range(&'a KeyRange),
    /// One key.
    Key(&'a Key),
    /// Any part of the collection, for an action that touches no key, such as granting a lease.
    Any,
}

impl<'a> Scope<'a> {
    /// Whether all of its keys start with `prefix`.
    pub(crate) fn is_within(self, prefix: &[u8]) -> bool {
        match self {
            Scope::Any => true,
            Scope::All => prefix.is_empty(),
            Scope::Key(key) => key.as_bytes().starts_with(prefix),
            Scope::Range(range) => range.is_empty() || range.has_prefix(prefix),
        }
    }

    /// The longest prefix that all of its keys have.
    pub(crate) fn common_prefix(self) -> &'a [u8] {
        match self {
            Scope::All | Scope::Any => &[],
            Scope::Key(key) => key.as_bytes(),
            Scope::Range(KeyRange { from, until: RangeEnd::SingleKey }) => from.as_bytes(),
            Scope::Range(KeyRange { until: RangeEnd::Unbounded, .. }) => &[],
            Scope::Range(KeyRange { from, until: RangeEnd::Before(end) }) => {
                let from = from.as_bytes();
                let shared = from.iter().zip(end.as_bytes()).take_while(|(a, b)| a == b).count();
                // The range from `ab` to `ac` shares only `a` with its end, and yet all its keys start with
                // `ab`.
                let longer = from.get(..=shared).filter(|prefix| self.is_within(prefix));
                longer.or(from.get(..shared)).unwrap_or_default()
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// All strings of up to `length` bytes from a small alphabet that includes both extremes.
    fn strings(length: usize) -> Vec<Vec<u8>> {
        let Some(shorter) = length.checked_sub(1) else { return vec![Vec::new()] };
        let extended =
            strings(shorter).into_iter().flat_map(|s| [0, b'a', b'b', 0xff].map(|b| [&[b], &s[..]].concat()));
        extended.chain([Vec::new()]).collect()
    }

    #[test]
    fn a_range_is_within_a_prefix_only_if_all_of_its_keys_have_it() {
        let keys: Vec<Key> = strings(3).iter().map(|key| Key::new(key)).collect();
        let bounds = strings(2);
        let ends = bounds.iter().map(|end| RangeEnd::Before(Key::new(end)));
        for until in ends.chain([RangeEnd::SingleKey, RangeEnd::Unbounded]) {
            for from in &bounds {
                let range = KeyRange { from: Key::new(from), until: until.clone() };
                let scope = Scope::Range(&range);
                assert!(scope.is_within(scope.common_prefix()), "{range:?}");
                for prefix in bounds.iter().filter(|prefix| scope.is_within(prefix)) {
                    let mut inside = keys.iter().filter(|key| range.contains(key));
                    assert!(inside.all(|key| key.as_bytes().starts_with(prefix)), "{range:?} {prefix:?}");
                }
            }
        }
        for prefix in ["", "a", "/app/", "ä"].map(str::as_bytes) {
            let range = KeyRange::prefix(prefix);
            assert!(Scope::Range(&range).is_within(prefix));
            assert_eq!(Scope::Range(&range).common_prefix(), prefix);
        }
    }
}
