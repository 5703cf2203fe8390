//! Computes a joint entry at the leader of a shared log, and applies one of its parts at a replica.
//!
//! The leader *plans* an entry: it evaluates the commit on the state that its partitions will have when the
//! entry is applied. That is the applied state, changed by the undecided entries. For example, `a` is 10, and
//! two undecided parts write 9 and then 8. A commit that subtracts 1 is logged as "write 7" at once, so a hot
//! key does not wait for replication.
//!
//! A commit that cannot be planned either waits, or is *declined*, and its coordinator then runs a two-phase
//! commit. The decision partition's part carries the *verdict*: the result, and the commit ID to record.
//!
//! Invariants:
//! 1. A plan holds only if its entry directly follows the undecided entries on which it rests, in all its
//!    partitions.
//! 2. Only the effects of joint parts are predicted. A commit waits for any other entry that may change or
//!    lock its keys.
//! 3. No sending of the commit has an outcome, and no undecided entry can give it one. Otherwise the commit
//!    is declined, and its conclusion finds that outcome.
//! 4. A denial is logged like a commit, because it may rest on an entry that is never decided.
//!
//! Source: `docs/design/transactions.md`, "Joint entries".

#[cfg(test)]
mod tests;

use super::Records;
use super::commit::{PerKey, intent_of_access};
use super::once::Verdict;
use crate::command::{Action, Command, CommandResult, SessionSeq};
use crate::history::Cause;
use crate::key::Key;
use crate::record::{Index, Record, RecordRef};
use crate::sessions::SeqStatus;
use crate::transaction::access::{Access, Accesses, Evaluated, Evaluation, KeyAccess, LockMode};
use crate::transaction::joint::{
    JOINT_BYTES_MAX, JOINT_READ_BYTES_MAX, JointCommit, JointOutcome, JointPart, JointResult, JointTicket,
    JointVerdict, RecordedId,
};
use crate::transaction::places::{Place, Places, Role};
use crate::transaction::{CommitId, Intent, TxId};
use ring::PartitionId;
use smallvec::SmallVec;
use std::sync::Arc;

/// A partition as the leader of its shared log sees it.
pub trait LedPartition {
    /// The applied state.
    fn records(&self) -> &Records;
    /// The index of the partition's last entry.
    fn last(&self) -> Index;
    /// The commands that are logged and not applied, in order. None of them may be one that will be skipped.
    fn undecided(&self) -> impl Iterator<Item = (Index, &Command)>;
    /// Whether an older request has reserved this key, and should get it first. That affects only fairness.
    fn is_promised(&self, key: &Key, mode: LockMode) -> bool;
}

/// Why a commit gets no joint entry now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// It has to wait for a lock, for an older request, or until more entries are applied.
    Wait,
    /// Its coordinator has to run a two-phase commit instead.
    Decline,
}

/// The parts of a joint entry, in the order of their partitions.
pub type JointParts = SmallVec<(PartitionId, JointPart), 2>;

/// The state that a key will have after the undecided entries.
struct Predicted<'a> {
    record: Option<RecordRef<'a>>,
    ttl_ms: Option<u64>,
    /// The version of an undecided deletion of it, or 0.
    removed: Index,
}

impl<'a> Predicted<'a> {
    /// Mirrors `Records::write_intent`.
    fn write(&mut self, version: Index, intent: &'a Intent) {
        match intent {
            Intent::Keep => return,
            Intent::Delete => (self.ttl_ms, self.removed) = (None, version),
            Intent::Put(_) | Intent::PutFor(..) => self.ttl_ms = intent.ttl_ms(),
            Intent::PutKeepingTtl(_) => {}
        }
        self.record = intent.value().map(|value| RecordRef { version, value: Some(value.into()) });
    }
}

