//! Range reads of a collection at one revision, in pages of bounded size.
//!
//! [`Collection::page`] reads a [`RangeQuery`] in key order until a budget is spent. The caller joins the
//! pages with [`RangePage::append`], and gets the result from [`RangeQuery::sort_and_limit`]. A transaction
//! reads a whole range at once, with `Collection::range`.
//!
//! As in etcd, the result counts all keys of the range, also those beyond the limit. A scan visits the
//! *stored* keys, which also include deleted ones whose history is still kept.
//!
//! The keys are in a tree, and a *run* is the keys of one subtree. One step of a scan passes a single key, or
//! a whole run with at most `run_keys_max` present keys, of which it returns only their number
//! (`collection::scan`). So with a `run_keys_max` of 0, the scan stops at every present key, and with
//! `usize::MAX` it counts fastest.

use super::item::{CollectionItem, KeyRange};
use super::scan::{Scan, Scanned};
use super::{Collection, StoreError, VersionRef};
use crate::key::Key;
use crate::packed_map::Direction;
use crate::record::Index;
use crate::value::ValueRef;
use core::cmp::Ordering;
use ring::to_u64;
use serde::{Deserialize, Serialize};

/// A key and its version, borrowed from the collection.
type Found<'a> = (&'a Key, VersionRef<'a>);

/// What a range read returns.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Projection {
    /// Keys and values.
    #[default]
    All,
    /// Keys without their values.
    Keys,
    /// Only the number of keys.
    Count,
}

/// The field by which a range is sorted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum OrderBy {
    /// The key.
    #[default]
    Key,
    /// The number of writes to the key.
    Version,
    /// The revision that created the key.
    CreateRevision,
    /// The revision that last modified the key.
    ModRevision,
    /// The value, by its bytes.
    Value,
}

/// The sort order of a range read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RangeOrder {
    /// The field to sort by.
    pub by: OrderBy,
    /// Whether the order is descending.
    pub is_descending: bool,
}

impl RangeOrder {
    /// Whether this is ascending by key, the order in which a scan finds the keys.
    fn is_key_order(self) -> bool {
        self == RangeOrder::default()
    }

    #[inline]
    fn compare(self, a: &Found<'_>, b: &Found<'_>) -> Ordering {
        let ((key_a, a), (key_b, b)) = if self.is_descending { (b, a) } else { (a, b) };
        match self.by {
            OrderBy::Key => key_a.cmp(key_b),
            OrderBy::Version => a.version.cmp(&b.version),
            OrderBy::CreateRevision => a.create_revision.cmp(&b.create_revision),
            OrderBy::ModRevision => a.mod_revision.cmp(&b.mod_revision),
            OrderBy::Value => {
                a.value.map(ValueRef::comparable_bytes).cmp(&b.value.map(ValueRef::comparable_bytes))
            }
        }
    }
}

/// A range read, like etcd's `RangeRequest`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RangeQuery {
    /// The keys to read.
    pub span: KeyRange,
    /// The revision to read at; 0 means the latest.
    pub revision: Index,
    /// The maximum number of keys to return; 0 means no limit.
    pub limit: u64,
    /// The sort order.
    pub order: RangeOrder,
    /// What to return for each key.
    pub projection: Projection,
    /// Inclusive bounds `(min, max)` on the create revision. An upper bound of 0 means none.
    pub create_revision: (Index, Index),
    /// Inclusive bounds `(min, max)` on the mod revision. An upper bound of 0 means none.
    pub mod_revision: (Index, Index),
}

impl RangeQuery {
    /// Reads all keys and values of `span` at the latest revision.
    pub fn of(span: KeyRange) -> RangeQuery {
        let (order, projection) = (RangeOrder::default(), Projection::default());
        RangeQuery {
            span,
            revision: 0,
            limit: 0,
            order,
            projection,
            create_revision: (0, 0),
            mod_revision: (0, 0),
        }
    }

    /// The revision to scan at. `Index::MAX` sees the latest version of every key.
    pub(super) fn read_revision(&self) -> Index {
        if self.revision == 0 { Index::MAX } else { self.revision }
    }

    /// The maximum number of keys to return, if there is one.
    fn item_limit(&self) -> Option<usize> {
        if self.limit == 0 { None } else { usize::try_from(self.limit).ok() }
    }

    /// After how many matches a scan only has to count. In any order but that of the keys, the first items
    /// are known only after sorting, so the scan cannot apply the limit.
    fn scan_limit(&self) -> u64 {
        if self.order.is_key_order() && self.limit > 0 { self.limit } else { u64::MAX }
    }

