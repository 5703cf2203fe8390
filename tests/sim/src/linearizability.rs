//! The linearizability checker for one key: an exact, memoized search over all orders.
//!
//! The search walks through invocations and completions in order, and keeps every reachable pair of (key
//! state, pending operations already linearized). A completion keeps only the pairs in which its operation
//! is linearized. When nothing is pending, all pairs agree except on unknown operations, so the search space
//! collapses by itself. An operation of unknown outcome stays pending forever; a failed one is ignored.
//!
//! Two rules prune the search. Versions only grow, so operations are linearized in the order of their
//! reported versions. An operation that leaves the state unchanged is linearized as early as possible.
//!
//! Invariants:
//! 1. The verdict is exact, except that the search is inconclusive beyond [`PAIRS_MAX`] pairs.
//! 2. A key's versions only grow, also across deletes. An unknown write has an as yet unobserved version.
//!
//! Source: Wing and Gong 1993; Lowe 2017 (just-in-time linearization); per key by locality (Herlihy and Wing
//! 1990).

use crate::client_history::{ClientAction, ClientOutcome, Op};
use core::fmt::Write;
use std::collections::{BTreeMap, BTreeSet, HashSet};
use store::{Change, ChangeOutcome as Effect, Condition, Record, Value};

/// The search gives up beyond this many pairs.
pub const PAIRS_MAX: usize = 50_000;

/// The result of the search.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LinearizabilityVerdict {
    /// There is a legal order.
    Linearizable,
    /// There is no legal order. Holds a readable counterexample.
    NotLinearizable(String),
    /// The search limit was reached.
    Undecided,
}

/// The state of a key. If `is_exact` is false, the true version is some value above `version`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct State {
    value: Option<Value>,
    version: u64,
    is_exact: bool,
}

/// The state of a key, and the sorted indexes of the pending operations that are already linearized.
type Pair = (State, Vec<usize>);

/// Checks the operations of one key that starts out absent.
pub fn check(ops: &[Op]) -> LinearizabilityVerdict {
    let ops = prune(ops);
    match search(&ops) {
        Found::Legal => LinearizabilityVerdict::Linearizable,
        Found::TooMany => LinearizabilityVerdict::Undecided,
        Found::Stuck { at, states } => LinearizabilityVerdict::NotLinearizable(describe(&ops, at, &states)),
    }
}

enum Found {
    Legal,
    TooMany,
    Stuck { at: usize, states: Vec<State> },
}

/// Drops operations that cannot affect the verdict: void ones, and puts of unknown outcome whose value was
/// never observed. Those puts stay if a delete, or a condition on an unobserved version, may depend on them.
fn prune(ops: &[Op]) -> Vec<Op> {
    let observed: BTreeSet<u64> = ops.iter().filter_map(|o| o.outcome.version()).collect();
    let is_guess = |o: &Op| match &o.action {
        ClientAction::Change(c) => expected_version(c).is_some_and(|v| !observed.contains(&v)),
        ClientAction::Get => false,
    };
    let has_guess = ops.iter().any(is_guess);
    let has_delete = ops.iter().any(|o| matches!(o.action, ClientAction::Change(Change::Delete { .. })));
    let seen: BTreeSet<&Value> =
        ops.iter().filter_map(|o| o.outcome.observed_state().and_then(|s| s.0.as_ref())).collect();
    let is_expected = |v: &Value| {
        ops.iter()
            .any(|o| matches!(&o.action, ClientAction::Change(Change::TestAndSet { old, .. }) if old == v))
    };
    let is_idle = |o: &Op| match (&o.outcome, &o.action) {
        (ClientOutcome::Unknown, ClientAction::Change(Change::Put { value, .. })) => {
            !has_delete && !has_guess && !seen.contains(value) && !is_expected(value)
        }
        (_, ClientAction::Get | ClientAction::Change(_)) => false,
    };
    let mut out: Vec<Op> = ops.iter().filter(|o| !o.has_no_effect() && !is_idle(o)).cloned().collect();
    out.sort_by_key(|o| o.invoked);
    out
}

