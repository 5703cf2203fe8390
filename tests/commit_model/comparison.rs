//! Compares the model's partition with the real store, in every step that the checker takes.
//!
//! `Records` cannot be copied. So each state of the model's partition remembers the first step that has led
//! to it, and a comparison replays those steps from an empty store. A step from a given state is compared
//! only once.

use crate::partition::{Answer, COORDINATORS, Call, Entry, IDS, Id, Need, Partition, Position, Ticket};
use crate::real::{LEASE, RealPartition, answer, collection, commit_id, counter, key, once_ticket};
use crate::rules::Rules;
use rustc_hash::{FxHashMap, FxHashSet};
use std::collections::BTreeSet;
use store::{Action, RecordRef, TxStatus, Value};

/// No log of the model reaches this point, so a fence with it only looks its id up.
const UNREACHED: Position = Position::MAX;
/// The ids from this one on belong to no request.
const FIRST_UNUSED_ID: Id = 100;

#[derive(Debug, Default)]
pub(crate) struct Comparison {
    /// The step that has first led to each state. The empty partition has none.
    origins: FxHashMap<Partition, (Partition, Entry)>,
    steps: FxHashSet<(Partition, Entry)>,
    queries: FxHashSet<(Partition, Ticket, Need)>,
}

impl Comparison {
    /// How many different steps and queries were compared.
    pub(crate) fn count(&self) -> usize {
        self.steps.len() + self.queries.len()
    }

    pub(crate) fn check_step(
        &mut self,
        before: &Partition,
        entry: Entry,
        after: &Partition,
        expected: Answer,
    ) {
        if !self.steps.insert((*before, entry)) {
            return;
        }
        let mut real = self.replay(before);
        assert_eq!(
            real.apply(entry, before, after),
            expected,
            "the store's answer to {entry:?} in {before:?}"
        );
        if let Err(part) = compare_states(real, after) {
            panic!("the store differs from the model in {part}, after {entry:?} in {before:?}");
        }
        if *after != Partition::default() {
            self.origins.entry(*after).or_insert((*before, entry));
        }
    }

    pub(crate) fn check_unlogged_denial(
        &mut self,
        state: &Partition,
        ticket: Ticket,
        need: Need,
        expected: bool,
    ) {
        if self.queries.insert((*state, ticket, need)) {
            let is_denied = self.replay(state).denies_without_entry(ticket, need);
            assert_eq!(is_denied, expected, "whether the store denies {ticket:?} with {need:?} in {state:?}");
        }
    }

    fn replay(&self, state: &Partition) -> RealPartition {
        if *state == Partition::default() {
            return RealPartition::new();
        }
        let (before, entry) = &self.origins[state];
        let mut real = self.replay(before);
        real.apply(*entry, before, state);
        real
    }
}

/// Returns the part that differs, if there is one.
pub(crate) fn compare_states(mut real: RealPartition, model: &Partition) -> Result<(), &'static str> {
    let same = |part, is_same: bool| if is_same { Ok(()) } else { Err(part) };
    let (records, data) = (&real.records, model.data);
    same("its invariants", records.violation().is_none())?;
    same("its restore", records.is_restoring() == model.is_restoring)?;
    let version = records.lookup(&key()).record.map(|record| record.version);
    same("the key", version == data.key.map(|position| real.key_version(position)))?;
    let holder = records.lookup(&key()).lock.map(|lock| lock.tx);
    same("the lock", holder == model.lock.map(|lock| real.tx(lock.holder)))?;
    same("the lease", records.collections().get(&collection()).lease(LEASE).is_some() == data.has_lease)?;
    for (id, count) in (0..).zip(data.effects) {
        let value = records.lookup(&counter(id)).record.and_then(RecordRef::to_value);
        same("an effect", value == (count > 0).then(|| Value::int(count.into())))?;
        let has_committed = model.outcome(Call::Execute, id).is_some_and(|outcome| outcome.is_committed);
        same("an id of Execute", records.has_committed(&commit_id(id)) == has_committed)?;
    }
    for coordinator in (0..).take(COORDINATORS) {
        let status = match records.tx_status(&real.tx(coordinator)) {
            TxStatus::Committed => Some(true),
            TxStatus::Aborted => Some(false),
            TxStatus::Pending => None,
        };
        same("a decision", status == model.session(coordinator).status())?;
    }
    if model.is_restoring {
        return Ok(());
    }
    // The store shows its ids and its horizon only to fences.
    let mut fence = |id, point| answer(real.execute(Action::FenceOnce(once_ticket(id, point))));
    for id in (0..).take(IDS) {
        let recorded = |is_committed| if is_committed { Answer::Committed } else { Answer::Denied };
        let expected =
            model.outcome(Call::Commit, id).map_or(Answer::Forgotten, |o| recorded(o.is_committed));
        same("an id of Commit", fence(id, UNREACHED) == expected)?;
    }
    let points = BTreeSet::from([model.horizon.saturating_sub(1), model.horizon, model.position]);
    for (id, point) in (FIRST_UNUSED_ID..).zip(points) {
        let expected = if model.covers(Rules::All, point) { Answer::Denied } else { Answer::Forgotten };
        same("the horizon", fence(id, point) == expected)?;
    }
    Ok(())
}