/// Plans the entry for a commit. `decider` is its decision partition, and `seq` is the coordinator's
/// operation in its client session there. `partitions` are those of the commit's participants, in the same
/// order, and `clock_us` is the time of the leader's logical clock.
pub fn plan_joint_entry<P: LedPartition>(
    (decider, seq): (PartitionId, SessionSeq),
    commit: &JointCommit,
    partitions: &[P],
    clock_us: u64,
) -> Result<JointParts, Obstacle> {
    let deciding = commit.partitions().zip(partitions).find(|(id, _)| *id == decider);
    let Some((_, deciding)) = deciding else { return Err(Obstacle::Decline) };
    if !is_well_formed(commit) || !partitions.iter().all(is_open) {
        return Err(Obstacle::Decline);
    }
    check_is_new(deciding, &seq, commit.ticket)?;
    let tx = TxId { partition: decider, session: seq.session, seq: seq.seq };
    let part = |writes, places| JointPart { tx, writes, verdict: None, places };
    let (outcome, writes) = match evaluate(commit, partitions)? {
        Ok(Effects { evaluation, reads, writes }) => {
            let point = deciding.records().read_point(deciding.last() + 1);
            let clock_us = clock_us.max(deciding.records().clock_us());
            let versions = partitions.iter().map(|led| led.records().version_at(led.last() + 1)).collect();
            let result =
                JointResult { evaluated: Evaluated { point, clock_us, evaluation, reads }, versions };
            (JointOutcome::Evaluated(Arc::new(result)), writes)
        }
        Err(changed) => (JointOutcome::Conflict(changed), SmallVec::new()),
    };
    // As in a conclusion, the ID of a commit without a point is recorded only if the commit is applied.
    let id = match commit.ticket {
        Some(JointTicket::WithPoint(ticket)) => Some(RecordedId::WithPoint(ticket.id)),
        Some(JointTicket::WithoutPoint(ticket)) if outcome.is_committed() => {
            Some(RecordedId::WithoutPoint(ticket.id))
        }
        Some(JointTicket::WithoutPoint(_)) | None => None,
    };
    let mut parts = JointParts::new();
    if outcome.is_committed() {
        let places = find_places(commit, partitions, &writes)?;
        for ((id, led), writes) in commit.partitions().zip(partitions).zip(writes) {
            if !writes.is_empty() {
                let places = if is_recorded(led, &writes) { places.clone() } else { None };
                parts.push((id, part(writes, places)));
            }
        }
    }
    // The decision partition needs a part for the verdict, even if nothing is written there.
    let place = parts.partition_point(|(id, _)| *id < decider);
    if parts.get(place).is_none_or(|(id, _)| *id != decider) {
        parts.insert(place, (decider, part(Vec::new(), None)));
    }
    parts[place].1.verdict = Some(JointVerdict { acked_up_to: seq.acked_up_to, id, outcome });
    Ok(parts)
}

/// Whether one of these writes becomes an event.
fn is_recorded(led: &impl LedPartition, writes: &[(Key, Intent)]) -> bool {
    writes.iter().any(|(key, _)| led.records().has_history(key))
}

/// The places of a commit with these writes in each participant, or `None` if no write becomes an event. Each
/// part with an event repeats the whole list, so the commit is declined if those copies are too large.
fn find_places<P: LedPartition>(
    commit: &JointCommit,
    partitions: &[P],
    writes: &[Vec<(Key, Intent)>],
) -> Result<Option<Places>, Obstacle> {
    let recorded = partitions.iter().zip(writes).filter(|(led, writes)| is_recorded(*led, writes)).count();
    if recorded == 0 {
        return Ok(None);
    }
    let participants = commit.partitions().zip(partitions).zip(writes);
    let places: Places = participants
        .map(|((partition, led), writes)| {
            let role = if writes.is_empty() { Role::Reads } else { Role::Writes };
            Place { partition, role, index: led.last() + 1 }
        })
        .collect();
    if recorded * places.wire_bytes() > JOINT_BYTES_MAX { Err(Obstacle::Decline) } else { Ok(Some(places)) }
}

