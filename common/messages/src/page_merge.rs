//! Merges the first keys of several partitions into one page.
//!
//! Each added page is a *part*. The merged page ends at the earliest bound at which a part ends, or where its
//! budget is used up. If one part has `ant` and `fox` and ends there, and another has `bee` and `hen`, the
//! page is `ant`, `bee`, `fox`: the first part's partitions may have further keys before `hen`.
//!
//! Folders occur in two ways. In a listing, the first key of a folder is an entry of `found` that stands for
//! the whole folder. In a scan for usage, `folders` has each folder's sums, and `loose` those of the other
//! keys.
//!
//! Invariant: the merged page covers, up to its end, every match that one of its parts covers.

use crate::find::Found;
use crate::scan::{Scan, ScanPage, folder_entry_bytes};
use ring::to_u64;
use std::collections::BTreeMap;
use store::Key;
use store::collection::PageBudget;
use store::key::compare_in_order;
use store::usage::Usage;

/// A page under construction. It holds at most a quarter more than its budget, plus one part.
#[derive(Debug)]
pub struct PageMerge {
    /// Its span ends where the page does, and its budget is that of the page.
    scan: Scan,
    /// The parts are appended, and sorted only when they have outgrown the page.
    page: ScanPage,
    /// What the entries of `page` take from the budget.
    bytes: u64,
    /// The usage of the folders, which are always within the budget, and what they take from it.
    folders: BTreeMap<Key, Usage>,
    folder_bytes: u64,
}

impl PageMerge {
    /// An empty page for a scan. Only a page of one key may exceed the limit on bytes.
    pub fn new(scan: Scan) -> PageMerge {
        PageMerge { scan, page: ScanPage::default(), bytes: 0, folders: BTreeMap::new(), folder_bytes: 0 }
    }

    /// The scan for further partitions, which need not read beyond the end of the page.
    pub fn scan(&self) -> &Scan {
        &self.scan
    }

    /// The budget for one of `partitions`: twice its share of the keys and a few more, so that it rarely ends
    /// the page early. Any partition may have a key of every folder.
    pub fn partition_budget(&self, partitions: usize) -> PageBudget {
        let budget = self.scan.budget;
        let share = (budget.keys_max / to_u64(partitions.max(1))).saturating_mul(2).saturating_add(8);
        if self.scan.folders.is_some() {
            budget
        } else {
            PageBudget { keys_max: share.min(budget.keys_max), ..budget }
        }
    }

    /// The approximate memory of the entries.
    pub fn memory_bytes(&self) -> usize {
        let entry_bytes = |found: &Found| size_of::<Found>() + found.item.wire_bytes();
        self.page.found.iter().map(entry_bytes).sum::<usize>()
            + usize::try_from(self.folder_bytes).unwrap_or(0)
    }

    /// Adds the page of some partitions.
    pub fn add(&mut self, part: ScanPage) {
        part.next.into_iter().for_each(|end| self.end_at(end));
        self.page.count = self.page.count.saturating_add(part.count);
        self.page.plan.add(part.plan);
        self.page.loose.add(part.loose);
        self.page.read_points.extend(part.read_points);
        self.page.ends.extend(part.ends);
        self.add_folders(part.folders);
        self.page.found.reserve(part.found.len());
        for found in part.found {
            // `unread` is the range that the page still covers, so this skips the keys beyond its end.
            if self.scan.unread().contains(&found.item.key) {
                self.bytes = self.bytes.saturating_add(self.scan.entry_bytes(&found));
                self.page.found.push(found);
            }
        }
        let PageBudget { keys_max, bytes_max } = self.scan.budget;
        let exceeds = |amount: u64, max: u64| amount.saturating_sub(max) > max / 4;
        if exceeds(to_u64(self.page.found.len()), keys_max) || exceeds(self.bytes, bytes_max) {
            self.trim();
        }
    }

    /// Adds up the usage of folders, and drops those beyond the end of the page, and those that do not fit.
    fn add_folders(&mut self, folders: Vec<(Key, Usage)>) {
        for (folder, usage) in folders {
            let sum = self.folders.entry(folder).or_insert_with_key(|folder| {
                self.folder_bytes += folder_entry_bytes(folder);
                Usage::default()
            });
            sum.add(usage);
        }
        let PageBudget { keys_max, bytes_max } = self.scan.budget;
        while let Some((last, _)) = self.folders.last_key_value() {
            let count = to_u64(self.folders.len());
            let is_too_long = count > 1 && (count > keys_max || self.folder_bytes > bytes_max);
            if !is_too_long && self.page.next.as_ref().is_none_or(|next| last < next) {
                return;
            }
            let Some((dropped, _)) = self.folders.pop_last() else { return };
            self.folder_bytes -= folder_entry_bytes(&dropped);
            self.end_at(dropped);
        }
    }

    /// Makes the page end at this bound, unless it ends earlier already.
    fn end_at(&mut self, end: Key) {
        self.scan.end_at(&end);
        let ends = self.page.next.take().into_iter().chain([end]);
        self.page.next = ends.min_by(|a, b| compare_in_order(a, b, self.scan.is_reversed));
    }

