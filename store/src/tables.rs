//! The gateways' tables: every operation once, however often it is sent.
//!
//! Keeps:
//! 1. A number is done once, and answered the same ever after, until its gateway has confirmed the answer.
//! 2. At or below what a gateway has confirmed nothing is done any more.
//! 3. A closed table never opens again: its name is the index of the entry that opened it.
//!
//! Source: Lee et al. 2015, Implementing linearizability at large scale and low latency (RIFL).

use crate::command::{Answer, Ticket};
use crate::record::Index;
use ring::NodeId;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// One gateway's table.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Table {
    /// Whose it is.
    pub gateway: NodeId,
    /// The gateway's name for its opening.
    pub nonce: u64,
    /// The gateway has all answers up to here.
    pub low: u64,
    /// Answers above that, by number.
    answers: Vec<(u64, Answer)>,
}

impl Table {
    /// Approximate bytes of keys and values in the cached responses.
    pub fn size_bytes(&self) -> usize {
        self.answers.iter().map(|(_, answer)| answer.size_bytes()).sum()
    }
}

/// What a table says of a number.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Known {
    /// It is to be done.
    New,
    /// It was done, with this answer.
    Done(Answer),
    /// It is never done: the table is closed, or the gateway has its answer.
    Over,
}

/// The tables of a partition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tables {
    open: BTreeMap<Index, Table>,
}

impl Tables {
    /// Opens a table named `index`; or tells the one that this very opening made before.
    pub(crate) fn open(&mut self, index: Index, gateway: NodeId, nonce: u64) -> Index {
        let known = self.open.iter().find(|(_, t)| t.gateway == gateway && t.nonce == nonce).map(|(i, _)| *i);
        known.unwrap_or_else(|| {
            self.open.insert(index, Table { gateway, nonce, low: 0, answers: Vec::new() });
            index
        })
    }

    /// Closes a table.
    pub(crate) fn close(&mut self, table: Index) {
        self.open.remove(&table);
    }

    /// Whether it is open.
    pub fn get(&self, table: Index) -> Option<&Table> {
        self.open.get(&table)
    }

    /// All open tables.
    pub fn iter(&self) -> impl Iterator<Item = (Index, &Table)> {
        self.open.iter().map(|(i, t)| (*i, t))
    }

    /// Takes tables as they travelled.
    pub(crate) fn from_parts(parts: Vec<(Index, Table)>) -> Tables {
        Tables { open: parts.into_iter().collect() }
    }

    /// Looks a number up, and takes the gateway's confirmation.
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

    /// Keeps the answer to a number that was done.
    pub(crate) fn note(&mut self, ticket: &Ticket, answer: &Answer) {
        let Some(table) = self.open.get_mut(&ticket.table) else { return };
        if let Err(at) = table.answers.binary_search_by_key(&ticket.number, |(n, _)| *n) {
            table.answers.insert(at, (ticket.number, answer.clone()));
        }
    }
}
