//! The prefixes that select the keys of an import.
//!
//! Invariant: there is at least one, and none starts with another, so each key is selected at most once.

use crate::keys::scope_text;
use errors::key_text;

/// In byte order.
#[derive(Debug)]
pub(super) struct Prefixes(Vec<String>);

impl Prefixes {
    /// Without any prefix, all keys are selected.
    pub(super) fn new(given: &[String]) -> Prefixes {
        let mut all = if given.is_empty() { vec![String::new()] } else { given.to_vec() };
        all.sort_unstable();
        all.dedup_by(|later, kept| later.starts_with(kept.as_str()));
        Prefixes(all)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &str> {
        self.0.iter().map(String::as_str)
    }

    /// The index of the prefix that a key starts with.
    pub(super) fn find(&self, key: &[u8]) -> Option<usize> {
        let place = self.0.partition_point(|prefix| prefix.as_bytes() <= key).checked_sub(1)?;
        key.starts_with(self.0[place].as_bytes()).then_some(place)
    }

    /// Names the selected keys of a collection, or among the plain keys.
    pub(super) fn scope_text(&self, collection: Option<&str>) -> String {
        if let [only] = &self.0[..] {
            return scope_text("the keys", collection, only);
        }
        let quoted: Vec<String> = self.iter().map(|prefix| format!("\"{}\"", key_text(prefix))).collect();
        scope_text(&format!("the keys with the prefixes {}", quoted.join(", ")), collection, "")
    }
}
