//! The comparisons of a transaction.
//!
//! A leader checks a comparison of many keys in slices, and notes the result in the transaction. Applying that then visits
//! only the keys that have changed since.
//!
//! Invariant: such a note changes the work of a transaction, and never its result.

use super::{Collection, KeyRange, Op, RangeEnd, Txn, VersionRef};
use crate::key::Key;
use crate::record::Index;
use crate::value::{Value, ValueRef};
use core::cmp::Ordering;
use serde::{Deserialize, Serialize};

/// The field of a key that is compared, and the value that it is compared with.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CompareOperand {
    /// The number of writes to the key; 0 if it does not exist.
    Version(i64),
    /// The revision that created the key; 0 if it does not exist.
    CreateRevision(i64),
    /// The revision that last modified the key; 0 if it does not exist.
    ModRevision(i64),
    /// The key's lease; 0 if it has none.
    Lease(i64),
    /// The key's value, compared bytewise. The comparison is always false for a missing key.
    Value(Value),
    /// Like `Value` with a text, which also equals the typed value that is written as this text. Needs feature level 3.
    Text {
        /// The text.
        text: Value,
        /// The typed value.
        typed: Value,
    },
    /// No comparison, but a note about the next one. Needs feature level 5.
    Note(CompareNote),
}

/// How far a leader has checked a comparison of a range.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CompareNote {
    /// The comparison holds for the keys before `rest` that were last modified at or before this revision.
    pub revision: Index,
    /// The first key for which that is not known, if there is one.
    pub rest: Option<Key>,
}

impl CompareOperand {
    /// Bytes of its values.
    pub(super) fn size_bytes(&self) -> usize {
        match self {
            CompareOperand::Value(value) => value.as_bytes().len(),
            CompareOperand::Text { text, typed } => text.as_bytes().len() + typed.as_bytes().len(),
            CompareOperand::Note(note) => note.rest.as_ref().map_or(0, |key| key.as_bytes().len()),
            CompareOperand::Version(_)
            | CompareOperand::CreateRevision(_)
            | CompareOperand::ModRevision(_)
            | CompareOperand::Lease(_) => 0,
        }
    }
}

/// A comparison operator. The key's field is the left operand.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Relation {
    /// `==`
    #[default]
    Equal,
    /// `!=`
    NotEqual,
    /// `>`
    Greater,
    /// `<`
    Less,
}

impl Relation {
    fn holds(self, order: Ordering) -> bool {
        match self {
            Relation::Equal => order.is_eq(),
            Relation::NotEqual => order.is_ne(),
            Relation::Greater => order.is_gt(),
            Relation::Less => order.is_lt(),
        }
    }
}

/// A comparison that must hold for every key of a range.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Compare {
    /// The keys to compare. If the range has no live key, the comparison is evaluated for a missing key.
    pub span: KeyRange,
    /// The operator.
    pub relation: Relation,
    /// The field and the right operand.
    pub target: CompareOperand,
}

impl Compare {
    fn holds_for(&self, v: Option<VersionRef<'_>>) -> bool {
        let signed = |number: u64| i64::try_from(number).unwrap_or(i64::MAX);
        let stored = v.and_then(|v| v.value);
        let order = match &self.target {
            CompareOperand::Version(n) => v.map_or(0, |v| i64::from(v.version)).cmp(n),
            CompareOperand::CreateRevision(n) => v.map_or(0, |v| signed(v.create_revision)).cmp(n),
            CompareOperand::ModRevision(n) => v.map_or(0, |v| signed(v.mod_revision)).cmp(n),
            CompareOperand::Lease(n) => v.map_or(0, |v| v.lease.0).cmp(n),
            CompareOperand::Text { typed, .. } if stored == Some(typed.into()) => Ordering::Equal,
            CompareOperand::Value(value) | CompareOperand::Text { text: value, .. } => match stored {
                Some(stored) => stored.comparable_bytes().cmp(ValueRef::from(value).comparable_bytes()),
                None => return false,
            },
            CompareOperand::Note(_) => return true,
        };
        self.relation.holds(order)
    }

    /// The first revision that violates it, if it asks that nothing has changed. Clients do so for prefixes of any size.
    fn unchanged_since(&self) -> Option<Index> {
        let CompareOperand::ModRevision(bound) = self.target else { return None };
        (self.relation == Relation::Less).then(|| Index::try_from(bound).unwrap_or(0))
    }

