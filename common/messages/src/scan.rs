//! The one question with which many keys are read, and the page that answers it.
//!
//! A page ends at a bound, which lies between two keys and is written as the higher one. So the bound `m` is
//! followed by `m` and the higher keys or, in reverse, by the keys below `m`. In the order of a field, ranks
//! take the place of keys, both in bounds and in the entries of a page.
//!
//! Invariants:
//! 1. A page covers every match up to its `next` bound: it has the key, or has counted it, or has an earlier
//!    key of the same folder that is not unresolved.
//! 2. A page may have more keys than invariant 1 needs, so its receiver also groups them into folders, counts
//!    them and hides them.
//!
//! Source: `docs/design/reads.md`, "Scans".

use crate::cut::ClientSnapshotId;
use crate::find::Found;
use crate::tx::listed::ScanRole;
use core::time::Duration;
use filter::FilterSource;
use filter::selector::Selector;
use filter::terms::split_rank;
use paxos::Index;
use ring::{PartitionId, to_u64};
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use store::Key;
use store::collection::{KeyRange, PageBudget, RangeEnd};
use store::transaction::commit_id::ReadPoint;
use store::usage::Usage;

/// The most keys in a [`ScanSpace::Named`].
pub const NAMED_KEYS_MAX: usize = 1000;
/// What an entry takes from a page's budget besides its key and its value.
const ENTRY_BYTES: u64 = 40;

/// The keys among which a scan looks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ScanSpace {
    /// The plain keys.
    Plain,
    /// The plain keys of one partition. It cannot be read in a snapshot.
    Partition(PartitionId),
    /// A collection. In a snapshot, it is read at the revision that [`ScanSpace::Collections`] gives.
    Collection {
        /// Its name.
        name: Key,
        /// The revision to read at; 0 means the latest.
        revision: Index,
        /// Whether to leave out the keys with a zero byte, in which Consul's API keeps its internal records.
        hides_records: bool,
    },
    /// These plain keys. A snapshot returns their values. Outside a snapshot, there is only one.
    Named(Vec<Key>),
    /// In a snapshot only: the names of the collections. The version of each is the revision to read it at.
    Collections,
}

/// What a scan returns of its matches.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Shows {
    /// The keys, with their versions, sizes and TTLs.
    #[default]
    Keys,
    /// Their values too.
    Values,
    /// Their number. Only the unresolved keys are returned, and those are not counted.
    Count,
    /// Their number and size, for each folder. Otherwise it is like a count, and cannot be reversed.
    Usage,
}

impl Shows {
    /// Whether pages have sums. Unlike a list of keys, a sum cannot be shortened to a bound, and becomes
    /// wrong if a partition is merged twice.
    pub fn has_sums(self) -> bool {
        matches!(self, Shows::Count | Shows::Usage)
    }
}

/// The order of documents by a field. A scan in this order leaves out the values that are not documents.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Order {
    /// The field.
    pub field: Arc<Selector>,
    /// The ranks that have yet to be read.
    pub ranks: KeyRange,
}

impl Order {
    /// All documents in the order of this field.
    pub fn new(field: Selector) -> Order {
        // No rank begins with the byte 0xff, so the range has all of them. Its end gives a reverse scan a
        // bound to start at.
        let ranks = KeyRange { from: Key::new(b""), until: RangeEnd::Before(Key::new(&[u8::MAX])) };
        Order { field: Arc::new(field), ranks }
    }
}

/// What the usage of a folder takes from the budget of a page.
pub fn folder_entry_bytes(folder: &Key) -> u64 {
    ENTRY_BYTES + to_u64(folder.as_bytes().len())
}

/// The state that a scan reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum At {
    /// The latest, by a linearizable read of each partition.
    Current,
    /// That of any replica within this age, or of any age for `None`. It ignores locks.
    Stale(Option<Duration>),
    /// That of a client's snapshot.
    Snapshot(ClientSnapshotId),
}

/// How keys are grouped into folders.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Folders {
    /// The prefix of the listing. A key without it is in no folder.
    pub prefix: Key,
    /// What ends the name of a folder. It is not empty.
    pub delimiter: Key,
}

