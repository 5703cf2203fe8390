//! Sizes of messages, estimated without encoding them, for bounding queues. A message counts as `SMALL` plus
//! its parts of variable length. The bare numbers are the rough bytes of one list element or entry header.

use crate::Message;
use crate::balance::BalanceMessage;
use crate::collections::{CollectionSummary, QueryResult};
use crate::message::{AttemptResult, PartitionOp};
use crate::previous_scans::FindPage;
use crate::scan::ScanPage;
use crate::stale::StaleAnswer;
use paxos::{Entry, EntryPayload, PaxosBody};
use ring::ChordMessage;
use ring::members::Gossip;
use store::{CommandResult, EditResult, Value};

/// The size of a message without keys, values and lists.
const SMALL: usize = 64;

/// The approximate size of a message on the wire.
#[allow(clippy::too_many_lines, reason = "it has one arm per message")]
pub fn size_estimate(message: &Message) -> usize {
    // The rough sizes of a member's gossiped entry, and of a node's id with its address.
    const MEMBER: usize = 300;
    const PEER: usize = 48;
    let value = |v: &Option<Value>| v.as_ref().map_or(0, |v| v.as_bytes().len());
    SMALL
        + match message {
            Message::Log { message, .. } => entries_bytes(&message.body),
            Message::SharedLog { body, .. } => body.wire_bytes(),
            Message::EndTurn { partitions, .. } => 3 * partitions.len(),
            Message::Attempt { op: work, .. } => match work {
                PartitionOp::Execute(_, action) => action.wire_bytes(),
                PartitionOp::Read(key)
                | PartitionOp::ReadOrChecksum(key)
                | PartitionOp::TxReadUpTo(key, _) => key.as_bytes().len(),
                PartitionOp::Query(collection, query) | PartitionOp::QueryOrChecksum(collection, query) => {
                    collection.as_bytes().len() + query.wire_bytes()
                }
                PartitionOp::Reserve(read) => read.key.as_bytes().len(),
                PartitionOp::Point(read) => read.wire_bytes(),
                PartitionOp::Keys(query) => query.wire_bytes(),
                PartitionOp::Find(query) => query.wire_bytes(),
                PartitionOp::Scan(_, scan) => scan.wire_bytes(),
                PartitionOp::Backup(op) => op.wire_bytes(),
                PartitionOp::History(op) => op.wire_bytes(),
                PartitionOp::FinishPlaced(_, _, places) => places.wire_bytes(),
                PartitionOp::TxStatus(_)
                | PartitionOp::CommitStatus(_)
                | PartitionOp::ReadIndex
                | PartitionOp::Probe(_)
                | PartitionOp::TxRead(_)
                | PartitionOp::OpenSession(_)
                | PartitionOp::OpenNamedSession(_)
                | PartitionOp::FinishTx(..) => 0,
            },
            Message::AttemptReply { result: outcome, .. } => match outcome {
                AttemptResult::Read { value: v, .. }
                | AttemptResult::TxRead { value: v, .. }
                | AttemptResult::Applied(
                    CommandResult::Done { value: v, .. } | CommandResult::Refused { value: v, .. },
                ) => value(v),
                AttemptResult::Queried(queried) => {
                    queried.as_ref().as_ref().map_or(0, QueryResult::wire_bytes)
                }
                AttemptResult::Applied(CommandResult::Edited(edited)) => {
                    edited.as_ref().as_ref().map_or(0, EditResult::wire_bytes)
                }
                AttemptResult::Applied(CommandResult::Conflict(keys)) => {
                    keys.iter().map(|k| 8 + k.as_bytes().len()).sum()
                }
                AttemptResult::Applied(
                    CommandResult::Evaluated(evaluated) | CommandResult::EvaluatedAt(evaluated, _),
                ) => evaluated.wire_bytes(),
                AttemptResult::CommittedAt(_, places) => places.wire_bytes(),
                AttemptResult::Applied(CommandResult::Concluded(concluded)) => concluded.wire_bytes(),
                AttemptResult::Applied(CommandResult::Joint(result)) => result.wire_bytes(),
                AttemptResult::Backup(result) => result.wire_bytes(),
                AttemptResult::Keys(page) => page.wire_bytes(),
                AttemptResult::History(answer) => answer.wire_bytes(),
                AttemptResult::Found(found) => found.as_ref().as_ref().map_or(0, FindPage::wire_bytes),
                AttemptResult::Scanned(_, page) => page.as_ref().as_ref().map_or(0, ScanPage::wire_bytes),
                AttemptResult::Applied(_)
                | AttemptResult::TxStatus(_)
                | AttemptResult::ValueOmitted { .. }
                | AttemptResult::Point(_)
                | AttemptResult::ReadIndex(_)
                | AttemptResult::Checksum(_)
                | AttemptResult::Rejected(_)
                | AttemptResult::LeadershipLost => 0,
            },
            Message::SnapshotChunk { chunk: part, .. } => part.wire_bytes(),
            // These variants are no longer sent, and their content has no value, so this arm cannot be
            // reached.
            Message::JoinAccepted(retired)
            | Message::JoinAcceptedAtLevel(retired)
            | Message::ListCollectionsReply(retired) => match *retired {},
            Message::JoinAcceptedWithLayout(w, ..) | Message::JoinAcceptedWithVersion(w, ..) => {
                (w.members.len() + w.founders.len()) * MEMBER
            }
            Message::Balance(message) => {
                if let BalanceMessage::Overrides(all) = message.as_ref() {
                    all.len() * PEER
                } else {
                    0
                }
            }
            Message::Relay { messages, .. } => messages.iter().map(size_estimate).sum(),
            Message::ChangePoll(poll) => poll.wire_bytes(),
            Message::ChangePollReply(reply) => reply.wire_bytes(),
            Message::HistoryPoll(poll) => poll.wire_bytes(),
            Message::HistoryPollReply(reply) => reply.wire_bytes(),
            Message::TransactionPoll(_, poll) => poll.wire_bytes(),
            Message::TransactionPollReply(_, reply) => reply.wire_bytes(),
            Message::Sweep(request) => request.partitions.wire_bytes() + request.query.wire_bytes(),
            Message::SweepReply(reply) => reply.wire_bytes(),
            Message::Scan(_, request) => request.partitions.wire_bytes() + request.scan.wire_bytes(),
            Message::ScanReply(_, reply) => reply.wire_bytes(),
            Message::Verify(message) => message.wire_bytes(),
            Message::Cut(message) => message.wire_bytes(),
            Message::NoRoom { partitions } => partitions.len() * 2,
            Message::LastCopy { .. } | Message::SnapshotAbort { .. } => 0,
            Message::Greeting(g) => 2 * MEMBER + g.retired.len() * 10,
            Message::Gossip(gossip) => match gossip {
                Gossip::Ping { updates, .. }
                | Gossip::Ack { updates, .. }
                | Gossip::PingRequest { updates, .. } => updates.len() * MEMBER,
                Gossip::Table { members, .. } => members.len() * MEMBER,
                Gossip::Digest { entries, .. } => entries.len() * 20,
                Gossip::IndirectAck { .. } => 0,
            },
            Message::Chord(
                ChordMessage::Found { successors, .. } | ChordMessage::Neighbours { successors, .. },
            ) => successors.len() * PEER,
            Message::RecoverySurveyReply { summaries: holdings, .. } => holdings.len() * 3 * PEER,
            Message::FreshnessCheckReply { votes_ends, .. } => votes_ends.len() * 8,
            Message::StaleRead { target, .. } => target.wire_bytes(),
            Message::StaleReadReply { answer: StaleAnswer::Data(data, _), .. } => data.wire_bytes(),
            Message::LeaderHint { partitions } => partitions.len() * 5,
            Message::Inspect { key, .. } => key.as_bytes().len(),
            Message::LocalCollections { local, .. } => {
                let rates = local.rates.iter().map(|(name, _)| 16 + name.as_bytes().len());
                local.listing.collections.iter().map(CollectionSummary::wire_bytes).chain(rates).sum()
            }
            Message::Chord(_)
            | Message::Join { .. }
            | Message::JoinDenied(_)
            | Message::RejoinProbe { .. }
            | Message::RejoinDenied(_)
            | Message::OlderRing { .. }
            | Message::Dissolve { .. }
            | Message::IdentityProbe { .. }
            | Message::IdentityReply { .. }
            | Message::TxProgress(_)
            | Message::LeadershipCheck { .. }
            | Message::LeadershipCheckReply { .. }
            | Message::FreshnessCheck { .. }
            | Message::FreshnessDigest { .. }
            | Message::FreshnessMatch { .. }
            | Message::StaleReadReply { .. }
            | Message::SnapshotRequest { .. }
            | Message::SnapshotAck { .. }
            | Message::InspectReply { .. }
            | Message::ListCollections { .. }
            | Message::RecoverySurvey { .. }
            | Message::ForceRecovery { .. } => 0,
        }
}

