//! The state of the whole model, and its steps: one call of an application, the coordinators, two partitions
//! and faults.
//!
//! Time is absent. Any enabled step may come next, so every actor may pause between any two steps for as long
//! as it likes. A request that was sent stays in the network, and may reach a coordinator any number of
//! times. That stands for the first sending, for the client's repetitions and for the copies of a proxy.

mod client;
mod coordinator;
mod faults;

use crate::comparison::Comparison;
use crate::partition::{
    Answer, COORDINATORS, Coordinator, Data, Entry, IDS, Need, Partition, RESTORE_STEP, Ticket,
};
use crate::rules::Rules;
use crate::scenario::{Fault, Scenario, Shape};
use crate::search::cases;
use client::Client;
use coordinator::Stage;

/// The most entries that count between two jumps of a log. Only a model without some rule can reach it.
const COUNTED_ENTRIES_MAX: u8 = 10;

cases! {
    RerunCommits,
    RepetitionFindsCommit,
    RepetitionFindsDenial,
    FenceFindsCommit,
    ErrorAfterCommit,
    LoggedConflict,
    UnloggedConflict,
    DeposedLeaderDenies,
    ConflictElsewhere,
    ConditionFails,
    GuardIsLost,
    KnownIdWithLostGuard,
    RingIsFull,
    WoundPreventsConclusion,
    RecoveryFinishesCommit,
    SessionRepeatsResult,
    SessionClosesAfterCommit,
    CommitIsForgotten,
    DenialIsForgotten,
    PointPrecedesRestore,
    PointPrecedesSalvage,
    PointOfAnotherRing,
    SalvageLosesCommit,
    RestoreLosesCommit,
    CommitAfterDataLoss,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// The application's function runs, for the first time or after a denial.
    Run,
    /// The client sends its commit for the first time.
    Send {
        refreshes_point: bool,
    },
    /// A client that lacks a rule repeats its commit with another id, point or call.
    RepeatChanged,
    Receive(Coordinator, Request),
    /// The coordinator's next entry is applied, and it gets the answer.
    Proceed(Coordinator),
    /// Its conclusion or fence is applied, but the answer is lost.
    LoseAnswer(Coordinator),
    DenyWithoutEntry {
        coordinator: Coordinator,
        by_deposed_leader: bool,
    },
    /// A leader turns its entry away, because the ring is full.
    RefuseAsFull(Coordinator),
    /// It stops waiting, and answers with an error.
    TimeOut(Coordinator),
    CloseSession(Coordinator),
    /// The participant's leader aborts the holder of its lock.
    Wound,
    /// The participant's leader releases the lock of a decided transaction.
    RecoverLock,
    Forget,
    Displace,
    Write(Role, Entry),
    Fault(Fault),
    /// The salvaged replica also applies a write that it had accepted, but that was never chosen.
    SalvageWithUndecidedWrite,
    FinishRestore,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    Decider,
    Participant,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Request {
    ticket: Ticket,
    is_for_new_ring: bool,
    in_decider: Need,
    in_participant: Option<Need>,
}

/// What has ever happened to an id. No actor reads `is_applied`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Fate {
    /// Also in a history that was lost later.
    is_applied: bool,
    is_reported_committed: bool,
    /// The client may receive this reply at any later time, or never.
    is_reported_denied: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct World {
    client: Client,
    coordinators: [Stage; COORDINATORS],
    decider: Partition,
    participant: Partition,
    lagging_decider: Option<Partition>,
    /// The data of both partitions, for as long as a restore is still to come.
    backup: [Data; 2],
    is_new_ring: bool,
    has_lost_data: bool,
    /// A bit for each of the scenario's faults that has happened.
    past_faults: u8,
    other_writes: u8,
    fates: [Fate; IDS],
}

impl World {
    pub(crate) fn has_at_most_one_effect(&self) -> bool {
        [&self.decider, &self.participant].iter().all(|p| p.data.effects.iter().sum::<u8>() <= 1)
    }

    pub(crate) fn has_applied_no_denied_id(&self) -> bool {
        self.fates.iter().all(|fate| !(fate.is_reported_denied && fate.is_applied))
    }

    /// Unless data was lost since, a reported commit is also in both partitions, or waits under its lock in
    /// the second.
    pub(crate) fn has_applied_each_success(&self, shape: Shape) -> bool {
        let committed_lock =
            self.participant.lock.filter(|lock| self.decider.session(lock.holder).status() == Some(true));
        let is_complete = |id: usize| {
            let is_in_participant = self.participant.data.effects[id] > 0
                || committed_lock.is_some_and(|lock| usize::from(lock.id) == id);
            self.decider.data.effects[id] > 0 && (is_in_participant || !shape.has_participant())
        };
        let mut reported = self.fates.iter().enumerate().filter(|(_, fate)| fate.is_reported_committed);
        reported.all(|(id, fate)| fate.is_applied && (self.has_lost_data || is_complete(id)))
    }

    pub(crate) fn is_within_bounds(&self) -> bool {
        [&self.decider, &self.participant].iter().all(|p| p.position % RESTORE_STEP <= COUNTED_ENTRIES_MAX)
    }
}

/// Takes steps from a world.
pub(crate) struct Stepper<'a> {
    scenario: &'a Scenario,
    rules: Rules,
    comparison: Option<&'a mut Comparison>,
    world: World,
    /// The cases that the current step has met.
    cases: Vec<Case>,
}