/// Asks for the first matches in a range.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Scan {
    /// The keys among which it looks.
    pub space: ScanSpace,
    /// The keys that have yet to be read. With an order, `Order::ranks` advances, and this stays whole.
    pub span: KeyRange,
    /// Replaces the order of the keys. The scan then has neither folders nor sums.
    pub order: Option<Order>,
    /// Whether the order is descending.
    pub is_reversed: bool,
    /// Without a filter, every key matches.
    pub filter: Option<Arc<FilterSource>>,
    /// If set, the first match in a folder stands for that folder. A count has none.
    pub folders: Option<Folders>,
    /// What to return.
    pub shows: Shows,
    /// The state to read.
    pub at: At,
    /// The limits of the page. A value that alone exceeds the limit on bytes is left unresolved.
    pub budget: PageBudget,
    /// Set if it serves a transaction or a watch. The page then tells positions in the logs, or whether a
    /// range has changed.
    pub role: Option<ScanRole>,
}

impl Scan {
    /// Lists the current keys of a range, in ascending order.
    pub fn new(space: ScanSpace, span: KeyRange, budget: PageBudget) -> Scan {
        let (shows, at, role) = (Shows::Keys, At::Current, None);
        Scan {
            space,
            span,
            order: None,
            is_reversed: false,
            filter: None,
            folders: None,
            shows,
            at,
            budget,
            role,
        }
    }

    /// Asks all leaders for the ends of their logs.
    pub fn of_ends() -> Scan {
        let scan = Scan::new(ScanSpace::Plain, KeyRange::all(), PageBudget { keys_max: 1, bytes_max: 1 });
        Scan { role: Some(ScanRole::Ends), ..scan }
    }

    /// The collection that it reads, if any.
    pub fn collection(&self) -> Option<&Key> {
        if let ScanSpace::Collection { name, .. } = &self.space { Some(name) } else { None }
    }

    /// The snapshot that it reads, if any.
    pub fn snapshot(&self) -> Option<ClientSnapshotId> {
        if let At::Snapshot(id) = self.at { Some(id) } else { None }
    }

    /// The plain key that it reads outside a snapshot, if it names only one.
    pub fn single_key(&self) -> Option<&Key> {
        let (ScanSpace::Named(keys), None) = (&self.space, self.snapshot()) else { return None };
        keys.first()
    }

    /// Whether it filters or returns values.
    pub fn needs_values(&self) -> bool {
        self.filter.is_some() || self.shows == Shows::Values
    }

    /// Whether it is a count that a replica can take from the sizes of its subtrees, without visiting keys.
    pub fn counts_subtrees(&self) -> bool {
        self.shows == Shows::Count && self.sums_subtrees()
    }

    /// Like [`Scan::counts_subtrees`], for any sums.
    pub fn sums_subtrees(&self) -> bool {
        self.shows.has_sums()
            && self.filter.is_none()
            && self.snapshot().is_none()
            && !matches!(self.space, ScanSpace::Collection { hides_records: true, .. })
    }

    /// Whether a replica may have to visit far more keys than it returns, so that one page takes many slices.
    pub fn is_search(&self) -> bool {
        self.filter.is_some() || self.order.is_some() || self.shows == Shows::Usage
    }

    /// What has yet to be read: the ranks of its order, or else its span.
    #[inline]
    pub fn unread(&self) -> &KeyRange {
        self.order.as_ref().map_or(&self.span, |order| &order.ranks)
    }

    fn unread_mut(&mut self) -> &mut KeyRange {
        self.order.as_mut().map_or(&mut self.span, |order| &mut order.ranks)
    }

    /// The key for which an entry of a page stands.
    pub fn key_of(&self, entry: Key) -> Key {
        if self.order.is_some() { Key::new(split_rank(entry.as_bytes()).1) } else { entry }
    }

    /// Whether clients must not see a key. No client can name a plain key that is not UTF-8.
    #[inline]
    pub fn hides(&self, key: &Key) -> bool {
        match &self.space {
            ScanSpace::Collection { hides_records, .. } => *hides_records && key.as_bytes().contains(&0),
            ScanSpace::Plain | ScanSpace::Partition(_) => str::from_utf8(key.as_bytes()).is_err(),
            ScanSpace::Named(_) | ScanSpace::Collections => false,
        }
    }

