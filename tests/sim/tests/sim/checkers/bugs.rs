//! The bug that the toy stores of a run have. It is not a type parameter, which would compile the simulator
//! once per bug.

use sim::{Machine, Settings, SimOutcome, run};
use std::cell::Cell;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Bug {
    /// Every 15th write is acknowledged but not applied.
    LosesWrites,
    /// A retried write is applied again.
    ExecutesTwice,
    /// A gateway answers reads from a stale cache.
    ReadsStale,
    /// A write of unknown outcome is reported as not applied.
    FailsButApplies,
    /// A key occasionally reverts to its previous value.
    Reverts,
    /// A request is occasionally answered twice.
    RepliesTwice,
    /// A request is occasionally not answered.
    NeverReplies,
    /// Each leave loses one key.
    LosesKeyOnLeave,
}

thread_local! {
    static BUG: Cell<Option<Bug>> = const { Cell::new(None) };
}

impl Bug {
    pub(crate) fn is_active(self) -> bool {
        BUG.get() == Some(self)
    }
}

pub(crate) fn run_with<M: Machine>(bug: Option<Bug>, settings: &Settings) -> SimOutcome {
    BUG.set(bug);
    run::<M>(settings, false)
}
