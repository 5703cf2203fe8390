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
    LeadershipCheck,
    /// A change of a partition's membership.
    Reconfigure,
}

impl RoundKind {
    /// All kinds.
    pub const ALL: [RoundKind; 4] =
        [RoundKind::Elect, RoundKind::Accept, RoundKind::LeadershipCheck, RoundKind::Reconfigure];

    /// The value of the metric label.
    pub fn name(self) -> &'static str {
        match self {
            RoundKind::Elect => "elect",
            RoundKind::Accept => "accept",
            RoundKind::LeadershipCheck => "confirm",
            RoundKind::Reconfigure => "change",
        }
    }
}

/// Rounds started, by kind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Rounds([u64; RoundKind::ALL.len()]);

impl Rounds {
    /// Counts the start of a round.
    pub fn record(&mut self, kind: RoundKind) {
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
    pub elections_won: u64,
    /// Snapshots that this node sent completely.
    pub snapshots_sent: u64,
    /// Keys in the sent snapshots.
    pub snapshot_keys_sent: u64,
    /// Snapshots that this node installed.
    pub snapshots_installed: u64,
    /// Aborts that this node requested as a leader, because a transaction kept an older one waiting.
    pub wounds: u64,
    /// The same, because a transaction held its locks without making progress.
    pub stalled_aborts: u64,
    /// The same, because a cut began while a transaction that had listed a range of plain keys was undecided.
    pub cut_aborts: u64,
    /// A commit checks that the ranges which its transaction has listed are unchanged. This counts the checks
    /// that this node has coordinated, and that have passed.
    pub ranges_unchanged: u64,
    /// The same for the checks that have ended in a conflict.
    pub ranges_changed: u64,
    /// How often such a check has failed in a partition that this node leads, only because the change log had
    /// a gap or too many changes to compare.
    pub range_gaps: u64,
    /// Joint entries that this node proposed as a leader.
    pub joint_entries: u64,
    /// Joint commits that it declined, so that they took two phases.
    pub joint_declines: u64,
    /// Stale reads of this node's clients.
    pub stale_reads: StaleReadCounts,
    /// The bytes that applying commands has processed, beyond the commands themselves.
    pub work_bytes: u64,
    /// Messages that this node forwarded for two members whose link is broken.
    pub messages_relayed: u64,
    /// How often this node gave up the leadership of a partition because it reached no quorum.
    pub resignations: u64,
    /// Comparisons of a partition's replicas that this node led, and in which all were equal.
    pub partitions_verified: u64,
    /// Replicas that this node discarded because they differed from a majority.
    pub replicas_diverged: u64,
}

/// What transactions currently hold at a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TxCounts {
    /// The runs that this node coordinates, including those that only have locks left to release.
    pub coordinated: usize,
    /// The exclusive locks in the partitions that this node leads.
    pub exclusive_locks: usize,
    /// The shared locks there, once for each holder.
    pub shared_locks: usize,
    /// The decisions there.
    pub decisions: usize,
    /// The commit ids there.
    pub commit_ids: usize,
}

/// Stale reads, by the source of their answer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StaleReadCounts {
    /// This node's replica.
    pub local: u64,
    /// Another node's replica.
    pub remote: u64,
    /// A linearizable read.
    pub leader: u64,
    /// There was no answer.
    pub failed: u64,
}

/// The category of a peer message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum MessageKind {
    /// Joining, rejoin probes, identity probes and dissolving a ring.
    Join,
    /// Failure detection, membership updates, freshness checks, and the Chord routing protocol.
    Gossip,
    /// Elections.
    Elect,
    /// Log replication.
    Accept,
    /// Leadership checks.
    LeadershipCheck,
    /// Operations forwarded to leaders, and their results.
    Operation,
    /// Log catch-up, snapshot transfer, leader hints and removal notices.
    CatchUp,
    /// Operator queries and commands, and the comparison of replicas.
    Inspect,
}

impl MessageKind {
    /// All kinds.
    pub const ALL: [MessageKind; 8] = [
        MessageKind::Join,
        MessageKind::Gossip,
        MessageKind::Elect,
        MessageKind::Accept,
        MessageKind::LeadershipCheck,
        MessageKind::Operation,
        MessageKind::CatchUp,
        MessageKind::Inspect,
    ];

