//! The conditions of a transaction on a collection.
//!
//! They are the comparisons of etcd's `Txn`, and every replica evaluates them when it applies the
//! transaction. A leader checks a comparison of a large range in advance, and adds a *note* on how far it
//! holds (see `compare_scan`). For example, the note `{ revision: 10, rest: n }` says that it held for the
//! keys before `n` at revision 10. Replicas then visit only the keys from `n` on, and those that have changed
//! after revision 10.

mod note;

pub use note::CompareNote;

use super::{Collection, KeyRange, RangeEnd, VersionRef};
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
    /// Like `Value`, for an operand that a client has given as text. It also equals the value of another type
    /// that is written as this text. For example, the text `7` equals both the string "7" and the integer 7.
    Text {
        /// The text.
        text: Value,
        /// The typed value.
        typed: Value,
    },
    /// The stored form of a [`CompareNote`], which clients never send.
    Note(CompareNote),
}

impl CompareOperand {
    /// Bytes of its values.
    pub(super) fn value_bytes(&self) -> usize {
        match self {
            CompareOperand::Value(value) => value.as_bytes().len(),
            CompareOperand::Text { text, typed } => text.as_bytes().len() + typed.as_bytes().len(),
            CompareOperand::Note(note) => note.value_bytes(),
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
    /// Whether it holds for one key, which is missing if there is no version.
    pub(super) fn holds_for(&self, current: Option<VersionRef<'_>>) -> bool {
        let signed = |number: u64| i64::try_from(number).unwrap_or(i64::MAX);
        let stored = current.and_then(|v| v.value);
        let order = match &self.target {
            CompareOperand::Version(operand) => current.map_or(0, |v| i64::from(v.version)).cmp(operand),
            CompareOperand::CreateRevision(operand) => {
                current.map_or(0, |v| signed(v.create_revision)).cmp(operand)
            }
            CompareOperand::ModRevision(operand) => {
                current.map_or(0, |v| signed(v.mod_revision)).cmp(operand)
            }
            CompareOperand::Lease(operand) => current.map_or(0, |v| v.lease.0).cmp(operand),
            CompareOperand::Text { typed, .. } if stored == Some(typed.into()) => Ordering::Equal,
            CompareOperand::Value(value) | CompareOperand::Text { text: value, .. } => match stored {
                Some(stored) => stored.comparable_bytes().cmp(ValueRef::from(value).comparable_bytes()),
                None => return false,
            },
            // A note only occupies a place in the list of comparisons, and is no condition.
            CompareOperand::Note(_) => return true,
        };
        self.relation.holds(order)
    }

    /// The bound of a comparison `mod_revision < bound`, which asks that no key has changed since. Clients
    /// ask that of prefixes of any size, so it must not need a scan.
    fn unchanged_since(&self) -> Option<Index> {
        let CompareOperand::ModRevision(bound) = self.target else { return None };
        if self.relation != Relation::Less {
            return None;
        }
        Some(Index::try_from(bound).unwrap_or(0))
    }

    /// Whether it may have to visit every key of a range.
    pub(super) fn scans(&self) -> bool {
        self.span.until != RangeEnd::SingleKey && self.unchanged_since().is_none()
    }
}

impl Collection {
    /// Whether a comparison holds for all live keys of its range. A note only saves work.
    pub(super) fn holds(&self, compare: &Compare, note: Option<&CompareNote>) -> bool {
        let span = &compare.span;
        let holds = |version| compare.holds_for(Some(version));
        let mut live = self.live_versions(span).map(|(_, version)| version).peekable();
        if live.peek().is_none() {
            return compare.holds_for(None);
        }
        if let Some(revision) = compare.unchanged_since() {
            // Older keys satisfy this comparison, so they need no visit.
            return self.modified_since(span, revision).all(holds);
        }
        let Some(note) = note else { return live.all(holds) };
        // The note covers the keys before `rest`, unless they have changed since its revision.
        if let Some(from) = note.rest.clone() {
            let unchecked = KeyRange { from, ..span.clone() };
            if !self.live_versions(&unchecked).all(|(_, version)| holds(version)) {
                return false;
            }
        }
        self.modified_since(span, note.revision.saturating_add(1)).all(holds)
    }
}
