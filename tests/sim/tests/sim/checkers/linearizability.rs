//! The checkers reject bad histories and accept good ones.

use proptest::prelude::*;
use ring::Time;
use sim::client_history::{ClientAction, ClientOutcome, History};
use sim::linearizability::{self, LinearizabilityVerdict};
use sim::order;
use std::assert_matches;
use store::{Change, ChangeOutcome as Effect, ChangeRefusal, Condition, Data, Key, Record, Value};

/// One operation of a fixed history: invocation, completion (0 for never), action, outcome.
type Line = (u64, u64, ClientAction, ClientOutcome);

fn text(s: &str) -> Value {
    Value::string(s)
}
fn put(s: &str) -> ClientAction {
    ClientAction::Change(Change::Put { value: text(s), condition: Condition::Always })
}
fn delete() -> ClientAction {
    ClientAction::Change(Change::Delete { condition: Condition::Always })
}
fn add_one() -> ClientAction {
    ClientAction::Change(Change::AddOnNumber { by: Value::int(1) })
}
fn append(s: &str) -> ClientAction {
    let list = |v: Vec<Data>| Value::encode(&Data::List(v));
    ClientAction::Change(Change::AddDelOnList {
        add: list(vec![Data::String(s.into())]),
        remove: list(vec![]),
    })
}
fn done(version: u64) -> ClientOutcome {
    ClientOutcome::Changed { version, value: None }
}
fn sum(version: u64, i: i64) -> ClientOutcome {
    ClientOutcome::Changed { version, value: Some(Value::int(i)) }
}
fn saw(version: u64, s: &str) -> ClientOutcome {
    ClientOutcome::Value { value: Some(text(s)), version }
}
fn saw_int(version: u64, i: i64) -> ClientOutcome {
    ClientOutcome::Value { value: Some(Value::int(i)), version }
}
fn saw_list(version: u64, newest_first: &[&str]) -> ClientOutcome {
    let l = newest_first.iter().map(|s| Data::String((*s).into())).collect();
    ClientOutcome::Value { value: Some(Value::encode(&Data::List(l))), version }
}
fn absent(version: u64) -> ClientOutcome {
    ClientOutcome::Value { value: None, version }
}
fn failed() -> ClientOutcome {
    ClientOutcome::Failed("Unavailable".into())
}

fn history(lines: &[Line]) -> History {
    let mut h = History::default();
    for (i, (from, _, action, _)) in lines.iter().enumerate() {
        h.invoke(i, Key::new(b"k"), action.clone(), (*from, Time(*from)));
    }
    for (i, (_, to, _, outcome)) in lines.iter().enumerate().filter(|l| l.1.1 > 0) {
        h.complete(i, outcome.clone(), (*to, Time(*to)));
    }
    h
}

/// Rejected by the search alone, and by all checks together.
fn rejected(lines: &[Line]) {
    let h = history(lines);
    let ops: Vec<_> = h.iter().map(|o| o.1.clone()).collect();
    let verdict = linearizability::check(&ops);
    assert_matches!(verdict, LinearizabilityVerdict::NotLinearizable(_));
    assert!(order::check(&h).is_err());
}

fn accepted(lines: &[Line]) {
    let h = history(lines);
    let ops: Vec<_> = h.iter().map(|o| o.1.clone()).collect();
    assert_eq!(linearizability::check(&ops), LinearizabilityVerdict::Linearizable);
    assert_eq!(order::check(&h), Ok(0));
}

#[test]
fn a_stale_read_is_rejected() {
    rejected(&[(1, 2, put("a"), done(1)), (3, 4, put("b"), done(2)), (5, 6, ClientAction::Get, saw(1, "a"))]);
}

#[test]
fn a_lost_write_is_rejected() {
    rejected(&[(1, 2, put("a"), done(1)), (3, 4, ClientAction::Get, absent(0))]);
    rejected(&[
        (1, 2, append("a"), done(1)),
        (3, 4, append("b"), done(2)),
        (5, 6, ClientAction::Get, saw_list(2, &["b"])),
    ]);
}

