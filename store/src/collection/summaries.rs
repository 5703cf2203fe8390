//! Summarizes what the revisions of a collection have changed in a range, from the newest backwards. A
//! *summary* has the numbers of keys that one revision wrote and deleted, and a few of their names.
//!
//! Invariant: the work of a page is bounded, so a page may end within a revision, which the next one
//! continues.

use super::revision_log::ChangedKey;
use super::{Collection, KeyRange, PageBudget};
use crate::key::Key;
use crate::record::Index;
use ring::to_u64;
use serde::{Deserialize, Serialize};

/// The most keys that a summary names.
const SAMPLE_KEYS: usize = 3;
/// The most steps of a page. Passing a change is one step. If it is in the range, looking up its version
/// takes `LOOKUP_STEPS` more.
const STEPS_MAX: usize = 1 << 15;
const LOOKUP_STEPS: usize = 16;

/// A place among the changes of a collection: a revision, a sub-revision and a key.
pub type ChangePlace = (Index, u32, Key);

/// What one revision, or a part of it, has changed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeSummary {
    /// The revision.
    pub revision: Index,
    /// The number of keys that it wrote.
    pub puts: u64,
    /// The number of keys that it deleted.
    pub deletes: u64,
    /// The first three of those keys.
    pub keys: Vec<Key>,
}

impl ChangeSummary {
    /// The approximate encoded size.
    pub fn wire_bytes(&self) -> usize {
        24 + self.keys.iter().map(|key| 2 + key.as_bytes().len()).sum::<usize>()
    }
}

/// Summaries of some revisions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SummaryPage {
    /// Newest first. The last may be incomplete if there is a next page.
    pub summaries: Vec<ChangeSummary>,
    /// The `before` of the next page, if there is one. While a deferred deletion lacks tombstones, pages do
    /// not advance into its revision, and the caller has to ask again.
    pub next: Option<ChangePlace>,
    /// The compaction revision.
    pub compacted: Index,
}

impl SummaryPage {
    /// Adds changes that are older than all in the page. They join the last summary if it has their revision.
    pub fn add(&mut self, mut earlier: ChangeSummary) {
        let Some(last) = self.summaries.last_mut().filter(|last| last.revision == earlier.revision) else {
            return self.summaries.push(earlier);
        };
        (last.puts, last.deletes) = (last.puts + earlier.puts, last.deletes + earlier.deletes);
        earlier.keys.append(&mut last.keys);
        earlier.keys.truncate(SAMPLE_KEYS);
        last.keys = earlier.keys;
    }

    /// The approximate encoded size.
    pub fn wire_bytes(&self) -> usize {
        self.summaries.iter().map(ChangeSummary::wire_bytes).sum()
    }
}

impl Collection {
    /// Summarizes the changes in `span` before a place. `budget.keys_max` limits the number of summaries.
    pub fn summaries(&self, span: &KeyRange, before: &ChangePlace, budget: PageBudget) -> SummaryPage {
        let end = ChangedKey { revision: before.0, sub_revision: before.1, key: before.2.clone() };
        let mut page = SummaryPage { compacted: self.compacted, ..SummaryPage::default() };
        // `passed` is the oldest change that has been visited.
        let (mut passed, mut steps, mut bytes) = (&end, 0, 0);
        for change in self.changes.iter_before(&end).take_while(|change| change.revision >= self.compacted) {
            let is_full = to_u64(page.summaries.len()) >= budget.keys_max || bytes >= budget.bytes_max;
            if is_full || steps >= STEPS_MAX || self.histories.unstored_at(change.revision) > 0 {
                page.next = Some((passed.revision, passed.sub_revision, passed.key.clone()));
                break;
            }
            (passed, steps) = (change, steps + 1);
            if span.contains(&change.key)
                && let Some((version, _)) =
                    self.histories.get(&change.key).and_then(|all| all.at(change.revision))
            {
                let (puts, deletes) = if version.value.is_some() { (1, 0) } else { (0, 1) };
                let summary = ChangeSummary {
                    revision: change.revision,
                    puts,
                    deletes,
                    keys: vec![change.key.clone()],
                };
                (steps, bytes) = (steps + LOOKUP_STEPS, bytes + to_u64(summary.wire_bytes()));
                page.add(summary);
            }
        }
        page
    }
}
