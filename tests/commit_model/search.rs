//! Searches all states of a scenario with `stateright`, and states the properties.

use crate::comparison::Comparison;
use crate::rules::Rules;
use crate::scenario::Scenario;
use crate::world::{Case, Step, Stepper, World};
use stateright::{Checker, HasDiscoveries, Model, Property};
use std::sync::Mutex;

pub(crate) const AT_MOST_ONCE: &str = "the call has at most one effect";
pub(crate) const DENIAL_HOLDS: &str = "a denied id is never applied, before or after its denial";
pub(crate) const SUCCESS_HOLDS: &str = "a reported success was applied";
const IS_EXHAUSTIVE: &str = "no log outgrows the model";

/// The result of a search, which ends soon after the first violation.
#[derive(Debug)]
pub(crate) struct Findings {
    /// Each violated property, with the steps that lead there.
    pub(crate) violations: Vec<(&'static str, Vec<Step>)>,
    pub(crate) reached: Vec<Case>,
    pub(crate) states: usize,
    pub(crate) comparisons: usize,
}

/// With all rules, every step of a partition is also compared with the real store.
pub(crate) fn search(scenario: Scenario, rules: Rules) -> Findings {
    search_until(scenario, rules, HasDiscoveries::AnyFailures)
}

/// Goes on after violations of other properties.
pub(crate) fn search_for(scenario: Scenario, rules: Rules, property: &'static str) -> Findings {
    search_until(scenario, rules, HasDiscoveries::AnyOf([property].into()))
}

fn search_until(scenario: Scenario, rules: Rules, end: HasDiscoveries) -> Findings {
    let model = CommitModel { scenario, rules, comparison: Mutex::default() };
    let checker = model.checker().finish_when(end).spawn_bfs().join();
    let mut discoveries = checker.discoveries();
    let mut violation = |property| {
        let steps = discoveries.remove(property)?.into_actions();
        Some((property, steps.into_iter().map(|(step, _)| step).collect()))
    };
    let violations = [AT_MOST_ONCE, DENIAL_HOLDS, SUCCESS_HOLDS, IS_EXHAUSTIVE]
        .into_iter()
        .filter_map(&mut violation)
        .collect();
    let reached =
        Case::ALL.iter().filter(|(_, name)| discoveries.contains_key(name)).map(|(case, _)| *case).collect();
    let comparisons = checker.model().comparison.lock().expect("no comparison has failed").count();
    Findings { violations, reached, states: checker.unique_state_count(), comparisons }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum State {
    World(World),
    /// A case belongs to a step, but a property sees only states. So such a step also leads to this dead end.
    Reached(Case),
}

impl State {
    fn satisfies(&self, property: impl Fn(&World) -> bool) -> bool {
        if let State::World(world) = self { property(world) } else { true }
    }
}

struct CommitModel {
    scenario: Scenario,
    rules: Rules,
    comparison: Mutex<Comparison>,
}

impl CommitModel {
    fn with_stepper<T>(&self, work: impl FnOnce(&mut Stepper<'_>) -> T) -> T {
        let mut comparison = self.comparison.lock().expect("no comparison has failed");
        work(&mut Stepper::new(
            &self.scenario,
            self.rules,
            (self.rules == Rules::All).then_some(&mut *comparison),
        ))
    }
}

/// A property's condition cannot capture a case, so it takes its number as a constant.
fn reaches<const CASE: usize>() -> Property<CommitModel> {
    Property::sometimes(Case::ALL[CASE].1, |_, state| *state == State::Reached(Case::ALL[CASE].0))
}

macro_rules! reaches_each {
    ($($case:literal)*) => { [$(reaches::<$case>(),)*] };
}

impl Model for CommitModel {
    type State = State;
    /// A step with its result, since finding out whether a step meets a case takes it already.
    type Action = (Step, State);

    fn init_states(&self) -> Vec<State> {
        self.with_stepper(|stepper| stepper.initial_worlds()).into_iter().map(State::World).collect()
    }

    fn actions(&self, state: &State, actions: &mut Vec<(Step, State)>) {
        let State::World(world) = state else { return };
        // The checker reports the last violation that it has met, so a trace must not go on beyond its first one.
        let is_sound = world.has_at_most_one_effect()
            && world.has_applied_no_denied_id()
            && world.has_applied_each_success(self.scenario.shape);
        if !is_sound || !world.is_within_bounds() {
            return;
        }
        self.with_stepper(|stepper| {
            stepper.for_each_step(world, |step, next, cases| {
                actions.extend((next != world).then_some((step, State::World(*next))));
                actions.extend(cases.iter().map(|case| (step, State::Reached(*case))));
            });
        });
    }

    fn next_state(&self, _: &State, (_, next): (Step, State)) -> Option<State> {
        Some(next)
    }

    fn properties(&self) -> Vec<Property<CommitModel>> {
        let mut properties = vec![
            Property::<Self>::always(AT_MOST_ONCE, |_, state| state.satisfies(World::has_at_most_one_effect)),
            Property::<Self>::always(DENIAL_HOLDS, |_, state| {
                state.satisfies(World::has_applied_no_denied_id)
            }),
            Property::<Self>::always(SUCCESS_HOLDS, |model, state| {
                state.satisfies(|world| world.has_applied_each_success(model.scenario.shape))
            }),
            Property::<Self>::always(IS_EXHAUSTIVE, |model, state| {
                model.rules != Rules::All || state.satisfies(World::is_within_bounds)
            }),
        ];
        let cases: [_; Case::ALL.len()] =
            reaches_each!(0 1 2 3 4 5 6 7 8 9 10 11 12 13 14 15 16 17 18 19 20 21 22 23 24);
        properties.extend(cases);
        properties
    }
}
