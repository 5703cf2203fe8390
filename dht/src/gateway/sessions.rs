//! A gateway's state for each partition: its client sessions and the cached leader. This file only keeps the
//! state, and `gateway::opening` sends the requests that open sessions.
//!
//! The gateway acknowledges the sequence numbers of the writes whose results can be dropped. The decision of
//! a transaction to commit or abort is a write of a session too, and is kept until it is acknowledged.
//!
//! A log entry opens a session. Its *nonce*, the serial number of that request, lets the partition recognise
//! a repeated opening. The session's ID is chosen in one of two ways:
//!
//! - *Numbered*: the partition chooses it, and the gateway's writes wait for the answer.
//! - *Named*: the gateway chooses it, and sends writes at once. The session is *unconfirmed* until the answer
//!   arrives.
//!
//! A *name* consists of that ID, the nonce and a *generation*. A late duplicate of an opening must not reopen
//! a closed session, so a partition remembers the nonce of each gateway's last closed session, and refuses
//! names up to it. When it clears that list, it refuses all generations so far instead. A live gateway then
//! tries a new name with a higher generation.
//!
//! Leaders close the sessions of a gateway that seems to be gone. When that may have happened, the gateway
//! *doubts* its sessions, and repeats each opening before the next write. See `docs/design/log.md`, "Client
//! sessions".

use paxos::Index;
use ring::{NodeId, NodeRef, PartitionId, to_u64};
use std::collections::{BTreeMap, VecDeque};
use store::{SessionName, SessionSeq};

/// Acknowledgements are cumulative, so one slow transaction *blocks* those of all later decisions in its
/// session. At this many blocked decisions, the session is set aside and new transactions use another.
const BLOCKED_DECISIONS_MAX: u64 = 256;

/// Identifies a session of this gateway. Each partition has one for ordinary writes and one for transaction
/// decisions, which are acknowledged much later.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SessionKey {
    pub(crate) partition: PartitionId,
    pub(crate) for_decisions: bool,
}

impl SessionKey {
    pub(crate) fn ordinary(partition: PartitionId) -> SessionKey {
        SessionKey { partition, for_decisions: false }
    }

    pub(crate) fn decisions(partition: PartitionId) -> SessionKey {
        SessionKey { partition, for_decisions: true }
    }
}

/// How a session is opened, or found to be still open.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Opening {
    /// The partition chooses the ID. The field is the nonce.
    Numbered(u64),
    /// The gateway has chosen the ID, so that a write can follow without waiting for the reply.
    Named(SessionName),
}

impl Opening {
    pub(super) fn nonce(self) -> u64 {
        match self {
            Opening::Numbered(nonce) => nonce,
            Opening::Named(name) => name.nonce,
        }
    }
}

/// The gateway's operation that is opening a session.
#[derive(Clone, Copy, Debug)]
pub(super) struct Opener {
    pub(super) nonce: u64,
    pub(super) op_id: u64,
}

/// A sequence number, and the gateway's operation that uses it.
#[derive(Debug)]
struct InFlight {
    seq: u64,
    op_id: u64,
}

/// The gateway's side of one client session.
#[derive(Debug, Default)]
pub(super) struct GatewaySession {
    // The session and its sequence numbers.
    /// The session's ID, or `None` if there is no session.
    session_id: Option<Index>,
    /// The last sequence number that was assigned.
    last_seq: u64,
    /// The sequence numbers without a final result, in ascending order.
    in_flight: VecDeque<InFlight>,

    // How it was opened, or is being opened.
    /// Whether an opening is in flight.
    is_opening: bool,
    /// The nonce with which the open session was opened.
    nonce: u64,
    /// The generation of its name. `None` for a numbered session.
    generation: Option<u64>,
    /// Whether it has a name, and the partition has yet to confirm that it is open.
    is_unconfirmed: bool,
    /// Whether the partition has refused a new name because its nonce was not above that of this gateway's
    /// last closed session. A higher generation does not cure that, so the sessions are numbered from then
    /// on.
    has_refused_nonce: bool,
    /// Whether the partition may have closed the open session. It is then opened again before the next write,
    /// with the same nonce, which finds it if it still exists.
    is_doubted: bool,
    /// The operation that carries the opening in flight.
    pub(super) opened_by: Option<Opener>,
    /// The IDs of the operations that wait for the session to open.
    waiting: Vec<u64>,
}

impl GatewaySession {
    /// Assigns the next sequence number to the operation with this ID. `None` if there is no session or it is
    /// doubted, so that the operation has to wait for an opening.
    pub(super) fn next_seq(&mut self, operation: u64) -> Option<SessionSeq> {
        let session_id = self.session_id?;
        if self.is_doubted {
            return None;
        }
        let acked_up_to = self.acked_up_to(session_id);
        self.last_seq += 1;
        self.in_flight.push_back(InFlight { seq: self.last_seq, op_id: operation });
        Some(SessionSeq { session: session_id, seq: self.last_seq, acked_up_to })
    }

