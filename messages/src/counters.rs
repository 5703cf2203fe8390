//! Monotonic counters for monitoring.
//!
//! Assumes: no decision of the core depends on a counter.

use crate::message::Message;

/// The purpose of a consensus round.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RoundKind {
    /// A leader election.
    Elect,
    /// Replication of log entries.
    Accept,
    /// A leadership check for pending reads.
    Confirm,
    /// A change of a partition's membership.
    Change,
}

impl RoundKind {
    /// All kinds.
    pub const ALL: [RoundKind; 4] =
        [RoundKind::Elect, RoundKind::Accept, RoundKind::Confirm, RoundKind::Change];

    /// The value of the metric label.
    pub fn name(self) -> &'static str {
        match self {
            RoundKind::Elect => "elect",
            RoundKind::Accept => "accept",
            RoundKind::Confirm => "confirm",
            RoundKind::Change => "change",
        }
    }
}

/// Rounds started, by kind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Rounds([u64; RoundKind::ALL.len()]);

impl Rounds {
    /// Counts the start of a round.
    pub fn began(&mut self, kind: RoundKind) {
        for (k, n) in RoundKind::ALL.iter().zip(&mut self.0) {
            *n += u64::from(*k == kind);
        }
    }

    /// The kinds with their counts.
    pub fn iter(&self) -> impl Iterator<Item = (RoundKind, u64)> + '_ {
        RoundKind::ALL.into_iter().zip(self.0)
    }
}

/// Counters since the start of the node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Totals {
    /// Elections that this node won.
    pub elected: u64,
    /// Snapshots that this node sent completely.
    pub given: u64,
    /// Keys in the sent snapshots.
    pub given_keys: u64,
    /// Snapshots that this node installed.
    pub taken: u64,
}

/// The category of a peer message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum MessageKind {
    /// Joining, rejoin probes, identity probes and dissolving a ring.
    Join,
    /// Failure detection, membership updates and Chord.
    Gossip,
    /// Elections.
    Elect,
    /// Log replication.
    Accept,
    /// Leadership checks.
    Confirm,
    /// Operations forwarded to leaders, and their results.
    Operation,
    /// Log catch-up, snapshot transfer, leader hints and removal notices.
    Fill,
    /// Operator queries and commands.
    Inspect,
}

impl MessageKind {
    /// All kinds.
    pub const ALL: [MessageKind; 8] = [
        MessageKind::Join,
        MessageKind::Gossip,
        MessageKind::Elect,
        MessageKind::Accept,
        MessageKind::Confirm,
        MessageKind::Operation,
        MessageKind::Fill,
        MessageKind::Inspect,
    ];

    /// The category of `message`.
    pub fn of(message: &Message) -> MessageKind {
        use paxos::Body;
        match message {
            Message::Join { .. }
            | Message::JoinAccepted(_)
            | Message::JoinDenied(_)
            | Message::Knock { .. }
            | Message::KnockDenied(_)
            | Message::WhoIsThere { .. }
            | Message::ThisIs { .. }
            | Message::Dissolve { .. } => MessageKind::Join,
            Message::Gossip(_) | Message::Chord(_) => MessageKind::Gossip,
            Message::Log { message, .. } => match &message.body {
                Body::Prepare { .. } | Body::Promise { .. } | Body::Refused { .. } | Body::TakeOver => {
                    MessageKind::Elect
                }
                Body::Accept { .. } | Body::Accepted { .. } => MessageKind::Accept,
                Body::Ask { .. } | Body::Decided { .. } | Body::Ahead { .. } | Body::Over { .. } => {
                    MessageKind::Fill
                }
            },
            Message::Confirm { .. } | Message::Confirmed { .. } => MessageKind::Confirm,
            Message::Attempt { .. } | Message::Answered { .. } => MessageKind::Operation,
            Message::FillMe { .. } | Message::Part { .. } | Message::Took { .. } | Message::Leads { .. } => {
                MessageKind::Fill
            }
            Message::Inspect { .. }
            | Message::Inspected { .. }
            | Message::List { .. }
            | Message::Listed { .. }
            | Message::Survey { .. }
            | Message::Surveyed { .. }
            | Message::Salvage { .. } => MessageKind::Inspect,
        }
    }

    /// The value of the metric label.
    pub fn name(self) -> &'static str {
        match self {
            MessageKind::Join => "join",
            MessageKind::Gossip => "gossip",
            MessageKind::Elect => "elect",
            MessageKind::Accept => "accept",
            MessageKind::Confirm => "confirm",
            MessageKind::Operation => "operation",
            MessageKind::Fill => "fill",
            MessageKind::Inspect => "inspect",
        }
    }
}