    /// The folder in which a key lies, if any. The work is linear in the length of the key.
    #[inline]
    pub fn folder_of<'a>(&self, key: &'a Key) -> Option<&'a [u8]> {
        let Folders { prefix, delimiter } = self.folders.as_ref()?;
        let (key, prefix, delimiter) = (key.as_bytes(), prefix.as_bytes(), delimiter.as_bytes());
        // The length is checked first because `memmem::find` reads the whole delimiter, however short the
        // name is.
        let name = key.strip_prefix(prefix).filter(|name| name.len() >= delimiter.len())?;
        key.get(..prefix.len() + memchr::memmem::find(name, delimiter)? + delimiter.len())
    }

    /// What an entry takes from the budget of a page. An unresolved one counts with the value that it will
    /// get.
    #[inline]
    pub fn entry_bytes(&self, found: &Found) -> u64 {
        let has_value = self.shows == Shows::Values && self.folder_of(&found.item.key).is_none();
        let value_bytes = if has_value { found.value_bytes } else { 0 };
        value_bytes.saturating_add(ENTRY_BYTES + to_u64(found.item.key.as_bytes().len()))
    }

    /// The bound that a listing reaches just before a key.
    pub fn bound_before(&self, key: &Key) -> Key {
        if self.is_reversed { key.successor() } else { key.clone() }
    }

    /// The bound that a listing reaches just after a key.
    pub fn bound_after(&self, key: &Key) -> Key {
        if self.is_reversed { key.clone() } else { key.successor() }
    }

    /// The bounds before and after a key's folder, or the key itself if it is in none.
    fn bounds_around(&self, key: &Key) -> (Key, Key) {
        let low = self.folder_of(key).map(Key::new);
        // A delimiter is UTF-8, so it has a byte below 0xff, and a folder has an end.
        let high = low.as_ref().and_then(|folder| KeyRange::prefix(folder.as_bytes()).end());
        let (low, high) = (low.unwrap_or_else(|| key.clone()), high.unwrap_or_else(|| key.successor()));
        if self.is_reversed { (high, low) } else { (low, high) }
    }

    /// The bound at which the unread keys begin. It is `None` if there are none, or if a reverse scan of an
    /// unbounded range has not begun.
    pub fn start(&self) -> Option<Key> {
        let unread = self.unread();
        match (unread.is_empty(), self.is_reversed) {
            (true, _) => None,
            (false, true) => unread.end(),
            (false, false) => Some(unread.from.clone()),
        }
    }

    /// Leaves out the keys up to a bound.
    pub fn advance_to(&mut self, bound: &Key) {
        if self.is_reversed { self.unread_mut().end_before(bound) } else { self.unread_mut().start_at(bound) }
    }

    /// Leaves out the keys after a bound.
    pub fn end_at(&mut self, bound: &Key) {
        if self.is_reversed { self.unread_mut().start_at(bound) } else { self.unread_mut().end_before(bound) }
    }

    /// Leaves out the keys up to this one, with that key and the rest of its folder.
    pub fn pass(&mut self, key: &Key) {
        let (_, after) = self.bounds_around(key);
        self.advance_to(&after);
    }

    /// Leaves out the keys from this one on, with its whole folder.
    pub fn stop_before(&mut self, key: &Key) {
        let (before, _) = self.bounds_around(key);
        self.end_at(&before);
    }

    /// The approximate encoded size.
    pub fn wire_bytes(&self) -> usize {
        let bytes = |key: &Key| 2 + key.as_bytes().len();
        let named = if let ScanSpace::Named(keys) = &self.space { keys.iter().map(bytes).sum() } else { 0 };
        named
            + self.collection().map_or(0, bytes)
            + self.span.wire_bytes()
            + self.role.as_ref().map_or(0, ScanRole::wire_bytes)
            + self.order.as_ref().map_or(0, |order| order.field.wire_bytes() + order.ranks.wire_bytes())
            + self.filter.as_deref().map_or(0, FilterSource::wire_bytes)
            + self.folders.as_ref().map_or(0, |folders| bytes(&folders.prefix) + bytes(&folders.delimiter))
    }
}

