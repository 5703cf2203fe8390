//! Searches all states of a model with `stateright`.

use core::fmt::Debug;
use core::hash::Hash;
use stateright::{Checker, Model, Property};
use std::collections::BTreeSet;
use std::sync::Mutex;

const IS_SOUND: &str = "no property is violated";

/// Defines `Case` and `Case::ALL`.
macro_rules! cases {
    ($($case:ident,)*) => {
        /// A situation that the scenarios must reach.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub(crate) enum Case {
            $($case,)*
        }

        impl Case {
            pub(crate) const ALL: &[Case] = &[$(Case::$case,)*];
        }
    };
}
pub(crate) use cases;

/// A model within the bounds of one scenario.
pub(crate) trait System: Send + Sync + 'static {
    type World: Copy + Debug + Hash + PartialEq + Send + Sync;
    type Step: Copy + Debug + PartialEq + Send + Sync;
    /// A situation that a step can meet.
    type Case: Copy + Ord + Send;

    fn initial_worlds(&self) -> Vec<Self::World>;

    /// Calls `visit` with each enabled step, the world after it, and the cases that it has met.
    fn for_each_step(&self, world: &Self::World, visit: impl FnMut(Self::Step, &Self::World, &[Self::Case]));

    /// A property that the world violates.
    fn violation(&self, world: &Self::World) -> Option<&'static str>;
}

/// The result of a search, which ends soon after the first violation.
#[derive(Debug)]
pub(crate) struct Findings<Step, Case> {
    /// The violated property, with the steps that lead there.
    pub(crate) violation: Option<(&'static str, Vec<Step>)>,
    pub(crate) reached: BTreeSet<Case>,
    pub(crate) states: usize,
}

pub(crate) fn explore<S: System>(system: S) -> Findings<S::Step, S::Case> {
    let checker = Search { system, reached: Mutex::default() }.checker().spawn_bfs().join();
    let Search { system, reached } = checker.model();
    let violation = checker.discovery(IS_SOUND).map(|path| {
        let property = system.violation(path.last_state()).expect("the path ends in a violation");
        (property, path.into_actions().into_iter().map(|(step, _)| step).collect())
    });
    let reached = reached.lock().expect("no step has failed").clone();
    Findings { violation, reached, states: checker.unique_state_count() }
}

struct Search<S: System> {
    system: S,
    reached: Mutex<BTreeSet<S::Case>>,
}

impl<S: System> Model for Search<S> {
    type State = S::World;
    /// A step with its result, since finding out whether a step is enabled takes it already.
    type Action = (S::Step, S::World);

    fn init_states(&self) -> Vec<S::World> {
        self.system.initial_worlds()
    }

    fn actions(&self, world: &S::World, actions: &mut Vec<Self::Action>) {
        let mut reached = self.reached.lock().expect("no step has failed");
        self.system.for_each_step(world, |step, next, cases| {
            if next != world {
                actions.push((step, *next));
            }
            reached.extend(cases);
        });
    }

    fn next_state(&self, _: &S::World, (_, next): Self::Action) -> Option<S::World> {
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Search<S>>> {
        vec![Property::<Self>::always(IS_SOUND, |search, world| search.system.violation(world).is_none())]
    }
}
