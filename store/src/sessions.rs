//! Client sessions, which make retried operations idempotent. Each gateway has its own in each partition.
//!
//! A gateway numbers its operations within its session, and acknowledges the results that it has received, so
//! that the partition can drop them.
//!
//! For example, a gateway sends operation 5, and the reply is lost. Its retry gets the cached result. It
//! later sends operation 6 with `acked_up_to: 5`, which drops that result, and a delayed copy of operation 5
//! is refused from then on.
//!
//! A session's ID is either the index of the log entry that opened it, or chosen by the gateway. The second
//! kind is a *named* session, whose name is recorded as *spent* when it is closed ([`named`]).
//!
//! Invariants:
//! 1. A sequence number is applied once. Retries get the cached result until the gateway acknowledges it.
//! 2. No operation at or below the acknowledged sequence number is applied.
//! 3. A closed session never reopens, because its ID is the index of the entry that opened it, or its
//!    [name](named) is spent.
//! 4. The cached results of a partition take at most [`RESULTS_BYTES_MAX`], apart from small ones. A result
//!    that does not fit is cached truncated, see [`CommandResult::truncated`]. Only a retry can tell, and no
//!    data depends on it. The result of locking or committing a transaction's plain keys is never truncated,
//!    because it has at most 4 KiB of values.
//!
//! Source: Lee et al. 2015, Implementing linearizability at large scale and low latency (RIFL).

pub mod named;
#[cfg(test)]
mod tests;

use crate::command::{CommandResult, SessionName, SessionSeq};
use crate::record::Index;
use named::SpentNames;
use ring::NodeId;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The memory for the cached results of one partition. The largest result of a transaction's range reads
/// fits.
pub const RESULTS_BYTES_MAX: usize = 32 << 20;
/// A result up to this size is always cached whole. It takes little more than the entry that caused it.
pub const SMALL_RESULT_BYTES: usize = 512;
/// A refused change returns the key's current value. Above this size, the value is not cached. Otherwise each
/// refusal could keep another version of a large document alive.
const REFUSED_VALUE_BYTES_MAX: usize = 4 << 10;
/// The memory of a cached result without keys and values.
const SLOT_BYTES: usize = 64;
/// A session whose results come and go in batches of this size does not reallocate.
const SPARE_SLOTS: usize = 64;

/// The memory that a session needs for this result, if the partition has room for it.
#[inline]
pub fn cached_bytes(result: &CommandResult) -> usize {
    SLOT_BYTES + if is_large_refusal(result) { 0 } else { result.heap_bytes() }
}

fn is_large_refusal(result: &CommandResult) -> bool {
    matches!(result, CommandResult::Refused { .. }) && result.wire_bytes() > REFUSED_VALUE_BYTES_MAX
}

fn total_bytes(results: &[(u64, CommandResult)]) -> usize {
    results.iter().map(|(_, result)| cached_bytes(result)).sum()
}

/// One gateway's client session.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientSession {
    /// The gateway that owns the session.
    pub gateway: NodeId,
    /// The nonce of the request that opened the session.
    pub nonce: u64,
    /// The gateway has acknowledged all results up to this sequence number.
    pub acked_up_to: u64,
    /// The cached results above that, sorted by sequence number.
    pub(crate) results: Vec<(u64, CommandResult)>,
}

impl ClientSession {
    fn new(gateway: NodeId, nonce: u64) -> ClientSession {
        ClientSession { gateway, nonce, acked_up_to: 0, results: Vec::new() }
    }

    fn was_opened_by(&self, gateway: NodeId, nonce: u64) -> bool {
        self.gateway == gateway && self.nonce == nonce
    }

    /// The position of this sequence number in `results`, or else the position at which it belongs.
    #[inline]
    fn search(&self, seq: u64) -> Result<usize, usize> {
        self.results.binary_search_by_key(&seq, |(cached_seq, _)| *cached_seq)
    }

    /// Drops the results up to a higher sequence number than before. Returns the memory that they took.
    #[inline]
    fn acknowledge(&mut self, up_to: u64) -> usize {
        self.acked_up_to = up_to;
        let count = self.results.partition_point(|(seq, _)| *seq <= up_to);
        let freed_bytes = total_bytes(&self.results[..count]);
        self.results.drain(..count);
        // A burst of operations must not leave its memory with the session.
        if self.results.capacity() > 4 * self.results.len().max(SPARE_SLOTS) {
            self.results.shrink_to(2 * self.results.len());
        }
        freed_bytes
    }

    /// Whether this sequence number was applied, and its result is cached.
    pub fn has_result(&self, seq: u64) -> bool {
        self.search(seq).is_ok()
    }

    /// The cached result of this sequence number, unless it is above [`SMALL_RESULT_BYTES`].
    pub fn small_result(&self, seq: u64) -> Option<&CommandResult> {
        let (_, result) = &self.results[self.search(seq).ok()?];
        if result.wire_bytes() <= SMALL_RESULT_BYTES { Some(result) } else { None }
    }

    /// Approximate bytes of keys and values in the cached responses.
    pub fn wire_bytes(&self) -> usize {
        self.results.iter().map(|(_, answer)| answer.wire_bytes()).sum()
    }
}