fn search(ops: &[Op]) -> Found {
    let mut events: BTreeMap<(u64, bool), usize> = BTreeMap::new();
    for (i, op) in ops.iter().enumerate() {
        events.insert((op.invoked, false), i);
        if op.latest_effect() < u64::MAX {
            events.insert((op.latest_effect(), true), i);
        }
    }
    let start = State { value: None, version: 0, is_exact: true };
    let mut pairs: BTreeSet<Pair> = BTreeSet::from([(start, Vec::new())]);
    let mut open: BTreeSet<usize> = BTreeSet::new();
    for ((_, is_completion), i) in events {
        if !is_completion {
            open.insert(i);
            continue;
        }
        let Some(next) = complete(ops, &pairs, &open, i) else { return Found::TooMany };
        if next.is_empty() {
            let states: BTreeSet<State> = pairs.into_iter().map(|p| p.0).collect();
            return Found::Stuck { at: i, states: states.into_iter().take(5).collect() };
        }
        open.remove(&i);
        pairs = without_dominated(ops, next);
    }
    Found::Legal
}

/// The pairs in which operation `i` is linearized, with `i` removed. `None` if the limit is reached.
fn complete(ops: &[Op], pairs: &BTreeSet<Pair>, open: &BTreeSet<usize>, i: usize) -> Option<BTreeSet<Pair>> {
    let mut tried: HashSet<Pair> = HashSet::new();
    let mut work: Vec<Pair> = pairs.iter().cloned().collect();
    let mut out = BTreeSet::new();
    while let Some(pair) = work.pop() {
        if let Ok(at) = pair.1.binary_search(&i) {
            let (state, mut taken) = pair;
            taken.remove(at);
            out.insert((state, taken));
            continue;
        }
        if tried.contains(&pair) {
            continue;
        }
        push_successors(ops, &pair, open, &mut work);
        tried.insert(pair);
        if tried.len() > PAIRS_MAX {
            return None;
        }
    }
    Some(out)
}

/// Pushes the pairs that result from linearizing one more operation.
fn push_successors(ops: &[Op], (state, taken): &Pair, open: &BTreeSet<usize>, work: &mut Vec<Pair>) {
    let with = |j: usize| {
        let mut all = taken.clone();
        all.insert(all.partition_point(|t| *t < j), j);
        all
    };
    let left =
        || open.iter().filter(|j| taken.binary_search(j).is_err()).filter_map(|j| Some((*j, ops.get(*j)?)));
    let has_known_outcome = |op: &Op| op.latest_effect() < u64::MAX;
    let lowest =
        left().filter(|(_, op)| has_known_outcome(op)).filter_map(|(_, op)| op.outcome.version()).min();
    let next: Vec<(usize, &Op)> = left()
        .filter(|(_, op)| {
            !has_known_outcome(op) || op.outcome.version().is_none_or(|v| lowest.is_none_or(|l| v <= l))
        })
        .collect();
    let from = work.len();
    let mut unknown: Vec<&ClientAction> = Vec::new();
    for (j, op) in next {
        if !has_known_outcome(op) {
            // Identical unknown operations are interchangeable, so only the earliest is tried.
            if unknown.contains(&&op.action) {
                continue;
            }
            unknown.push(&op.action);
        }
        let Some(after) = step(state, op) else { continue };
        if has_known_outcome(op) && after == *state {
            work.truncate(from);
            work.push((after, with(j)));
            return;
        }
        work.push((after, with(j)));
    }
}

/// Leaves out a pair if another has the same state and used fewer of the unknown operations.
fn without_dominated(ops: &[Op], pairs: BTreeSet<Pair>) -> BTreeSet<Pair> {
    if pairs.len() < 2 || pairs.len() > 2000 {
        return pairs;
    }
    let is_unknown = |j: &usize| ops.get(*j).is_some_and(|o| o.latest_effect() == u64::MAX);
    let all: Vec<Pair> = pairs.into_iter().collect();
    let is_dominated = |p: &Pair| {
        all.iter().any(|q| {
            q.0 == p.0
                && q.1.len() < p.1.len()
                && q.1.iter().all(|j| p.1.binary_search(j).is_ok())
                && p.1.iter().filter(|j| q.1.binary_search(j).is_err()).all(is_unknown)
        })
    };
    let keep: Vec<bool> = all.iter().map(|p| !is_dominated(p)).collect();
    all.iter().zip(keep).filter(|(_, k)| *k).map(|(p, _)| p.clone()).collect()
}

