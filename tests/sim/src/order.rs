//! Per-key history checks that need no search, and the entry point that runs all per-key checks.
//!
//! Invariants:
//! 1. Versions never go back in real time, and a version has one value.
//! 2. A counter includes every acknowledged increment once, and an unknown one at most once.
//! 3. An append-only list contains every acknowledged element, and no element twice. This check is exact, so
//!    such keys need no search.

use crate::client_history::{ClientAction, ClientOutcome, History, Op};
use crate::invariants::{Violation, violated};
use crate::linearizability::{self, LinearizabilityVerdict};
use num_bigint::BigInt;
use std::collections::BTreeMap;
use store::{Change, Data, Value};

/// Checks every key of a history. Returns the number of keys whose search was inconclusive.
pub fn check(history: &History) -> Result<usize, Violation> {
    let mut undecided = 0;
    for (key, ops) in history.by_key() {
        let named = |e: String| Violation { invariant: "I5", text: format!("key {key:?}: {e}") };
        versions_never_go_back(&ops).map_err(named)?;
        a_version_has_one_value(&ops).map_err(named)?;
        if is_list_of_additions(&ops) {
            list_keeps_all(&ops).map_err(named)?;
            continue;
        }
        counter_counts_once(&ops).map_err(named)?;
        match linearizability::check(&ops) {
            LinearizabilityVerdict::Linearizable => {}
            LinearizabilityVerdict::Undecided => undecided += 1,
            LinearizabilityVerdict::NotLinearizable(text) => {
                return violated("I5", format!("key {key:?} is not linearizable:\n{text}"));
            }
        }
    }
    Ok(undecided)
}

/// An operation that began after another one ended shows no lower version.
pub fn versions_never_go_back(ops: &[Op]) -> Result<(), String> {
    let mut ends: Vec<(u64, u64, &Op)> =
        ops.iter().filter_map(|o| Some((o.completed?, o.outcome.version()?, o))).collect();
    ends.sort_by_key(|e| e.0);
    let mut begins: Vec<(u64, &Op)> = ops.iter().filter_map(|o| Some((o.outcome.version()?, o))).collect();
    begins.sort_by_key(|b| b.1.invoked);
    let mut ends = ends.into_iter().peekable();
    let mut highest: Option<(u64, &Op)> = None;
    for (version, op) in begins {
        while let Some(e) = ends.next_if(|e| e.0 < op.invoked) {
            if highest.is_none_or(|h| h.0 < e.1) {
                highest = Some((e.1, e.2));
            }
        }
        if let Some((before, earlier)) = highest
            && before > version
        {
            return Err(format!("version {before} was followed by {version}:\n  {earlier}\n=>{op}"));
        }
    }
    Ok(())
}

/// Checks that all observations of a version have the same value.
pub fn a_version_has_one_value(ops: &[Op]) -> Result<(), String> {
    let mut known: BTreeMap<u64, (Option<Value>, &Op)> = BTreeMap::new();
    for op in ops {
        let Some(version) = op.outcome.version() else { continue };
        let value = match (&op.outcome, &op.action) {
            (ClientOutcome::Changed { value: Some(v), .. }, _) => Some(v.clone()),
            (ClientOutcome::Changed { .. }, ClientAction::Change(Change::Put { value, .. })) => {
                Some(value.clone())
            }
            (ClientOutcome::Changed { .. }, ClientAction::Change(Change::TestAndSet { new, .. })) => {
                Some(new.clone())
            }
            (ClientOutcome::Changed { .. }, ClientAction::Change(Change::Delete { .. })) => None,
            (ClientOutcome::Changed { .. }, ClientAction::Change(_) | ClientAction::Get) => continue,
            (outcome, _) => outcome.observed_state().and_then(|s| s.0.clone()),
        };
        let (first, by) = known.entry(version).or_insert_with(|| (value.clone(), op));
        if *first != value {
            return Err(format!("version {version} has two values:\n  {by}\n=>{op}"));
        }
    }
    Ok(())
}

