//! Messages between the replicas of one partition.

use crate::entries::Entries;
use crate::entry::{Ballot, Entry, Index, Membership};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// A message between two replicas. The transport adds the partition, the sender and the receiver.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct PaxosMessage<C> {
    /// The sender's current membership. Proposals and votes are valid only within one membership.
    pub membership: Index,
    /// The content.
    pub body: PaxosBody<C>,
}

/// The content of a [`PaxosMessage`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum PaxosBody<C> {
    /// Phase 1a: a candidate asks for promises.
    Prepare {
        /// The candidate's ballot.
        ballot: Ballot,
        /// The candidate has all entries up to this index and knows that they are decided.
        chosen: Index,
    },
    /// Phase 1b: the acceptor promises to reject lower ballots, and reports what it has accepted.
    Promise {
        /// The promised ballot.
        ballot: Ballot,
        /// The highest index that the acceptor knows to be decided.
        chosen: Index,
        /// The index before `entries`: the candidate's `chosen`, or the truncation point if higher.
        after: Index,
        /// The accepted entries, each with the ballot under which it was accepted.
        entries: Vec<(Ballot, Arc<Entry<C>>)>,
    },
    /// Rejects a `Prepare` or an `Accept` because the acceptor has promised a higher ballot.
    Nack {
        /// The rejected ballot.
        ballot: Ballot,
        /// The ballot that the acceptor has promised.
        promised: Ballot,
    },
    /// Phase 2a: the leader proposes entries.
    Accept {
        /// The leader's ballot.
        ballot: Ballot,
        /// The index before the first of `entries`.
        after: Index,
        /// The proposed entries. An empty `Accept` still carries `chosen` and asks for a vote.
        #[serde(with = "crate::entries")]
        entries: Entries<C>,
        /// All entries up to this index are decided.
        chosen: Index,
        /// Every member knows that the entries up to this index are decided, so they can be truncated.
        chosen_by_all: Index,
        /// The id of the leader's latest leadership check, see [`crate::ProcessState`].
        check_id: u64,
    },
    /// Phase 2b: the acceptor's cumulative vote.
    Accepted {
        /// The ballot of the `Accept`.
        ballot: Ballot,
        /// All undecided entries up to this index were accepted under `ballot`.
        up_to: Index,
        /// The highest index that the acceptor knows to be decided.
        chosen: Index,
        /// Whether the acceptor lacks entries before those of the `Accept`, and so accepted none of them.
        has_gap: bool,
        /// The acceptor's promise count for this leader, see [`crate::ProcessState`].
        promise_count: u64,
        /// The leadership check id, echoed from the `Accept`.
        check_id: u64,
    },
    /// Asks for the decided entries after `chosen`.
    CatchUpRequest {
        /// The highest index that the sender knows to be decided.
        chosen: Index,
    },
    /// Decided entries for a replica that is catching up.
    Decided {
        /// The index before the first of `entries`.
        after: Index,
        /// The decided entries, in order.
        #[serde(with = "crate::entries")]
        entries: Entries<C>,
        /// The highest index that the sender knows to be decided.
        chosen: Index,
    },
    /// Tells a lagging replica to catch up: from the log, or from a snapshot if the entries are truncated.
    CatchUpHint {
        /// The highest index that the sender knows to be decided.
        chosen: Index,
        /// The sender has truncated its log up to this index.
        truncated: Index,
    },
    /// The receiver was removed and the new members have decided an entry, so it can drop its replica.
    Removed {
        /// The current membership.
        members: Membership,
    },
    /// Asks a caught-up member to start an election now.
    TransferLeadership,
    /// A part of a promise that is too large for one message. The candidate asks for the next part with a
    /// `Prepare` whose `chosen` is the end of this one, and the last part is a `Promise`.
    PartialPromise {
        /// The promised ballot.
        ballot: Ballot,
        /// The highest index that the acceptor knows to be decided.
        chosen: Index,
        /// The index before `entries`.
        after: Index,
        /// Some of the accepted entries, each with the ballot under which it was accepted.
        entries: Vec<(Ballot, Arc<Entry<C>>)>,
    },
    /// A durable leader's own vote. If the quorum is at most two, a follower that has synced the same entries
    /// knows that they are decided. It has no reply, and is not repeated.
    Synced {
        /// The leader's ballot.
        ballot: Ballot,
        /// The leader has synced all entries up to this index under `ballot`.
        up_to: Index,
    },
}

impl<C> PaxosBody<C> {
    /// Whether a durable replica must sync its state before it sends this. A `Prepare` waits so that the
    /// candidate's own promise is synced before it counts, and so that no ballot is used twice.
    pub fn requires_sync(&self) -> bool {
        matches!(
            self,
            PaxosBody::Prepare { .. }
                | PaxosBody::Promise { .. }
                | PaxosBody::PartialPromise { .. }
                | PaxosBody::Accepted { .. }
        )
    }
}

impl<C> PaxosMessage<C> {
    /// Whether a process that has no replica of this partition should request a snapshot from the sender.
    /// `removed_at` is the index at which the process dropped its last replica of the partition, or 0.
    /// Messages of memberships up to that index are stale.
    pub fn requires_replica(&self, removed_at: Index) -> bool {
        self.membership > removed_at
            && match self.body {
                PaxosBody::Prepare { .. }
                | PaxosBody::Accept { .. }
                | PaxosBody::Decided { .. }
                | PaxosBody::CatchUpHint { .. }
                | PaxosBody::TransferLeadership => true,
                PaxosBody::Promise { .. }
                | PaxosBody::PartialPromise { .. }
                | PaxosBody::Nack { .. }
                | PaxosBody::Accepted { .. }
                | PaxosBody::Synced { .. }
                | PaxosBody::CatchUpRequest { .. }
                | PaxosBody::Removed { .. } => false,
            }
    }
}