    /// Its position in [`MessageKind::ALL`].
    #[inline]
    pub fn index(self) -> usize {
        match self {
            MessageKind::Join => 0,
            MessageKind::Gossip => 1,
            MessageKind::Elect => 2,
            MessageKind::Accept => 3,
            MessageKind::LeadershipCheck => 4,
            MessageKind::Operation => 5,
            MessageKind::CatchUp => 6,
            MessageKind::Inspect => 7,
        }
    }

    /// The category of `message`.
    #[inline]
    pub fn of(message: &Message) -> MessageKind {
        use paxos::PaxosBody;
        match message {
            Message::Join { .. }
            | Message::JoinAccepted(_)
            | Message::JoinAcceptedAtLevel(..)
            | Message::JoinAcceptedWithLayout(..)
            | Message::JoinAcceptedWithVersion(..)
            | Message::JoinDenied(_)
            | Message::RejoinProbe { .. }
            | Message::RejoinDenied(_)
            | Message::OlderRing { .. }
            | Message::IdentityProbe { .. }
            | Message::IdentityReply { .. }
            | Message::Dissolve { .. } => MessageKind::Join,
            Message::Gossip(_) | Message::Greeting(_) | Message::Chord(_) => MessageKind::Gossip,
            Message::FreshnessCheck { .. }
            | Message::FreshnessCheckReply { .. }
            | Message::FreshnessDigest { .. }
            | Message::FreshnessMatch { .. } => MessageKind::Gossip,
            Message::StaleRead { .. } | Message::StaleReadReply { .. } => MessageKind::Operation,
            Message::Log { message, .. } => match &message.body {
                PaxosBody::Prepare { .. }
                | PaxosBody::Promise { .. }
                | PaxosBody::PartialPromise { .. }
                | PaxosBody::Nack { .. }
                | PaxosBody::TransferLeadership => MessageKind::Elect,
                PaxosBody::Accept { .. } | PaxosBody::Accepted { .. } | PaxosBody::Synced { .. } => {
                    MessageKind::Accept
                }
                PaxosBody::CatchUpRequest { .. }
                | PaxosBody::Decided { .. }
                | PaxosBody::CatchUpHint { .. }
                | PaxosBody::Removed { .. } => MessageKind::CatchUp,
            },
            Message::SharedLog { .. } => MessageKind::Elect,
            Message::LeadershipCheck { .. } | Message::LeadershipCheckReply { .. } => {
                MessageKind::LeadershipCheck
            }
            Message::Scan(..)
            | Message::ScanReply(..)
            | Message::Sweep(_)
            | Message::SweepReply(_)
            | Message::Cut(_) => MessageKind::Operation,
            Message::Attempt { .. }
            | Message::TxProgress(_)
            | Message::EndTurn { .. }
            | Message::AttemptReply { .. } => MessageKind::Operation,
            Message::ChangePoll(_)
            | Message::ChangePollReply(_)
            | Message::TransactionPoll(..)
            | Message::TransactionPollReply(..)
            | Message::HistoryPoll(_)
            | Message::HistoryPollReply(_) => MessageKind::Operation,
            Message::SnapshotRequest { .. }
            | Message::SnapshotChunk { .. }
            | Message::SnapshotAck { .. }
            | Message::LeaderHint { .. }
            | Message::NoRoom { .. }
            | Message::LastCopy { .. }
            | Message::SnapshotAbort { .. }
            | Message::Balance(_) => MessageKind::CatchUp,
            Message::Relay { messages, .. } => messages.first().map_or(MessageKind::Gossip, MessageKind::of),
            Message::Inspect { .. }
            | Message::Verify(_)
            | Message::InspectReply { .. }
            | Message::ListCollections { .. }
            | Message::ListCollectionsReply { .. }
            | Message::LocalCollections { .. }
            | Message::RecoverySurvey { .. }
            | Message::RecoverySurveyReply { .. }
            | Message::ForceRecovery { .. } => MessageKind::Inspect,
        }
    }

    /// The value of the metric label.
    pub fn name(self) -> &'static str {
        match self {
            MessageKind::Join => "join",
            MessageKind::Gossip => "gossip",
            MessageKind::Elect => "elect",
            MessageKind::Accept => "accept",
            MessageKind::LeadershipCheck => "confirm",
            MessageKind::Operation => "operation",
            MessageKind::CatchUp => "fill",
            MessageKind::Inspect => "inspect",
        }
    }
}
