//! Reading a collection: ranges of keys at one revision, in pages of bounded size.

use super::item::{Item, Span, Until};
use super::{Collection, Fault, plain};
use crate::key::Key;
use crate::record::Index;
use core::ops::Bound;
use serde::{Deserialize, Serialize};

/// What a range shows of its keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Shows {
    /// Keys and values.
    #[default]
    All,
    /// Keys without their values.
    Keys,
    /// Only how many there are.
    Count,
}

/// By what keys are ordered.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum By {
    /// The key.
    #[default]
    Key,
    /// How often it was written.
    Puts,
    /// The revision that made it.
    Created,
    /// The revision that changed it last.
    Changed,
    /// The value, by its bytes.
    Value,
}

/// An order of keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Order {
    /// By what.
    pub by: By,
    /// Whether the last one comes first.
    pub is_descending: bool,
}

impl Order {
    fn is_that_of_keys(self) -> bool {
        self == Order::default()
    }
}

/// A range of keys.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Range {
    /// Which keys.
    pub span: Span,
    /// At which revision; 0 is the present.
    pub revision: Index,
    /// At most so many; 0 is all.
    pub limit: u64,
    /// In which order.
    pub order: Order,
    /// What is shown.
    pub shows: Shows,
    /// Only keys made in these revisions, both included; an upper one of 0 is none.
    pub created: (Index, Index),
    /// Only keys changed last in these.
    pub changed: (Index, Index),
}

impl Range {
    /// All of a span, as it is now.
    pub fn of(span: Span) -> Range {
        let (order, shows) = (Order::default(), Shows::default());
        Range { span, revision: 0, limit: 0, order, shows, created: (0, 0), changed: (0, 0) }
    }

    fn takes(&self, created: Index, changed: Index) -> bool {
        let is_in = |(min, max): (Index, Index), x: Index| x >= min && (max == 0 || x <= max);
        is_in(self.created, created) && is_in(self.changed, changed)
    }

    /// Sorts items into the order of this range. Items that compare equal keep their order, which is that of their keys.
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

    /// Puts what was found in order, and leaves out what is over the limit.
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

/// The keys of a range.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ranged {
    /// The keys.
    pub items: Vec<Item>,
    /// How many keys the span has, whatever is left out of them.
    pub count: u64,
    /// Whether the limit has cut some off.
    pub is_more: bool,
    /// The collection's revision.
    pub revision: Index,
}

/// A part of a range, in the order of keys.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Page {
    /// Keys that match.
    pub items: Vec<Item>,
    /// How many keys were gone through.
    pub count: u64,
    /// How many of them match.
    pub matches: u64,
    /// Where to go on, at the same revision.
    pub next: Option<Key>,
    /// The collection's revision.
    pub revision: Index,
}

impl Page {
    /// Takes the page that follows.
    pub fn append(&mut self, next: Page) {
        self.items.extend(next.items);
        self.count += next.count;
        self.matches += next.matches;
        self.next = next.next;
    }
}

/// How much one page may cost.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Budget {
    /// Keys that are gone through.
    pub keys_max: u64,
    /// Bytes of what is shown, about.
    pub bytes_max: u64,
}

impl Collection {
    /// Whether the keys of that revision are known; 0 is the present.
    pub(super) fn check_revision(&self, revision: Index) -> Result<(), Fault> {
        if revision > self.revision() {
            Err(Fault::Future(self.revision()))
        } else if revision > 0 && revision < self.compacted.min(self.revision()) {
            Err(Fault::Compacted(self.compacted))
        } else {
            Ok(())
        }
    }

    /// The keys of a range from its first one on, as far as the budget goes.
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
        // A tree panics where both bounds exclude the same key; none does here.
        self.histories.range::<Key, _>((from, until))
    }
}
