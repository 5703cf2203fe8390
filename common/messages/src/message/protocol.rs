//! Finds the oldest peer protocol that has a message, so that a node of the previous release is sent only
//! what it can decode.
//!
//! Only the variants that this release adds are named, and those that can contain one. The module `tests`
//! fails for a new variant until it is listed there. The contents of a snapshot are not classified: they
//! result from commands that the ring's level has allowed.

#![allow(clippy::wildcard_enum_match_arm, reason = "the other variants are those of the previous release")]

#[cfg(test)]
mod tests;

use super::{AttemptResult, Message, PartitionOp};
use crate::collections::Query;
use crate::compat::{Capability, LevelMin, Protocol};
use crate::history::{HistoryAnswer, HistoryOp, HistoryRead};
use crate::stale::{StaleAnswer, StaleData, StaleTarget};
use paxos::{Entry, EntryPayload, PaxosBody};
use store::{Command, CommandResult};

impl Protocol {
    /// Whether a connection with this protocol can carry the message.
    #[inline]
    pub fn carries(self, message: &Message) -> bool {
        // `and` is the newer of two protocols. The first test spares the usual case a walk through the
        // message.
        self == Protocol::NEWEST || self.and(message.protocol_min()) == self
    }
}

impl Message {
    /// The oldest peer protocol that has this message. It is dropped on a connection with an older one.
    pub fn protocol_min(&self) -> Protocol {
        self.needs()
    }

    /// Returns whether the message can be sent on a connection with this protocol. A relayed batch loses the
    /// messages that cannot.
    pub fn adapt_to(&mut self, protocol: Protocol) -> bool {
        if let Message::Relay { messages, .. } = self {
            messages.retain(|message| protocol.carries(message));
            return true;
        }
        protocol.carries(self)
    }
}

/// A message, or a part of one.
trait Wire {
    /// The oldest protocol that can decode it.
    fn needs(&self) -> Protocol;
}

/// The oldest protocol that can decode all the parts.
fn all<'a, T: Wire + 'a>(parts: impl IntoIterator<Item = &'a T>) -> Protocol {
    parts.into_iter().map(T::needs).fold(Protocol::OLDEST, Protocol::and)
}

impl Wire for Message {
    fn needs(&self) -> Protocol {
        match self {
            Self::SharedLog { .. } => Capability::SharedLogs.protocol(),
            Self::Log { partition, .. } if partition.is_shared_log() => Capability::SharedLogs.protocol(),
            Self::Log { message, .. } => message.body.needs(),
            Self::Attempt { op, .. } => op.needs(),
            Self::AttemptReply { result: AttemptResult::Checksum(_), .. } => {
                Capability::CheckedReads.protocol()
            }
            Self::Scan(..)
            | Self::ScanReply(..)
            | Self::AttemptReply { result: AttemptResult::Scanned(..), .. }
            | Self::StaleReadReply { answer: StaleAnswer::Data(StaleData::Scanned(_), _), .. } => {
                Capability::Scan.protocol()
            }
            Self::StaleRead { target, .. } if matches!(**target, StaleTarget::Scan(_)) => {
                Capability::Scan.protocol()
            }
            Self::TransactionPoll(..)
            | Self::TransactionPollReply(..)
            | Self::AttemptReply {
                result:
                    AttemptResult::CommittedAt(..) | AttemptResult::Applied(CommandResult::EvaluatedAt(..)),
                ..
            } => Capability::WholeTransactions.protocol(),
            Self::AttemptReply { result: AttemptResult::History(answer), .. }
                if matches!(**answer, HistoryAnswer::End(_)) =>
            {
                Capability::WholeTransactions.protocol()
            }
            Self::Relay { messages, .. } => all(messages),
            Self::OlderRing { .. } => Capability::Yielding.protocol(),
            _ => Protocol::OLDEST,
        }
    }
}

impl Wire for PaxosBody<Command> {
    fn needs(&self) -> Protocol {
        match self {
            Self::Accept { entries, .. } | Self::Decided { entries, .. } => {
                all(entries.iter().map(|entry| &**entry))
            }
            Self::Promise { entries, .. } | Self::PartialPromise { entries, .. } => {
                all(entries.iter().map(|(_, entry)| &**entry))
            }
            _ => Protocol::OLDEST,
        }
    }
}

impl Wire for Entry<Command> {
    fn needs(&self) -> Protocol {
        match &self.command {
            // A command needs the protocol that goes with the lowest feature level that allows it.
            EntryPayload::Apply(command) => command.level_min().protocol_min(),
            EntryPayload::Join | EntryPayload::Shared(_) => Capability::SharedLogs.protocol(),
            _ => Protocol::OLDEST,
        }
    }
}

impl Wire for PartitionOp {
    fn needs(&self) -> Protocol {
        match self {
            Self::Query(_, query) => query.needs(),
            Self::ReadOrChecksum(_) | Self::QueryOrChecksum(..) => Capability::CheckedReads.protocol(),
            Self::Scan(..) => Capability::Scan.protocol(),
            Self::FinishPlaced(..) => Capability::WholeTransactions.protocol(),
            Self::History(op) if matches!(**op, HistoryOp::Read(HistoryRead::End(_))) => {
                Capability::WholeTransactions.protocol()
            }
            Self::Execute(_, action) => action.level_min().protocol_min(),
            _ => Protocol::OLDEST,
        }
    }
}

impl Wire for Query {
    fn needs(&self) -> Protocol {
        match self {
            Self::Revisions(..) => Capability::Scan.protocol(),
            Self::Txn(txn) => txn.level_min().protocol_min(),
            _ => Protocol::OLDEST,
        }
    }
}
