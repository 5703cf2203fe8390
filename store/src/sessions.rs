//! Client sessions, which make retried operations idempotent. Each gateway has its own in each partition.
//!
//! Invariants:
//! 1. A sequence number is applied once. Retries get the cached result until the gateway acknowledges it.
//! 2. No operation at or below the acknowledged sequence number is applied.
//! 3. A closed session never reopens, because its ID is the index of the entry that opened it.
//!
//! Source: Lee et al. 2015, Implementing linearizability at large scale and low latency (RIFL).

use crate::command::{CommandResult, SessionSeq};
use crate::record::Index;
use ring::NodeId;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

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
    results: Vec<(u64, CommandResult)>,
}

impl ClientSession {
    /// Approximate bytes of keys and values in the cached responses.
    pub fn size_bytes(&self) -> usize {
        self.results.iter().map(|(_, answer)| answer.size_bytes()).sum()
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
    open: BTreeMap<Index, ClientSession>,
}

impl ClientSessions {
    /// Opens a session with the ID `index`. A retry with the same nonce returns the existing session's ID.
    pub(crate) fn open(&mut self, index: Index, gateway: NodeId, nonce: u64) -> Index {
        let known = self.open.iter().find(|(_, t)| t.gateway == gateway && t.nonce == nonce).map(|(i, _)| *i);
        known.unwrap_or_else(|| {
            self.open.insert(index, ClientSession { gateway, nonce, acked_up_to: 0, results: Vec::new() });
            index
        })
    }

    /// Closes a session.
    pub(crate) fn close(&mut self, session: Index) {
        self.open.remove(&session);
    }

    /// The session with this ID, if it is open.
    pub fn get(&self, session: Index) -> Option<&ClientSession> {
        self.open.get(&session)
    }

    /// All open sessions.
    pub fn iter(&self) -> impl Iterator<Item = (Index, &ClientSession)> {
        self.open.iter().map(|(i, t)| (*i, t))
    }

    /// Restores the sessions from a snapshot.
    pub(crate) fn from_snapshot(sessions: Vec<(Index, ClientSession)>) -> ClientSessions {
        ClientSessions { open: sessions.into_iter().collect() }
    }

    /// Drops the results that the gateway acknowledges, then looks up the sequence number.
    pub(crate) fn lookup(&mut self, seq: &SessionSeq) -> SeqStatus {
        let Some(session) = self.open.get_mut(&seq.session) else { return SeqStatus::Stale };
        if seq.acked_up_to > session.acked_up_to {
            session.acked_up_to = seq.acked_up_to;
            let gone = session.results.partition_point(|(n, _)| *n <= seq.acked_up_to);
            session.results.drain(..gone);
        }
        if seq.seq <= session.acked_up_to {
            return SeqStatus::Stale;
        }
        match session.results.binary_search_by_key(&seq.seq, |(n, _)| *n) {
            Ok(at) => session.results.get(at).map_or(SeqStatus::Stale, |(_, a)| SeqStatus::Done(a.clone())),
            Err(_) => SeqStatus::New,
        }
    }

    /// Caches the result of an applied operation.
    pub(crate) fn record_result(&mut self, seq: &SessionSeq, answer: &CommandResult) {
        let Some(session) = self.open.get_mut(&seq.session) else { return };
        if let Err(at) = session.results.binary_search_by_key(&seq.seq, |(n, _)| *n) {
            session.results.insert(at, (seq.seq, answer.clone()));
        }
    }
}