    /// Whether it may have to visit every key of a range.
    pub(super) fn scans(&self) -> bool {
        self.span.until != RangeEnd::SingleKey && self.unchanged_since().is_none()
    }
}

impl Txn {
    /// Its own comparisons, each with the note that precedes it.
    pub(super) fn noted_compares(&self) -> impl Iterator<Item = (&Compare, Option<&CompareNote>)> {
        let mut note = None;
        self.compares.iter().filter_map(move |compare| {
            let CompareOperand::Note(next) = &compare.target else { return Some((compare, note.take())) };
            note = Some(next);
            None
        })
    }

    /// The sum of a measure over its comparisons and those of nested transactions.
    pub(super) fn sum_compares(&self, measure: &dyn Fn(&Compare) -> usize) -> usize {
        let ops = self.success.iter().chain(&self.failure);
        let nested = ops.map(|op| if let Op::Txn(txn) = op { txn.sum_compares(measure) } else { 0 });
        self.compares.iter().map(measure).chain(nested).fold(0, usize::saturating_add)
    }

    /// Whether [`Collection::check_compares`] has begun with it.
    pub fn has_notes(&self) -> bool {
        self.sum_compares(&|compare| usize::from(matches!(compare.target, CompareOperand::Note(_)))) > 0
    }

    /// The number of comparisons that would get a note.
    pub fn scanning_compares(&self) -> usize {
        self.sum_compares(&|compare| usize::from(compare.scans()))
    }
}

impl Collection {
    pub(super) fn holds(&self, compare: &Compare, note: Option<&CompareNote>) -> bool {
        let (span, holds) = (&compare.span, |version| compare.holds_for(Some(version)));
        let mut live = self.live_versions(span).map(|(_, version)| version).peekable();
        if live.peek().is_none() {
            compare.holds_for(None)
        } else if let Some(revision) = compare.unchanged_since() {
            self.modified_since(span, revision).all(holds)
        } else if let Some(CompareNote { revision, rest }) = note {
            let rest = rest.clone().map(|from| KeyRange { from, ..span.clone() });
            rest.is_none_or(|rest| self.live_versions(&rest).all(|(_, version)| holds(version)))
                && self.modified_since(span, revision.saturating_add(1)).all(holds)
        } else {
            live.all(holds)
        }
    }

    /// Checks a transaction's comparisons of ranges until the work is used up, and notes how far they hold. Returns whether
    /// the branches that it would take now are known.
    pub fn check_compares(&self, txn: &mut Txn, work_bytes: &mut usize) -> bool {
        // `None` once the work is used up.
        let (mut compares, mut all_hold) = (Vec::new(), Some(true));
        for (compare, note) in txn.noted_compares() {
            let first = || CompareNote { revision: self.revision, rest: Some(compare.span.from.clone()) };
            let mut note = compare.scans().then(|| note.cloned().unwrap_or_else(first));
            if all_hold == Some(true) {
                let is_known = note.as_mut().is_none_or(|note| self.advance(compare, note, work_bytes));
                all_hold = is_known.then(|| self.holds(compare, note.as_ref()));
            }
            let span = KeyRange::one(Key::new(b""));
            compares.extend(note.map(|note| Compare {
                span,
                relation: Relation::Equal,
                target: CompareOperand::Note(note),
            }));
            compares.push(compare.clone());
        }
        txn.compares = compares;
        let Some(all_hold) = all_hold else { return false };
        let mut ops = if all_hold { &mut txn.success } else { &mut txn.failure }.iter_mut();
        ops.all(|op| if let Op::Txn(nested) = op { self.check_compares(nested, work_bytes) } else { true })
    }

    /// Returns whether the note has reached the end of the range, or a key that violates the comparison.
    fn advance(&self, compare: &Compare, note: &mut CompareNote, work_bytes: &mut usize) -> bool {
        let Some(from) = note.rest.take() else { return true };
        for (key, version) in self.versions_at(&KeyRange { from, ..compare.span.clone() }, Index::MAX) {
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
    use crate::testing::{TestLog, key, put_op, txn};
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn notes_never_change_the_result(steps in prop::collection::vec((0..12_u8, 0..8_u8, 0..40_usize), 1..40)) {
            let (good, mut log) = (Value::string("good"), TestLog::new());
            log.execute(txn((0..12).map(|name| put_op(&name.to_string(), good.clone())).collect()));
            let target = CompareOperand::Value(good.clone());
            let compares = vec![Compare { span: KeyRange::all(), relation: Relation::Equal, target }];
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