/// Applies an operation to the model. `None` if its outcome is impossible in this state.
fn step(state: &State, op: &Op) -> Option<State> {
    match (&op.action, &op.outcome) {
        (ClientAction::Get, ClientOutcome::Value { value, version }) => observe(state, value, *version),
        (ClientAction::Change(change), ClientOutcome::Changed { version, value }) => {
            match change.apply(&record_for(state, change), usize::MAX) {
                Effect::Write(new) => {
                    let is_value_consistent = value.is_none() || *value == new || !change.returns_value();
                    let is_legal = is_value_consistent && *version > state.version;
                    is_legal.then_some(State { value: new, version: *version, is_exact: true })
                }
                Effect::Unchanged => observe(state, &state.value, *version),
                Effect::Refused(_) => None,
            }
        }
        (ClientAction::Change(change), ClientOutcome::Refused { refusal, version, value }) => {
            let state = observe(state, value, *version)?;
            let record = Record { version: state.version, value: state.value.clone() };
            match change.apply(&record, usize::MAX) {
                Effect::Refused(r) if r == *refusal => Some(state),
                Effect::Refused(_) | Effect::Write(_) | Effect::Unchanged => None,
            }
        }
        (ClientAction::Change(change), ClientOutcome::Unknown) => {
            let record = record_for(state, change);
            match change.apply(&record, usize::MAX) {
                Effect::Write(value) => {
                    Some(State { value, version: record.version.max(state.version), is_exact: false })
                }
                Effect::Unchanged | Effect::Refused(_) => None,
            }
        }
        (ClientAction::Get | ClientAction::Change(_), _) => None,
    }
}

/// The version that a change is conditional on.
fn expected_version(change: &Change) -> Option<u64> {
    match change {
        Change::Put { condition: Condition::Version(v), .. }
        | Change::PutFor { condition: Condition::Version(v), .. }
        | Change::Patch { condition: Condition::Version(v), .. }
        | Change::SetTtl { condition: Condition::Version(v), .. }
        | Change::Delete { condition: Condition::Version(v) } => Some(*v),
        Change::KeepingTtl(change) => expected_version(&change.to_change()),
        Change::Put { .. }
        | Change::PutFor { .. }
        | Change::Delete { .. }
        | Change::TestAndSet { .. }
        | Change::AddOnNumber { .. }
        | Change::AddOnNumberFor { .. }
        | Change::Increment { .. }
        | Change::Patch { .. }
        | Change::SetTtl { .. }
        | Change::AddDelOnList { .. } => None,
    }
}

/// The record to apply `change` to. An unobserved version is assumed to be the one that it expects.
fn record_for(state: &State, change: &Change) -> Record {
    let version = match expected_version(change) {
        Some(v) if !state.is_exact && v > state.version => v,
        Some(_) | None => state.version,
    };
    Record { version, value: state.value.clone() }
}

/// The state after a client observed this value and version. `None` if that is impossible.
fn observe(state: &State, value: &Option<Value>, version: u64) -> Option<State> {
    if state.value != *value {
        return None;
    }
    // The tombstone of an absent key may have been reclaimed, and its version with it.
    if value.is_none() && version == 0 {
        return Some(state.clone());
    }
    let fits = if state.is_exact { version == state.version } else { version > state.version };
    fits.then(|| State { version, is_exact: true, ..state.clone() })
}

/// Formats a counterexample: the operations invoked before the failing completion, minus every read that is
/// not needed for the failure.
fn describe(ops: &[Op], at: usize, states: &[State]) -> String {
    let Some(stuck) = ops.get(at) else { return String::new() };
    let mut counterexample: Vec<Op> =
        ops.iter().filter(|o| o.invoked <= stuck.latest_effect()).cloned().collect();
    if counterexample.len() <= 300 {
        let mut i = 0;
        while i < counterexample.len() {
            let is_removable =
                counterexample.get(i).is_some_and(|o| o.outcome.observed_state().is_some() && o != stuck);
            let gone = is_removable.then(|| counterexample.remove(i));
            match gone {
                Some(op) if !matches!(search(&counterexample), Found::Stuck { .. }) => {
                    counterexample.insert(i, op);
                    i += 1;
                }
                Some(_) => {}
                None => i += 1,
            }
        }
    }
    let mut text = String::new();
    let skip = counterexample.len().saturating_sub(40);
    if skip > 0 {
        let _ = writeln!(text, "  ({skip} earlier operations left out)");
    }
    for op in counterexample.iter().skip(skip) {
        let mark = if op == stuck { "=>" } else { "  " };
        let _ = writeln!(text, "{mark}{op}");
    }
    let _ = write!(text, "  the marked operation cannot be linearized; possible states before it:");
    for s in states {
        let above = if s.is_exact { "" } else { "above " };
        let _ = write!(text, "\n    {:?} version {above}{}", s.value, s.version);
    }
    text
}
