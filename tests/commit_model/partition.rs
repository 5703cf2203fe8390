//! A partition, reduced to what decides a commit. `comparison` checks its steps against `store::Records`.
//!
//! A position counts only the entries that write data or record an id, so that repetitions lead to no new
//! states. Like a real log index, it has the recovery id in its upper bits.

use crate::rules::{Rule, Rules};

/// The ids of one call of the application: that of its first run, and that of its rerun.
pub(crate) const IDS: usize = 2;
/// The most sendings that are in progress at once.
pub(crate) const COORDINATORS: usize = 2;
/// A restore continues at the next multiple of this position.
pub(crate) const RESTORE_STEP: Position = 16;
/// The positions from this one on have the next recovery id.
pub(crate) const RECOVERY_STEP: Position = 64;
/// A salvaged log continues here, which leaves room for the version offset of an earlier restore.
const SALVAGED: Position = RECOVERY_STEP + 2 * RESTORE_STEP;

pub(crate) type Position = u8;
pub(crate) type Id = u8;
/// The number of a coordinator, which also names its session and its current transaction.
pub(crate) type Coordinator = u8;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Call {
    Commit,
    /// The call that relies on timers. It ignores the point, and has a table of ids of its own.
    Execute,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Ticket {
    pub(crate) call: Call,
    pub(crate) id: Id,
    pub(crate) point: Position,
}

/// What a commit requires of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Need {
    Nothing,
    /// The key still has the version that was read, or is still absent. The commit writes it.
    Unchanged(Option<Position>),
    /// The condition of the commit's put holds: the key is absent.
    Absent,
    /// The lease of the collection is held.
    Lease,
}