    /// Whether the values are returned, or needed for sorting.
    fn needs_values(&self) -> bool {
        self.projection == Projection::All || self.order.by == OrderBy::Value
    }

    /// Whether the query has *filters*, which are its bounds on the create and mod revisions.
    fn has_filters(&self) -> bool {
        self.create_revision != (0, 0) || self.mod_revision != (0, 0)
    }

    /// For a read in descending key order with a limit, the number of stored keys at the start of the range
    /// that cannot be in the result. For example, with the keys `a` to `e` and a limit of 2, that is 3.
    /// Returns 0 for any other read, or if `visits_max` steps from the end do not find enough keys.
    fn keys_beyond_limit(&self, scan: &Scan<'_>, visits_max: u64) -> usize {
        if self.limit == 0 || self.order != (RangeOrder { by: OrderBy::Key, is_descending: true }) {
            return 0;
        }
        let mut scan = scan.clone();
        // How many more matching keys the result needs.
        let mut missing = usize::try_from(self.limit).unwrap_or(usize::MAX);
        for _ in 0..visits_max {
            // A filter has to see each key, so then no run of present keys is passed in one step.
            let run_keys_max = if self.has_filters() { 0 } else { missing };
            match scan.step(Direction::Descending, run_keys_max) {
                Some(Scanned::Key(_, Some(version))) if self.matches_filters(version) => missing -= 1,
                Some(Scanned::Key(..)) => {}
                Some(Scanned::Run(keys)) => missing -= keys,
                None => break,
            }
            if missing == 0 {
                // These are the stored keys that the scan from the end has not reached.
                return scan.cursor.len();
            }
        }
        0
    }

    fn matches_filters(&self, version: VersionRef<'_>) -> bool {
        let is_within =
            |(min, max): (Index, Index), revision: Index| revision >= min && (max == 0 || revision <= max);
        is_within(self.create_revision, version.create_revision)
            && is_within(self.mod_revision, version.mod_revision)
    }

    /// Sorts items into the requested order. The sort is stable, so ties stay in key order.
    pub fn sort(&self, items: &mut [CollectionItem]) {
        if !self.order.is_key_order() {
            items.sort_by(|a, b| {
                self.order.compare(&(&a.key, VersionRef::of(a)), &(&b.key, VersionRef::of(b)))
            });
        }
    }

    /// Sorts the collected items and applies the limit.
    pub fn sort_and_limit(&self, page: RangePage) -> RangeResult {
        let RangePage { mut items, count, matches, revision, next: _ } = page;
        self.sort(&mut items);
        if let Some(limit) = self.item_limit() {
            items.truncate(limit);
        }
        if self.projection == Projection::Keys {
            items.iter_mut().for_each(|item| item.value = None);
        }
        let returned = u64::try_from(items.len()).unwrap_or(u64::MAX);
        RangeResult {
            items,
            count,
            has_more: self.projection != Projection::Count && matches > returned,
            revision,
        }
    }
}

/// The result of a range read.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RangeResult {
    /// The keys.
    pub items: Vec<CollectionItem>,
    /// The number of keys in the range, regardless of filters and limit.
    pub count: u64,
    /// Whether the limit excluded matching keys.
    pub has_more: bool,
    /// The collection's revision.
    pub revision: Index,
}

/// One page of a range read, in key order.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RangePage {
    /// The keys that match the filters.
    pub items: Vec<CollectionItem>,
    /// The number of present keys scanned.
    pub count: u64,
    /// How many of them match the filters.
    pub matches: u64,
    /// The key at which the next page starts. It must be read at the same revision.
    pub next: Option<Key>,
    /// The collection's revision.
    pub revision: Index,
}

impl RangePage {
    /// Appends the following page.
    pub fn append(&mut self, next: RangePage) {
        self.items.extend(next.items);
        self.count += next.count;
        self.matches += next.matches;
        self.next = next.next;
    }
}

/// Limits on the work for one page.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PageBudget {
    /// The maximum number of keys to visit, including deleted ones. A run that is skipped or only counted is
    /// one visit.
    pub keys_max: u64,
    /// The approximate maximum size of the returned items.
    pub bytes_max: u64,
}

