//! Merges the first keys of each partition into one page.
//!
//! Invariant: no partition has a key before the end of the page that the page lacks.

use store::Key;
use store::collection::PageBudget;

/// A page under construction. It never holds more than a quarter above its limits and one partition's part.
#[derive(Debug)]
pub struct PageMerge<T> {
    /// Each entry with its key and size. The parts are appended, and sorted only when they have outgrown the page.
    entries: Vec<(Key, usize, T)>,
    bytes: usize,
    keys_max: usize,
    bytes_max: usize,
    /// The keys beyond this border are not all known, so the page must end there.
    end: Option<Key>,
    is_reversed: bool,
}

impl<T> PageMerge<T> {
    /// A page of at most `keys_max` keys. Only a page of one key may exceed `bytes_max`.
    pub fn new(keys_max: usize, bytes_max: usize) -> PageMerge<T> {
        PageMerge { entries: Vec::new(), bytes: 0, keys_max, bytes_max, end: None, is_reversed: false }
    }

    /// Chooses the order of an empty page.
    pub fn reversed(self, is_reversed: bool) -> PageMerge<T> {
        PageMerge { is_reversed, ..self }
    }

    /// The limits of the page.
    pub fn budget(&self) -> PageBudget {
        PageBudget { keys_max: ring::to_u64(self.keys_max), bytes_max: ring::to_u64(self.bytes_max) }
    }

    /// How many keys to ask each partition for: twice its share and a few more, so that it rarely ends the page early.
    pub fn keys_per_partition(&self, partitions: usize) -> u64 {
        ring::to_u64((2 * self.keys_max / partitions.max(1) + 8).min(self.keys_max))
    }

    /// Where the page ends, as far as that is known yet. It has only keys below this one or, if it is reversed, none of those.
    pub fn end(&self) -> Option<&Key> {
        self.end.as_ref()
    }

    /// The approximate memory of the entries.
    pub fn memory_bytes(&self) -> usize {
        self.bytes + self.entries.len() * size_of::<T>()
    }

    /// Adds the keys of one partition before `end`, each with its size.
    pub fn add(&mut self, part: impl IntoIterator<Item = (Key, usize, T)>, end: Option<Key>) {
        self.end_at(end);
        for (key, bytes, entry) in part {
            if !self.is_past_end(&key) {
                self.bytes += bytes;
                self.entries.push((key, bytes, entry));
            }
        }
        let exceeds = |amount: usize, max: usize| amount.saturating_sub(max) > max / 4;
        if exceeds(self.entries.len(), self.keys_max) || exceeds(self.bytes, self.bytes_max) {
            self.trim();
        }
    }

    /// Sorts the entries, and drops those that do not fit.
    fn trim(&mut self) {
        let is_reversed = self.is_reversed;
        self.entries.sort_by(|a, b| if is_reversed { b.0.cmp(&a.0) } else { a.0.cmp(&b.0) });
        // Two successive leaders may both have read a partition. The later part counts.
        self.entries.dedup_by(|later, earlier| {
            let is_same = later.0 == earlier.0;
            if is_same {
                core::mem::swap(later, earlier);
            }
            is_same
        });
        self.bytes = self.entries.iter().map(|(_, bytes, _)| bytes).sum();
        while self.is_too_long()
            && let Some((dropped, bytes, _)) = self.entries.pop()
        {
            self.bytes -= bytes;
            if !self.is_past_end(&dropped) {
                self.end = Some(if is_reversed { dropped.successor() } else { dropped });
            }
        }
    }

    fn is_past_end(&self, key: &Key) -> bool {
        self.end.as_ref().is_some_and(|end| (key < end) == self.is_reversed)
    }

    fn end_at(&mut self, end: Option<Key>) {
        let ends = self.end.take().into_iter().chain(end);
        self.end = if self.is_reversed { ends.max() } else { ends.min() };
    }

    fn is_too_long(&self) -> bool {
        self.entries.last().is_some_and(|(last, ..)| self.is_past_end(last))
            || self.entries.len() > self.keys_max
            || self.entries.len() > 1 && self.bytes > self.bytes_max
    }

    /// The entries in order, and the key at which the next page starts.
    pub fn finish(mut self) -> (Vec<T>, Option<Key>) {
        self.trim();
        (self.entries.into_iter().map(|(_, _, entry)| entry).collect(), self.end)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn merged<'a>(mut merge: PageMerge<&'a str>, parts: &[(&[&'a str], Option<&str>)]) -> String {
        let key = |text: &str| Key::new(text.as_bytes());
        for (keys, end) in parts {
            merge.add(keys.iter().map(|text| (key(text), text.len(), *text)), end.map(key));
        }
        let (keys, next) = merge.finish();
        format!("{} {next:?}", keys.concat())
    }

    #[test]
    fn a_page_ends_where_a_partition_with_more_keys_does() {
        let parts: [(&[&str], _); 3] = [(&["b", "e"], None), (&["a", "c"], Some("d")), (&["d"], None)];
        assert_eq!(merged(PageMerge::new(9, 1000), &parts), r#"abc Some("d")"#);
    }

    #[test]
    fn a_page_has_more_only_if_a_key_was_left_out() {
        let parts: [(&[&str], _); 3] = [(&["b", "d"], None), (&[], None), (&["a", "c"], None)];
        assert_eq!(merged(PageMerge::new(4, 1000), &parts), "abcd None");
        assert_eq!(merged(PageMerge::new(3, 1000), &parts), r#"abc Some("d")"#);
        assert_eq!(merged(PageMerge::new(4, 0), &parts), r#"a Some("b")"#);
    }

    #[test]
    fn a_reversed_page_ends_at_the_last_key_of_a_partition_with_more() {
        let parts: [(&[&str], _); 3] = [(&["e", "a"], None), (&["d", "c"], Some("c")), (&["b"], None)];
        assert_eq!(merged(PageMerge::new(9, 1000).reversed(true), &parts), r#"edc Some("c")"#);
        assert!(merged(PageMerge::new(2, 1000).reversed(true), &parts).starts_with("ed Some"));
        assert_eq!(merged(PageMerge::new(2, 1000).reversed(true), &parts[..1]), "ea None");
    }

    #[test]
    fn a_key_that_two_parts_have_counts_once() {
        let parts: [(&[&str], _); 2] = [(&["a", "c"], None), (&["c", "b", "a"], None)];
        assert_eq!(merged(PageMerge::new(3, 3), &parts), "abc None");
    }

    #[test]
    fn a_short_key_does_not_pass_a_long_one_that_did_not_fit() {
        let parts: [(&[&str], _); 2] = [(&["a", "bbbb"], None), (&["c"], None)];
        assert_eq!(merged(PageMerge::new(9, 4), &parts), r#"a Some("bbbb")"#);
    }
}
