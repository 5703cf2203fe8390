//! A leader's note on how far it has checked a transaction's condition on a range of keys.
//!
//! Applying a log entry must not take long. So the leader checks a large range before it proposes the
//! transaction (`collection::compare_scan`), and the note lets the replicas skip the keys that were checked
//! and have not changed since.
//!
//! The encoding of a transaction has no field for notes, and cannot change because it is in stored logs. So a
//! note is stored in the list of comparisons, as one that always holds, directly before the comparison that
//! it describes. For example, `[A, note, B]` is read as A without a note and B with one. Only this module
//! builds or recognises that form.

use super::{Compare, CompareOperand, Relation};
use crate::collection::KeyRange;
use crate::key::Key;
use crate::record::Index;
use serde::{Deserialize, Serialize};

/// How far a leader has checked a comparison of a range.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CompareNote {
    /// The comparison holds for the keys before `rest` that were last modified at or before this revision.
    pub revision: Index,
    /// The first key for which that is not known, if there is one.
    pub rest: Option<Key>,
}

impl CompareNote {
    /// The note that this item of a stored list stands for, unless it is a real comparison.
    pub(crate) fn of(item: &Compare) -> Option<&CompareNote> {
        if let CompareOperand::Note(note) = &item.target { Some(note) } else { None }
    }

    /// The real comparisons of a stored list, each with its note.
    pub(crate) fn read(list: &[Compare]) -> impl Iterator<Item = (&Compare, Option<&CompareNote>)> {
        let mut pending = None;
        list.iter().filter_map(move |item| match CompareNote::of(item) {
            Some(note) => {
                pending = Some(note);
                None
            }
            None => Some((item, pending.take())),
        })
    }

    /// Appends a comparison and its note to a stored list.
    pub(crate) fn write(list: &mut Vec<Compare>, compare: &Compare, note: Option<CompareNote>) {
        if let Some(note) = note {
            // The range and the relation mean nothing. One empty key is the range that costs least.
            let (span, relation) = (KeyRange::one(Key::new(b"")), Relation::Equal);
            list.push(Compare { span, relation, target: CompareOperand::Note(note) });
        }
        list.push(compare.clone());
    }

    pub(super) fn value_bytes(&self) -> usize {
        self.rest.as_ref().map_or(0, |key| key.as_bytes().len())
    }
}
