//! Lists as Scalaris has them: a string is a list of code points.
//!
//! Source: Scalaris, `util:sublist/3`; the Erlang reference manual, "Term Comparisons".

use crate::api::operation::{Outcome, Part};
use num_bigint::BigInt;
use std::collections::BTreeMap;
use store::value::{Elements, ValueError, View};
use store::{Change, Data, Value};

/// How `test_and_set` and the removal of list elements compare values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Equality {
    /// Values of different types differ, as in the store.
    Typed,
    /// A string also equals the list of its code points, except inside an object, where Erlang clients tag
    /// lists.
    Erlang,
}

impl Equality {
    /// Whether the store could miss an element that `change` removes, because it is stored in another form.
    pub(super) fn needs_stored_list(self, change: &Change) -> bool {
        let (Equality::Erlang, Change::AddDelOnList { remove, .. }) = (self, change) else { return false };
        elements(remove).any(|element| matches!(element, View::String(_) | View::List(_)))
    }

    /// Rewrites the values that `change` compares into the forms in which they are stored, so that the store
    /// finds them.
    pub(super) fn resolve(self, change: Change, stored: Option<&Value>) -> Change {
        if self.needs_stored_list(&change)
            && let Change::AddDelOnList { add, remove } = &change
        {
            let candidates = elements(add).chain(stored.into_iter().flat_map(elements));
            return Change::AddDelOnList { add: add.clone(), remove: first_matches(remove, candidates) };
        }
        if let (Equality::Erlang, Change::TestAndSet { old, new }, Some(stored)) = (self, &change, stored)
            && normal_form(old.view()) == normal_form(stored.view())
        {
            return Change::TestAndSet { old: stored.clone(), new: new.clone() };
        }
        change
    }
}

/// For each element of `wanted`, the first of `candidates` that equals it and has not been taken.
fn first_matches<'a>(wanted: &Value, candidates: impl Iterator<Item = View<'a>>) -> Value {
    let mut left: BTreeMap<Value, usize> = BTreeMap::new();
    elements(wanted).for_each(|element| *left.entry(normal_form(element)).or_default() += 1);
    let is_wanted = |candidate: &View<'_>| {
        left.get_mut(&normal_form(candidate.clone())).filter(|n| **n > 0).map(|n| *n -= 1).is_some()
    };
    let found: Vec<Value> = candidates.filter(is_wanted).map(owned).collect();
    list_of(found.len(), found.into_iter())
}

/// The representative of all values that Erlang considers equal: every list of code points is a string.
fn normal_form(view: View<'_>) -> Value {
    let View::List(list) = view else { return owned(view) };
    let character = |element| {
        let View::Int(code) = element else { return None };
        char::from_u32(u32::try_from(code).ok()?)
    };
    match list.clone().map(character).collect::<Option<String>>() {
        Some(text) => Value::string(&text),
        None => list_of(list.clone().count(), list.map(normal_form)),
    }
}

/// A string as a list of code points.
pub fn characters(text: &str) -> Value {
    list_of(text.chars().count(), text.chars().map(code_point))
}

/// Reads a part of a list or string.
pub fn read_part(list: &Value, part: Part) -> Outcome {
    if let Some(text) = list.as_str() {
        let length = text.chars().count();
        let value = match part {
            Part::Random(number) => {
                number.checked_rem(length).and_then(|i| text.chars().nth(i)).map(code_point)
            }
            Part::Sublist { start, length: walk } => {
                let (skipped, taken) = span(length, start, walk);
                let forwards: String = text.chars().skip(skipped).take(taken).collect();
                Some(Value::string(&if walk < 0 { forwards.chars().rev().collect() } else { forwards }))
            }
        };
        return value.map_or(Outcome::EmptyList, |value| Outcome::Part { value, length });
    }
    let View::List(mut all) = list.view() else { return Outcome::NotAList };
    let length = all.clone().count();
    let value = match part {
        Part::Random(number) => number.checked_rem(length).and_then(|i| all.nth(i)).map(owned),
        Part::Sublist { start, length: walk } => {
            let (skipped, taken) = span(length, start, walk);
            all.by_ref().take(skipped).for_each(drop);
            Some(if walk < 0 { reversed(all, taken) } else { list_of(taken, all.map(owned)) })
        }
    };
    value.map_or(Outcome::EmptyList, |value| Outcome::Part { value, length })
}

/// How many elements precede a sublist, and how many it has. `start` and `walk` are those of
/// `Part::Sublist`. A start outside the list moves to its edge if the walk leads into the list.
///
/// In a list of 5, the start 4 and the walk -2 select the elements 4 and 3, so the result is `(2, 2)`.
fn span(length: usize, start: i64, walk: i64) -> (usize, usize) {
    let magnitude = |n: i64| usize::try_from(n.unsigned_abs()).unwrap_or(usize::MAX);
    if walk >= 0 {
        let skipped = if start > 0 {
            (magnitude(start) - 1).min(length)
        } else {
            length.saturating_sub(magnitude(start))
        };
        (skipped, magnitude(walk).min(length - skipped))
    } else {
        let end = if start > 0 {
            magnitude(start).min(length)
        } else {
            (length + 1).saturating_sub(magnitude(start).max(1))
        };
        let taken = magnitude(walk).min(end);
        (end - taken, taken)
    }
}

/// The first `count` elements, in reverse order. It works in blocks, because a view is many times larger than
/// a small element.
fn reversed(mut elements: Elements<'_>, count: usize) -> Value {
    const BLOCK: usize = 1024;
    let mut blocks = Vec::new();
    for first in (0..count).step_by(BLOCK) {
        blocks.push(elements.clone().take(BLOCK.min(count - first)));
        elements.nth(BLOCK - 1);
    }
    list_of(
        count,
        blocks.into_iter().rev().flat_map(|block| block.collect::<Vec<_>>().into_iter().rev()).map(owned),
    )
}

fn code_point(character: char) -> Value {
    Value::encode(&Data::Int(BigInt::from(u32::from(character))))
}

fn elements(list: &Value) -> impl Iterator<Item = View<'_>> {
    if let View::List(elements) = list.view() { Some(elements) } else { None }.into_iter().flatten()
}

/// A list of the first `count` of `elements`, which come from lists and so are not nested too deeply.
fn list_of(count: usize, mut elements: impl Iterator<Item = Value>) -> Value {
    Value::try_list(vec![(); count], |()| elements.next().ok_or(ValueError::Malformed))
        .expect("the elements were counted, and are parts of a valid list")
}

/// Copies a part of a value.
fn owned(view: View<'_>) -> Value {
    match view {
        View::Null => Value::encode(&Data::Null),
        View::Bool(b) => Value::encode(&Data::Bool(b)),
        View::Int(i) => Value::encode(&Data::Int(i)),
        View::Double(d) => Value::encode(&Data::Double(d)),
        View::String(text) => Value::string(text),
        View::Bytes(bytes) => Value::bytes(bytes),
        View::List(list) => list_of(list.clone().count(), list.map(owned)),
        View::Object(members) => {
            let members = members.map(|(name, member)| (name.to_owned(), member)).collect();
            Value::try_object(members, |member| Ok::<_, ValueError>(owned(member)))
                .expect("a part of a valid value")
        }
    }
}
