//! Merges the first keys of each partition into one page.
//!
//! Invariant: no partition has a key before the end of the page that the page lacks.

use messages::keys::{KeyInfo, KeyPage};
use std::collections::BTreeMap;
use store::Key;

/// A page under construction. It never holds more than its limits and one partition's part.
#[derive(Debug)]
pub(super) struct PageMerge {
    keys: BTreeMap<Key, KeyInfo>,
    bytes: usize,
    keys_max: usize,
    bytes_max: usize,
    /// Some key after this one is not known, so the page must end here.
    end: Option<Key>,
}

impl PageMerge {
    /// A page of at most `keys_max` keys. Only a page of one key may exceed `bytes_max`.
    pub(super) fn new(keys_max: usize, bytes_max: usize) -> PageMerge {
        PageMerge { keys: BTreeMap::new(), bytes: 0, keys_max, bytes_max, end: None }
    }

    pub(super) fn keys_max(&self) -> usize {
        self.keys_max
    }

    /// Adds the first keys of one partition.
    pub(super) fn add(&mut self, part: KeyPage) {
        let part_end = part.keys.last().filter(|_| part.has_more).map(|last| last.key.clone());
        self.end = self.end.take().into_iter().chain(part_end).min();
        for info in part.keys {
            self.bytes += info.size_bytes();
            self.keys.insert(info.key.clone(), info);
        }
        while self.is_too_long()
            && let Some((_, dropped)) = self.keys.pop_last()
        {
            self.bytes -= dropped.size_bytes();
            // The dropped key is the first that the page must not pass.
            self.end = self.end.take().into_iter().chain([dropped.key]).min();
        }
    }

    fn is_too_long(&self) -> bool {
        let is_past_end =
            self.keys.keys().next_back().zip(self.end.as_ref()).is_some_and(|(last, end)| last > end);
        is_past_end || self.keys.len() > self.keys_max || self.keys.len() > 1 && self.bytes > self.bytes_max
    }

    pub(super) fn finish(self) -> KeyPage {
        KeyPage { keys: self.keys.into_values().collect(), has_more: self.end.is_some() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn info(key: &str) -> KeyInfo {
        let key = Key::new(key.as_bytes());
        KeyInfo { key, version: 1, value_bytes: 1, value: None, ttl: None, is_locked: false }
    }

    fn merged(mut merge: PageMerge, parts: &[(&[&str], bool)]) -> (String, bool) {
        for (keys, has_more) in parts {
            merge.add(KeyPage { keys: keys.iter().copied().map(info).collect(), has_more: *has_more });
        }
        let page = merge.finish();
        (page.keys.iter().map(|info| String::from_utf8_lossy(info.key.as_bytes())).collect(), page.has_more)
    }

    #[test]
    fn a_page_ends_where_a_partition_with_more_keys_does() {
        let parts: [(&[&str], bool); 3] = [(&["b", "e"], false), (&["a", "c"], true), (&["d"], false)];
        assert_eq!(merged(PageMerge::new(9, 1000), &parts), ("abc".to_owned(), true));
    }

    #[test]
    fn a_page_has_more_only_if_a_key_was_left_out() {
        let parts: [(&[&str], bool); 3] = [(&["b", "d"], false), (&[], false), (&["a", "c"], false)];
        assert_eq!(merged(PageMerge::new(4, 1000), &parts), ("abcd".to_owned(), false));
        assert_eq!(merged(PageMerge::new(3, 1000), &parts), ("abc".to_owned(), true));
        assert_eq!(merged(PageMerge::new(4, 1), &parts), ("a".to_owned(), true));
    }

    #[test]
    fn a_short_key_does_not_pass_a_long_one_that_did_not_fit() {
        let long = "b".repeat(100);
        let parts: [(&[&str], bool); 2] = [(&["a", &long], false), (&["c"], false)];
        assert_eq!(merged(PageMerge::new(9, 100), &parts), ("a".to_owned(), true));
    }
}