/// The [`size_estimate`] of a [`Message::Log`] with this body.
#[inline]
pub fn log_size_estimate(body: &PaxosBody<store::Command>) -> usize {
    SMALL + entries_bytes(body)
}

#[inline]
fn entries_bytes(body: &PaxosBody<store::Command>) -> usize {
    match body {
        PaxosBody::Accept { entries, .. } | PaxosBody::Decided { entries, .. } => {
            entries.iter().map(|e| entry(e)).sum()
        }
        PaxosBody::Promise { entries, .. } | PaxosBody::PartialPromise { entries, .. } => {
            entries.iter().map(|(_, e)| entry(e)).sum()
        }
        PaxosBody::Prepare { .. }
        | PaxosBody::Nack { .. }
        | PaxosBody::Accepted { .. }
        | PaxosBody::Synced { .. }
        | PaxosBody::CatchUpRequest { .. }
        | PaxosBody::CatchUpHint { .. }
        | PaxosBody::Removed { .. }
        | PaxosBody::TransferLeadership => 0,
    }
}

#[inline]
fn entry(entry: &Entry<store::Command>) -> usize {
    match &entry.command {
        EntryPayload::Apply(c) => 16 + c.wire_bytes(),
        EntryPayload::Reconfigure(nodes) => 32 * nodes.len(),
        EntryPayload::NewLeader | EntryPayload::Join => 16,
        EntryPayload::Shared(_) => entry.wire_bytes(),
    }
}