    /// Whether the session is known to be open: it exists, and is neither unconfirmed nor doubted.
    pub(super) fn is_usable(&self) -> bool {
        self.session_id.is_some() && !self.is_doubted && !self.is_unconfirmed
    }

    /// Whether there is no session yet, and one can be named.
    #[inline]
    pub(super) fn needs_name(&self) -> bool {
        self.session_id.is_none() && !self.is_opening && !self.has_refused_nonce
    }

    /// Begins a named session, which is unconfirmed at first.
    pub(super) fn set_name(&mut self, name: SessionName) {
        self.session_id = Some(name.session);
        self.nonce = name.nonce;
        self.generation = Some(name.generation);
        self.is_unconfirmed = true;
    }

    /// Whether the session with this ID is the current one, and is a named one whose opening has not been
    /// answered.
    #[inline]
    pub(super) fn is_unconfirmed(&self, session_id: Index) -> bool {
        self.is_unconfirmed && self.session_id == Some(session_id)
    }

    /// Marks an open session as possibly closed, so that it is opened again before its next use.
    pub(super) fn doubt(&mut self) {
        self.is_doubted = self.session_id.is_some();
    }

    /// Whether the session with this ID is the current one. Unlike `is_usable`, this holds for an unconfirmed
    /// or doubted one too.
    pub(super) fn is_open_as(&self, session_id: Index) -> bool {
        self.session_id == Some(session_id)
    }

    /// The sequence number up to which all operations of the session with this ID have ended. For any session
    /// but the current one it is 0, which acknowledges nothing.
    pub(super) fn acked_up_to(&self, session_id: Index) -> u64 {
        if self.session_id != Some(session_id) {
            return 0;
        }
        self.in_flight.front().map_or(self.last_seq, |oldest| oldest.seq - 1)
    }

    /// The number of operations that have ended, but cannot be acknowledged before an earlier one. For
    /// example, if 3 and 6 are in flight and 7 is the last number, then 4, 5 and 7 are blocked.
    fn blocked_count(&self) -> u64 {
        let Some(oldest) = self.in_flight.front() else { return 0 };
        let unacknowledged = self.last_seq + 1 - oldest.seq;
        unacknowledged - to_u64(self.in_flight.len())
    }

    /// Where a sequence number of the session with this ID is in `in_flight`.
    fn position(&self, session_id: Index, seq: u64) -> Option<usize> {
        // Each session counts from 1, so the number alone may be that of another session's operation.
        if !self.is_open_as(session_id) {
            return None;
        }
        self.in_flight.binary_search_by_key(&seq, |write| write.seq).ok()
    }

    /// Marks a sequence number as ended.
    pub(super) fn complete(&mut self, session_id: Index, seq: u64) {
        if let Some(position) = self.position(session_id, seq) {
            self.in_flight.remove(position);
        }
    }

    /// Records the operation that uses a sequence number. A transaction reserves the number of its decision
    /// before that operation exists.
    pub(super) fn assign(&mut self, seq: SessionSeq, op_id: u64) {
        if let Some(position) = self.position(seq.session, seq.seq) {
            self.in_flight[position].op_id = op_id;
        }
    }

    /// The operation with this sequence number, if it is still in flight.
    pub(super) fn operation(&self, seq: SessionSeq) -> Option<u64> {
        let position = self.position(seq.session, seq.seq)?;
        Some(self.in_flight[position].op_id)
    }

    /// Whether an operation up to this sequence number is still in flight in the same session.
    pub(super) fn has_in_flight_up_to(&self, seq: SessionSeq) -> bool {
        self.session_id == Some(seq.session) && self.acked_up_to(seq.session) < seq.seq
    }

    /// The partition has closed the session, so the next write needs a new one.
    fn on_closed(&mut self, session_id: Index) {
        if self.session_id == Some(session_id) {
            self.session_id = None;
            self.generation = None;
            self.last_seq = 0;
            self.is_doubted = false;
            self.is_unconfirmed = false;
            self.in_flight.clear();
        }
    }

    /// Makes an operation wait until the session is open.
    pub(super) fn enqueue(&mut self, operation: u64) {
        if !self.waiting.contains(&operation) {
            self.waiting.push(operation);
        }
    }

    /// Marks the session as opening, and returns how. `None` if it is already usable or opening.
    pub(super) fn begin_opening(&mut self, new_nonce: impl FnOnce() -> u64) -> Option<Opening> {
        if self.is_usable() || self.is_opening {
            return None;
        }
        self.is_opening = true;
        // A session that is in doubt or unconfirmed keeps its nonce, by which the partition finds it.
        if self.session_id.is_none() {
            self.nonce = new_nonce();
        }
        if let (Some(session), Some(generation)) = (self.session_id, self.generation) {
            return Some(Opening::Named(SessionName { session, nonce: self.nonce, generation }));
        }
        Some(Opening::Numbered(self.nonce))
    }

