//! Transactions on a collection: evaluate the comparisons, then run the success or the failure branch.
//!
//! Invariants:
//! 1. All comparisons, including nested ones, see the state before the transaction. Each operation sees the
//!    effects of the operations before it.
//! 2. A transaction is atomic: if any operation would fail, it changes nothing.
//!
//! Source: etcd's `Txn`.

use super::item::{Item, LeaseId, Span, Until};
use super::query::{Budget, Page, Range, Ranged, Shows};
use super::{Collection, Fault, plain};
use crate::key::Key;
use crate::record::Index;
use crate::value::Value;
use core::cmp::Ordering;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// Keys that one transaction may scan, including deleted ones. The scan blocks the event loop.
pub const KEYS_MAX: u64 = 200_000;
/// Bytes that one transaction may return.
pub const SHOWN_BYTES_MAX: u64 = 16 << 20;

/// The field of a key that is compared, and the value that it is compared with.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Target {
    /// The number of writes to the key; 0 if it does not exist.
    Puts(i64),
    /// The revision that created the key; 0 if it does not exist.
    Created(i64),
    /// The revision that last modified the key; 0 if it does not exist.
    Changed(i64),
    /// The key's lease; 0 if it has none.
    Lease(i64),
    /// The key's value, compared bytewise. The comparison is always false for a missing key.
    Value(Value),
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
    pub span: Span,
    /// The operator.
    pub relation: Relation,
    /// The field and the right operand.
    pub target: Target,
}

/// Writes a key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Put {
    /// The key.
    pub key: Key,
    /// The new value. `None` keeps the current one, and the key must exist.
    pub value: Option<Value>,
    /// The new lease. `None` keeps the current one, and the key must exist.
    pub lease: Option<LeaseId>,
    /// Whether to return the previous version.
    pub shows_before: bool,
}

/// One operation of a transaction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Op {
    /// Reads a range.
    Range(Range),
    /// Writes a key.
    Put(Put),
    /// Deletes a range.
    Delete {
        /// The keys to delete.
        span: Span,
        /// Whether to return the deleted keys and values.
        shows_before: bool,
    },
    /// A nested transaction.
    Txn(Box<Txn>),
}

/// A transaction on one collection.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Txn {
    /// The comparisons.
    pub compares: Vec<Compare>,
    /// The operations to run if all comparisons hold.
    pub success: Vec<Op>,
    /// The operations to run otherwise.
    pub failure: Vec<Op>,
}

impl Txn {
    /// A transaction with one operation and no comparisons.
    pub fn just(op: Op) -> Txn {
        Txn { success: vec![op], ..Txn::default() }
    }

    /// Whether no key is put twice, or both put and deleted. A key may change only once per revision.
    pub fn is_sound(&self) -> bool {
        [&self.success, &self.failure].into_iter().all(|ops| written(ops).is_some())
    }

    /// Whether both branches only read.
    pub fn only_reads(&self) -> bool {
        self.success.iter().chain(&self.failure).all(|op| match op {
            Op::Range(_) => true,
            Op::Txn(t) => t.only_reads(),
            Op::Put(_) | Op::Delete { .. } => false,
        })
    }

    /// Whether it only reads and deletes, so that it adds nothing to memory but tombstones.
    pub fn shrinks(&self) -> bool {
        self.success.iter().chain(&self.failure).all(|op| match op {
            Op::Range(_) | Op::Delete { .. } => true,
            Op::Txn(t) => t.shrinks(),
            Op::Put(_) => false,
        })
    }

    /// Bytes of keys and values that it carries.
    pub fn size_bytes(&self) -> usize {
        let value = |v: &Value| v.as_bytes().len();
        let compares = self.compares.iter().map(|c| {
            let of_value = if let Target::Value(v) = &c.target { value(v) } else { 8 };
            16 + c.span.from.as_bytes().len() + of_value
        });
        let ops = self.success.iter().chain(&self.failure).map(|op| match op {
            Op::Range(r) => 48 + r.span.from.as_bytes().len(),
            Op::Put(p) => 24 + p.key.as_bytes().len() + p.value.as_ref().map_or(0, value),
            Op::Delete { span, .. } => 16 + span.from.as_bytes().len(),
            Op::Txn(t) => t.size_bytes(),
        });
        compares.chain(ops).sum()
    }
}