#[test]
fn a_double_increment_is_rejected() {
    rejected(&[
        (1, 2, add_one(), sum(1, 1)),
        (3, 4, add_one(), sum(2, 2)),
        (5, 6, ClientAction::Get, saw_int(3, 3)),
    ]);
    // An increment of unknown outcome may have been applied once, but not twice.
    rejected(&[(1, 0, add_one(), ClientOutcome::Unknown), (5, 6, ClientAction::Get, saw_int(3, 2))]);
}

#[test]
fn a_failed_write_that_is_seen_is_rejected() {
    rejected(&[
        (1, 2, put("a"), done(1)),
        (3, 4, put("b"), failed()),
        (5, 6, ClientAction::Get, saw(2, "b")),
    ]);
    rejected(&[(1, 2, append("a"), failed()), (5, 6, ClientAction::Get, saw_list(2, &["a"]))]);
}

#[test]
fn a_read_that_goes_back_is_rejected() {
    rejected(&[
        (1, 2, put("a"), done(1)),
        (3, 20, put("b"), done(2)),
        (5, 6, ClientAction::Get, saw(2, "b")),
        (7, 8, ClientAction::Get, saw(1, "a")),
    ]);
}

#[test]
fn a_resurrected_delete_is_rejected() {
    rejected(&[(1, 2, put("a"), done(1)), (3, 4, delete(), done(2)), (5, 6, ClientAction::Get, saw(1, "a"))]);
    rejected(&[
        (1, 2, put("a"), done(1)),
        (3, 4, delete(), done(2)),
        (5, 6, ClientAction::Get, absent(2)),
        (7, 8, ClientAction::Get, saw(3, "a")),
    ]);
}

#[test]
fn versions_that_go_back_are_rejected() {
    rejected(&[(1, 2, put("a"), done(5)), (3, 4, put("b"), done(4))]);
    rejected(&[(1, 2, put("a"), done(5)), (3, 4, delete(), done(6)), (5, 6, put("b"), done(6))]);
}

#[test]
fn an_impossible_refusal_is_rejected() {
    let absent_only = ClientAction::Change(Change::Put { value: text("x"), condition: Condition::Absent });
    let exists =
        ClientOutcome::Refused { refusal: ChangeRefusal::Exists, version: 1, value: Some(text("a")) };
    accepted(&[(1, 2, put("a"), done(1)), (3, 4, absent_only.clone(), exists.clone())]);
    rejected(&[(1, 2, put("a"), done(1)), (3, 4, delete(), done(2)), (5, 6, absent_only, exists)]);
}

#[test]
fn a_duplicate_element_is_rejected() {
    rejected(&[(1, 2, append("a"), done(1)), (3, 4, ClientAction::Get, saw_list(2, &["a", "a"]))]);
}

#[test]
fn overlapping_operations_may_take_either_order() {
    accepted(&[
        (1, 10, put("a"), done(2)),
        (2, 11, put("b"), done(1)),
        (3, 4, ClientAction::Get, absent(0)),
        (5, 6, ClientAction::Get, saw(1, "b")),
        (12, 13, ClientAction::Get, saw(2, "a")),
    ]);
}

#[test]
fn an_unknown_write_may_come_late_or_never() {
    accepted(&[
        (1, 0, put("u"), ClientOutcome::Unknown),
        (2, 3, put("a"), done(1)),
        (4, 5, ClientAction::Get, saw(1, "a")),
        (6, 7, ClientAction::Get, saw(9, "u")),
        (8, 9, put("b"), done(10)),
    ]);
    accepted(&[(1, 0, put("u"), ClientOutcome::Unknown), (2, 3, ClientAction::Get, absent(0))]);
    accepted(&[
        (1, 0, append("u"), ClientOutcome::Unknown),
        (2, 3, append("a"), done(1)),
        (4, 5, ClientAction::Get, saw_list(4, &["u", "a"])),
    ]);
    // But once only.
    rejected(&[
        (1, 0, put("u"), ClientOutcome::Unknown),
        (4, 5, ClientAction::Get, saw(1, "u")),
        (6, 7, put("a"), done(2)),
        (8, 9, ClientAction::Get, saw(3, "u")),
    ]);
}

