//! Commits with one joint entry, in place of both phases, if all partitions of the transaction share a log.
//!
//! The coordinator sends the whole transaction to the leader of the decision partition, the *decider*. The
//! result is handled like that of a conclusion without locks. If the leader declines the commit, for example
//! because the partitions no longer share a log, the same run goes on in two phases.
//!
//! Invariant: a run takes locks only if it has asked for no joint entry, or the decision partition has logged
//! its refusal.
//!
//! Source: `docs/design/transactions.md`, "Joint entries".

use super::kind::CommitKind;
use super::plan::Participant;
use super::{Coordinator, CoordinatorOutput, Stage, applied};
use crate::gateway::{GatewayOp, OperationResult};
use messages::api::Failure;
use messages::message::Rejection;
use smallvec::SmallVec;
use std::sync::Arc;
use store::transaction::commit_id::CommitTicket;
use store::transaction::joint::{JOINT_BYTES_MAX, JointCommit, JointResult, JointTicket};
use store::transaction::once::OnceTicket;
use store::{Action, CommandResult};

impl Coordinator {
    /// Whether the planned commit is within one shared log, and its leader can evaluate it alone. Two phases
    /// are needed if the coordinator has to compute the writes or there are none (`locks_decider`), and for a
    /// commit with a collection, a repetition, and a large commit.
    pub(super) fn fits_joint_entry(&self) -> bool {
        self.call.shares_log
            && !self.call.locks_decider
            && self.call.request.collection().is_none()
            && self.kind.repeated_id().is_none()
            && self.participants.iter().map(Participant::wire_bytes).sum::<usize>() <= JOINT_BYTES_MAX
    }

    /// Sends the whole commit, with the ticket that its conclusion would carry.
    pub(super) fn decide_jointly(&mut self) {
        let ticket = match self.kind {
            CommitKind::WithPoint { id, point } => {
                Some(JointTicket::WithPoint(OnceTicket { id, point: point.position }))
            }
            CommitKind::WithId { id, is_repeated } => Some(JointTicket::WithoutPoint(CommitTicket {
                id,
                read: self.read_point(self.decider),
                is_repeated,
            })),
            CommitKind::WithoutId => None,
        };
        let with_keys = |participant: &Participant| (participant.id, self.accesses(participant.keys.clone()));
        let commit = JointCommit { ticket, participants: self.participants.iter().map(with_keys).collect() };
        let operation = GatewayOp::Execute(Action::ConcludeJointly(Arc::new(commit)));
        self.is_joint = true;
        // The 0 is the index of this round's only operation.
        self.submit(Stage::Deciding, SmallVec::from([(0, self.decider, operation)]));
    }

    /// Starts the two-phase commit, either at once or after the leader has declined a joint entry.
    pub(super) fn begin_two_phases(&mut self) {
        self.is_joint = false;
        self.stage = Stage::AllocatingId;
        self.outputs.push_back(CoordinatorOutput::AllocateId);
    }

    /// Handles the result of the request for a joint entry.
    pub(super) fn on_decided_jointly(&mut self, result: OperationResult) -> Result<(), Failure> {
        if let Some(CommandResult::Joint(joint)) = applied(&result) {
            return self.on_joint_result(joint);
        } else if applied(&result) == Some(&CommandResult::Aborted) {
            // This is how the leader declines. It has logged that, so no joint entry can follow.
            self.begin_two_phases();
        } else if result == OperationResult::Rejected(Rejection::Locked) {
            // The commit has waited too long for a key lock. The answer does not say for which, so all keys
            // count.
            self.on_interrupted(self.log.entries.keys().cloned().collect());
        } else {
            // Any other result means the same as for a conclusion.
            return self.on_decided(result);
        }
        Ok(())
    }

    /// Handles an applied joint entry. It has one version for each participant, and one list with the values
    /// that they all have read, in the order of the participants.
    fn on_joint_result(&mut self, joint: &JointResult) -> Result<(), Failure> {
        let mut reads = joint.evaluated.reads.as_slice();
        for (index, version) in (0..self.participants.len()).zip(&joint.versions) {
            let wanted = self.participants[index].keys.iter().filter(|planned| planned.wants_value).count();
            self.record_answer(index, *version, reads.split_off(..wanted).unwrap_or_default());
        }
        self.on_evaluated(&joint.evaluated)
    }
}
