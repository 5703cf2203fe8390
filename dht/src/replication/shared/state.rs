//! What a node keeps in memory about its shared logs, which have ids of the type `PartitionId` too. A restart
//! loses all of it.
//!
//! A partition joins in three steps (`joins`). Its leader gets an *invitation* from the shared log's leader,
//! and logs `Join`. Each member reports that entry. The shared log's leader then *adopts* the partition, and
//! so begins to decide its entries, or cancels the join.
//!
//! A shared log's snapshot has only each partition's last index. A member that is offered one can install it
//! only when its replicas have reached those indexes (`catch_up`).

use crate::context::Context;
use messages::Message;
use messages::options::Options;
use messages::shared_log::SharedLogMessage;
use paxos::{Ballot, Index, Part, Replica};
use ring::{NodeId, NodeRef, PartitionId, Time};
use smallvec::SmallVec;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use store::Command;

/// The state of all shared logs of a node.
#[derive(Debug, Default)]
pub(in crate::replication) struct Sharing {
    pub(super) logs: BTreeMap<PartitionId, LogState>,
    /// The logs that were dropped although a member may be alive. They must not be created again without
    /// their votes.
    pub(super) forgotten: BTreeSet<PartitionId>,
    /// The partitions whose replicas differ. They do not join, and are released if they are joined.
    pub(super) disputed: Vec<PartitionId>,
    /// The replicas that were ahead of their shared logs when this node started from a repaired directory,
    /// each with its decided index at that time.
    pub(super) recovered_ahead: BTreeMap<PartitionId, Index>,
    /// No partition begins to join before this time, so that many joins are spread out.
    pub(super) next_joins: Time,
    /// When `tend_shared_logs`, which takes the next steps of joins and releases, is due before its next
    /// regular call.
    pub(in crate::replication) next_tending: Option<Time>,
}

impl Sharing {
    /// The state of a shared log, which is created on first use.
    pub(super) fn log(&mut self, id: PartitionId) -> &mut LogState {
        self.logs.entry(id).or_default()
    }

    pub(in crate::replication) fn tend_at(&mut self, at: Time) {
        self.next_tending = Some(self.next_tending.map_or(at, |earlier| earlier.min(at)));
    }
}

/// The state of one shared log.
#[derive(Debug, Default)]
pub(super) struct LogState {
    /// This member's role, as the joined partitions were last told.
    pub(super) standing: Standing,
    pub(super) term: Term,
    /// Whether no local replica has its members. It then holds no elections.
    pub(super) is_dormant: bool,
    /// Until when the leader's invitation lets the partitions that this node leads join.
    pub(super) invited_until: Time,
    /// The partitions whose local replicas lack entries that this log has decided.
    pub(super) lacking: BTreeSet<PartitionId>,
    /// The partitions whose local replicas are behind the last snapshot that was offered.
    pub(super) awaited: BTreeSet<PartitionId>,
    /// Since when `awaited` has not been empty.
    pub(super) awaited_since: Time,
    /// When this member last campaigned because the `awaited` replicas stayed behind.
    pub(super) campaigned_at: Time,
    /// The earliest times of the next request for the partitions' entries, and for this log's snapshot.
    pub(super) next_catch_up: Time,
    pub(super) next_snapshot_request: Time,
    /// Since when a local replica has waited for this log to bring it level with another replica, while this
    /// log has decided nothing. After a timeout, the replica fetches a snapshot instead.
    pub(super) outrun_since: Option<Time>,
}

/// A member's role in a shared log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Standing {
    pub(super) leader: Option<NodeRef>,
    /// The ballot under which this node serves as the leader, if it does.
    pub(super) term: Option<Ballot>,
    /// Whether this member serves as the leader, or has caught up with the leader.
    pub(super) is_current: bool,
}

impl Standing {
    pub(super) fn of(log: &Replica<Command>) -> Standing {
        Standing {
            leader: log.leader(),
            term: log.is_serving().then(|| log.promised()),
            is_current: log.is_current(),
        }
    }
}

/// What this node keeps during its *term*: the time in which it leads the shared log under one ballot.
#[derive(Debug, Default)]
pub(super) struct Term {
    pub(super) draft: Draft,
    /// The index and size of each undecided entry with parts, and the sum of those sizes.
    pub(super) undecided: VecDeque<(Index, usize)>,
    pub(super) undecided_bytes: usize,
    /// The partitions have been told that their parts of the entries up to this index were sent, so that
    /// their reads wait for those parts.
    pub(super) marked_up_to: Index,
    /// The `Join` entries that members have reported, each as its partition and index.
    pub(super) candidates: BTreeMap<(PartitionId, Index), Candidate>,
    /// The partitions whose release is not decided yet.
    pub(super) releasing: BTreeSet<PartitionId>,
    /// Those of `releasing` whose release has yet to be proposed.
    pub(super) unsent_releases: Vec<PartitionId>,
    /// The members that wait for an invitation.
    pub(super) invitees: BTreeSet<NodeRef>,
    /// The members that have not voted since the first of `invitees` asked. The invitation waits for their
    /// votes, which show that they still have this log.
    pub(super) awaited_voters: Vec<NodeId>,
    /// A member has refused to share logs, so no partition is invited before this time.
    pub(super) refused_until: Time,
    /// Whether an entry of this leader was invalid, so that it has to resign.
    pub(super) is_broken: bool,
}

impl Term {
    pub(super) fn on_proposed(&mut self, index: Index, wire_bytes: usize) {
        self.undecided.push_back((index, wire_bytes));
        self.undecided_bytes += wire_bytes;
    }

    pub(super) fn on_decided(&mut self, decided: Index) {
        while let Some((_, wire_bytes)) = self.undecided.pop_front_if(|(index, _)| *index <= decided) {
            self.undecided_bytes -= wire_bytes;
        }
    }
}

/// The leader's next entry.
#[derive(Debug, Default)]
pub(super) struct Draft {
    pub(super) parts: Vec<Part<Command>>,
    pub(super) wire_bytes: usize,
    pub(super) work_bytes: usize,
    /// The members whose gateways wait for one of the parts.
    pub(super) awaited_by: SmallVec<NodeId, 2>,
}

/// A partition that waits to be adopted.
#[derive(Debug)]
pub(super) struct Candidate {
    pub(super) since: Time,
    pub(super) reported_by: SmallVec<NodeId, 3>,
    /// Whether its adoption or cancellation is proposed.
    pub(super) is_settled: bool,
}

pub(super) fn send(ctx: &mut Context, to: NodeRef, log: PartitionId, body: SharedLogMessage) {
    ctx.send(to, Message::SharedLog { options: Options(()), log, body: Box::new(body) });
}
