//! Chooses the index that serves a scan's filter best, and takes the scan's *candidates* from it: the keys
//! that may match. A scan's *plan* tells the client which indexes were used.
//!
//! Invariant: an index only supplies candidates, which are then filtered like any key. They include the
//! *unlisted* keys, which the index may not list under the value that the scan reads: the locked ones, those
//! that wait to be indexed, and those that have changed since the revision or the cut being read.

use super::Partition;
use super::index::{Candidates, FieldIndex};
use crate::context::Context;
use filter::Filter;
use filter::terms::{OrderedTerms, TermRange};
use messages::find::IndexDefinition;
use messages::scan::{Scan, ScanPlan, ScanSpace};
use std::sync::Arc;
use store::{Intent, Key};

/// The work of stepping to the next key or partition, as the number of bytes that take as long to process.
pub(crate) const STEP_WORK_BYTES: usize = 64;
/// A scan reads all keys of its range instead of an index if its candidates would take this many slices to
/// collect, or more.
const CANDIDATE_SLICES_MAX: usize = 8;

/// What a filter looks up in one index.
#[derive(Debug)]
struct Lookup {
    index: Arc<IndexDefinition>,
    /// The terms under which the matches are listed. `None` if the index cannot serve the filter, or if the
    /// scan has an order.
    terms: Option<Vec<TermRange>>,
    /// The same for a scan with an order. `None` if the index cannot give that order.
    ordered: Option<Arc<OrderedTerms>>,
    /// Whether a plan has the name of the index already.
    is_named: bool,
}

/// A scan's filter, with its terms in each index. They are computed once, because a sweep needs them in every
/// partition.
#[derive(Debug, Default)]
pub(crate) struct CompiledFilter {
    filter: Option<Arc<Filter>>,
    lookups: Vec<Lookup>,
}

impl CompiledFilter {
    /// Compiles the scan's filter, unless that is done or it has none. Returns false if it is malformed.
    pub(crate) fn prepare(&mut self, ctx: &mut Context, scan: &Scan, work_left: &mut usize) -> bool {
        if let (Some(source), None) = (&scan.filter, &self.filter) {
            self.filter = ctx.filters.compile(source, work_left);
        }
        scan.filter.is_some() == self.filter.is_some()
    }

    pub(super) fn get(&self) -> Option<&Filter> {
        self.filter.as_deref()
    }

    pub(crate) fn held_bytes(&self) -> usize {
        self.get().map_or(0, Filter::pattern_bytes)
    }

    /// What the scan looks up in this index. It is computed at the first call.
    fn lookup(&mut self, index: &Arc<IndexDefinition>, scan: &Scan) -> &mut Lookup {
        let position =
            self.lookups.iter().position(|known| known.index == *index).unwrap_or(self.lookups.len());
        if position == self.lookups.len() {
            let (terms, ordered) = match &scan.order {
                Some(order) => (None, index.fields.ordered_terms(&order.field, self.get()).map(Arc::new)),
                None => (self.get().and_then(|filter| filter.term_ranges(&index.fields)), None),
            };
            self.lookups.push(Lookup { index: Arc::clone(index), terms, ordered, is_named: false });
        }
        &mut self.lookups[position]
    }

    /// Adds the name of an index to a plan, unless the plan of an earlier partition has it.
    pub(super) fn name(&mut self, index: &FieldIndex, scan: &Scan, plan: &mut ScanPlan) {
        if !core::mem::replace(&mut self.lookup(&index.definition, scan).is_named, true) {
            plan.indexes.push(index.definition.fields.to_string());
        }
    }

    /// Of the indexes that give a scan's order, the one with the most fields and then the longest prefix,
    /// which is likely to have the fewest keys that do not match.
    pub(super) fn ordering_index<'a>(
        &mut self,
        replica: &'a Partition,
        scan: &Scan,
    ) -> Option<(&'a FieldIndex, Arc<OrderedTerms>)> {
        let covering = replica.indexes.covering(scan.collection(), &scan.span);
        let usable =
            covering.filter_map(|index| Some((index, self.lookup(&index.definition, scan).ordered.clone()?)));
        usable.max_by_key(|(index, _)| {
            (index.definition.fields.selectors().len(), index.definition.prefix.as_bytes().len())
        })
    }

    /// The sorted candidates of the index that has the fewest, whose name is added to `plan`. `None` if no
    /// index fits the filter, or there are too many.
    pub(super) fn candidates(
        &mut self,
        ctx: &Context,
        replica: &Partition,
        scan: &Scan,
        plan: &mut ScanPlan,
        work_left: &mut usize,
    ) -> Option<Candidates> {
        // Without a filter, every key matches, and an index is of no use.
        self.get()?;
        // Half of the allowed work is for the keys that the index lists, and half for those that it may not
        // list.
        let visits_max = (ctx.config.find_slice_bytes() * CANDIDATE_SLICES_MAX / STEP_WORK_BYTES / 2).max(1);
        let usable = replica.indexes.covering(scan.collection(), &scan.span).filter_map(|index| {
            let ranges = self.lookup(&index.definition, scan).terms.as_deref()?;
            let found = index.candidates(ranges, scan, visits_max);
            // A lookup that gave up has used all its visits.
            let visits = found.as_ref().map_or(visits_max, |found| found.keys.len());
            *work_left = work_left.saturating_sub(STEP_WORK_BYTES * visits);
            Some((index, found?))
        });
        // A complete list is better than one that was cut short.
        let (index, mut found) = usable.min_by_key(|(_, found)| (found.end.is_some(), found.keys.len()))?;
        let unlisted = unlisted_keys(replica, scan, index, visits_max)?;
        *work_left = work_left.saturating_sub(STEP_WORK_BYTES * unlisted.len());
        if unlisted.len() > visits_max {
            return None;
        }
        found.keys.extend(unlisted);
        // If the index's list was cut off, the unlisted keys beyond its end belong to a later list.
        found.keys.retain(|key| found.end.as_ref().is_none_or(|end| (key < end) != scan.is_reversed));
        found.keys.sort_unstable();
        found.keys.dedup();
        self.name(index, scan, plan);
        Some(found)
    }
}

/// The keys that `index` may not list under the value that the scan reads, or `None` if they are not known.
/// If there are more than `visits_max`, the result is incomplete, but also longer than `visits_max`.
pub(super) fn unlisted_keys(
    replica: &Partition,
    scan: &Scan,
    index: &FieldIndex,
    visits_max: usize,
) -> Option<Vec<Key>> {
    let mut unlisted: Vec<Key> = if let ScanSpace::Collection { name, revision, .. } = &scan.space {
        let collection = replica.records.collections().get(name);
        // A large deletion takes effect at once, but marks the single keys as deleted only later.
        if collection.is_deleting() && *revision < collection.revision() {
            return None;
        }
        collection.keys_changed_after(*revision).take(visits_max + 1).cloned().collect()
    } else if let Some(id) = scan.snapshot() {
        let changed = replica.at_cut(id.cut)?.changed_in(&scan.span, scan.is_reversed);
        changed.map(|(key, _)| key.clone()).take(visits_max + 1).collect()
    } else {
        let write_locked = replica.records.locks().filter(|(_, lock)| lock.intent != Intent::Keep);
        write_locked.map(|(key, _)| key.clone()).take(visits_max + 1).collect()
    };
    unlisted.extend(index.waiting_keys().take(visits_max + 1).cloned());
    Some(unlisted)
}