/// The keys that `ops` may put and the ranges that it may delete, or `None` if a put overlaps another write.
/// The two branches of a nested transaction exclude each other, so both may write the same key.
fn written(ops: &[Op]) -> Option<(BTreeSet<Key>, Vec<Span>)> {
    let (mut keys, mut spans): (BTreeSet<Key>, Vec<Span>) = (BTreeSet::new(), Vec::new());
    for op in ops {
        let (new_keys, new_spans) = match op {
            Op::Range(_) => continue,
            Op::Put(p) => ([p.key.clone()].into(), Vec::new()),
            Op::Delete { span, .. } => (BTreeSet::new(), vec![span.clone()]),
            Op::Txn(t) => {
                let (mut keys, mut spans) = written(&t.success)?;
                let other = written(&t.failure)?;
                keys.extend(other.0);
                spans.extend(other.1);
                (keys, spans)
            }
        };
        let is_met = |keys: &BTreeSet<Key>, spans: &[Span]| {
            spans.iter().any(|s| match &s.until {
                _ if s.is_empty() => false,
                Until::Itself => keys.contains(&s.from),
                Until::Before(end) => keys.range(&s.from..end).next().is_some(),
                Until::End => keys.range(&s.from..).next().is_some(),
            })
        };
        if !keys.is_disjoint(&new_keys) || is_met(&keys, &new_spans) || is_met(&new_keys, &spans) {
            return None;
        }
        keys.extend(new_keys);
        spans.extend(new_spans);
    }
    Some((keys, spans))
}

/// The result of one operation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Done {
    /// The result of [`Op::Range`].
    Range(Ranged),
    /// The result of [`Op::Put`].
    Put {
        /// The previous version, if it existed and was requested.
        before: Option<Item>,
    },
    /// The result of [`Op::Delete`].
    Deleted {
        /// The number of keys deleted.
        count: u64,
        /// The deleted keys, if they were requested.
        before: Vec<Item>,
    },
    /// The result of [`Op::Txn`].
    Txn(TxnDone),
}

/// The result of a transaction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TxnDone {
    /// Whether all comparisons held.
    pub succeeded: bool,
    /// One result for each operation of the branch that ran.
    pub results: Vec<Done>,
}

impl TxnDone {
    /// Approximate size of the returned keys and values.
    pub fn size_bytes(&self) -> usize {
        let of = |done: &Done| match done {
            Done::Range(r) => r.items.iter().map(Item::size_bytes).sum(),
            Done::Put { before } => before.as_ref().map_or(0, Item::size_bytes),
            Done::Deleted { before, .. } => before.iter().map(Item::size_bytes).sum(),
            Done::Txn(t) => t.size_bytes(),
        };
        self.results.iter().map(of).sum()
    }
}

/// The operations to run, after all comparisons have been evaluated.
struct Plan<'a> {
    succeeded: bool,
    steps: Vec<(&'a Op, Option<Plan<'a>>)>,
}

/// A revision under construction, with the keys changed so far.
pub(super) struct Changing {
    pub(super) index: Index,
    pub(super) keys: Vec<Key>,
}

impl Collection {
    pub(super) fn txn(&mut self, index: Index, txn: &Txn) -> Result<TxnDone, Fault> {
        let plan = self.plan(txn);
        let (mut keys, mut bytes) = (KEYS_MAX, SHOWN_BYTES_MAX);
        self.check(&plan, &mut keys, &mut bytes)?;
        let mut changing = Changing { index, keys: Vec::new() };
        let done = self.run(&plan, &mut changing);
        self.finish(changing);
        done
    }