impl Collection {
    /// Checks that `revision` is readable; 0 means the latest.
    pub fn check_revision(&self, revision: Index) -> Result<(), StoreError> {
        // The latest revision is always readable, even if `compacted` is beyond it.
        let oldest_readable = self.compacted.min(self.revision());
        if revision > self.revision() {
            Err(StoreError::FutureRevision(self.revision()))
        } else if revision > 0 && revision < oldest_readable {
            Err(StoreError::Compacted(self.compacted))
        } else {
            Ok(())
        }
    }

    /// Reads from the start of the range until it ends or the budget is spent.
    pub fn page(&self, query: &RangeQuery, budget: PageBudget) -> Result<RangePage, StoreError> {
        let mut items = Vec::new();
        let page = self.visit_page(query, budget, &mut |(key, version)| items.push(version.item(key)))?;
        Ok(RangePage { items, ..page })
    }

    /// Reads a whole range. Of a sorted one, it copies only the items within the limit.
    pub(super) fn range(&self, query: &RangeQuery) -> Result<RangeResult, StoreError> {
        let unlimited = PageBudget { keys_max: u64::MAX, bytes_max: u64::MAX };
        let page = match query.item_limit() {
            Some(limit) if !query.order.is_key_order() => self.first_in_order(query, unlimited, limit)?,
            // In key order the scan applies the limit itself, and without a limit every item is needed.
            Some(_) | None => self.page(query, unlimited)?,
        };
        Ok(query.sort_and_limit(page))
    }

    /// Like [`Collection::page`], but has only the first `limit` items in the order of the query.
    fn first_in_order(
        &self,
        query: &RangeQuery,
        budget: PageBudget,
        limit: usize,
    ) -> Result<RangePage, StoreError> {
        let keep_first = |found: &mut Vec<Found<'_>>| {
            found.sort_by(|a, b| query.order.compare(a, b));
            found.truncate(limit);
        };
        let mut candidates = Vec::new();
        let page = self.visit_page(query, budget, &mut |found| {
            candidates.push(found);
            // Sorting whenever the list has doubled bounds its memory at twice the limit.
            if candidates.len() / 2 >= limit {
                keep_first(&mut candidates);
            }
        })?;
        keep_first(&mut candidates);
        let items = candidates.into_iter().map(|(key, version)| version.item(key)).collect();
        Ok(RangePage { items, ..page })
    }

    /// Like [`Collection::page`], but passes the items to `visit` instead of returning them.
    pub(super) fn visit_page<'a>(
        &'a self,
        query: &RangeQuery,
        budget: PageBudget,
        visit: &mut dyn FnMut(Found<'a>),
    ) -> Result<RangePage, StoreError> {
        self.check_revision(query.revision)?;
        let mut page = RangePage { revision: self.revision(), ..RangePage::default() };
        let limit = query.scan_limit();
        let needs_value = query.needs_values();
        let mut bytes = 0;
        let mut visits = 0;
        let mut rest = self.scan(&query.span, query.read_revision());
        // A descending read with a limit returns the last keys, so those before them are split off and only
        // counted. For any other read, `only_counted` is empty.
        let only_counted = rest.split_to(query.keys_beyond_limit(&rest, budget.keys_max));
        // A filter has to see each key, so no run of present keys can be counted in one step.
        let counted_run_keys_max = if query.has_filters() { 0 } else { usize::MAX };
        for (mut scan, projection) in [(only_counted, Projection::Count), (rest, query.projection)] {
            while scan.cursor.len() > 0 {
                if visits >= budget.keys_max || bytes >= budget.bytes_max {
                    page.next = scan.cursor.next().map(|stored| stored.key.clone());
                    return Ok(page);
                }
                visits += 1;
                let wants_items = projection != Projection::Count && page.matches < limit;
                let run_keys_max = if wants_items { 0 } else { counted_run_keys_max };
                match scan.step(Direction::Ascending, run_keys_max) {
                    // A run has present keys only if there is no filter, so all of them match.
                    Some(Scanned::Run(keys)) => {
                        page.count += to_u64(keys);
                        page.matches += to_u64(keys);
                    }
                    Some(Scanned::Key(key, Some(mut version))) => {
                        let is_match = query.matches_filters(version);
                        page.count += 1;
                        page.matches += u64::from(is_match);
                        if is_match && wants_items {
                            if !needs_value {
                                version.value = None;
                            }
                            bytes += to_u64(version.item_bytes(key));
                            visit((key, version));
                        }
                    }
                    // The key is stored, but absent at this revision.
                    Some(Scanned::Key(_, None)) | None => {}
                }
            }
        }
        Ok(page)
    }
}