/// What a session knows about a sequence number.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum SeqStatus {
    /// It has not been applied yet.
    New,
    /// It was applied, with this result.
    Done(CommandResult),
    /// It must not be applied: the session is closed, or the gateway has acknowledged it.
    Stale,
}

/// The client sessions of a partition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClientSessions {
    /// The open sessions, by ID.
    open: BTreeMap<Index, ClientSession>,
    /// The memory of all their cached results (invariant 4).
    results_bytes: usize,
    /// The names that must not be opened again. It is `None` until the first named session, so that a log
    /// from before named sessions existed (feature level 5) still leads to the same state.
    pub(crate) spent_names: Option<Box<SpentNames>>,
}

impl ClientSessions {
    /// Opens a session with the ID `index`. A retry with the same nonce returns the existing session's ID.
    pub(crate) fn open(&mut self, index: Index, gateway: NodeId, nonce: u64) -> Index {
        if let Some((id, _)) = self.open.iter().find(|(_, session)| session.was_opened_by(gateway, nonce)) {
            return *id;
        }
        self.open.insert(index, ClientSession::new(gateway, nonce));
        index
    }

    /// Opens a named session, or finds it open. The result is `Done` with the session's ID as its version, or
    /// `NameSpent`.
    pub(crate) fn open_named(&mut self, gateway: NodeId, name: SessionName) -> CommandResult {
        let spent = self.spent_names.get_or_insert_default();
        // A late copy of the opening must not reopen a closed session (invariant 3).
        if !self.open.contains_key(&name.session) && spent.admit(gateway, name) {
            self.open.insert(name.session, ClientSession::new(gateway, name.nonce));
        }
        // A retry finds its own session. One with this ID but another gateway or nonce is not the caller's.
        if self.open.get(&name.session).is_some_and(|session| session.was_opened_by(gateway, name.nonce)) {
            CommandResult::Done { version: name.session, value: None }
        } else {
            CommandResult::NameSpent { generation_floor: spent.generation_floor }
        }
    }

    /// Closes a session.
    pub(crate) fn close(&mut self, session: Index) {
        if let Some(closed) = self.open.remove(&session) {
            self.results_bytes -= total_bytes(&closed.results);
            if let Some(spent) = &mut self.spent_names {
                spent.record_closed(closed.gateway, closed.nonce);
            }
        }
    }

    /// Approximate memory of all cached results.
    pub fn results_bytes(&self) -> usize {
        self.results_bytes
    }

    /// The session with this ID, if it is open.
    pub fn get(&self, session: Index) -> Option<&ClientSession> {
        self.open.get(&session)
    }

    /// Begins to load a session's results into the CPU's cache.
    pub fn prefetch(&self, session: Index) {
        core::hint::black_box(
            self.get(session).and_then(|session| session.results.first()).map(|(seq, _)| *seq),
        );
    }

    /// All open sessions.
    pub fn iter(&self) -> impl Iterator<Item = (Index, &ClientSession)> {
        self.open.iter().map(|(id, session)| (*id, session))
    }

    /// Restores the sessions from a snapshot, whose sender may not have bounded their results. Returns `None`
    /// if a session has two results for one sequence number, or one that is acknowledged.
    pub(crate) fn from_snapshot(sessions: Vec<(Index, ClientSession)>) -> Option<ClientSessions> {
        let mut all = ClientSessions::default();
        for (index, mut session) in sessions {
            let results = core::mem::take(&mut session.results);
            let acked_up_to = session.acked_up_to;
            all.open.insert(index, session);
            for (seq, result) in results {
                if seq <= acked_up_to {
                    return None;
                }
                let is_new = all.record_result(&SessionSeq { session: index, seq, acked_up_to }, &result);
                if !is_new {
                    return None;
                }
            }
        }
        Some(all)
    }

    /// Drops the results that the gateway acknowledges, then looks up the sequence number.
    pub(crate) fn lookup(&mut self, seq: &SessionSeq) -> SeqStatus {
        let Some(session) = self.open.get_mut(&seq.session) else { return SeqStatus::Stale };
        if seq.acked_up_to > session.acked_up_to {
            self.results_bytes -= session.acknowledge(seq.acked_up_to);
        }
        // Its result is gone, so a late copy could not be told from a new operation (invariant 2).
        if seq.seq <= session.acked_up_to {
            return SeqStatus::Stale;
        }
        let Ok(position) = session.search(seq.seq) else { return SeqStatus::New };
        match session.results.get(position) {
            Some((_, result)) => SeqStatus::Done(result.clone()),
            None => SeqStatus::Stale,
        }
    }

    /// Caches the result of an applied operation. Returns false if the session is closed or has a result for
    /// it.
    #[must_use]
    pub(crate) fn record_result(&mut self, seq: &SessionSeq, answer: &CommandResult) -> bool {
        let Some(session) = self.open.get_mut(&seq.session) else { return false };
        let Err(position) = session.search(seq.seq) else { return false };
        let bytes = cached_bytes(answer);
        let fits = bytes <= SMALL_RESULT_BYTES || self.results_bytes + bytes <= RESULTS_BYTES_MAX;
        // A result that does not fit is still cached, truncated, because it proves that the operation was
        // applied.
        let cached = if fits && !is_large_refusal(answer) { answer.clone() } else { answer.truncated() };
        self.results_bytes += cached_bytes(&cached);
        session.results.insert(position, (seq.seq, cached));
        true
    }
}
