//! Finds the reserved prefixes of a collection that cover a key.
//!
//! A retried transaction reserves the keys and prefixes that it reads, so that younger writes wait (see `reservations`). A
//! *name* is the key under which the leader keeps the queue of such reservations.
//!
//! A prefix has its queue of reservations like a key, under its own name followed by [`ANY_SUFFIX`]. That name sorts among the keys
//! that it covers, so a range of names also has the prefixes inside it. Only those around it need this index.

use core::ops::Bound::{Included, Unbounded};
use messages::commit::ANY_SUFFIX;
use std::collections::BTreeSet;
use store::Key;

/// The prefix that the name of a reservation stands for, unless it is that of one key.
pub(super) fn prefix_of(name: &Key) -> Option<&[u8]> {
    // Only the names for a collection begin with the byte `RESERVED`, and only a collection has reserved prefixes.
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
    /// For example, `a/` and `a/b/` are reserved, and the name is `a/c`. Its predecessor in the set is `a/b/`, which is no prefix
    /// of it. The search continues with their common part `a/`, which is in the set.
    pub(super) fn covering<'a>(&'a self, name: &'a Key) -> impl Iterator<Item = Key> + 'a {
        let mut rest = name.as_bytes();
        core::iter::from_fn(move || {
            loop {
                // Every prefix of `rest` that is in the set is also one of this predecessor.
                let before = self.0.range::<[u8], _>((Unbounded, Included(rest))).next_back()?;
                let common = before.iter().zip(rest).take_while(|(a, b)| a == b).count();
                if common == before.len() {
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