/// What a backup contains.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Data {
    /// The version of the key that commits depend on.
    pub(crate) key: Option<Position>,
    pub(crate) has_lease: bool,
    /// A counter for each id, to which its commit adds 1.
    pub(crate) effects: [u8; IDS],
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Entry {
    Conclude {
        by: Coordinator,
        ticket: Ticket,
        need: Need,
        has_locks: bool,
    },
    Fence {
        by: Coordinator,
        ticket: Ticket,
    },
    Prepare {
        by: Coordinator,
        id: Id,
        need: Need,
    },
    Finish {
        of: Coordinator,
        commits: bool,
    },
    Abort {
        of: Coordinator,
    },
    /// The coordinator acknowledges its operation, and opens a new session if its last one is closed.
    NextOperation(Coordinator),
    CloseSession(Coordinator),
    /// The retention time of the oldest id has passed.
    Forget,
    /// The commits of other clients push the oldest id out of a full table.
    Displace,
    /// Another writer puts or deletes the key.
    SetKey(bool),
    /// Another writer grants or revokes the lease.
    SetLease(bool),
    /// A transaction without an id, which only creates the partition's transaction state.
    OtherTransaction,
    /// The operator deletes all data, and begins a restore at this position.
    BeginRestore(Position),
    FinishRestore(Data),
    Salvage,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Answer {
    Done,
    /// This entry has committed, or has taken its locks.
    Applied,
    Changed,
    ConditionFailed,
    GuardLost,
    /// The id is recorded as committed.
    Committed,
    /// The id is recorded as denied.
    Denied,
    Forgotten,
    /// The transaction is aborted, or the id of an `Execute` is fenced.
    Aborted,
    Closed,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Outcome {
    recorded_at: Position,
    pub(crate) is_committed: bool,
}

/// What a session has of its coordinator's current sequence number.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Session {
    pub(crate) is_closed: bool,
    result: Option<Answer>,
    decision: Option<bool>,
}

impl Session {
    pub(crate) fn is_unapplied(self) -> bool {
        !self.is_closed && self.result.is_none()
    }

    /// Whether the transaction has committed. `None` while it is pending.
    pub(crate) fn status(self) -> Option<bool> {
        self.decision.or(self.is_closed.then_some(false))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Lock {
    pub(crate) holder: Coordinator,
    pub(crate) id: Id,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Partition {
    pub(crate) position: Position,
    pub(crate) data: Data,
    pub(crate) lock: Option<Lock>,
    pub(crate) horizon: Position,
    pub(crate) is_restoring: bool,
    has_tx_state: bool,
    commit_ids: [Option<Outcome>; IDS],
    execute_ids: [Option<Outcome>; IDS],
    sessions: [Session; COORDINATORS],
}

impl Partition {
    pub(crate) fn session(&self, of: Coordinator) -> Session {
        self.sessions[usize::from(of)]
    }

    fn session_mut(&mut self, of: Coordinator) -> &mut Session {
        &mut self.sessions[usize::from(of)]
    }

    pub(crate) fn outcome(&self, call: Call, id: Id) -> Option<Outcome> {
        let ids = if call == Call::Commit { self.commit_ids } else { self.execute_ids };
        ids[usize::from(id)]
    }

    fn outcome_mut(&mut self, call: Call, id: Id) -> &mut Option<Outcome> {
        let ids = if call == Call::Commit { &mut self.commit_ids } else { &mut self.execute_ids };
        &mut ids[usize::from(id)]
    }

    /// The id that is forgotten next.
    pub(crate) fn oldest_id(&self) -> Option<(Position, Call, Id)> {
        let all = [Call::Commit, Call::Execute]
            .into_iter()
            .flat_map(|call| (0..).take(IDS).map(move |id| (call, id)));
        let recorded = all.filter_map(|(call, id)| Some((self.outcome(call, id)?.recorded_at, call, id)));
        recorded.min_by_key(|(recorded_at, ..)| *recorded_at)
    }

    pub(crate) fn has_recovery_id_of(&self, point: Position) -> bool {
        point / RECOVERY_STEP == self.position / RECOVERY_STEP
    }

    /// Whether a missing id proves that no sending with this point has had an outcome.
    pub(crate) fn covers(&self, rules: Rules, point: Position) -> bool {
        (self.horizon..=self.position).contains(&point)
            && (self.has_recovery_id_of(point) || !rules.has(Rule::RecoveryIdIsChecked))
    }

    /// Whether a leader with this state reports a conflict without a log entry, as
    /// `Records::overwritten_keys` decides.
    pub(crate) fn denies_without_entry(&self, rules: Rules, ticket: Ticket, need: Need) -> bool {
        let (Need::Unchanged(seen), Some(version)) = (need, self.data.key) else { return false };
        let checks = [
            (Rule::UnloggedDenialNeedsVersion, seen.is_some()),
            (Rule::UnloggedDenialChecksId, self.outcome(ticket.call, ticket.id).is_none()),
            (Rule::UnloggedDenialChecksHorizon, ticket.point >= self.horizon),
            (Rule::UnloggedDenialChecksRecoveryId, self.has_recovery_id_of(ticket.point)),
            (Rule::UnloggedDenialChecksPosition, ticket.point <= self.position),
            (Rule::UnloggedDenialNeedsTxState, self.has_tx_state),
        ];
        seen.is_none_or(|seen| version > seen)
            && checks.iter().all(|(rule, holds)| *holds || !rules.has(*rule))
    }

    pub(crate) fn apply(&mut self, rules: Rules, entry: Entry) -> Answer {
        match entry {
            Entry::Conclude { by, ticket, need, has_locks } => {
                return self
                    .in_session(rules, by, |p| p.conclude(rules, ticket, need, has_locks.then_some(by)));
            }
            Entry::Fence { by, ticket } => return self.in_session(rules, by, |p| p.fence(rules, ticket)),
            Entry::Prepare { by, id, need } => return self.prepare(Lock { holder: by, id }, need),
            Entry::Abort { of } => return self.abort(of),
            Entry::Finish { of, commits } => {
                if let (Some(lock), true) = (self.lock.take_if(|lock| lock.holder == of), commits) {
                    self.position += 1;
                    self.install(lock.id, true);
                }
            }
            Entry::NextOperation(of) => *self.session_mut(of) = Session::default(),
            Entry::CloseSession(of) => {
                let session = self.session_mut(of);
                let decision = session.decision.filter(|is_committed| *is_committed);
                *session = Session { is_closed: true, result: None, decision };
            }
            Entry::Forget => self.forget_oldest(|outcome| {
                let is_commit = outcome.is_committed;
                rules.has(if is_commit {
                    Rule::ForgottenCommitLeavesHorizon
                } else {
                    Rule::ForgottenDenialLeavesHorizon
                })
            }),
            Entry::Displace => self.forget_oldest(|_| rules.has(Rule::DisplacementLeavesHorizon)),
            Entry::SetKey(is_present) => {
                self.position += 1;
                self.data.key = is_present.then_some(self.position);
            }
            Entry::SetLease(is_held) => self.data.has_lease = is_held,
            Entry::OtherTransaction => self.has_tx_state = true,
            Entry::BeginRestore(first) => {
                (self.position, self.data, self.is_restoring) = (first, Data::default(), true);
                if self.has_tx_state && rules.has(Rule::RestoreLeavesHorizon) {
                    self.horizon = first;
                }
            }
            Entry::FinishRestore(data) => (self.data, self.is_restoring) = (data, false),
            Entry::Salvage => self.position = SALVAGED,
        }
        Answer::Done
    }

    fn in_session(
        &mut self,
        rules: Rules,
        by: Coordinator,
        run: impl FnOnce(&mut Partition) -> Answer,
    ) -> Answer {
        let session = self.session(by);
        if session.is_closed {
            return Answer::Closed;
        } else if let (Some(result), true) = (session.result, rules.has(Rule::SessionCachesResults)) {
            return result;
        }
        let answer = if self.is_restoring { Answer::Closed } else { run(self) };
        self.session_mut(by).result = Some(answer);
        answer
    }

    /// The answer to every further sending, as `Records::find_verdict` gives it.
    fn find_verdict(&self, rules: Rules, ticket: Ticket, point_check: Rule) -> Option<Answer> {
        let checks_point = ticket.call == Call::Commit && rules.has(point_check);
        match self.outcome(ticket.call, ticket.id) {
            Some(outcome) if outcome.is_committed => Some(Answer::Committed),
            Some(_) => Some(Answer::Denied),
            None if checks_point && !self.covers(rules, ticket.point) => Some(Answer::Forgotten),
            None => None,
        }
    }

    fn conclude(&mut self, rules: Rules, ticket: Ticket, need: Need, tx: Option<Coordinator>) -> Answer {
        let denial = self.find_denial(need);
        if tx.is_some_and(|tx| self.session(tx).decision.is_some())
            && rules.has(Rule::AbortPreventsConclusion)
        {
            return Answer::Aborted;
        } else if let Some(verdict) = self.find_verdict(rules, ticket, Rule::ConclusionChecksPoint) {
            let is_guard_first = denial == Some(Answer::GuardLost) && !rules.has(Rule::KnownIdPrecedesGuards);
            return if is_guard_first && verdict != Answer::Forgotten { Answer::GuardLost } else { verdict };
        }
        self.has_tx_state = true;
        if let Some(denial) = denial {
            if rules.has(Rule::ConclusionRecordsDenial) {
                self.record(ticket, false);
            }
            return denial;
        }
        self.record(ticket, true);
        if !rules.has(Rule::ConclusionRecordsCommit) {
            *self.outcome_mut(ticket.call, ticket.id) = None;
        }
        self.install(ticket.id, matches!(need, Need::Unchanged(_) | Need::Absent));
        if let Some(tx) = tx {
            self.session_mut(tx).decision = Some(true);
        }
        Answer::Applied
    }

    fn fence(&mut self, rules: Rules, ticket: Ticket) -> Answer {
        let answer = self.find_verdict(rules, ticket, Rule::FenceChecksPoint).unwrap_or_else(|| {
            if rules.has(Rule::FenceRecordsDenial) {
                self.has_tx_state |= ticket.call == Call::Commit;
                self.record(ticket, false);
            }
            Answer::Denied
        });
        if ticket.call == Call::Execute && answer == Answer::Denied { Answer::Aborted } else { answer }
    }

    /// The caller waits until the key is free, as the leader's queue does.
    fn prepare(&mut self, lock: Lock, need: Need) -> Answer {
        if self.is_restoring {
            return Answer::Closed;
        }
        self.has_tx_state = true;
        self.find_denial(need).unwrap_or_else(|| {
            self.lock = Some(lock);
            Answer::Applied
        })
    }

    fn abort(&mut self, of: Coordinator) -> Answer {
        if self.is_restoring {
            return Answer::Closed;
        }
        let session = self.session_mut(of);
        if session.status().is_none() {
            session.decision = Some(false);
        }
        if session.status() == Some(true) { Answer::Committed } else { Answer::Aborted }
    }

    fn find_denial(&self, need: Need) -> Option<Answer> {
        match need {
            Need::Nothing => None,
            Need::Unchanged(seen) => (seen != self.data.key).then_some(Answer::Changed),
            Need::Absent => self.data.key.map(|_| Answer::ConditionFailed),
            Need::Lease => (!self.data.has_lease).then_some(Answer::GuardLost),
        }
    }

    fn install(&mut self, id: Id, writes_key: bool) {
        self.data.effects[usize::from(id)] += 1;
        if writes_key {
            self.data.key = Some(self.position);
        }
    }

    fn record(&mut self, ticket: Ticket, is_committed: bool) {
        self.position += 1;
        *self.outcome_mut(ticket.call, ticket.id) =
            Some(Outcome { recorded_at: self.position, is_committed });
    }

    fn forget_oldest(&mut self, leaves_horizon: impl Fn(Outcome) -> bool) {
        let Some((recorded_at, call, id)) = self.oldest_id() else { return };
        if self.outcome_mut(call, id).take().is_some_and(leaves_horizon) && self.has_tx_state {
            self.horizon = self.horizon.max(recorded_at);
        }
    }
}
