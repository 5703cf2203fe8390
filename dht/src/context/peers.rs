//! What this node knows about other members from their greetings, and what it has to tell them. This file has
//! only that state, and the wire protocol that each peer speaks. `membership::greetings` sends and handles
//! the messages.
//!
//! In this file, a node's *revision* counts the changes of the state that its greetings carry. The node
//! greets a member until the member has acknowledged the latest revision. Each member also remembers the
//! latest boot mark of the others. A durable node thereby detects that its data directory is an old copy: a
//! member remembers a mark that the directory does not have.

use messages::compat::{Level, Protocol};
use messages::greeting::{BootMark, Willingness};
use ring::{NodeId, NodeRef, Time};
use std::collections::{BTreeMap, BTreeSet};

/// The most entries in `Peers::older`. A node that is dropped from it is assumed to speak the newest
/// protocol.
const OLDER_PEERS_MAX: usize = 16_384;

/// The state that a member has reported in its current boot.
#[derive(Clone, Debug)]
pub(crate) struct PeerReport {
    /// The number of that boot.
    pub(crate) boot: u64,
    /// The token of that boot.
    pub(crate) token: u64,
    /// The member's revision of the state below.
    pub(crate) revision: u64,
    /// The release that it runs.
    pub(crate) version: String,
    /// The highest feature level that its release supports.
    pub(crate) feature_level_max: Level,
    /// Whether it is willing to lead partitions, or is stopping or has a slow disk.
    pub(crate) willingness: Willingness,
    /// Whether this boot of the member began before this node's last shutdown. Such a member knows a leader
    /// or elects one, so this node waits longer before it starts an election after its restart.
    pub(crate) has_kept_running: bool,
}

/// A member's acknowledgement of this node's state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Acknowledgement {
    /// The revision of this node that the member has.
    pub(crate) revision: u64,
    /// The token of the member's boot that has it.
    pub(crate) token: u64,
}

/// The state of the greetings with one member.
#[derive(Clone, Debug, Default)]
pub(crate) struct PeerState {
    /// Its latest state. A greeting counts as a report only if its sender has checked its own directory
    /// against this node's mark.
    pub(crate) report: Option<PeerReport>,
    /// The latest mark that it has reported. A durable node stores this.
    pub(crate) mark: Option<BootMark>,
    /// The boot token in its latest greeting, even if that did not count as a report. So right after a
    /// restart of the member, this is newer than the tokens in `report` and `acked`.
    pub(crate) token: u64,
    /// What it has acknowledged of this node's state.
    pub(crate) acked: Acknowledgement,
    /// When this node first checked its own directory against the mark that the member remembers, and found
    /// it to be no old copy.
    pub(crate) verified_at: Option<Time>,
    /// When this node last sent it a greeting.
    pub(crate) greeted_at: Option<Time>,
}

/// An operator's request to remove a member for good (`kvnode remove`), which has not taken effect. The
/// member may only seem dead because this node itself is cut off, so the request waits at this node. No other
/// node knows of it.
#[derive(Debug)]
pub(crate) struct PendingRemoval {
    pub(crate) node: NodeRef,
    pub(crate) requested_at: Time,
    /// The last time at which this node could not be sure that it reached a majority of every partition. The
    /// removal becomes final a grace period after that.
    pub(crate) outvoted_at: Time,
}

/// The state of the greetings with all members, and this node's own state that they carry.
#[derive(Debug, Default)]
pub(crate) struct Peers {
    // What this node knows about the others.
    pub(crate) states: BTreeMap<NodeId, PeerState>,
    /// The nodes that speak an older peer protocol than the newest, each with its version.
    older: BTreeMap<NodeId, Protocol>,
    /// The nodes that were removed, and the durable nodes that have left. It only grows.
    pub(crate) retired: BTreeSet<NodeId>,
    /// The members whose removal is pending. See `admin::removal`.
    pub(crate) pending_removals: BTreeMap<NodeId, PendingRemoval>,
    /// The nodes to which a message was dropped, because they have to be greeted first.
    pub(crate) to_greet: Vec<NodeRef>,

    // The state that this node's greetings carry, together with `retired`.
    /// The ring's feature level.
    pub(crate) feature_level: Level,
    /// Whether this node's process is about to exit.
    pub(crate) is_stopping: bool,
    /// Whether this node's disk has stalled recently.
    pub(crate) has_slow_disk: bool,
    /// Counts the changes to `feature_level`, `is_stopping`, `has_slow_disk` and `retired`.
    pub(crate) revision: u64,
}

impl Peers {
    /// The state of a node that has greeted no member yet.
    pub(crate) fn new() -> Peers {
        // A member that has acknowledged nothing has revision 0, and so is not up to date.
        Peers { revision: 1, ..Peers::default() }
    }

    /// The protocol that the last connection with a node has agreed on in its handshake, or the newest if
    /// there was none.
    pub(crate) fn protocol(&self, id: NodeId) -> Protocol {
        self.older.get(&id).copied().unwrap_or(Protocol::NEWEST)
    }

    /// Records the result of a handshake. A durable node keeps its id when it is upgraded or rolled back.
    pub(crate) fn set_protocol(&mut self, id: NodeId, protocol: Protocol) {
        if protocol == Protocol::NEWEST {
            self.older.remove(&id);
            return;
        }
        self.older.insert(id, protocol);
        if self.older.len() > OLDER_PEERS_MAX {
            self.older.pop_first();
        }
    }

    pub(crate) fn report(&self, id: NodeId) -> Option<&PeerReport> {
        self.states.get(&id)?.report.as_ref()
    }

    pub(crate) fn verified_at(&self, id: NodeId) -> Option<Time> {
        self.states.get(&id)?.verified_at
    }

    /// Whether a member has acknowledged this node's latest revision, and has not restarted since.
    pub(crate) fn is_up_to_date(&self, id: NodeId) -> bool {
        self.states
            .get(&id)
            .is_some_and(|p| p.acked == Acknowledgement { revision: self.revision, token: p.token })
    }
}