    /// Sorts the entries, and drops duplicates, the later keys of each folder, and the entries that do not
    /// fit.
    fn trim(&mut self) {
        let (scan, found) = (&self.scan, &mut self.page.found);
        found.sort_by(|a, b| compare_in_order(&a.item.key, &b.item.key, scan.is_reversed));
        found.truncate(found.partition_point(|found| scan.unread().contains(&found.item.key)));
        found.dedup_by(|later, earlier| {
            // Two successive leaders may both have read a partition. The later part counts, unless the
            // earlier one stands for a folder. An unresolved key cannot stand for one, because it may turn
            // out not to match.
            let folder = if earlier.is_unresolved { None } else { scan.folder_of(&earlier.item.key) };
            if let Some(folder) = folder {
                return later.item.key.as_bytes().starts_with(folder);
            }
            let is_same = later.item.key == earlier.item.key;
            if is_same {
                core::mem::swap(later, earlier);
            }
            is_same
        });
        let (mut fitting, mut bytes) = (0, 0_u64);
        for entry in found.iter() {
            let with_entry = bytes.saturating_add(scan.entry_bytes(entry));
            if fitting > 0 && (to_u64(fitting) >= scan.budget.keys_max || with_entry > scan.budget.bytes_max)
            {
                break;
            }
            (fitting, bytes) = (fitting + 1, with_entry);
        }
        let end = found.get(fitting).map(|dropped| scan.bound_before(&dropped.item.key));
        found.truncate(fitting);
        self.bytes = bytes;
        end.into_iter().for_each(|end| self.end_at(end));
    }

    /// The page, with its entries in order.
    pub fn finish(mut self) -> ScanPage {
        self.trim();
        // This drops the folders beyond the end that `trim` may have set.
        self.add_folders(Vec::new());
        ScanPage { folders: self.folders.into_iter().collect(), ..self.page }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scan::{Folders, ScanSpace};
    use store::collection::KeyRange;

    fn key(text: &str) -> Key {
        Key::new(text.as_bytes())
    }

    fn scan(keys_max: u64, bytes_max: u64) -> Scan {
        Scan::new(ScanSpace::Plain, KeyRange::all(), PageBudget { keys_max, bytes_max })
    }

    /// A key that ends with a question mark is unresolved.
    fn merged(scan: Scan, parts: &[(&[&str], Option<&str>)]) -> String {
        let mut merge = PageMerge::new(scan);
        for (keys, end) in parts {
            let entry =
                |text: &&str| Found { is_unresolved: text.ends_with('?'), ..Found::unresolved(key(text)) };
            let (found, next) = (keys.iter().map(entry).collect(), end.map(key));
            merge.add(ScanPage { found, next, ..ScanPage::default() });
        }
        let page = merge.finish();
        let keys: Vec<_> = page.found.iter().map(|found| found.item.key.as_bytes()).collect();
        format!("{} {:?}", String::from_utf8_lossy(&keys.concat()), page.next)
    }

    #[test]
    fn a_page_ends_where_a_partition_with_more_keys_does() {
        let parts: [(&[&str], _); 3] = [(&["b", "e"], None), (&["a", "c"], Some("d")), (&["d"], None)];
        assert_eq!(merged(scan(9, 1000), &parts), r#"abc Some("d")"#);
    }

    #[test]
    fn a_page_has_more_only_if_a_key_was_left_out() {
        let parts: [(&[&str], _); 3] = [(&["b", "d"], None), (&[], None), (&["a", "c"], None)];
        assert_eq!(merged(scan(4, 1000), &parts), "abcd None");
        assert_eq!(merged(scan(3, 1000), &parts), r#"abc Some("d")"#);
        assert_eq!(merged(scan(4, 0), &parts), r#"a Some("b")"#);
    }

    #[test]
    fn a_reversed_page_ends_at_the_last_key_of_a_partition_with_more() {
        let reversed = |keys_max| Scan { is_reversed: true, ..scan(keys_max, 1000) };
        let parts: [(&[&str], _); 3] = [(&["e", "a"], None), (&["d", "c"], Some("c")), (&["b"], None)];
        assert_eq!(merged(reversed(9), &parts), r#"edc Some("c")"#);
        assert!(merged(reversed(2), &parts).starts_with("ed Some"));
        assert_eq!(merged(reversed(2), &parts[..1]), "ea None");
    }

    #[test]
    fn a_key_that_two_parts_have_counts_once() {
        let parts: [(&[&str], _); 2] = [(&["a", "c"], None), (&["c", "b", "a"], None)];
        assert_eq!(merged(scan(3, 123), &parts), "abc None");
    }

    #[test]
    fn a_short_key_does_not_pass_a_long_one_that_did_not_fit() {
        let parts: [(&[&str], _); 2] = [(&["a", "bbbb"], None), (&["c"], None)];
        assert_eq!(merged(scan(9, 84), &parts), r#"a Some("bbbb")"#);
    }

    #[test]
    fn only_a_resolved_key_stands_for_the_rest_of_its_folder() {
        let folders = Some(Folders { prefix: key(""), delimiter: key("/") });
        let parts: [(&[&str], _); 2] = [(&["a/1?", "a/3", "b/2"], None), (&["a/2", "b/1", "c"], None)];
        assert_eq!(merged(Scan { folders, ..scan(4, 1000) }, &parts), "a/1?a/2b/1c None");
    }
}
