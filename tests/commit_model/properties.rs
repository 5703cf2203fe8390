//! The properties of a commit id, and the search for a world that violates one.

use crate::comparison::Comparison;
use crate::rules::Rules;
use crate::scenario::Scenario;
use crate::search::{Findings, System, explore};
use crate::world::{Case, Step, Stepper, World};
use std::sync::{Arc, Mutex};

pub(crate) const AT_MOST_ONCE: &str = "the call has at most one effect";
const DENIAL_HOLDS: &str = "a denied id is never applied, before or after its denial";
const SUCCESS_HOLDS: &str = "a reported success was applied";
const IS_EXHAUSTIVE: &str = "no log outgrows the model";

/// With all rules, every step of a partition is also compared with the real store. Returns the number of
/// comparisons too.
pub(crate) fn search(scenario: Scenario, rules: Rules) -> (Findings<Step, Case>, usize) {
    let comparison = Arc::<Mutex<Comparison>>::default();
    let found = explore(Commits { scenario, rules, wanted: None, comparison: Arc::clone(&comparison) });
    (found, comparison.lock().expect("no comparison has failed").count())
}

/// Goes on after violations of other properties.
pub(crate) fn search_for(scenario: Scenario, rules: Rules, property: &'static str) -> Findings<Step, Case> {
    explore(Commits { scenario, rules, wanted: Some(property), comparison: Arc::default() })
}

struct Commits {
    scenario: Scenario,
    rules: Rules,
    /// The only property that counts, if there is one.
    wanted: Option<&'static str>,
    comparison: Arc<Mutex<Comparison>>,
}

impl Commits {
    fn with_stepper<T>(&self, work: impl FnOnce(&mut Stepper<'_>) -> T) -> T {
        let mut comparison = self.comparison.lock().expect("no comparison has failed");
        work(&mut Stepper::new(
            &self.scenario,
            self.rules,
            (self.rules == Rules::All).then_some(&mut *comparison),
        ))
    }

    fn violations(&self, world: &World) -> impl Iterator<Item = &'static str> + use<> {
        let properties = [
            (AT_MOST_ONCE, world.has_at_most_one_effect()),
            (DENIAL_HOLDS, world.has_applied_no_denied_id()),
            (SUCCESS_HOLDS, world.has_applied_each_success(self.scenario.shape)),
            (IS_EXHAUSTIVE, self.rules != Rules::All || world.is_within_bounds()),
        ];
        properties.into_iter().filter(|(_, holds)| !holds).map(|(property, _)| property)
    }
}

impl System for Commits {
    type World = World;
    type Step = Step;
    type Case = Case;

    fn initial_worlds(&self) -> Vec<World> {
        self.with_stepper(|stepper| stepper.initial_worlds())
    }

    fn for_each_step(&self, world: &World, visit: impl FnMut(Step, &World, &[Case])) {
        if self.violations(world).next().is_none() && world.is_within_bounds() {
            self.with_stepper(|stepper| stepper.for_each_step(world, visit));
        }
    }

    fn violation(&self, world: &World) -> Option<&'static str> {
        self.violations(world).find(|property| self.wanted.is_none_or(|wanted| wanted == *property))
    }
}
