//! Mutations of a durable leader's announcements: they leave before the sync, or reads do not wait for them.
//! Also that of reads which do not wait for a release.

use super::{MutantNode, Rule};
use messages::message::{AttemptResult, PartitionOp};
use messages::{Message, Reply, Request, RequestId};
use paxos::{Index, PaxosBody, PaxosMessage};
use ring::{NodeId, NodeRef};
use std::collections::BTreeMap;
use store::{Key, Value};

/// The version and value of a key.
type KeyState = (Index, Option<Value>);

/// What pending reads found when they arrived. It replaces their results, so they still get their leadership
/// check.
#[derive(Debug, Default)]
pub(super) struct EarlyReads {
    of_clients: BTreeMap<RequestId, KeyState>,
    /// By gateway, operation and attempt.
    of_peers: BTreeMap<(NodeId, u64, u32), KeyState>,
}

impl EarlyReads {
    pub(super) fn replace_reply(&mut self, id: RequestId, reply: Reply) -> Reply {
        match (self.of_clients.remove(&id), reply) {
            (Some((version, value)), Reply::Value { .. }) => {
                Reply::Value { version: if value.is_some() { version } else { 0 }, value }
            }
            (_, reply) => reply,
        }
    }

    pub(super) fn replace_result(&mut self, to: NodeRef, message: &mut Message) {
        if let Message::AttemptReply { operation, attempt, result } = message
            && let Some(early) = self.of_peers.remove(&(to.id, *operation, *attempt))
            && let AttemptResult::Read { version, value } = result
        {
            (*version, *value) = early;
        }
    }
}

impl MutantNode {
    /// The state of an unlocked key, if this node has announced an undecided write of it, or is releasing its
    /// partition.
    fn read_early(&self, key: &Key) -> Option<KeyState> {
        if self.rule == Rule::ReleaseEndsReads {
            let mut sealed =
                self.node.partitions().filter(|p| p.log.shared_log().is_some() && p.log.is_sealed());
            return sealed.find_map(|p| p.records.lookup(key).record).map(|r| (r.version, r.to_value()));
        } else if self.rule != Rule::AnnouncedAwaited {
            return None;
        }
        let writes_key = |(_, entry): (Index, &paxos::Entry<store::Command>)| {
            matches!(&entry.command, paxos::EntryPayload::Apply(store::Command::Execute {
                action: store::Action::Change { key: written, .. }, ..
            }) if written == key)
        };
        let p = self.node.partitions().filter(|p| p.log.is_serving()).find(|p| {
            p.log.undecided().take_while(|(index, _)| *index <= p.log.highest_sent()).any(writes_key)
        })?;
        let state = p.records.lookup(key);
        let found = state.record.map_or((state.removed, None), |r| (r.version, r.to_value()));
        state.lock.is_none().then_some(found)
    }

    pub(super) fn read_early_for_client(&mut self, id: RequestId, request: &Request) {
        if let Request::Get { key } = request
            && let Some(state) = self.read_early(key)
        {
            self.early_reads.of_clients.insert(id, state);
        }
    }

    pub(super) fn read_early_for_peer(&mut self, from: NodeRef, message: &Message) {
        if let Message::Attempt { operation, attempt, op: PartitionOp::Read(key), .. } = message
            && let Some(state) = self.read_early(key)
        {
            self.early_reads.of_peers.insert((from.id, *operation, *attempt), state);
        }
    }

    /// Announces the entries of an `Accept` as soon as that is sent.
    pub(super) fn announce_before_sync(&mut self, to: NodeRef, message: &Message) {
        if self.rule == Rule::AnnouncementSynced
            && let Message::Log { partition, message: PaxosMessage { membership, body } } = message
            && let PaxosBody::Accept { ballot, after, entries, .. } = body
        {
            let body = PaxosBody::Synced { ballot: *ballot, up_to: after + ring::to_u64(entries.len()) };
            let message = PaxosMessage { membership: *membership, body };
            self.inject_outbound(to, Message::Log { partition: *partition, message });
        }
    }
}