/// The work that the replicas have done for a page. The messages of release 0.9 contain it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScanPlan {
    /// The number of keys that were read.
    pub keys_read: u64,
    /// The number of partitions that used an index.
    pub indexed_reads: u32,
    /// The number of partitions that read their range instead.
    pub scans: u32,
    /// The fields of those indexes.
    pub indexes: Vec<String>,
}

impl ScanPlan {
    /// Adds the work of other partitions.
    pub fn add(&mut self, mut other: ScanPlan) {
        self.keys_read = self.keys_read.saturating_add(other.keys_read);
        self.indexed_reads = self.indexed_reads.saturating_add(other.indexed_reads);
        self.scans = self.scans.saturating_add(other.scans);
        other.indexes.retain(|field| !self.indexes.contains(field));
        self.indexes.extend(other.indexes);
    }
}

/// The first matches of a [`Scan`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScanPage {
    /// The keys, in the order of the scan.
    pub found: Vec<Found>,
    /// The bound from which the span has not been read, or `None` if this is the last page.
    pub next: Option<Key>,
    /// The matches that were counted instead. If a page of several partitions has a `next` bound, some of
    /// them may have counted beyond it.
    pub count: u64,
    /// For [`Shows::Usage`], the folders in order. See [`ScanPage::bound_for_exact_usage`].
    pub folders: Vec<(Key, Usage)>,
    /// For `Shows::Usage`, the usage of the keys that are in no folder.
    pub loose: Usage,
    /// Set if one replica has run out of time, while it searched for an order without an index. The page then
    /// covers only the keys of the span before this one.
    pub unsearched: Option<Key>,
    /// The revision at which a collection was read.
    pub revision: Index,
    /// How the keys were found.
    pub plan: ScanPlan,
    /// For [`ScanRole::Listing`], the position of each partition before it was read.
    pub read_points: Vec<(PartitionId, ReadPoint)>,
    /// For [`ScanRole::Ends`], the last decided entry of each partition.
    pub ends: Vec<(PartitionId, Index)>,
}

impl ScanPage {
    /// The approximate encoded size.
    pub fn wire_bytes(&self) -> usize {
        let folder_bytes: usize = self.folders.iter().map(|(name, _)| 24 + name.as_bytes().len()).sum();
        folder_bytes
            + 10 * (self.read_points.len() + self.ends.len())
            + self.found.iter().map(|found| 16 + found.item.wire_bytes()).sum::<usize>()
    }

    /// Returns `None` if the page's usage is exact. Otherwise some partitions may have measured keys beyond
    /// `next`, which cannot be taken out of `loose` or of a folder that `next` divides. The scan then has to
    /// be repeated, and to end at the returned bound.
    pub fn bound_for_exact_usage(&self, scan: &Scan) -> Option<Key> {
        let next = self.next.as_ref()?;
        let divides_folder = scan.folder_of(next).is_some_and(|folder| folder != next.as_bytes());
        // Only a page that is merged from all partitions can be inexact.
        if scan.shows != Shows::Usage
            || scan.space != ScanSpace::Plain
            || (self.loose.keys == 0 && !divides_folder)
        {
            return None;
        }
        // The repetition takes only half of the folders, so that those which are created meanwhile still fit.
        let middle = self.folders.get((self.folders.len() / 2).max(1));
        Some(middle.map_or(next, |(folder, _)| folder).clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A search that compares the delimiter at each place would pass 10^12 bytes, and never end.
    #[test]
    fn a_long_delimiter_that_nearly_matches_everywhere_is_found_in_linear_time() {
        let delimiter = Key::new(("a".repeat(1 << 20) + "/").as_bytes());
        let scan = Scan {
            folders: Some(Folders { prefix: Key::new(b""), delimiter }),
            ..Scan::new(ScanSpace::Plain, KeyRange::all(), PageBudget { keys_max: 1, bytes_max: 1 })
        };
        let folder = "a".repeat(2 << 20) + "/";
        assert!(scan.folder_of(&Key::new(format!("{folder}k").as_bytes())) == Some(folder.as_bytes()));
    }
}
