//! Sizes of messages, estimated without encoding them, for bounding queues.

use messages::Message;
use messages::collections::Looked;
use messages::message::{Outcome, Work};
use paxos::{Body, Command, Entry};
use ring::ChordMessage;
use ring::members::Gossip;
use store::{Answer, Edited, Value};

/// The approximate size of a message on the wire.
pub fn size_estimate(message: &Message) -> usize {
    const SMALL: usize = 64;
    const MEMBER: usize = 120;
    const PEER: usize = 48;
    let value = |v: &Option<Value>| v.as_ref().map_or(0, |v| v.as_bytes().len());
    SMALL
        + match message {
            Message::Log { message, .. } => match &message.body {
                Body::Accept { entries, .. } | Body::Decided { entries, .. } => {
                    entries.iter().map(|e| entry(e)).sum()
                }
                Body::Promise { entries, .. } => entries.iter().map(|(_, e)| entry(e)).sum(),
                Body::Prepare { .. }
                | Body::Refused { .. }
                | Body::Accepted { .. }
                | Body::Ask { .. }
                | Body::Ahead { .. }
                | Body::Over { .. }
                | Body::TakeOver => 0,
            },
            Message::Attempt { work, .. } => match work {
                Work::Do(_, action) => action.size_bytes(),
                Work::Read(key) => key.as_bytes().len(),
                Work::Look(collection, _) => collection.as_bytes().len(),
                Work::Stand(_) | Work::Horizon | Work::Open(_) | Work::End(..) => 0,
            },
            Message::Answered { outcome, .. } => match outcome {
                Outcome::Read { value: v, .. }
                | Outcome::Applied(Answer::Done { value: v, .. } | Answer::Refused { value: v, .. }) => {
                    value(v)
                }
                Outcome::Looked(looked) => looked.as_ref().as_ref().map_or(0, Looked::size_bytes),
                Outcome::Applied(Answer::Edited(edited)) => {
                    edited.as_ref().as_ref().map_or(0, Edited::size_bytes)
                }
                Outcome::Applied(Answer::Conflict(keys)) => keys.iter().map(|k| 8 + k.as_bytes().len()).sum(),
                Outcome::Applied(_)
                | Outcome::Stands(_)
                | Outcome::Horizon(_)
                | Outcome::Denied(_)
                | Outcome::AskAgain => 0,
            },
            Message::Part { part, .. } => part.size_bytes(),
            Message::JoinAccepted(w) => (w.members.len() + w.founders.len()) * MEMBER,
            Message::Gossip(gossip) => match gossip {
                Gossip::Ping { updates, .. }
                | Gossip::Ack { updates, .. }
                | Gossip::PingRequest { updates, .. } => updates.len() * MEMBER,
                Gossip::Table { members, .. } => members.len() * MEMBER,
                Gossip::Digest { entries, .. } => entries.len() * 20,
                Gossip::IndirectAck { .. } => 0,
            },
            Message::Chord(
                ChordMessage::Found { successors, .. } | ChordMessage::Tell { successors, .. },
            ) => successors.len() * PEER,
            Message::Surveyed { holdings, .. } => holdings.len() * MEMBER,
            Message::Leads { partitions } => partitions.len() * 5,
            Message::Inspect { key, .. } => key.as_bytes().len(),
            Message::Listed { listed, .. } => {
                listed.collections.iter().map(|c| 40 + c.name.as_bytes().len()).sum()
            }
            Message::Chord(_)
            | Message::Join { .. }
            | Message::JoinDenied(_)
            | Message::Knock { .. }
            | Message::KnockDenied(_)
            | Message::Dissolve { .. }
            | Message::WhoIsThere { .. }
            | Message::ThisIs { .. }
            | Message::Confirm { .. }
            | Message::Confirmed { .. }
            | Message::FillMe { .. }
            | Message::Took { .. }
            | Message::Inspected { .. }
            | Message::List { .. }
            | Message::Survey { .. }
            | Message::Salvage { .. } => 0,
        }
}

fn entry(entry: &Entry<store::Command>) -> usize {
    match &entry.command {
        Command::Apply(c) => 16 + c.size_bytes(),
        Command::Members(nodes) => 32 * nodes.len(),
        Command::Lead => 16,
    }
}
