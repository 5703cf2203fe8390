//! The responses that the clients of one collection received, and the checks against what its watches and a
//! final list show.

use client::{Item, Revision, Value};
use harness::Res;
use harness::poll::ensure;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

/// The outcome of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WriteOutcome {
    Acknowledged { revision: u64 },
    NotApplied,
    Unknown,
}

/// The expected state of a lease and its key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LeaseState {
    /// It outlasts the run.
    Held,
    Revoked,
    /// The outcome of its revocation is unknown.
    Unknown,
    /// It is not renewed, and must not expire before this time.
    Expiring(Instant),
}

#[derive(Debug, Default)]
pub(super) struct Ledger {
    /// Every write's key and outcome, by its unique value.
    pub(super) writes: BTreeMap<String, (String, WriteOutcome)>,
    /// Every lease whose key was acknowledged, by that key.
    pub(super) leases: BTreeMap<String, (i64, LeaseState)>,
    /// The highest revision that any client has seen.
    pub(super) revision_max: u64,
    /// What each watch has delivered.
    pub(super) watches: Vec<Vec<Revision>>,
    /// The violations that the clients detected while they ran.
    pub(super) violations: Vec<String>,
}

impl Ledger {
    /// Records the revision of a response. `floor` is the lowest that it may be, given what was seen before
    /// the request.
    pub(super) fn observe(&mut self, floor: u64, revision: u64) {
        if revision < floor {
            self.violations.push(format!("the revision fell: {revision} after {floor} was reached"));
        }
        self.revision_max = self.revision_max.max(revision);
    }

    /// Checks that `delivered` is the history of the writes, without gaps or duplicates, and that it leads to
    /// `items`.
    pub(super) fn check_watch(&self, delivered: &[Revision], items: &[Item]) -> Res<()> {
        let mut state: BTreeMap<&str, &Item> = BTreeMap::new();
        let (mut seen, mut last) = (BTreeSet::new(), 0);
        for Revision { revision, events } in delivered {
            ensure(*revision > last, || format!("revision {revision} was delivered after {last}"))?;
            last = *revision;
            for item in events.iter().map(|event| &event.item) {
                let Some(value) = &item.value else {
                    ensure(state.remove(&*item.key).is_some(), || format!("a gap before {item:?}"))?;
                    continue;
                };
                let puts = state.insert(&item.key, item).map_or(0, |before| before.puts);
                ensure(item.puts == puts + 1, || format!("a gap between put {puts} and {item:?}"))?;
                let value = text(value);
                let is_expected = self.writes.get(&value).is_some_and(|(key, outcome)| {
                    let acknowledged = WriteOutcome::Acknowledged { revision: *revision };
                    *key == item.key && [acknowledged, WriteOutcome::Unknown].contains(outcome)
                });
                ensure(is_expected, || format!("{item:?} was written as {:?}", self.writes.get(&value)))?;
                ensure(seen.insert(value), || format!("{item:?} was applied twice"))?;
            }
        }
        for (value, (key, outcome)) in &self.writes {
            let is_missing = matches!(outcome, WriteOutcome::Acknowledged { .. }) && !seen.contains(value);
            ensure(!is_missing, || format!("LOST: {key} = {value}, {outcome:?}, was not delivered"))?;
        }
        for item in items {
            let watched = state.remove(&*item.key);
            ensure(watched == Some(item), || {
                format!("{item:?} is listed, but the watch ends at {watched:?}")
            })?;
        }
        ensure(state.is_empty(), || format!("LOST: these keys are not listed: {:?}", state.keys()))
    }

    /// Checks that exactly the held leases still have their keys.
    pub(super) fn check_leases(&self, items: &[Item]) -> Res<()> {
        let listed: BTreeMap<&str, i64> = items.iter().map(|item| (&*item.key, item.lease)).collect();
        self.leases.iter().try_for_each(|(key, (id, state))| {
            let found = listed.get(&**key);
            match state {
                LeaseState::Held => {
                    ensure(found == Some(id), || format!("LOST: {key} of lease {id}: {found:?}"))
                }
                LeaseState::Revoked | LeaseState::Expiring(_) => {
                    ensure(found.is_none(), || format!("{key} has outlived lease {id}"))
                }
                LeaseState::Unknown => Ok(()),
            }
        })
    }
}

fn text(value: &Value) -> String {
    if let client::Data::String(text) = value.decode() { text } else { format!("{value:?}") }
}

#[cfg(test)]
mod tests {
    use super::*;
    use client::Event;

    fn item(value: &str, puts: u32, changed: u64) -> Item {
        Item { key: "k".to_owned(), value: Some(Value::string(value)), created: 1, changed, puts, lease: 0 }
    }

    fn check(outcomes: [WriteOutcome; 2], delivered: &[&Item], listed: &Item) -> Res<()> {
        let writes = ["a", "b"].into_iter().zip(outcomes).map(|(v, o)| (v.to_owned(), ("k".to_owned(), o)));
        let revision = |item: &&Item| Revision {
            revision: item.changed,
            events: vec![Event { item: (*item).clone(), before: None }],
        };
        let delivered: Vec<Revision> = delivered.iter().map(revision).collect();
        Ledger { writes: writes.collect(), ..Ledger::default() }
            .check_watch(&delivered, std::slice::from_ref(listed))
    }

    #[test]
    fn only_the_exact_history_passes() {
        let (a, b) = (&item("a", 1, 1), &item("b", 2, 2));
        let acknowledged @ [first, _] = [1, 2].map(|revision| WriteOutcome::Acknowledged { revision });
        let unknown = [WriteOutcome::Unknown; 2];
        assert_eq!(check(acknowledged, &[a, b], b), Ok(()));
        assert_eq!(check([first, WriteOutcome::Unknown], &[a], a), Ok(()));
        for (result, reason) in [
            (check(acknowledged, &[a, a, b], b), "delivered after"),
            (check(unknown, &[b], b), "a gap"),
            (check(acknowledged, &[a], a), "was not delivered"),
            (check(acknowledged, &[a, b], a), "is listed, but"),
            (check([first, WriteOutcome::NotApplied], &[a, b], b), "was written as"),
            (check(unknown, &[a, &item("a", 2, 2)], a), "applied twice"),
        ] {
            assert!(result.as_ref().is_err_and(|e| e.contains(reason)), "{reason}: {result:?}");
        }
    }

    #[test]
    fn a_key_must_last_exactly_as_long_as_its_lease() {
        let leased = [Item { lease: 7, ..item("a", 1, 1) }];
        let ledger = |state| Ledger { leases: [("k".to_owned(), (7, state))].into(), ..Ledger::default() };
        assert_eq!(ledger(LeaseState::Held).check_leases(&leased), Ok(()));
        assert!(ledger(LeaseState::Held).check_leases(&[]).is_err());
        assert!(ledger(LeaseState::Held).check_leases(&[item("a", 1, 1)]).is_err());
        assert!(ledger(LeaseState::Revoked).check_leases(&leased).is_err());
    }
}
