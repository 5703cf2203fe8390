//! Collects the places of a transaction that may write a key with a history, for its conclusion and its
//! finishes.
//!
//! A watch of whole transactions needs the places to know up to which index it has to read each participant's
//! events. A partition that keeps a history adds its place to its answer to the lock request or the
//! conclusion. If a place is missing, for example because the rule is new, the transaction commits without
//! places. A watch then cannot tell when it has all events of the transaction.
//!
//! Each place has a role: the participant only `Reads`, or it holds `Locks` that a later finish applies, or
//! the entry at the place itself `Writes`, as the conclusion does.
//!
//! Source: `docs/design/watches.md`, "Whole transactions".

use super::{Coordinator, Stage};
use crate::context::Context;
use crate::gateway::{GatewayOp, OperationResult};
use messages::api::TxRequest;
use messages::compat::Capability;
use messages::message::AttemptResult;
use ring::PartitionId;
use smallvec::SmallVec;
use std::collections::BTreeMap;
use store::CommandResult;
use store::history::Scope;
use store::transaction::access::Access;
use store::transaction::places::{Participants, Place, Places, Role};

/// What a run knows of its places.
#[derive(Debug)]
pub(super) enum Placing {
    /// The run commits without places.
    Omitted,
    /// The run has the places of these participants, which exclude the decision partition.
    Collecting(BTreeMap<PartitionId, Place>),
    /// The run has the places of all other participants, and also the whole list with the decision
    /// partition's.
    Complete(BTreeMap<PartitionId, Place>, Places),
}

impl Placing {
    /// A run collects places only if it commits, and may write a plain key that a rule covers.
    pub(super) fn of(ctx: &Context, request: &TxRequest) -> Placing {
        let rules = &ctx.history_rules;
        let is_recorded = !rules.all.is_empty()
            && request.commit
            && ctx.ring_has(Capability::WholeTransactions)
            && request.possible_writes().any(|key| rules.covering(Scope::Keys, key).is_some());
        if is_recorded { Placing::Collecting(BTreeMap::new()) } else { Placing::Omitted }
    }
}

impl Coordinator {
    /// Notes the place in the result of an operation, and returns the result without it.
    pub(super) fn take_place(&mut self, op_index: usize, result: OperationResult) -> OperationResult {
        let OperationResult::Answered(AttemptResult::Applied(answer)) = result else { return result };
        let answer = if let CommandResult::EvaluatedAt(evaluated, index) = answer {
            self.note_place(op_index, Some(index));
            CommandResult::Evaluated(evaluated)
        } else {
            self.note_place(op_index, None);
            answer
        };
        OperationResult::Answered(AttemptResult::Applied(answer))
    }

    /// Records the log index with which a partition has answered. `None` means that its answer had no place.
    fn note_place(&mut self, op_index: usize, index: Option<u64>) {
        let Placing::Collecting(others) = &mut self.placing else { return };
        // The answer to the conclusion has the decision partition's place, which completes the list. The
        // answers to the lock requests before it have the other places.
        if self.stage == Stage::Deciding
            && let Some(index) = index
        {
            let own = Place { partition: self.decider, role: Role::Writes, index };
            let all = others.values().copied().chain([own]).collect();
            self.placing = Placing::Complete(core::mem::take(others), all);
        } else if matches!(self.stage, Stage::Locking | Stage::WritingIntents)
            && let Some(participant) = self.participants.get(op_index)
            && participant.id != self.decider
        {
            // A second request, in `WritingIntents`, has only written keys. Its place replaces that of the
            // first.
            let only_reads = participant.keys.iter().all(|planned| planned.access == Access::Read);
            let role = if only_reads { Role::Reads } else { Role::Locks };
            match index {
                Some(index) => {
                    _ = others.insert(participant.id, Place { partition: participant.id, role, index })
                }
                None => self.placing = Placing::Omitted,
            }
        }
    }

    /// The participants for the conclusion. A commit without locks, for which `tx` is `None`, is one entry
    /// and needs no places.
    pub(super) fn participants_to_log(&self) -> Participants {
        match &self.placing {
            Placing::Collecting(others) if self.tx.is_some() => {
                Participants::Placed(others.values().copied().collect())
            }
            Placing::Omitted | Placing::Collecting(_) | Placing::Complete(..) => {
                self.participants.iter().map(|participant| participant.id).collect()
            }
        }
    }

    /// Asks the decision partition for the places of a committed transaction, if the answer to the conclusion
    /// has lacked that partition's place, and a participant with writes needs the list. Returns whether it
    /// has asked.
    pub(super) fn ask_for_places(&mut self) -> bool {
        let (Placing::Collecting(others), Some(tx)) = (&self.placing, self.tx) else { return false };
        let is_needed = others.values().any(|place| place.role == Role::Locks);
        if is_needed {
            self.submit(Stage::AskingPlaces, SmallVec::from([(0, self.decider, GatewayOp::TxStatus(tx))]));
        }
        is_needed
    }

    /// Goes on to the finishes. If the answer has no places, the finishes go without them, because asking
    /// again would keep the keys locked.
    pub(super) fn on_places(&mut self, result: OperationResult) {
        if let Placing::Collecting(others) = core::mem::replace(&mut self.placing, Placing::Omitted)
            && let OperationResult::Answered(AttemptResult::CommittedAt(_, all)) = result
        {
            self.placing = Placing::Complete(others, all);
        }
        self.unlock();
    }

    /// The places for the finish in a participant, if that may record events.
    pub(super) fn places_to_finish(&self, participant: PartitionId) -> Option<Places> {
        let Placing::Complete(others, all) = &self.placing else { return None };
        let may_write = others.get(&participant).is_some_and(|place| place.role == Role::Locks);
        (self.is_committed && may_write).then(|| all.clone())
    }
}