impl<'a> Stepper<'a> {
    pub(crate) fn new(
        scenario: &'a Scenario,
        rules: Rules,
        comparison: Option<&'a mut Comparison>,
    ) -> Stepper<'a> {
        Stepper { scenario, rules, comparison, world: World::default(), cases: Vec::new() }
    }

    /// Keys are present or absent at first. Where a restore may come, the decision partition may never have
    /// had a transaction.
    pub(crate) fn initial_worlds(&mut self) -> Vec<World> {
        let (shape, faults) = (self.scenario.shape, self.scenario.faults);
        let mut worlds = Vec::new();
        for (has_keys, had_transaction) in [(true, true), (false, true), (true, false)] {
            self.world = World::default();
            if has_keys && shape.has_key_in_decider() {
                self.log(Role::Decider, Entry::SetKey(true));
            }
            if has_keys && shape.has_participant() {
                self.log(Role::Participant, Entry::SetKey(true));
            }
            if had_transaction || !faults.contains(&Fault::Restore) {
                self.log(Role::Decider, Entry::OtherTransaction);
            }
            if shape == Shape::Guard {
                self.log(Role::Decider, Entry::SetLease(true));
            }
            self.log(Role::Participant, Entry::OtherTransaction);
            self.world.backup = [self.world.decider.data, self.world.participant.data];
            self.cache_point();
            if !worlds.contains(&self.world) {
                worlds.push(self.world);
            }
        }
        worlds
    }

    /// Calls `visit` with each enabled step, the world after it, and the cases that it has met.
    pub(crate) fn for_each_step(&mut self, from: &World, mut visit: impl FnMut(Step, &World, &[Case])) {
        self.world = *from;
        let mut steps = Vec::with_capacity(32);
        self.add_client_steps(&mut steps);
        self.add_coordinator_steps(&mut steps);
        self.add_fault_steps(&mut steps);
        for step in steps {
            self.world = *from;
            self.cases.clear();
            self.take(step);
            visit(step, &self.world, &self.cases);
        }
    }

    fn take(&mut self, step: Step) {
        match step {
            Step::Run => self.run_function(),
            Step::Send { refreshes_point } => self.send(refreshes_point),
            Step::RepeatChanged => self.repeat_changed(),
            Step::Receive(coordinator, request) => self.receive(coordinator, request),
            Step::Proceed(coordinator) => self.proceed(coordinator),
            Step::LoseAnswer(coordinator) => self.lose_answer(coordinator),
            Step::DenyWithoutEntry { coordinator, by_deposed_leader } => {
                self.deny_without_entry(coordinator, by_deposed_leader)
            }
            Step::RefuseAsFull(coordinator) => self.refuse_as_full(coordinator),
            Step::TimeOut(coordinator) => self.time_out(coordinator),
            Step::CloseSession(coordinator) => _ = self.log(Role::Decider, Entry::CloseSession(coordinator)),
            Step::Wound => self.wound(),
            Step::RecoverLock => self.recover_lock(),
            Step::Forget => self.forget(Entry::Forget),
            Step::Displace => self.forget(Entry::Displace),
            Step::Write(role, entry) => {
                self.world.other_writes += 1;
                self.log(role, entry);
            }
            Step::Fault(fault) => self.cause(fault),
            Step::SalvageWithUndecidedWrite => self.salvage_with_undecided_write(),
            Step::FinishRestore => self.finish_restore(),
        }
    }

    fn note(&mut self, case: Case, is_met: bool) {
        if is_met {
            self.cases.push(case);
        }
    }

    fn log(&mut self, role: Role, entry: Entry) -> Answer {
        let before = if role == Role::Decider { self.world.decider } else { self.world.participant };
        let (after, answer) = self.apply(before, entry);
        *(if role == Role::Decider { &mut self.world.decider } else { &mut self.world.participant }) = after;
        answer
    }

    /// Applies an entry to the lagging replica, if there is one.
    fn log_in_lagging(&mut self, entry: Entry) {
        self.world.lagging_decider = self.world.lagging_decider.map(|before| self.apply(before, entry).0);
    }

    fn apply(&mut self, before: Partition, entry: Entry) -> (Partition, Answer) {
        let mut after = before;
        let answer = after.apply(self.rules, entry);
        if let Some(comparison) = &mut self.comparison {
            comparison.check_step(&before, entry, &after, answer);
        }
        (after, answer)
    }
}
