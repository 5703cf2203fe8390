//! Range reads of a collection at one revision, in pages of bounded size.

use super::item::{Item, Span, Until};
use super::{Collection, Fault, plain};
use crate::key::Key;
use crate::record::Index;
use core::ops::Bound;
use serde::{Deserialize, Serialize};

/// What a range read returns.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Shows {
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
pub enum By {
    /// The key.
    #[default]
    Key,
    /// The number of writes to the key.
    Puts,
    /// The revision that created the key.
    Created,
    /// The revision that last modified the key.
    Changed,
    /// The value, by its bytes.
    Value,
}

/// The sort order of a range read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Order {
    /// The field to sort by.
    pub by: By,
    /// Whether the order is descending.
    pub is_descending: bool,
}

impl Order {
    fn is_that_of_keys(self) -> bool {
        self == Order::default()
    }
}

/// A range read, like etcd's `RangeRequest`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Range {
    /// The keys to read.
    pub span: Span,
    /// The revision to read at; 0 means the latest.
    pub revision: Index,
    /// The maximum number of keys to return; 0 means no limit.
    pub limit: u64,
    /// The sort order.
    pub order: Order,
    /// What to return for each key.
    pub shows: Shows,
    /// Inclusive bounds on the create revision. An upper bound of 0 means none.
    pub created: (Index, Index),
    /// Inclusive bounds on the mod revision. An upper bound of 0 means none.
    pub changed: (Index, Index),
}

impl Range {
    /// Reads all keys and values of `span` at the latest revision.
    pub fn of(span: Span) -> Range {
        let (order, shows) = (Order::default(), Shows::default());
        Range { span, revision: 0, limit: 0, order, shows, created: (0, 0), changed: (0, 0) }
    }

    fn takes(&self, created: Index, changed: Index) -> bool {
        let is_in = |(min, max): (Index, Index), x: Index| x >= min && (max == 0 || x <= max);
        is_in(self.created, created) && is_in(self.changed, changed)
    }

    /// Sorts items into the requested order. The sort is stable, so ties stay in key order.
    pub fn sort(&self, items: &mut [Item]) {
        let order = self.order;
        if order.is_that_of_keys() {
            return;
        }
        items.sort_by(|a, b| {
            let (a, b) = if order.is_descending { (b, a) } else { (a, b) };
            match order.by {
                By::Key => a.key.cmp(&b.key),
                By::Puts => a.puts.cmp(&b.puts),
                By::Created => a.created.cmp(&b.created),
                By::Changed => a.changed.cmp(&b.changed),
                By::Value => a.value.as_ref().map(plain).cmp(&b.value.as_ref().map(plain)),
            }
        });
    }

    /// Sorts the collected items and applies the limit.
    pub fn arrange(&self, page: Page) -> Ranged {
        let Page { mut items, count, matches, revision, next: _ } = page;
        self.sort(&mut items);
        if let (1.., Ok(limit)) = (self.limit, usize::try_from(self.limit)) {
            items.truncate(limit);
        }
        if self.shows == Shows::Keys {
            items.iter_mut().for_each(|i| i.value = None);
        }
        let shown = u64::try_from(items.len()).unwrap_or(u64::MAX);
        Ranged { items, count, is_more: self.shows != Shows::Count && matches > shown, revision }
    }
}

/// The result of a range read.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ranged {
    /// The keys.
    pub items: Vec<Item>,
    /// The number of keys in the range, regardless of filters and limit.
    pub count: u64,
    /// Whether the limit excluded matching keys.
    pub is_more: bool,
    /// The collection's revision.
    pub revision: Index,
}

/// One page of a range read, in key order.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Page {
    /// The keys that match the filters.
    pub items: Vec<Item>,
    /// The number of live keys scanned.
    pub count: u64,
    /// How many of them match the filters.
    pub matches: u64,
    /// The key at which the next page starts. It must be read at the same revision.
    pub next: Option<Key>,
    /// The collection's revision.
    pub revision: Index,
}

impl Page {
    /// Appends the following page.
    pub fn append(&mut self, next: Page) {
        self.items.extend(next.items);
        self.count += next.count;
        self.matches += next.matches;
        self.next = next.next;
    }
}

/// Limits on the work for one page.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Budget {
    /// The maximum number of keys to scan, including deleted ones.
    pub keys_max: u64,
    /// The approximate maximum size of the returned items.
    pub bytes_max: u64,
}

impl Collection {
    /// Checks that `revision` is readable; 0 means the latest.
    pub(super) fn check_revision(&self, revision: Index) -> Result<(), Fault> {
        if revision > self.revision() {
            Err(Fault::Future(self.revision()))
        } else if revision > 0 && revision < self.compacted.min(self.revision()) {
            Err(Fault::Compacted(self.compacted))
        } else {
            Ok(())
        }
    }

    /// Reads from the start of the range until it ends or the budget is spent.
    pub fn page(&self, range: &Range, budget: Budget) -> Result<Page, Fault> {
        self.check_revision(range.revision)?;
        let at = if range.revision == 0 { Index::MAX } else { range.revision };
        let mut page = Page { revision: self.revision(), ..Page::default() };
        let needs_all = !range.order.is_that_of_keys();
        let needs_value = range.shows == Shows::All || range.order.by == By::Value;
        let (mut bytes, mut seen) = (0, 0);
        for (key, history) in self.span(&range.span) {
            if seen >= budget.keys_max || bytes >= budget.bytes_max {
                page.next = Some(key.clone());
                break;
            }
            seen += 1;
            let Some(version) = history.live_at(at) else { continue };
            page.count += 1;
            if !range.takes(version.created, version.changed) {
                continue;
            }
            page.matches += 1;
            let is_over = !needs_all && range.limit > 0 && page.matches > range.limit;
            if range.shows != Shows::Count && !is_over {
                let mut item = version.item(key);
                item.value.take_if(|_| !needs_value);
                bytes += u64::try_from(item.size_bytes()).unwrap_or(u64::MAX);
                page.items.push(item);
            }
        }
        Ok(page)
    }

    pub(super) fn span(&self, span: &Span) -> impl Iterator<Item = (&Key, &super::History)> {
        let from = Bound::Included(&span.from);
        let until = match &span.until {
            _ if span.is_empty() => Bound::Excluded(&span.from),
            Until::Itself => Bound::Included(&span.from),
            Until::Before(end) => Bound::Excluded(end),
            Until::End => Bound::Unbounded,
        };
        // `BTreeMap::range` panics if both bounds exclude the same key. The lower one here is inclusive.
        self.histories.range::<Key, _>((from, until))
    }
}
