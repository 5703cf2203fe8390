//! Client sessions, which make retried operations idempotent. Each gateway has its own in each partition.
//!
//! Invariants:
//! 1. A sequence number is applied once. Retries get the cached result until the gateway acknowledges it.
//! 2. No operation at or below the acknowledged sequence number is applied.
//! 3. A closed session never reopens, because its ID is the index of the entry that opened it.
//!
//! Source: Lee et al. 2015, Implementing linearizability at large scale and low latency (RIFL).

use crate::command::{Answer, Ticket};
use crate::record::Index;
use ring::NodeId;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// One gateway's client session.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Table {
    /// The gateway that owns the session.
    pub gateway: NodeId,
    /// The nonce of the request that opened the session.
    pub nonce: u64,
    /// The gateway has acknowledged all results up to this sequence number.
    pub low: u64,
    /// The cached results above that, sorted by sequence number.
    answers: Vec<(u64, Answer)>,
}

impl Table {
    /// Approximate bytes of keys and values in the cached responses.
    pub fn size_bytes(&self) -> usize {
        self.answers.iter().map(|(_, answer)| answer.size_bytes()).sum()
    }
}

/// What a session knows about a sequence number.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Known {
    /// It has not been applied yet.
    New,
    /// It was applied, with this result.
    Done(Answer),
    /// It must not be applied: the session is closed, or the gateway has acknowledged it.
    Over,
}

/// The client sessions of a partition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tables {
    open: BTreeMap<Index, Table>,
}

impl Tables {
    /// Opens a session with the ID `index`. A retry with the same nonce returns the existing session's ID.
    pub(crate) fn open(&mut self, index: Index, gateway: NodeId, nonce: u64) -> Index {
        let known = self.open.iter().find(|(_, t)| t.gateway == gateway && t.nonce == nonce).map(|(i, _)| *i);
        known.unwrap_or_else(|| {
            self.open.insert(index, Table { gateway, nonce, low: 0, answers: Vec::new() });
            index
        })
    }

    /// Closes a session.
    pub(crate) fn close(&mut self, table: Index) {
        self.open.remove(&table);
    }

    /// The session with this ID, if it is open.
    pub fn get(&self, table: Index) -> Option<&Table> {
        self.open.get(&table)
    }

    /// All open sessions.
    pub fn iter(&self) -> impl Iterator<Item = (Index, &Table)> {
        self.open.iter().map(|(i, t)| (*i, t))
    }

    /// Restores the sessions from a snapshot.
    pub(crate) fn from_parts(parts: Vec<(Index, Table)>) -> Tables {
        Tables { open: parts.into_iter().collect() }
    }

    /// Drops the results that the gateway acknowledges, then looks up the sequence number.
    pub(crate) fn look(&mut self, ticket: &Ticket) -> Known {
        let Some(table) = self.open.get_mut(&ticket.table) else { return Known::Over };
        if ticket.low > table.low {
            table.low = ticket.low;
            let gone = table.answers.partition_point(|(n, _)| *n <= ticket.low);
            table.answers.drain(..gone);
        }
        if ticket.number <= table.low {
            return Known::Over;
        }
        match table.answers.binary_search_by_key(&ticket.number, |(n, _)| *n) {
            Ok(at) => table.answers.get(at).map_or(Known::Over, |(_, a)| Known::Done(a.clone())),
            Err(_) => Known::New,
        }
    }

    /// Caches the result of an applied operation.
    pub(crate) fn note(&mut self, ticket: &Ticket, answer: &Answer) {
        let Some(table) = self.open.get_mut(&ticket.table) else { return };
        if let Err(at) = table.answers.binary_search_by_key(&ticket.number, |(n, _)| *n) {
            table.answers.insert(at, (ticket.number, answer.clone()));
        }
    }
}