/// Checks that a counter's final value is between the acknowledged and the possible sum of increments.
pub fn counter_counts_once(ops: &[Op]) -> Result<(), String> {
    let (mut done, mut maybe) = (BigInt::ZERO, BigInt::ZERO);
    for op in ops {
        match (&op.action, &op.outcome) {
            (ClientAction::Change(Change::AddOnNumber { by }), outcome) => {
                let Data::Int(by) = by.decode() else { return Ok(()) };
                if by < BigInt::ZERO {
                    return Ok(());
                }
                match outcome {
                    ClientOutcome::Changed { .. } => done += by,
                    ClientOutcome::Unknown => maybe += by,
                    ClientOutcome::Value { .. }
                    | ClientOutcome::Refused { .. }
                    | ClientOutcome::Failed(_) => {}
                }
            }
            (ClientAction::Change(_), _) => return Ok(()),
            (ClientAction::Get, _) => {}
        }
    }
    let last_change = ops.iter().filter(|o| o.action != ClientAction::Get).filter_map(|o| o.completed).max();
    let last = ops.iter().rfind(|o| {
        matches!(o.outcome, ClientOutcome::Value { .. }) && last_change.is_none_or(|c| c < o.invoked)
    });
    let Some(op) = last else { return Ok(()) };
    let total = match op.outcome.observed_state().and_then(|s| s.0.as_ref()).map(Value::decode) {
        None => BigInt::ZERO,
        Some(Data::Int(i)) => i,
        Some(other) => return Err(format!("a counter became {other:?}")),
    };
    if total < done || total > &done + &maybe {
        return Err(format!("{done} acknowledged and {maybe} unknown, but the counter is {total}:\n=>{op}"));
    }
    Ok(())
}

/// The element that an operation appends, if it is a plain append.
fn added(op: &Op) -> Option<Value> {
    let ClientAction::Change(Change::AddDelOnList { add, remove }) = &op.action else { return None };
    match (add.decode(), remove.decode()) {
        (Data::List(a), Data::List(r)) if a.len() == 1 && r.is_empty() => a.first().map(Value::encode),
        (_, _) => None,
    }
}

fn is_list_of_additions(ops: &[Op]) -> bool {
    ops.iter().any(|o| o.action != ClientAction::Get)
        && ops.iter().all(|o| {
            (o.action == ClientAction::Get || added(o).is_some())
                && !matches!(o.outcome, ClientOutcome::Refused { .. })
        })
}

/// The elements that a read saw, oldest first.
fn elements(op: &Op) -> Option<Result<Vec<Value>, String>> {
    let ClientOutcome::Value { value, .. } = &op.outcome else { return None };
    Some(match value.as_ref().map(Value::decode) {
        None => Ok(Vec::new()),
        Some(Data::List(l)) => Ok(l.iter().rev().map(Value::encode).collect()),
        Some(other) => Err(format!("a list became {other:?}:\n=>{op}")),
    })
}

/// Checks an append-only list. The longest read gives the order of all appends.
pub fn list_keeps_all(ops: &[Op]) -> Result<(), String> {
    let mut reads: Vec<(&Op, Vec<Value>)> = Vec::new();
    for op in ops {
        if let Some(l) = elements(op) {
            reads.push((op, l?));
        }
    }
    let Some(order) = reads.iter().map(|r| &r.1).max_by_key(|l| l.len()).cloned() else { return Ok(()) };
    let mut place: BTreeMap<&Value, usize> = BTreeMap::new();
    for (i, e) in order.iter().enumerate() {
        if place.insert(e, i + 1).is_some() {
            return Err(format!("element {e:?} is there twice"));
        }
    }
    // Order each write by its position, each read after the last write that it saw, unobserved writes last.
    let mut line: Vec<((usize, bool), u64, &Op)> = Vec::new();
    let mut adders: BTreeMap<Value, &Op> = BTreeMap::new();
    for op in ops {
        let Some(e) = added(op) else { continue };
        match (place.get(&e), &op.outcome) {
            (Some(_), ClientOutcome::Failed(_)) => {
                return Err(format!("a failed append is visible:\n=>{op}"));
            }
            (Some(p), _) => line.push(((*p, false), 0, op)),
            (None, ClientOutcome::Changed { version, .. }) => line.push(((usize::MAX, false), *version, op)),
            (None, _) => {}
        }
        adders.insert(e, op);
    }
    if let Some(e) = order.iter().find(|e| !adders.contains_key(*e)) {
        return Err(format!("element {e:?} was never added"));
    }
    for (op, list) in &reads {
        if !order.starts_with(list) {
            return Err(format!("a read saw another order than the longest one, {order:?}:\n=>{op}"));
        }
        line.push(((list.len(), true), op.invoked, op));
    }
    line.sort_by_key(|l| (l.0, l.1));
    let mut last_invoked: Option<&Op> = None;
    let mut version = 0;
    for (_, _, op) in line {
        if let Some(b) = last_invoked
            && op.latest_effect() < b.invoked
        {
            return Err(format!(
                "the first ended before the second began, but came after it:\n=>{op}\n  {b}"
            ));
        }
        if let Some(v) = op.outcome.version() {
            if v < version || (v == version && op.action != ClientAction::Get) {
                return Err(format!("version {v} after {version} in the order of the list:\n=>{op}"));
            }
            version = v;
        }
        if last_invoked.is_none_or(|b| b.invoked < op.invoked) {
            last_invoked = Some(op);
        }
    }
    Ok(())
}
