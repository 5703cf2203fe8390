//! Checks a transaction's comparisons of key ranges ahead of its log entry, a bounded amount at a time.
//!
//! As in etcd, a comparison may have to hold for every key of a range. The leader calls
//! [`Collection::check_compares`] (from `dht::replication::compares`) until that returns true.
//!
//! Applying a log entry must not take long. So before a leader proposes a transaction, it checks a comparison
//! of many keys in slices of bounded work, and adds a *note* to the transaction on how far the comparison
//! holds. Applying the transaction then visits only the keys that have changed since.
//!
//! For example, a comparison covers the keys `a` to `z`. A slice at revision 10 checks `a` to `m`, and notes
//! `{ revision: 10, rest: n }`. The next slice, at revision 12, checks `n` to `z` and the keys that revisions
//! 11 and 12 have changed, and notes `{ revision: 12, rest: None }`. Applied at revision 13, the transaction
//! visits what that revision changed.
//!
//! Invariant: such a note changes the work of a transaction, and never its result.

use super::{Collection, Compare, CompareNote, KeyRange, Op, Txn};
use crate::record::Index;

/// What is known about the comparisons that a slice has passed so far.
#[derive(Clone, Copy, PartialEq, Eq)]
enum CompareProgress {
    AllHold,
    OneFailed,
    OutOfWork,
}

impl Txn {
    /// Its comparisons without those of nested transactions, each with its note. Notes are stored as extra
    /// items of `compares`.
    pub(super) fn noted_compares(&self) -> impl Iterator<Item = (&Compare, Option<&CompareNote>)> {
        CompareNote::read(&self.compares)
    }

    /// The sum of a measure over its comparisons and those of nested transactions.
    pub(super) fn sum_compares(&self, measure: &dyn Fn(&Compare) -> usize) -> usize {
        let ops = self.success.iter().chain(&self.failure);
        let nested = ops.map(|op| if let Op::Txn(txn) = op { txn.sum_compares(measure) } else { 0 });
        self.compares.iter().map(measure).chain(nested).fold(0, usize::saturating_add)
    }

    /// Whether [`Collection::check_compares`] has begun with it.
    pub fn has_notes(&self) -> bool {
        self.sum_compares(&|compare| usize::from(CompareNote::of(compare).is_some())) > 0
    }

    /// The number of comparisons that would get a note.
    pub fn scanning_compares(&self) -> usize {
        self.sum_compares(&|compare| usize::from(compare.scans()))
    }
}

impl Collection {
    /// Runs one slice: checks a transaction's comparisons of ranges until `work_bytes` is used up, and notes
    /// how far they hold. Returns whether the check is complete, so that it is known which branches the
    /// transaction and its nested ones would take now.
    pub fn check_compares(&self, txn: &mut Txn, work_bytes: &mut usize) -> bool {
        let mut compares = Vec::new();
        let mut progress = CompareProgress::AllHold;
        for (compare, note) in txn.noted_compares() {
            let mut note = self.note_to_continue(compare, note);
            // After a failure or the end of the work, the remaining comparisons are only copied with their
            // notes.
            if progress == CompareProgress::AllHold {
                let is_known = match &mut note {
                    Some(note) => self.advance(compare, note, work_bytes),
                    None => true,
                };
                if !is_known {
                    progress = CompareProgress::OutOfWork;
                } else if !self.holds(compare, note.as_ref()) {
                    progress = CompareProgress::OneFailed;
                }
            }
            // `holds` has just checked the keys that changed since the note's revision, so the note moves up
            // to the current one. Otherwise each slice would visit all keys that have changed since the first
            // slice.
            if progress == CompareProgress::AllHold
                && let Some(note) = &mut note
            {
                note.revision = self.revision;
            }
            CompareNote::write(&mut compares, compare, note);
        }
        txn.compares = compares;
        let branch = match progress {
            CompareProgress::AllHold => &mut txn.success,
            CompareProgress::OneFailed => &mut txn.failure,
            CompareProgress::OutOfWork => return false,
        };
        for op in branch {
            if let Op::Txn(nested) = op
                && !self.check_compares(nested, work_bytes)
            {
                return false;
            }
        }
        true
    }

