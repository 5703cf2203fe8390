//! Reads and trims of a partition's history.
//!
//! Source: `docs/design/watches.md`.

use paxos::Index;
use ring::PartitionId;
use serde::{Deserialize, Serialize};
use store::Key;
use store::history::{Event, Loss, Rule, Trim};

/// What a gateway asks of a partition's leader.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum HistoryOp {
    /// A linearizable read.
    Read(HistoryRead),
    /// Logs a trim, because the sender holds too much history. The reply comes when it, or another step, is
    /// applied.
    Trim(Trim),
}

/// A read of one partition's history.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum HistoryRead {
    /// The rules that this partition has, with what they keep.
    Summary(PartitionId),
    /// The events of a plain key.
    Key(KeyEventsQuery),
    /// The end of this partition's log, if a sweep has left it out. Needs protocol 10.
    End(PartitionId),
}

/// Searches the history of a key's partition from new to old.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyEventsQuery {
    /// The key.
    pub key: Key,
    /// Only events with a lower version.
    pub before: Index,
    /// The log index at which the search starts.
    pub from: Index,
    /// The page is full with this many events.
    pub events_max: usize,
    /// Or with events of this size.
    pub bytes_max: usize,
}

/// The answer to a [`HistoryRead`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum HistoryAnswer {
    /// To [`HistoryRead::Summary`].
    Summary {
        /// The revision of the partition's rules.
        revision: Index,
        /// What each of them keeps.
        rules: Vec<RuleUsage>,
    },
    /// To [`HistoryRead::Key`]. It has the key's partition, and the events unless no rule covers the key.
    Key(PartitionId, Option<KeyEvents>),
    /// To [`HistoryRead::End`]: the last decided entry.
    End(Index),
}

/// Some events of one key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyEvents {
    /// The rule that covers the key.
    pub rule: Rule,
    /// Why its history does not reach further back.
    pub loss: Loss,
    /// The events, newest first, each with a lower bound for its age in milliseconds.
    pub events: Vec<(Event, u64)>,
    /// What follows them.
    pub end: SearchEnd,
}

/// Why a search of a history has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SearchEnd {
    /// The key has no older event.
    Complete,
    /// The page is full, and the key has an older event.
    Full,
    /// It has done as much work as one read may. It continues from this log index.
    Paused(Index),
}

/// What one rule keeps in some partitions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RuleUsage {
    /// The rule.
    pub rule: Rule,
    /// The number of those partitions.
    pub partitions: u32,
    /// The number of events.
    pub events: u64,
    /// Their memory.
    pub bytes: u64,
    /// A lower bound for the age of the oldest.
    pub oldest_age_ms: u64,
    /// The partitions whose floor is due to [`Loss::Bytes`].
    pub cut_by_bytes: u32,
    /// The same for [`Loss::Memory`].
    pub cut_by_memory: u32,
}

impl RuleUsage {
    /// Sums up the usages of each prefix. The result is ordered by [`Rule::name`], and has the newest form of
    /// each rule.
    pub fn totals(parts: impl IntoIterator<Item = RuleUsage>) -> Vec<RuleUsage> {
        let mut totals: Vec<RuleUsage> = Vec::new();
        for part in parts {
            match totals.binary_search_by(|total| total.rule.name().cmp(&part.rule.name())) {
                Ok(place) => totals[place].add(part),
                Err(place) => totals.insert(place, part),
            }
        }
        totals
    }

    fn add(&mut self, other: RuleUsage) {
        self.partitions = self.partitions.saturating_add(other.partitions);
        self.events = self.events.saturating_add(other.events);
        self.bytes = self.bytes.saturating_add(other.bytes);
        self.oldest_age_ms = self.oldest_age_ms.max(other.oldest_age_ms);
        self.cut_by_bytes = self.cut_by_bytes.saturating_add(other.cut_by_bytes);
        self.cut_by_memory = self.cut_by_memory.saturating_add(other.cut_by_memory);
        if other.rule.changed > self.rule.changed {
            self.rule = other.rule;
        }
    }
}

impl HistoryOp {
    /// The size of its keys.
    pub fn wire_bytes(&self) -> usize {
        match self {
            HistoryOp::Read(HistoryRead::Summary(_) | HistoryRead::End(_)) => 0,
            HistoryOp::Read(HistoryRead::Key(query)) => query.key.as_bytes().len(),
            HistoryOp::Trim(trim) => trim.wire_bytes(),
        }
    }
}

impl HistoryAnswer {
    /// Its approximate encoded size.
    pub fn wire_bytes(&self) -> usize {
        match self {
            HistoryAnswer::Summary { rules, .. } => {
                rules.iter().map(|usage| 48 + usage.rule.wire_bytes()).sum()
            }
            HistoryAnswer::Key(_, None) | HistoryAnswer::End(_) => 0,
            HistoryAnswer::Key(_, Some(found)) => {
                found.rule.wire_bytes()
                    + found.events.iter().map(|(event, _)| event.memory_bytes()).sum::<usize>()
            }
        }
    }
}