/// Whether the partitions and their keys are in strictly ascending order, the leader can compute every write,
/// and the commit is no repetition without a point. Only a conclusion records such a repetition in the
/// horizon.
fn is_well_formed(commit: &JointCommit) -> bool {
    let is_usable = |accesses: &Accesses| {
        accesses.keys.is_sorted_by(|a, b| a.key < b.key)
            && accesses.keys.iter().all(|accessed| !matches!(accessed.access, Access::Reserve))
    };
    let is_repeated = matches!(commit.ticket, Some(JointTicket::WithoutPoint(ticket)) if ticket.is_repeated);
    commit.partitions().is_sorted_by(|a, b| a < b)
        && commit.participants.iter().all(|(_, accesses)| is_usable(accesses))
        && !is_repeated
}

/// Whether a partition serves clients, and no undecided entry may close it or change the offset of its
/// versions.
fn is_open(led: &impl LedPartition) -> bool {
    let upsets = |command: &Command| {
        matches!(
            command,
            Command::RaiseVersions { .. }
                | Command::Execute {
                    action: Action::Restore { .. } | Action::RaiseRevision { .. } | Action::Administer { .. },
                    ..
                }
        )
    };
    !led.records().is_restoring()
        && !led.records().is_demoted()
        && !led.undecided().any(|(_, command)| upsets(command))
}

/// Checks invariant 3, for the attempts of one operation and for the sendings of one commit ID. A commit
/// whose session is still being opened waits for that.
///
/// An undecided `ForgetCommits` does no harm. The ID is proved new now, and no entry before this one will
/// record it.
fn check_is_new(
    deciding: &impl LedPartition,
    seq: &SessionSeq,
    ticket: Option<JointTicket>,
) -> Result<(), Obstacle> {
    let records = deciding.records();
    let Some(session) = records.sessions().get(seq.session) else {
        let opens = |command: &Command| matches!(command, Command::OpenNamedSession { name, .. } if name.session == seq.session);
        let is_opening = deciding.undecided().any(|(_, command)| opens(command));
        return Err(if is_opening { Obstacle::Wait } else { Obstacle::Decline });
    };
    let prior_outcome = ticket.and_then(|ticket| match ticket {
        JointTicket::WithPoint(ticket) => records.find_verdict(&ticket, deciding.last()),
        JointTicket::WithoutPoint(ticket) => records.find_outcome(&ticket, deciding.last()),
    });
    let id = ticket.map(|ticket| ticket.id());
    let answers_it = |command: &Command| {
        let ends_operation = |other: SessionSeq| {
            other.session == seq.session && (other.seq == seq.seq || other.acked_up_to >= seq.seq)
        };
        command.seq().is_some_and(ends_operation)
            || matches!(command, Command::CloseSession { session } if *session == seq.session)
            || (id.is_some() && recorded_id(command) == id)
    };
    let is_new = seq.seq > session.acked_up_to.max(seq.acked_up_to)
        && !session.has_result(seq.seq)
        && prior_outcome.is_none()
        && !deciding.undecided().any(|(_, command)| answers_it(command));
    if is_new { Ok(()) } else { Err(Obstacle::Decline) }
}

/// The commit ID that a command may record.
fn recorded_id(command: &Command) -> Option<CommitId> {
    if let Command::Joint(part) = command {
        let (RecordedId::WithPoint(id) | RecordedId::WithoutPoint(id)) = part.verdict.as_ref()?.id?;
        return Some(id);
    }
    let Command::Execute { action, .. } = command else { return None };
    match action {
        Action::Commit { op, .. } | Action::Decide { op, .. } => *op,
        Action::Resolve { op: id } | Action::Fence { id, .. } => Some(*id),
        Action::Conclude(conclusion) => conclusion.ticket.map(|ticket| ticket.id),
        Action::ConcludeOnce(conclusion) => Some(conclusion.ticket.id),
        Action::FenceOnce(ticket) => Some(ticket.id),
        Action::Change { .. }
        | Action::Edit { .. }
        | Action::Lock { .. }
        | Action::Abort { .. }
        | Action::Restore { .. }
        | Action::RaiseRevision { .. }
        | Action::Administer { .. }
        | Action::Prepare { .. }
        | Action::ConcludeJointly(_) => None,
    }
}