    /// The note from which this slice continues a comparison. One that needs no scan gets none.
    fn note_to_continue(&self, compare: &Compare, earlier: Option<&CompareNote>) -> Option<CompareNote> {
        if !compare.scans() {
            return None;
        }
        if let Some(note) = earlier
            && note.rest.as_ref() != Some(&compare.span.from)
        {
            return Some(note.clone());
        }
        // No key has been checked yet, so the changes before now need no second look.
        Some(CompareNote { revision: self.revision, rest: Some(compare.span.from.clone()) })
    }

    /// Checks further keys, and moves the note past them. Returns true if it has reached the end of the range
    /// or a key that violates the comparison, and false if the work has run out first.
    fn advance(&self, compare: &Compare, note: &mut CompareNote, work_bytes: &mut usize) -> bool {
        let Some(from) = note.rest.take() else { return true };
        for (key, version) in self.versions_at(&KeyRange { from, ..compare.span.clone() }, Index::MAX) {
            // `None` is a deleted key whose history is still stored. It is not in the range, but visiting it
            // costs work.
            let is_violated = version.is_some() && !compare.holds_for(version);
            if is_violated || *work_bytes == 0 {
                note.rest = Some(key.clone());
                return is_violated;
            }
            *work_bytes = work_bytes.saturating_sub(compare.key_work_bytes());
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::collection::{CompareOperand, Relation};
    use crate::testing::{TestLog, key, put_op, txn};
    use crate::value::Value;
    use proptest::prelude::*;

    #[test]
    fn a_slice_moves_the_notes_of_finished_and_unstarted_comparisons_to_its_revision() {
        let (good, mut log) = (Value::string("good"), TestLog::new());
        let target = CompareOperand::Value(good.clone());
        let compare = Compare { span: KeyRange::all(), relation: Relation::Equal, target };
        let mut noted = Txn { compares: vec![compare.clone(); 3], ..Txn::default() };
        let [first, second] = [15, 1].map(|keys| {
            log.execute(txn((0..12).map(|name| put_op(&name.to_string(), good.clone())).collect()));
            let (_, collection) = log.records.collections().iter().next().unwrap();
            assert!(!collection.check_compares(&mut noted, &mut (keys * compare.key_work_bytes())));
            collection.revision()
        });
        let revisions = Vec::from_iter(noted.noted_compares().map(|(_, note)| note.unwrap().revision));
        assert_eq!(revisions, [second, first, second]);
    }

    proptest! {
        #[test]
        fn notes_never_change_the_result(steps in prop::collection::vec((0..12_u8, 0..8_u8, 0..120_usize), 1..40)) {
            let (good, mut log) = (Value::string("good"), TestLog::new());
            log.execute(txn((0..12).map(|name| put_op(&name.to_string(), good.clone())).collect()));
            let target = CompareOperand::Value(good.clone());
            let compares = vec![Compare { span: KeyRange::all(), relation: Relation::Equal, target }; 2];
            let plain = Txn::unconditional(Op::Txn(Box::new(Txn { compares, ..Txn::default() })));
            let mut noted = plain.clone();
            for (name, kind, mut work_bytes) in steps {
                let name = name.to_string();
                log.execute(txn(vec![match kind {
                    0 => put_op(&name, Value::string("bad")),
                    1 => Op::Delete { span: KeyRange { from: key(&name), ..KeyRange::all() }, include_previous: false },
                    _ => put_op(&name, good.clone()),
                }]));
                let (_, collection) = log.records.collections().iter().next().unwrap();
                prop_assert_eq!(collection.read_txn(&noted), collection.read_txn(&plain));
                collection.check_compares(&mut noted, &mut work_bytes);
                prop_assert!(noted.has_notes());
            }
        }
    }
}
