//! The history of transactions.
//!
//! Every write has a unique id that is stored in its value, so a read identifies the write that it observed.
//! The versions in replies give the order of each key's writes.
//!
//! Invariants:
//! 1. Only external reads are recorded: the first read of each key, before the transaction writes it.
//! 2. A single operation on one key is a transaction too.

use core::fmt;
use store::Key;

/// The outcome of a transaction, as its client saw it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ObservedOutcome {
    /// Reported as committed.
    Committed,
    /// Reported as not applied.
    Aborted,
    /// No outcome was reported.
    Unknown,
}

/// A key as a transaction saw it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Read {
    /// The key.
    pub key: Key,
    /// The write seen; none if the key was not there.
    pub write: Option<u64>,
    /// Its version.
    pub version: u64,
    /// For a list, the ids of its appends, oldest first.
    pub list: Option<Vec<u64>>,
}

/// What a transaction wrote.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Write {
    /// The key.
    pub key: Key,
    /// The unique id of the write.
    pub write: u64,
    /// Its version, if the reply included it.
    pub version: Option<u64>,
    /// Whether it appends to a list.
    pub is_append: bool,
    /// Whether the same transaction overwrote it, so that it must never be visible.
    pub is_overwritten: bool,
}

/// One transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecordedTx {
    /// The client that ran it.
    pub client: usize,
    /// The call of the application of which it is an attempt.
    pub call: u64,
    /// The sequence number of its invocation.
    pub invoked: u64,
    /// The sequence number of its completion; `None` if the outcome is unknown.
    pub completed: Option<u64>,
    /// The outcome.
    pub outcome: ObservedOutcome,
    /// Its external reads.
    pub reads: Vec<Read>,
    /// Its writes.
    pub writes: Vec<Write>,
}

impl fmt::Display for RecordedTx {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let end = self.completed.map_or("never".to_owned(), |c| c.to_string());
        write!(f, "[{:>6} .. {end:>6}] client {} {:?}", self.invoked, self.client, self.outcome)?;
        for r in &self.reads {
            match r.write {
                Some(w) => write!(f, ", read {:?} = #{w} v{}", r.key, r.version)?,
                None => write!(f, ", read {:?} = nothing v{}", r.key, r.version)?,
            }
        }
        for w in &self.writes {
            write!(f, ", wrote {:?} = #{}", w.key, w.write)?;
            if let Some(v) = w.version {
                write!(f, " v{v}")?;
            }
        }
        Ok(())
    }
}