#[test]
fn many_unknown_increments_keep_the_search_tractable() {
    let mut lines: Vec<Line> = (0..40).map(|i| (i + 1, 0, add_one(), ClientOutcome::Unknown)).collect();
    for i in 0..20u64 {
        let t = 100 + 10 * i;
        lines.push((t, t + 1, add_one(), sum(100 + 10 * i, 1 + i64::try_from(i * 2).expect("small"))));
    }
    accepted(&lines);
}

/// A real register under random overlap: each operation takes effect at its own moment inside its interval,
/// and some outcomes are hidden.
fn real(choices: &[(u8, u8, u8, u8)], kind: u8) -> Vec<Line> {
    let mut record = Record::default();
    let mut lines: Vec<Line> = Vec::new();
    for (i, (what, before, after, roll)) in choices.iter().enumerate() {
        let n = u64::try_from(i).expect("small") + 1;
        let effect_time = n * 100;
        // Distinct even and odd offsets keep all timestamps unique.
        let from =
            (effect_time - u64::from(*before).min(99 + effect_time - 100)).saturating_mul(1000) + n * 2;
        let to = (effect_time + u64::from(*after)) * 1000 + n * 2 + 1;
        let action = match (kind, what % 8) {
            (_, 0..=2) => ClientAction::Get,
            (0, _) => add_one(),
            (1, _) => append(&format!("e{i}")),
            (_, 3) => delete(),
            (_, 4) => ClientAction::Change(Change::Put {
                value: text(&format!("v{i}")),
                condition: Condition::Version(record.version),
            }),
            (_, 5) => ClientAction::Change(Change::TestAndSet {
                old: record.value.clone().unwrap_or(text("none")),
                new: text(&format!("v{i}")),
            }),
            (_, 6) => ClientAction::Change(Change::Put {
                value: text(&format!("v{i}")),
                condition: Condition::Absent,
            }),
            (_, _) => put(&format!("v{i}")),
        };
        let is_failed = roll % 16 == 1 && action != ClientAction::Get;
        let outcome = match &action {
            _ if is_failed => failed(),
            ClientAction::Get => {
                ClientOutcome::Value { value: record.value.clone(), version: record.version }
            }
            ClientAction::Change(c) => match c.apply(&record, usize::MAX) {
                Effect::Write(value) => {
                    let returned = value.clone().filter(|_| c.returns_value());
                    record = Record { version: n, value };
                    ClientOutcome::Changed { version: n, value: returned }
                }
                Effect::Unchanged => ClientOutcome::Changed { version: record.version, value: None },
                Effect::Refused(refusal) => {
                    ClientOutcome::Refused { refusal, version: record.version, value: record.value.clone() }
                }
            },
        };
        if roll % 8 == 0 {
            lines.push((from, 0, action, ClientOutcome::Unknown));
        } else {
            lines.push((from, to, action, outcome));
        }
    }
    lines
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 1000, failure_persistence: None, ..ProptestConfig::default() })]
    #[test]
    fn histories_of_a_real_register_are_accepted(
        choices in prop::collection::vec(any::<(u8, u8, u8, u8)>(), 1..60), kind in 0u8..3,
    ) {
        let h = history(&real(&choices, kind));
        prop_assert_eq!(order::check(&h), Ok(0));
    }

    #[test]
    fn a_read_of_an_overwritten_value_is_rejected(
        choices in prop::collection::vec(any::<(u8, u8, u8, u8)>(), 5..40), kind in 0u8..3,
    ) {
        let mut lines = real(&choices, kind);
        let end = lines.iter().map(|l| l.1.max(l.0)).max().unwrap_or(0) + 10;
        let versions: Vec<u64> = lines.iter().filter_map(|l| l.3.version()).collect();
        let Some(old) = lines.iter().find_map(|l| match &l.3 {
            ClientOutcome::Value { value: Some(v), version }
                if versions.iter().any(|w| w > version) => Some((v.clone(), *version)),
            _ => None,
        }) else { return Ok(()) };
        lines.push((end, end + 1, ClientAction::Get, ClientOutcome::Value { value: Some(old.0), version: old.1 }));
        prop_assert!(order::check(&history(&lines)).is_err());
    }
}