/// What a commit reads and writes if its keys are in the expected states.
struct Effects {
    evaluation: Evaluation,
    reads: Vec<Record>,
    /// For each participant.
    writes: SmallVec<Vec<(Key, Intent)>, 2>,
}

/// Evaluates a commit at the end of the log. The outer error means that it gets no entry now. The inner error
/// is a conflict, with the keys that have changed since they were read.
fn evaluate<P: LedPartition>(
    commit: &JointCommit,
    partitions: &[P],
) -> Result<Result<Effects, Vec<Key>>, Obstacle> {
    let participants = || commit.participants.iter().map(|(_, accesses)| accesses).zip(partitions);
    let predictions: Result<SmallVec<PerKey<Predicted<'_>>, 2>, Obstacle> =
        participants().map(|(accesses, led)| predict(led, &accesses.keys)).collect();
    let mut changed = Vec::new();
    let predictions = match predictions {
        Ok(predictions) => predictions,
        Err(obstacle) => {
            // A version never recurs. So if a key that the commit has read is overwritten already, the
            // conflict is certain, and waiting would not help.
            for (accesses, led) in participants() {
                let keys = accesses.keys.iter();
                let overwritten =
                    keys.filter(|accessed| led.records().is_overwritten(&accessed.key, accessed.seen));
                changed.extend(overwritten.map(|accessed| accessed.key.clone()));
            }
            return if changed.is_empty() { Err(obstacle) } else { Ok(Err(changed)) };
        }
    };
    let mut wanted_bytes = 0;
    let keys = participants().flat_map(|(accesses, _)| &accesses.keys);
    for (accessed, predicted) in keys.zip(predictions.iter().flatten()) {
        if !accessed.seen.matches(predicted.record) {
            changed.push(accessed.key.clone());
        } else if accessed.wants_value
            && let Some(value) = predicted.record.and_then(|record| record.value)
        {
            wanted_bytes += value.as_bytes().len();
        }
    }
    if !changed.is_empty() {
        return Ok(Err(changed));
    } else if wanted_bytes > JOINT_READ_BYTES_MAX {
        return Err(Obstacle::Decline);
    }
    let mut effects =
        Effects { evaluation: Evaluation::Complete, reads: Vec::new(), writes: SmallVec::new() };
    for ((accesses, led), predictions) in participants().zip(&predictions) {
        let mut writes = Vec::with_capacity(accesses.keys.len());
        for (accessed, predicted) in accesses.keys.iter().zip(predictions) {
            // An absent key is read with the version of the partition's last deletion.
            let missing = Record { version: led.records().removed.max(predicted.removed), value: None };
            let read = accessed.wants_value.then(|| predicted.record.map_or(missing, RecordRef::to_record));
            match intent_of_access(
                &accessed.access,
                read.as_ref(),
                predicted.ttl_ms,
                accesses.value_bytes_max,
            ) {
                Some(Intent::Keep) => {}
                Some(intent) => writes.push((accessed.key.clone(), intent)),
                // This key's operation has failed, and with it the transaction.
                None => effects.evaluation = Evaluation::Refused,
            }
            effects.reads.extend(read);
        }
        effects.writes.push(writes);
    }
    Ok(Ok(effects))
}

