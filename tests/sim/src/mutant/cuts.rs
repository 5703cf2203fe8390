//! The mutation of a cut's second phase: the node answers that phase's leadership check itself.

use super::{MutantNode, Rule};
use messages::Message;
use messages::cut::CutMessage;
use paxos::{PaxosBody, PaxosMessage};
use ring::{NodeId, NodeRef};
use std::collections::BTreeMap;

/// What it takes to forge the replies.
#[derive(Debug, Default)]
pub(super) struct ForgedConfirmations {
    /// The promise count in each peer's last vote.
    promise_counts: BTreeMap<NodeId, u64>,
    /// Whether the current input concerns a cut.
    is_cutting: bool,
}

impl ForgedConfirmations {
    pub(super) fn observe_inbound(&mut self, from: NodeRef, message: &Message) {
        match message {
            Message::Log {
                message: PaxosMessage { body: PaxosBody::Accepted { promise_count, .. }, .. },
                ..
            } => {
                self.promise_counts.insert(from.id, *promise_count);
            }
            Message::Cut(cut) => self.is_cutting |= matches!(**cut, CutMessage::Confirm(..)),
            _ => {}
        }
    }

    pub(super) fn on_drained(&mut self) {
        self.is_cutting = false;
    }
}

impl MutantNode {
    pub(super) fn forge_confirmation(&mut self, to: NodeRef, message: &Message) {
        let forged = &mut self.confirmations;
        match message {
            _ if self.rule != Rule::CutsConfirmed => {}
            // A coordinator's messages to itself are not visible.
            Message::Cut(_) => forged.is_cutting = true,
            &Message::LeadershipCheck { check_id } if forged.is_cutting => {
                let reply = |&promise_count| (to, Message::LeadershipCheckReply { check_id, promise_count });
                self.injected_inbound.extend(forged.promise_counts.get(&to.id).map(reply));
            }
            _ => {}
        }
    }
}
