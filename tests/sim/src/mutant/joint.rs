//! Mutations of the rules of joint entries. Each changes a commit as it reaches the leader.

use super::{MutantNode, Rule};
use messages::Message;
use messages::message::{AttemptResult, PartitionOp};
use ring::NodeRef;
use std::sync::Arc;
use store::transaction::access::Access;
use store::{Action, CommandResult, ObservedState};

impl MutantNode {
    pub(super) fn mutate_joint_commit(&mut self, from: NodeRef, message: &mut Message) {
        let Message::Attempt { partition: decider, operation, attempt, op, .. } = message else { return };
        let PartitionOp::Execute(_, Action::ConcludeJointly(commit)) = op else { return };
        let commit = Arc::make_mut(commit);
        if self.rule == Rule::JointDeclineLogged {
            let result = AttemptResult::Applied(CommandResult::Aborted);
            self.inject_outbound(
                from,
                Message::AttemptReply { operation: *operation, attempt: *attempt, result },
            );
        } else if self.rule == Rule::JointIdsRecorded {
            commit.ticket = None;
        }
        for (id, accesses) in &mut commit.participants {
            let Some(records) = self.partition(*id).map(|p| &p.records) else { continue };
            accesses.keys.retain_mut(|k| {
                let state = records.lookup(&k.key);
                let is_applied_state = k.seen.matches(state.record);
                match self.rule {
                    Rule::JointSeesUndecided if is_applied_state => k.seen = ObservedState::Any,
                    Rule::JointWhole if id != decider => k.access = Access::Read,
                    Rule::JointReadsChecked => return k.access != Access::Read || k.wants_value,
                    _ => {}
                }
                true
            });
        }
    }
}
