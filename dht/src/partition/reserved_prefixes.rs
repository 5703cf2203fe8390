//! An index that finds the reserved prefixes with which a key begins.
//!
//! The leader keeps a queue of transactions for each reserved key or prefix (see `reservations`), in a table
//! that is sorted by *name*. The name of a key in a collection is the byte `RESERVED`, a hash of the
//! collection's name, and the key. The name of a prefix also has [`ANY_SUFFIX`] at its end.
//!
//! A write has to find every reservation that overlaps it. For example, a deletion of all keys under `a/b/`
//! finds the reserved prefix `a/b/c/` by a range scan of that table. But the name of the reserved prefix `a/`
//! is outside that range, and this index finds it.

use core::ops::Bound::{Included, Unbounded};
use messages::commit::ANY_SUFFIX;
use std::collections::BTreeSet;
use store::Key;

/// The prefix that the name of a reservation stands for, unless it is that of one key.
pub(super) fn prefix_of(name: &Key) -> Option<&[u8]> {
    // Only the names for a collection begin with the byte `RESERVED`, and only a collection has reserved
    // prefixes.
    if name.is_reserved() { name.as_bytes().strip_suffix(&[ANY_SUFFIX]) } else { None }
}

/// The prefixes that have a queue.
#[derive(Debug, Default)]
pub(super) struct ReservedPrefixes(BTreeSet<Vec<u8>>);

impl ReservedPrefixes {
    /// Records that a name has a queue.
    pub(super) fn insert(&mut self, name: &Key) {
        self.0.extend(prefix_of(name).map(<[u8]>::to_vec));
    }

    /// Records that a name no longer has a queue.
    pub(super) fn remove(&mut self, name: &Key) {
        if let Some(prefix) = prefix_of(name) {
            self.0.remove(prefix);
        }
    }

    /// The names of the reserved prefixes with which `name` begins, from the longest to the shortest.
    ///
    /// For example, `a/` and `a/b/` are reserved, and the name is `a/c`. Its predecessor in the set is
    /// `a/b/`, which is no prefix of it. The search continues with their common part `a/`, which is in the
    /// set.
    pub(super) fn covering<'a>(&'a self, name: &'a Key) -> impl Iterator<Item = Key> + 'a {
        let mut rest = name.as_bytes();
        core::iter::from_fn(move || {
            loop {
                // Every prefix of `rest` that is in the set is also one of this predecessor.
                let before = self.0.range::<[u8], _>((Unbounded, Included(rest))).next_back()?;
                let common = before.iter().zip(rest).take_while(|(a, b)| a == b).count();
                if common == before.len() {
                    // `before` is a match. Dropping its last byte makes the search continue with shorter
                    // prefixes.
                    rest = rest.get(..common.checked_sub(1)?)?;
                    return Some(Key::new(&[before.as_slice(), &[ANY_SUFFIX]].concat()));
                }
                rest = rest.get(..common)?;
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use store::key::RESERVED;

    #[test]
    fn exactly_the_reserved_prefixes_of_a_name_cover_it() {
        let name = |text: &str, suffix: &[u8]| Key::new(&[&[RESERVED], text.as_bytes(), suffix].concat());
        let texts = ["", "a", "a/", "a/b", "a/b/", "a/c", "a/c/d", "ab", "b"];
        for chosen in 0..1_u32 << texts.len() {
            let reserved = (0_u32..).zip(texts).filter(|(bit, _)| (chosen >> bit) & 1 == 1);
            let reserved: Vec<&str> = reserved.map(|(_, text)| text).collect();
            let mut prefixes = ReservedPrefixes::default();
            texts.iter().for_each(|text| prefixes.insert(&name(text, &[ANY_SUFFIX])));
            for text in texts.iter().filter(|text| !reserved.contains(text)) {
                prefixes.remove(&name(text, &[ANY_SUFFIX]));
            }
            for key in texts.iter().chain(&["a/b/z", "a/d", "c"]) {
                let expected = reserved.iter().rev().filter(|prefix| key.starts_with(**prefix));
                let expected: Vec<Key> = expected.map(|prefix| name(prefix, &[ANY_SUFFIX])).collect();
                let found: Vec<Key> = prefixes.covering(&name(key, b"")).collect();
                assert_eq!(found, expected, "{key} in {reserved:?}");
            }
        }
    }
}