    fn plan<'a>(&self, txn: &'a Txn) -> Plan<'a> {
        let succeeded = txn.compares.iter().all(|c| self.holds(c));
        let ops = if succeeded { &txn.success } else { &txn.failure };
        let nested = |op: &'a Op| if let Op::Txn(t) = op { Some(self.plan(t)) } else { None };
        Plan { succeeded, steps: ops.iter().map(|op| (op, nested(op))).collect() }
    }

    fn holds(&self, compare: &Compare) -> bool {
        let of = |number: u64| i64::try_from(number).unwrap_or(i64::MAX);
        let holds = |v: Option<&super::Version>| {
            let order = match &compare.target {
                Target::Puts(n) => v.map_or(0, |v| i64::from(v.puts)).cmp(n),
                Target::Created(n) => v.map_or(0, |v| of(v.created)).cmp(n),
                Target::Changed(n) => v.map_or(0, |v| of(v.changed)).cmp(n),
                Target::Lease(n) => v.map_or(0, |v| v.lease.0).cmp(n),
                Target::Value(value) => match v.and_then(|v| v.value.as_ref()) {
                    Some(v) => plain(v).cmp(plain(value)),
                    None => return false,
                },
            };
            compare.relation.holds(order)
        };
        let mut live = self.span(&compare.span).filter_map(|(_, h)| h.live()).peekable();
        if live.peek().is_none() { holds(None) } else { live.all(|v| holds(Some(v))) }
    }

    /// Checks, before anything is written, that every operation will succeed within the limits.
    fn check(&self, plan: &Plan<'_>, keys: &mut u64, bytes: &mut u64) -> Result<(), Fault> {
        for (op, nested) in &plan.steps {
            match op {
                Op::Range(r) => {
                    let page = self.page(r, Budget { keys_max: *keys, bytes_max: *bytes })?;
                    Self::spend(&page, r.shows != Shows::Count, keys, bytes)?;
                }
                Op::Put(p) => {
                    let is_there = self.histories.get(&p.key).is_some_and(|h| h.live().is_some());
                    if !is_there && (p.value.is_none() || p.lease.is_none()) {
                        return Err(Fault::NoKey);
                    }
                    if p.lease.is_some_and(|l| l != LeaseId::NONE && !self.leases.contains_key(&l)) {
                        return Err(Fault::NoLease);
                    }
                }
                Op::Delete { span, shows_before } => {
                    let shows = if *shows_before { Shows::All } else { Shows::Count };
                    let range = Range { shows, ..Range::of(span.clone()) };
                    let page = self.page(&range, Budget { keys_max: *keys, bytes_max: *bytes })?;
                    Self::spend(&page, *shows_before, keys, bytes)?;
                }
                Op::Txn(_) => {
                    if let Some(plan) = nested {
                        self.check(plan, keys, bytes)?;
                    }
                }
            }
        }
        Ok(())
    }

    fn spend(page: &Page, shows: bool, keys: &mut u64, bytes: &mut u64) -> Result<(), Fault> {
        let shown: usize = if shows { page.items.iter().map(Item::size_bytes).sum() } else { 0 };
        *keys = keys.saturating_sub(page.count);
        *bytes = bytes.saturating_sub(u64::try_from(shown).unwrap_or(u64::MAX));
        if page.next.is_some() || *keys == 0 || *bytes == 0 { Err(Fault::TooMuch) } else { Ok(()) }
    }

    fn run(&mut self, plan: &Plan<'_>, changing: &mut Changing) -> Result<TxnDone, Fault> {
        let mut results = Vec::with_capacity(plan.steps.len());
        for (op, nested) in &plan.steps {
            results.push(match op {
                Op::Range(r) => {
                    let all = Budget { keys_max: u64::MAX, bytes_max: u64::MAX };
                    let mut ranged = r.arrange(self.page(r, all)?);
                    if !changing.keys.is_empty() {
                        ranged.revision = changing.index;
                    }
                    Done::Range(ranged)
                }
                Op::Put(p) => Done::Put { before: self.put(changing, p).filter(|_| p.shows_before) },
                Op::Delete { span, shows_before } => {
                    let live = self.span(span).filter(|(_, h)| h.live().is_some());
                    let keys: Vec<Key> = live.map(|(k, _)| k.clone()).collect();
                    let count = u64::try_from(keys.len()).unwrap_or(u64::MAX);
                    let mut before = Vec::new();
                    for key in keys {
                        let item = self.delete(changing, key);
                        before.extend(item.filter(|_| *shows_before));
                    }
                    Done::Deleted { count, before }
                }
                Op::Txn(_) => match nested {
                    Some(plan) => Done::Txn(self.run(plan, changing)?),
                    None => continue,
                },
            });
        }
        Ok(TxnDone { succeeded: plan.succeeded, results })
    }

    fn put(&mut self, changing: &mut Changing, put: &Put) -> Option<Item> {
        let before = self.histories.get(&put.key).and_then(|h| h.live()).cloned();
        let value = put.value.clone().or_else(|| before.as_ref().and_then(|b| b.value.clone()));
        let lease = put.lease.or_else(|| before.as_ref().map(|b| b.lease)).unwrap_or_default();
        let created = before.as_ref().map_or(changing.index, |b| b.created);
        let puts = before.as_ref().map_or(0, |b| b.puts).saturating_add(1);
        self.write(changing, &put.key, (created, puts), lease, value);
        before.map(|b| b.item(&put.key))
    }
}
