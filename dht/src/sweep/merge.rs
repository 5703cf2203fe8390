//! Reads the first plain keys (those outside collections) of several local replicas in one merged order.
//!
//! `scan` calls this for a *sweep* without a filter, which reads one page of keys from all partitions (see `sweep`). A sweep
//! may read a client's snapshot, which shows the keys at an earlier instant, its *cut*.
//!
//! This is a k-way merge: a heap has the next key of each replica, and the page always takes the lowest. So it reads hardly any
//! key that does not end up in the page.
//!
//! Invariant: a page has all keys of these replicas before its `next` key, which is after the start of the range.

use crate::context::Context;
use crate::partition::Partition;
use crate::partition::find::STEP_WORK_BYTES;
use core::cmp::Reverse;
use core::ops::Bound;
use messages::find::Found;
use messages::sweep::{SweepPage, SweepQuery, SweepTarget};
use ring::to_u64;
use std::collections::BinaryHeap;
use store::collection::{KeyRange, PageBudget};
use store::{Key, KeyView};

/// A page of a snapshot skips the keys that were created after the cut. It ends early once that has taken this many *slices*,
/// the units of work after which a node returns to its other tasks.
const SKIPPING_SLICES_MAX: usize = 2;

/// Orders keys for a max-heap, so that the next key of the page is the greatest.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum HeapKey<'a> {
    Ascending(Reverse<&'a Key>),
    Descending(&'a Key),
}

/// The first keys of `span`, in the order of the query. The budget replaces that of the query.
pub(super) fn first_keys(
    ctx: &Context,
    replicas: &[&Partition],
    query: &SweepQuery,
    span: &KeyRange,
    budget: PageBudget,
) -> SweepPage {
    // Lets the CPU's cache misses of all replicas overlap.
    replicas.iter().for_each(|p| p.records.prefetch_for_read());
    let merge = Merge { ctx, replicas, query, span, budget };
    if query.target.is_reversed() {
        let end = span.end();
        merge.run(|p| p.records.keys_before(end.as_ref()))
    } else if let Some(snapshot) = query.snapshot {
        merge.run(|p| {
            let pinned = p.at_cut(snapshot.cut).into_iter().flat_map(|view| view.keys_from(&span.from));
            // The locks were resolved at the cut, and the page does not use `removed`, the partition's last deletion. A key that
            // was created after the cut comes without a `record`.
            pinned.map(|(key, record)| (key, KeyView { record, lock: None, removed: 0 }))
        })
    } else {
        merge.run(|p| p.records.keys_from(Bound::Included(&span.from)))
    }
}

struct Merge<'a> {
    ctx: &'a Context,
    replicas: &'a [&'a Partition],
    query: &'a SweepQuery,
    span: &'a KeyRange,
    budget: PageBudget,
}

impl<'a> Merge<'a> {
    /// Merges the keys that `keys_of` yields for each replica, until they end or the budget is used up.
    fn run<I: Iterator<Item = (&'a Key, KeyView<'a>)>>(
        &self,
        keys_of: impl Fn(&'a Partition) -> I,
    ) -> SweepPage {
        let is_reversed = self.query.target.is_reversed();
        let heap_key = |key: &'a Key| {
            if is_reversed { HeapKey::Descending(key) } else { HeapKey::Ascending(Reverse(key)) }
        };
        let advance = |keys: &mut I| keys.next().filter(|(key, _)| self.span.contains(key));
        // Each source is a replica, its next key, and its further keys. The heap refers to sources by their indexes.
        let (mut sources, mut heap) = (Vec::new(), Vec::new());
        for &p in self.replicas {
            let mut keys = keys_of(p);
            if let Some(first) = advance(&mut keys) {
                heap.push((heap_key(first.0), sources.len()));
                sources.push((p, first, keys));
            }
        }
        // A slice is measured in bytes of work, and reading one key counts as `STEP_WORK_BYTES`.
        let skipped_max = SKIPPING_SLICES_MAX * self.ctx.config.find_slice_bytes() / STEP_WORK_BYTES;
        let (mut heap, mut page, mut bytes) = (BinaryHeap::from(heap), SweepPage::default(), 0);
        // `plan` reports how the page was read: each of these replicas is scanned, and none uses an index.
        page.plan.scans = u32::try_from(self.replicas.len()).unwrap_or(u32::MAX);
        while let Some((_, source)) = heap.pop() {
            let (p, head, keys) = &mut sources[source];
            let (key, state) = &*head;
            if to_u64(page.found.len()) >= self.budget.keys_max
                || bytes >= self.budget.bytes_max
                || page.plan.keys_read >= self.budget.keys_max + to_u64(skipped_max)
            {
                // In reverse, `next` is an exclusive upper bound, so it has to lie just above the first unread key.
                page.next = Some(if is_reversed { key.successor() } else { Key::clone(key) });
                break;
            }
            page.plan.keys_read += 1;
            if let Some(found) = self.page_entry(p, key, state) {
                bytes += to_u64(super::entry_bytes(&found));
                page.found.push(found);
            }
            if let Some(next) = advance(keys) {
                heap.push((heap_key(next.0), source));
                *head = next;
            }
        }
        page
    }

    /// A key as an entry of the page. `None` if it has no value, like one that did not exist at the snapshot's cut.
    fn page_entry(&self, p: &Partition, key: &Key, state: &KeyView<'_>) -> Option<Found> {
        let value = state.record.and_then(|record| record.value);
        // A locked key without a value stays in the page, because a committed transaction may be creating it.
        if value.is_none() && !state.is_write_locked() {
            return None;
        }
        let value_bytes = value.map_or(0, |value| to_u64(value.as_bytes().len()));
        let wants_value = matches!(self.query.target, SweepTarget::Range { include_values: true, .. });
        // An *unresolved* key has no value in the page, and the sweep's caller reads it separately: the transaction that has
        // locked it may have committed a newer value, or its value does not fit a page.
        let is_unresolved = state.is_write_locked() || wants_value && value_bytes > self.budget.bytes_max;
        let value = if wants_value && !is_unresolved { value.map(store::ValueRef::to_value) } else { None };
        let item = Found::plain_item(key.clone(), state.record.map_or(0, |record| record.version), value);
        let view = self.query.snapshot.and_then(|snapshot| p.at_cut(snapshot.cut));
        Some(Found { ttl: p.found_ttl(self.ctx, view, &item), item, value_bytes, is_unresolved })
    }
}