/// The states of these sorted keys at the end of the partition's log, unless they have to be waited for
/// (invariant 2).
fn predict<'a>(led: &'a impl LedPartition, keys: &[KeyAccess]) -> Result<PerKey<Predicted<'a>>, Obstacle> {
    let records = led.records();
    let is_taken = |accessed: &KeyAccess| {
        let (key, mode) = (&accessed.key, accessed.access.mode());
        (!records.has_no_locks() && records.blockers(key, mode).next().is_some())
            || led.is_promised(key, mode)
    };
    if keys.iter().any(is_taken) {
        return Err(Obstacle::Wait);
    }
    let applied =
        |key| Predicted { record: records.record(key), ttl_ms: records.full_ttl_ms(key), removed: 0 };
    let mut states: PerKey<Predicted<'a>> = keys.iter().map(|accessed| applied(&accessed.key)).collect();
    let place = |key: &Key| keys.binary_search_by(|accessed| accessed.key.cmp(key)).ok();
    for (index, command) in led.undecided() {
        let is_unpredictable = match command {
            Command::Joint(part) => {
                for (key, intent) in &part.writes {
                    if let Some(place) = place(key) {
                        states[place].write(records.version_at(index), intent);
                    }
                }
                false
            }
            Command::Execute { action, .. } => action.locks().any(|(key, mode)| {
                // An exclusive access may write the key. A shared one matters only if its lock stays, and
                // this commit writes the key.
                let is_in_the_way = |place: usize| {
                    mode == LockMode::Exclusive
                        || (action.keeps_locks() && mode.excludes(keys[place].access.mode()))
                };
                place(key).is_some_and(is_in_the_way)
            }),
            Command::Expire { keys } => keys.iter().any(|(key, _)| place(key).is_some()),
            // It changes only locked keys, and the lock or its undecided `Prepare` is in the way already.
            Command::FinishTx { .. } | Command::FinishPlaced { .. } => false,
            Command::OpenSession { .. }
            | Command::OpenNamedSession { .. }
            | Command::CloseSession { .. }
            | Command::Abort { .. }
            | Command::ForgetDecision { .. }
            | Command::ForgetCommits { .. }
            | Command::ExpireLease { .. }
            | Command::Compact { .. }
            | Command::OverridePlacement { .. }
            | Command::CheckpointKeyAges { .. }
            | Command::CheckpointLeases { .. }
            | Command::ExpireRestore { .. }
            | Command::KeepFirstRevision
            | Command::RaiseVersions { .. }
            | Command::History(_) => false,
        };
        if is_unpredictable {
            return Err(Obstacle::Wait);
        }
    }
    Ok(states)
}

impl Records {
    /// Applies a part of a joint entry. The other parts are applied whatever happens here, so this refuses
    /// nothing.
    pub(super) fn apply_joint(&mut self, version: Index, part: &JointPart) -> CommandResult {
        // `install` copies `placed` into the events of these writes, for watches of whole transactions.
        if let Some(places) = &part.places {
            self.placed = self.placed_entry(part.tx, places, part.writes.iter().map(|(key, _)| key));
        }
        for (key, intent) in &part.writes {
            self.install(version, version, key, intent, Cause::Transaction(Some(part.tx)));
        }
        self.placed = None;
        let (Some(verdict), Some(seq)) = (&part.verdict, part.seq()) else {
            return CommandResult::Done { version, value: None };
        };
        // Without this state, forgetting the ID would raise no horizon.
        let tx_state = self.tx_state.get_or_insert_default();
        if let JointOutcome::Evaluated(result) = &verdict.outcome {
            tx_state.clock_us = tx_state.clock_us.max(result.evaluated.clock_us);
        }
        let is_committed = verdict.outcome.is_committed();
        match verdict.id {
            Some(RecordedId::WithPoint(id)) => {
                self.record_verdict(
                    version,
                    id,
                    if is_committed { Verdict::Committed } else { Verdict::Denied },
                );
            }
            Some(RecordedId::WithoutPoint(id)) => _ = self.commits.record(version, id, is_committed),
            None => {}
        }
        let answer = verdict.outcome.to_result();
        // The lookup also drops the session's results that the coordinator has acknowledged.
        let is_new = self.sessions.lookup(&seq) == SeqStatus::New;
        if !is_new || !self.sessions.record_result(&seq, &answer) {
            self.violate("a joint entry was planned for an operation that had ended");
        }
        answer
    }
}
