//! The bounds of one search: a kind of transaction, and what may happen to it.

use crate::partition::{COORDINATORS, Call};
use Fault::{Backup, Lag, NewRing, Restore, Salvage};
use Shape::{Condition, Guard, Log, OneCall, Participant, Transfer};

/// A transaction. Each kind adds 1 to a counter in each of its partitions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Shape {
    /// It is sent in one call, and has no condition.
    OneCall,
    /// It is sent in one call, and also creates a key that must be absent.
    Condition,
    /// It reads a key of the decision partition, which may be absent, and writes it.
    Log,
    /// It holds a lease of a collection.
    Guard,
    /// It reads and writes a key of a second partition, which it has to lock.
    Participant,
    /// It reads and writes a key in both partitions.
    Transfer,
}

impl Shape {
    pub(crate) fn has_participant(self) -> bool {
        matches!(self, Shape::Participant | Shape::Transfer)
    }

    pub(crate) fn has_key_in_decider(self) -> bool {
        matches!(self, Shape::Condition | Shape::Log | Shape::Transfer)
    }
}

/// What may happen once, at any time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    /// A backup is taken. Without this, a restore loads the initial data.
    Backup,
    /// A replica of the decision partition stops following the log. It may go on answering as a deposed
    /// leader.
    Lag,
    /// The ring is emptied and restored.
    Restore,
    /// A ring with another id is restored, and takes the addresses of the first.
    NewRing,
    /// The decision partition continues from its lagging replica, or empty if there is none.
    Salvage,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Scenario {
    pub(crate) shape: Shape,
    pub(crate) call: Call,
    pub(crate) faults: &'static [Fault],
    /// How many sendings are in progress at once. Their total number has no bound.
    pub(crate) coordinators: usize,
    /// How often another writer changes the key or the lease.
    pub(crate) other_writes: u8,
    /// Whether the decision partition's responses get lost and its sessions get closed, any number of times.
    pub(crate) loses_sessions: bool,
    /// Whether all sendings end before their id is forgotten, as the timers of `Execute` assume.
    pub(crate) has_bounded_delay: bool,
}

impl Scenario {
    pub(crate) const fn of(shape: Shape) -> Scenario {
        Scenario {
            shape,
            call: Call::Commit,
            faults: &[],
            coordinators: COORDINATORS,
            other_writes: 2,
            loses_sessions: true,
            has_bounded_delay: false,
        }
    }

    /// A fault multiplies the states, so these scenarios leave the failures of sessions to the others.
    const fn with_faults(shape: Shape, faults: &'static [Fault]) -> Scenario {
        Scenario { faults, coordinators: 1, other_writes: 1, loses_sessions: false, ..Scenario::of(shape) }
    }
}

/// The scenarios in which `Commit` must be safe, roughly from the smallest to the largest.
pub(crate) const SCENARIOS: &[Scenario] = &[
    Scenario::with_faults(OneCall, &[Backup, NewRing]),
    Scenario::with_faults(Guard, &[Backup, Restore]),
    Scenario { coordinators: 1, other_writes: 0, ..Scenario::of(Participant) },
    Scenario::with_faults(OneCall, &[Backup, Lag, Salvage, Restore]),
    Scenario::of(OneCall),
    Scenario::with_faults(Log, &[Backup, NewRing]),
    Scenario { coordinators: 1, ..Scenario::of(Condition) },
    Scenario { coordinators: 1, ..Scenario::of(Log) },
    Scenario::of(Guard),
    Scenario::with_faults(Log, &[Lag, Salvage]),
    Scenario::with_faults(Log, &[Lag, Restore]),
    Scenario { loses_sessions: false, ..Scenario::of(Log) },
    Scenario { other_writes: 0, ..Scenario::of(Participant) },
    Scenario { other_writes: 1, loses_sessions: false, ..Scenario::of(Transfer) },
    Scenario::with_faults(Transfer, &[Backup, Restore]),
    Scenario::with_faults(Transfer, &[Lag, Salvage]),
];

/// Scenarios that take too long for the gate.
pub(crate) const LARGE_SCENARIOS: &[Scenario] = &[
    Scenario::of(Condition),
    Scenario::of(Log),
    Scenario { other_writes: 1, ..Scenario::of(Participant) },
    Scenario { coordinators: 1, ..Scenario::of(Transfer) },
    Scenario::with_faults(Log, &[Backup, Lag, Salvage, Restore]),
    Scenario { loses_sessions: true, ..Scenario::with_faults(Transfer, &[Lag, Salvage]) },
    Scenario { coordinators: 2, other_writes: 0, ..Scenario::with_faults(Participant, &[Lag, Salvage]) },
    Scenario { coordinators: 2, ..Scenario::with_faults(Log, &[Backup, Restore]) },
];
