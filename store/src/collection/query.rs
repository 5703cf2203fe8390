//! Range reads of a collection at one revision, in pages of bounded size.

use super::item::{CollectionItem, KeyRange};
use super::{Collection, KeyHistory, StoreError};
use crate::key::Key;
use crate::record::Index;
use crate::value::ValueRef;
use core::ops::Bound;
use serde::{Deserialize, Serialize};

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
    fn is_key_order(self) -> bool {
        self == RangeOrder::default()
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
    /// Inclusive bounds on the create revision. An upper bound of 0 means none.
    pub create_revision: (Index, Index),
    /// Inclusive bounds on the mod revision. An upper bound of 0 means none.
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

    fn matches_filters(&self, created: Index, changed: Index) -> bool {
        let is_in = |(min, max): (Index, Index), x: Index| x >= min && (max == 0 || x <= max);
        is_in(self.create_revision, created) && is_in(self.mod_revision, changed)
    }

    /// Sorts items into the requested order. The sort is stable, so ties stay in key order.
    pub fn sort(&self, items: &mut [CollectionItem]) {
        let order = self.order;
        if order.is_key_order() {
            return;
        }
        items.sort_by(|a, b| {
            let (a, b) = if order.is_descending { (b, a) } else { (a, b) };
            match order.by {
                OrderBy::Key => a.key.cmp(&b.key),
                OrderBy::Version => a.version.cmp(&b.version),
                OrderBy::CreateRevision => a.create_revision.cmp(&b.create_revision),
                OrderBy::ModRevision => a.mod_revision.cmp(&b.mod_revision),
                OrderBy::Value => {
                    let [a, b] = [a, b].map(|item| {
                        item.value.as_ref().map(|value| ValueRef::from(value).comparable_bytes())
                    });
                    a.cmp(&b)
                }
            }
        });
    }

    /// Sorts the collected items and applies the limit.
    pub fn sort_and_limit(&self, page: RangePage) -> RangeResult {
        let RangePage { mut items, count, matches, revision, next: _ } = page;
        self.sort(&mut items);
        if let (1.., Ok(limit)) = (self.limit, usize::try_from(self.limit)) {
            items.truncate(limit);
        }
        if self.projection == Projection::Keys {
            items.iter_mut().for_each(|i| i.value = None);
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
    /// The number of live keys scanned.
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
    /// The maximum number of keys to scan, including deleted ones.
    pub keys_max: u64,
    /// The approximate maximum size of the returned items.
    pub bytes_max: u64,
}

impl Collection {
    /// Checks that `revision` is readable; 0 means the latest.
    pub fn check_revision(&self, revision: Index) -> Result<(), StoreError> {
        if revision > self.revision() {
            Err(StoreError::FutureRevision(self.revision()))
        } else if revision > 0 && revision < self.compacted.min(self.revision()) {
            Err(StoreError::Compacted(self.compacted))
        } else {
            Ok(())
        }
    }

    /// Reads from the start of the range until it ends or the budget is spent.
    pub fn page(&self, range: &RangeQuery, budget: PageBudget) -> Result<RangePage, StoreError> {
        self.check_revision(range.revision)?;
        let read_revision = if range.revision == 0 { Index::MAX } else { range.revision };
        let mut page = RangePage { revision: self.revision(), ..RangePage::default() };
        let needs_all = !range.order.is_key_order();
        let needs_value = range.projection == Projection::All || range.order.by == OrderBy::Value;
        let (mut bytes, mut seen) = (0, 0);
        for (key, history) in self.span(&range.span) {
            if seen >= budget.keys_max || bytes >= budget.bytes_max {
                page.next = Some(key.clone());
                break;
            }
            seen += 1;
            let Some(mut version) = history.live_at(read_revision) else { continue };
            page.count += 1;
            if !range.matches_filters(version.create_revision, version.mod_revision) {
                continue;
            }
            page.matches += 1;
            let is_past_limit = !needs_all && range.limit > 0 && page.matches > range.limit;
            if range.projection != Projection::Count && !is_past_limit {
                version.value.take_if(|_| !needs_value);
                let item = version.item(key);
                bytes += u64::try_from(item.size_bytes()).unwrap_or(u64::MAX);
                page.items.push(item);
            }
        }
        Ok(page)
    }

    pub(super) fn span(&self, span: &KeyRange) -> impl Iterator<Item = (&Key, KeyHistory<'_>)> {
        self.histories.iter_from(Bound::Included(&span.from)).take_while(|(key, _)| span.reaches(key))
    }
}