    /// Handles the refusal of a name, and ends its session. The partition refuses all generations up to
    /// `generation_floor`.
    pub(super) fn on_name_spent(&mut self, name: SessionName, generation_floor: u64) {
        // If the generation was high enough, the nonce was refused. That is normal for a confirmed session
        // which has been closed since. For an unconfirmed one, it means that the partition may refuse this
        // gateway's next nonces too.
        let was_generation_valid = name.generation > generation_floor;
        self.has_refused_nonce |= self.is_unconfirmed(name.session) && was_generation_valid;
        self.on_closed(name.session);
    }

    /// Records the opened session, or `None` on failure. Returns the operations that were waiting for it.
    pub(super) fn on_opened(&mut self, opening: Opening, session_id: Option<Index>) -> Vec<u64> {
        self.is_opening = false;
        self.opened_by = None;
        if session_id.is_some() {
            self.is_doubted = false;
            self.is_unconfirmed = false;
        }
        // A named session has its ID already. The ID that a numbered opening returns is compared with the
        // current one:
        // - higher, or the first: a new session, whose sequence numbers start again;
        // - equal: the doubted session still exists;
        // - lower: a lagging replica on this node has found an earlier session with this nonce, which has
        //   been closed since;
        // - `None`, which compares below every ID: the opening has failed.
        let is_new_session = matches!(opening, Opening::Numbered(_)) && session_id > self.session_id;
        if is_new_session {
            self.session_id = session_id;
            self.last_seq = 0;
            self.in_flight.clear();
        }
        core::mem::take(&mut self.waiting)
    }
}

/// All sessions of this gateway, and its leader cache.
#[derive(Debug, Default)]
pub(super) struct GatewaySessions {
    /// Two for each partition: the one for ordinary writes, and then the one for decisions.
    sessions: Vec<Option<Box<GatewaySession>>>,
    /// Sessions for decisions that were replaced because they were blocked. Their transactions go on, and an
    /// idle one is used again. There is at most one for each concurrent transaction.
    set_aside: BTreeMap<(PartitionId, Index), GatewaySession>,
    /// The last known leader of each partition, by the partition's index.
    leaders: Vec<Option<NodeRef>>,
}

impl GatewaySessions {
    /// The state of the current session for `key`. It is created on first use, with no session open.
    pub(super) fn get(&mut self, key: SessionKey) -> &mut GatewaySession {
        let i = key.partition.index() * 2 + usize::from(key.for_decisions);
        if i >= self.sessions.len() {
            self.sessions.resize_with(i + 1, || None);
        }
        self.sessions.get_mut(i).expect("the vector was just resized").get_or_insert_default()
    }

    /// The session with this ID if it is set aside, and otherwise the current one.
    pub(super) fn find(&mut self, key: SessionKey, session_id: Index) -> &mut GatewaySession {
        if !self.set_aside.contains_key(&(key.partition, session_id)) {
            return self.get(key);
        }
        self.set_aside.get_mut(&(key.partition, session_id)).expect("it was just found")
    }

    /// The partition has closed the session with this ID.
    pub(super) fn on_closed(&mut self, key: SessionKey, session_id: Index) {
        self.set_aside.remove(&(key.partition, session_id));
        self.get(key).on_closed(session_id);
    }

    /// Sets the current session aside if it has too many blocked decisions. An idle or a new one takes its
    /// place.
    pub(super) fn replace_if_blocked(&mut self, key: SessionKey) {
        let current = self.get(key);
        let Some(session_id) = current.session_id else { return };
        if !current.is_usable() || current.blocked_count() < BLOCKED_DECISIONS_MAX {
            return;
        }
        let of_partition = (key.partition, 0)..=(key.partition, Index::MAX);
        // This removes only the first idle session, because the iterator is dropped after one step.
        let idle = self.set_aside.extract_if(of_partition, |_, session| session.in_flight.is_empty()).next();
        let mut next = idle.map(|(_, session)| session).unwrap_or_default();
        // `doubt_all` has not reached it while it was set aside, so it may have been closed unnoticed.
        next.doubt();
        let blocked = core::mem::replace(self.get(key), next);
        self.set_aside.insert((key.partition, session_id), blocked);
    }

    /// Marks all current sessions as possibly closed. Leaders close the sessions of a gateway that seems to
    /// be gone.
    pub(super) fn doubt_all(&mut self) {
        self.sessions.iter_mut().flatten().for_each(|session| session.doubt());
    }

    pub(super) fn leader(&self, partition: PartitionId) -> Option<NodeRef> {
        self.leaders.get(partition.index()).copied().flatten()
    }

    pub(super) fn set_leader(&mut self, partition: PartitionId, leader: Option<NodeRef>) {
        let i = partition.index();
        if i >= self.leaders.len() {
            self.leaders.resize(i + 1, None);
        }
        self.leaders[i] = leader;
    }

    /// Removes a node from the leader cache.
    pub(super) fn forget_leader(&mut self, node: NodeId) {
        for leader in &mut self.leaders {
            if leader.is_some_and(|leader| leader.id == node) {
                *leader = None;
            }
        }
    }
}
