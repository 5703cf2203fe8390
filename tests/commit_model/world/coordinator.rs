//! The coordinator of one sending, after `dht::txn::coordinator`, and the recovery of its lock.
//!
//! A coordinator that fails or retries becomes idle. Its retry is one more sending, since the request is
//! still in the network.

use super::{Case, Request, Role, Step, Stepper};
use crate::partition::{Answer, Coordinator, Entry, Need, Partition, Ticket};
use crate::rules::Rule;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) enum Stage {
    #[default]
    Idle,
    Preparing(Request),
    Concluding {
        ticket: Ticket,
        need: Need,
        /// Whether an attempt with the same sequence number has had no answer.
        is_resent: bool,
    },
    /// Forcing a decision, because the result of the conclusion is unknown.
    Aborting,
    Unlocking {
        commits: bool,
        /// The commit that it fences afterwards.
        denied: Option<Ticket>,
    },
    Fencing(Ticket),
}

impl Stepper<'_> {
    fn stage(&self, coordinator: Coordinator) -> Stage {
        self.world.coordinators[usize::from(coordinator)]
    }

    fn enter(&mut self, coordinator: Coordinator, stage: Stage) {
        self.world.coordinators[usize::from(coordinator)] = stage;
    }

    pub(super) fn add_coordinator_steps(&mut self, steps: &mut Vec<Step>) {
        let coordinators = (0..).take(self.scenario.coordinators);
        // Idle coordinators are all alike, so only the first one receives.
        if let Some(idle) = coordinators.clone().find(|c| self.stage(*c) == Stage::Idle) {
            steps.extend(self.world.client.requests().map(|request| Step::Receive(idle, request)));
        }
        for c in coordinators {
            let stage = self.stage(c);
            match stage {
                Stage::Idle => continue,
                Stage::Preparing(_) => {
                    steps.extend(self.world.participant.lock.is_none().then_some(Step::Proceed(c)));
                    steps.extend([Step::RefuseAsFull(c), Step::TimeOut(c)]);
                }
                Stage::Concluding { ticket, need, is_resent } => {
                    steps.extend([Step::Proceed(c), Step::TimeOut(c)]);
                    steps.extend((!is_resent).then_some(Step::RefuseAsFull(c)));
                    for (leader, by_deposed_leader) in
                        [(Some(self.world.decider), false), (self.world.lagging_decider, true)]
                    {
                        if leader.is_some_and(|p| {
                            p.session(c).is_unapplied() && self.denies_without_entry(&p, ticket, need)
                        }) {
                            steps.push(Step::DenyWithoutEntry { coordinator: c, by_deposed_leader });
                        }
                    }
                }
                Stage::Fencing(_) => steps.extend([Step::Proceed(c), Step::TimeOut(c)]),
                Stage::Aborting | Stage::Unlocking { .. } => steps.push(Step::Proceed(c)),
            }
            if self.scenario.loses_sessions && !self.world.decider.session(c).is_closed {
                steps.push(Step::CloseSession(c));
                steps.extend(
                    matches!(stage, Stage::Concluding { .. } | Stage::Fencing(_))
                        .then_some(Step::LoseAnswer(c)),
                );
            }
        }
        if let Some(lock) = self.world.participant.lock {
            let is_pending = self.world.decider.session(lock.holder).status().is_none();
            steps.push(if is_pending { Step::Wound } else { Step::RecoverLock });
        }
    }

    fn denies_without_entry(&mut self, leader: &Partition, ticket: Ticket, need: Need) -> bool {
        let is_denied = leader.denies_without_entry(self.rules, ticket, need);
        if let Some(comparison) = &mut self.comparison {
            comparison.check_unlogged_denial(leader, ticket, need, is_denied);
        }
        is_denied
    }

    pub(super) fn receive(&mut self, c: Coordinator, request: Request) {
        if request.is_for_new_ring != self.world.is_new_ring && self.rules.has(Rule::RingIdIsChecked) {
            self.note(Case::PointOfAnotherRing, true);
        } else if request.in_participant.is_some() {
            self.enter(c, Stage::Preparing(request));
        } else {
            self.begin_conclusion(c, request);
        }
    }

    fn begin_conclusion(&mut self, c: Coordinator, request: Request) {
        self.enter(
            c,
            Stage::Concluding { ticket: request.ticket, need: request.in_decider, is_resent: false },
        );
    }

    pub(super) fn proceed(&mut self, c: Coordinator) {
        match self.stage(c) {
            Stage::Idle => {}
            Stage::Preparing(request) => self.prepare(c, request),
            Stage::Concluding { ticket, need, is_resent } => {
                let is_cached = is_resent && !self.world.decider.session(c).is_unapplied();
                let answer = self.conclude(c, ticket, need);
                self.note(Case::SessionRepeatsResult, is_cached && answer == Answer::Applied);
                let has_lost_guard = need == Need::Lease && !self.world.decider.data.has_lease;
                self.note(Case::KnownIdWithLostGuard, has_lost_guard && answer == Answer::Committed);
                self.on_concluded(c, ticket, answer, is_resent);
            }
            Stage::Aborting => {
                let answer = self.log(Role::Decider, Entry::Abort { of: c });
                if answer != Answer::Closed {
                    self.unlock(c, answer == Answer::Committed, None);
                }
            }
            Stage::Unlocking { commits, denied } => {
                self.log(Role::Participant, Entry::Finish { of: c, commits });
                self.end_operation(c, denied);
            }
            Stage::Fencing(ticket) => self.fence(c, ticket),
        }
    }

    fn prepare(&mut self, c: Coordinator, request: Request) {
        let (ticket, need) = (request.ticket, request.in_participant.unwrap_or(Need::Nothing));
        let answer = self.log(Role::Participant, Entry::Prepare { by: c, id: ticket.id, need });
        self.note(Case::ConflictElsewhere, answer == Answer::Changed);
        if answer == Answer::Applied {
            self.begin_conclusion(c, request);
        } else {
            self.end_operation(c, (answer == Answer::Changed).then_some(ticket));
        }
    }

    fn conclude(&mut self, c: Coordinator, ticket: Ticket, need: Need) -> Answer {
        let has_locks = self.scenario.shape.has_participant();
        let answer = self.log(Role::Decider, Entry::Conclude { by: c, ticket, need, has_locks });
        self.world.fates[usize::from(ticket.id)].is_applied |= answer == Answer::Applied;
        answer
    }

    fn on_concluded(&mut self, c: Coordinator, ticket: Ticket, answer: Answer, is_resent: bool) {
        self.note_conclusion(ticket, answer);
        match answer {
            Answer::Applied | Answer::Committed => {
                self.report(ticket, true);
                self.unlock(
                    c,
                    answer == Answer::Applied || !self.rules.has(Rule::LaterSendingDropsIntents),
                    None,
                );
            }
            Answer::Denied | Answer::Changed | Answer::ConditionFailed | Answer::GuardLost => {
                self.report(ticket, false);
                self.unlock(c, false, None);
            }
            Answer::Closed if is_resent => {
                self.note(
                    Case::SessionClosesAfterCommit,
                    self.world.decider.session(c).status() == Some(true),
                );
                self.on_unknown_result(c);
            }
            // It reports a conflict if there is no time for another attempt.
            Answer::Aborted | Answer::Closed => self.unlock(c, false, Some(ticket)),
            Answer::Forgotten | Answer::Done => self.unlock(c, false, None),
        }
    }

    fn note_conclusion(&mut self, ticket: Ticket, answer: Answer) {
        let (world, fate) = (self.world, self.world.fates[usize::from(ticket.id)]);
        let is_salvaged = !world.decider.has_recovery_id_of(ticket.point);
        for (case, expected, is_met) in [
            (Case::RerunCommits, Answer::Applied, ticket.id > 0),
            (Case::CommitAfterDataLoss, Answer::Applied, world.has_lost_data),
            (Case::RepetitionFindsCommit, Answer::Committed, true),
            (Case::RepetitionFindsDenial, Answer::Denied, true),
            (Case::LoggedConflict, Answer::Changed, true),
            (Case::ConditionFails, Answer::ConditionFailed, true),
            (Case::GuardIsLost, Answer::GuardLost, true),
            (Case::WoundPreventsConclusion, Answer::Aborted, true),
            (Case::CommitIsForgotten, Answer::Forgotten, !world.has_lost_data && fate.is_applied),
            (Case::DenialIsForgotten, Answer::Forgotten, !world.has_lost_data && fate.is_reported_denied),
            (Case::PointPrecedesSalvage, Answer::Forgotten, is_salvaged),
            (
                Case::PointPrecedesRestore,
                Answer::Forgotten,
                !is_salvaged && world.has_restored_since(ticket.point),
            ),
        ] {
            self.note(case, answer == expected && is_met);
        }
    }

    fn fence(&mut self, c: Coordinator, ticket: Ticket) {
        let answer = self.log(Role::Decider, Entry::Fence { by: c, ticket });
        self.note(Case::FenceFindsCommit, answer == Answer::Committed);
        let is_denied = matches!(answer, Answer::Denied | Answer::Aborted)
            || answer == Answer::Closed && !self.rules.has(Rule::ClosedSessionIsNoDenial);
        if is_denied || answer == Answer::Committed {
            self.report(ticket, !is_denied);
        }
        // After a closed session, the gateway sends the fence again in a new one.
        self.end_operation(c, (answer == Answer::Closed).then_some(ticket));
    }

    pub(super) fn lose_answer(&mut self, c: Coordinator) {
        if let Stage::Concluding { ticket, need, .. } = self.stage(c) {
            self.conclude(c, ticket, need);
            self.enter(c, Stage::Concluding { ticket, need, is_resent: true });
        } else if let Stage::Fencing(ticket) = self.stage(c) {
            self.log(Role::Decider, Entry::Fence { by: c, ticket });
        }
    }

    pub(super) fn deny_without_entry(&mut self, c: Coordinator, by_deposed_leader: bool) {
        let Stage::Concluding { ticket, .. } = self.stage(c) else { return };
        self.note(if by_deposed_leader { Case::DeposedLeaderDenies } else { Case::UnloggedConflict }, true);
        self.report(ticket, false);
        self.unlock(c, false, None);
    }

    /// This also stands for the other denials that a coordinator finds by itself, whether they are justified
    /// or not.
    pub(super) fn refuse_as_full(&mut self, c: Coordinator) {
        self.note(Case::RingIsFull, true);
        if let Stage::Preparing(request) = self.stage(c) {
            self.end_operation(c, Some(request.ticket));
        } else if let Stage::Concluding { ticket, .. } = self.stage(c) {
            self.unlock(c, false, Some(ticket));
        }
    }

    pub(super) fn time_out(&mut self, c: Coordinator) {
        if let Stage::Fencing(ticket) | Stage::Preparing(Request { ticket, .. }) = self.stage(c) {
            self.note(Case::ErrorAfterCommit, self.world.fates[usize::from(ticket.id)].is_applied);
            self.end_operation(c, None);
        } else {
            self.on_unknown_result(c);
        }
    }

    fn on_unknown_result(&mut self, c: Coordinator) {
        if self.scenario.shape.has_participant() && self.rules.has(Rule::UnknownResultKeepsLocks) {
            self.enter(c, Stage::Aborting);
        } else {
            self.unlock(c, false, None);
        }
    }

    fn unlock(&mut self, c: Coordinator, commits: bool, denied: Option<Ticket>) {
        if self.scenario.shape.has_participant() {
            self.enter(c, Stage::Unlocking { commits, denied });
        } else {
            self.end_operation(c, denied);
        }
    }

    /// Gives up the sequence number and its decision. A coordinator that wants to deny a commit goes on to
    /// fence it.
    fn end_operation(&mut self, c: Coordinator, mut denied: Option<Ticket>) {
        self.log(Role::Decider, Entry::NextOperation(c));
        // The lagging replica knows nothing of the next sequence number either.
        self.log_in_lagging(Entry::NextOperation(c));
        if let Some(unfenced) = denied.take_if(|_| !self.rules.has(Rule::CoordinatorFencesDenials)) {
            self.report(unfenced, false);
        }
        self.enter(c, denied.map_or(Stage::Idle, Stage::Fencing));
    }

    fn report(&mut self, ticket: Ticket, is_committed: bool) {
        let fate = &mut self.world.fates[usize::from(ticket.id)];
        fate.is_reported_committed |= is_committed;
        fate.is_reported_denied |= !is_committed;
    }

    pub(super) fn wound(&mut self) {
        let Some(lock) = self.world.participant.lock else { return };
        self.log(Role::Decider, Entry::Abort { of: lock.holder });
    }

    pub(super) fn recover_lock(&mut self) {
        let Some(lock) = self.world.participant.lock else { return };
        let commits = self.world.decider.session(lock.holder).status() == Some(true);
        self.note(Case::RecoveryFinishesCommit, commits);
        self.log(Role::Participant, Entry::Finish { of: lock.holder, commits });
    }
}
