//! Every combination of the options of a scan, and what a sorted map answers to it.

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use std::collections::BTreeMap;

/// Each key with the number in its document.
pub(super) type Documents = BTreeMap<String, u64>;
/// A key with its number if values were asked for, or a folder.
pub(super) type Entry = (String, Option<u64>);

/// The plain keys that the restricted user may read. In the collection, it may read only the first prefix.
pub(super) const READABLE: [&str; 3] = ["a/", "ba", "bü/"];

/// The state that a scan reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum At {
    Current,
    Stale,
    Snapshot,
    /// A revision of the collection, or for plain keys a partial read.
    RevisionOrPartial,
    /// Both that and a stale read.
    StaleToo,
}

#[derive(Clone, Debug)]
pub(super) struct Case {
    pub(super) is_in_collection: bool,
    pub(super) at: At,
    pub(super) prefix: String,
    pub(super) after: String,
    pub(super) before: String,
    pub(super) delimiter: &'static str,
    /// The operator and the number of a filter.
    pub(super) filter: Option<(&'static str, u64)>,
    pub(super) is_reversed: bool,
    pub(super) has_values: bool,
    pub(super) is_restricted: bool,
    pub(super) limit: usize,
}

/// The small alphabet makes keys prefixes of each other, of folders and of bounds.
pub(super) fn name(rng: &mut SmallRng, length_max: usize) -> String {
    (0..rng.random_range(1..=length_max))
        .map(|_| ["a", "b", "/", "a", "b", "/", "ü", "0"][rng.random_range(0..8)])
        .collect()
}

/// Each combination of the options once, with random arguments, and in a random order.
pub(super) fn cases(seed: u64) -> Vec<Case> {
    let (rng, mut all) = (&mut SmallRng::seed_from_u64(seed), Vec::new());
    for at in [At::Current, At::Stale, At::Snapshot, At::RevisionOrPartial, At::StaleToo] {
        for options in 0..1_u32 << 8 {
            let [
                is_in_collection,
                is_reversed,
                has_values,
                is_restricted,
                has_after,
                has_before,
                has_delimiter,
                has_filter,
            ] = core::array::from_fn(|bit| options >> bit & 1 == 1);
            let prefix = if is_in_collection && is_restricted {
                READABLE[0]
            } else {
                ["", "", "a", "b", "a/"][rng.random_range(0..5)]
            };
            // One bound in eight lies outside the prefix, and one pair in eight leaves nothing between them.
            let mut bounds = [(); 2]
                .map(|()| format!("{}{}", if rng.random_ratio(1, 8) { "" } else { prefix }, name(rng, 3)));
            if ((bounds[0] < bounds[1]) == is_reversed) != rng.random_ratio(1, 8) {
                bounds.reverse();
            }
            let [after, before] = bounds;
            let case = Case {
                is_in_collection,
                at,
                prefix: prefix.to_owned(),
                after: if has_after { after } else { String::new() },
                before: if has_before { before } else { String::new() },
                delimiter: if has_delimiter { ["/", "/", "ab", "ü"][rng.random_range(0..4)] } else { "" },
                filter: has_filter.then(|| (["==", ">"][rng.random_range(0..2)], rng.random_range(0..3))),
                is_reversed,
                has_values,
                is_restricted,
                limit: [7, 30, 1000][rng.random_range(0..3)],
            };
            all.insert(rng.random_range(0..=all.len()), case);
        }
    }
    all
}

impl Case {
    pub(super) fn is_stale(&self) -> bool {
        matches!(self.at, At::Stale | At::StaleToo)
    }

    pub(super) fn is_partial(&self) -> bool {
        matches!(self.at, At::RevisionOrPartial | At::StaleToo) && !self.is_in_collection
    }

    pub(super) fn is_at_revision(&self) -> bool {
        matches!(self.at, At::RevisionOrPartial | At::StaleToo) && self.is_in_collection
    }

    pub(super) fn expression(&self) -> Option<String> {
        self.filter.map(|(operator, number)| format!("n {operator} {number}"))
    }

    pub(super) fn may_read(&self, key: &str) -> bool {
        !self.is_restricted || READABLE.iter().any(|prefix| key.starts_with(prefix))
    }

    pub(super) fn folder_of<'a>(&self, key: &'a str) -> Option<&'a str> {
        if self.delimiter.is_empty() {
            return None;
        }
        let place = key.strip_prefix(&self.prefix)?.find(self.delimiter)?;
        key.get(..self.prefix.len() + place + self.delimiter.len())
    }

    /// The entries of all pages, in order.
    pub(super) fn expected(&self, documents: &Documents) -> Vec<Entry> {
        let mut entries = BTreeMap::new();
        for (key, number) in
            documents.iter().filter(|(key, _)| key.starts_with(&self.prefix) && self.may_read(key))
        {
            if self.filter.is_none_or(
                |(operator, other)| if operator == "==" { *number == other } else { *number > other },
            ) {
                let folder = self.folder_of(key);
                entries
                    .insert(folder.unwrap_or(key), (folder.is_none() && self.has_values).then_some(*number));
            }
        }
        let [after, before] = [&self.after, &self.before].map(|bound| self.folder_of(bound).unwrap_or(bound));
        let (low, high) = if self.is_reversed { (before, after) } else { (after, before) };
        entries.retain(|name, _| *name > low && (high.is_empty() || *name < high));
        self.in_order(entries.into_iter().map(|(name, number)| (name.to_owned(), number)).collect())
    }

    pub(super) fn in_order(&self, mut entries: Vec<Entry>) -> Vec<Entry> {
        entries.sort_by(|a, b| if self.is_reversed { b.cmp(a) } else { a.cmp(b) });
        entries
    }
}
