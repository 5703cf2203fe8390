//! Checks every entry that a replica decides and every response that a client receives.
//!
//! Checks:
//! 1. One entry per index over all replicas, none decided before the one below it.
//! 2. All replicas agree on the members at each index.
//! 3. No command is decided twice.
//! 4. Every acknowledged write is decided. No read is older than what a client had seen when it began.

use paxos::{Entry, EntryPayload, Index, Membership};
use ring::NodeId;
use std::collections::BTreeMap;

#[derive(Default)]
pub struct OracleLog {
    /// The entries from index 1 on.
    entries: Vec<Entry<u32>>,
    /// The membership after each index, from 0 on.
    members: Vec<Option<Membership>>,
    write_indexes: BTreeMap<u32, Index>,
    /// The highest index that any client has seen.
    pub seen: Index,
    /// Proposed memberships that may still be decided.
    pub proposed: Vec<(Index, Vec<NodeId>)>,
}

#[derive(Default)]
pub struct Oracle {
    pub logs: Vec<OracleLog>,
    pub violation: Option<String>,
}

impl Oracle {
    pub fn fail(&mut self, why: String) {
        self.violation.get_or_insert(why);
    }

    /// Called when a replica delivers a decided entry.
    pub fn decided(&mut self, p: usize, index: Index, entry: &Entry<u32>) {
        let log = &mut self.logs[p];
        let at = usize::try_from(index - 1).unwrap();
        if let Some(known) = log.entries.get(at) {
            if known != entry {
                let why = format!("partition {p}: two entries for index {index}: {known:?} and {entry:?}");
                self.fail(why);
            }
            return;
        }
        if at > log.entries.len() {
            let why = format!("partition {p}: {index} is decided before {}", log.entries.len() + 1);
            return self.fail(why);
        }
        log.entries.push(entry.clone());
        if let EntryPayload::Apply(write) = entry.command
            && let Some(before) = log.write_indexes.insert(write, index)
        {
            self.fail(format!("partition {p}: command {write} is decided at {before} and {index}"));
        }
    }

    /// Called with a replica's membership at `index`.
    pub fn members(&mut self, p: usize, index: Index, members: &Membership) {
        let log = &mut self.logs[p];
        let at = usize::try_from(index).unwrap();
        if log.members.len() <= at {
            log.members.resize(at + 1, None);
        }
        match &log.members[at] {
            Some(known) if known != members => {
                let why = format!("partition {p}: two memberships at {index}: {known:?} and {members:?}");
                self.fail(why);
            }
            Some(_) => {}
            None => log.members[at] = Some(members.clone()),
        }
    }

    /// Called when a client's write is acknowledged.
    pub fn acknowledged(&mut self, p: usize, write: u32, began_at: Index) {
        match self.logs[p].write_indexes.get(&write).copied() {
            None => self.fail(format!("partition {p}: {write} is acknowledged and not decided")),
            Some(index) if index <= began_at => {
                self.fail(format!(
                    "partition {p}: {write} is at {index}, but {began_at} was seen before it began"
                ));
            }
            Some(index) => self.logs[p].seen = self.logs[p].seen.max(index),
        }
    }

    /// Called when a client reads the state at `index`.
    pub fn read(&mut self, p: usize, index: Index, began_at: Index) {
        if index < began_at {
            self.fail(format!(
                "partition {p}: a stale read of {index}, but {began_at} was seen before it began"
            ));
        }
        self.logs[p].seen = self.logs[p].seen.max(index);
    }

    /// The last decided index.
    pub fn last(&self, p: usize) -> Index {
        self.logs[p].entries.len() as Index
    }

    /// The memberships that need a live quorum: the newest, its predecessor until the newest has decided an
    /// entry, and those that are proposed.
    pub fn active_memberships(&self, p: usize) -> Vec<Vec<NodeId>> {
        let log = &self.logs[p];
        let ids = |m: &Membership| m.nodes.iter().map(|n| n.id).collect::<Vec<_>>();
        let mut known = log.members.iter().rev().flatten();
        let mut all = Vec::new();
        if let Some(newest) = known.next() {
            all.push(ids(newest));
            if self.last(p) <= newest.index + 1
                && let Some(before) = known.find(|m| m.index < newest.index)
            {
                all.push(ids(before));
            }
        }
        all.extend(log.proposed.iter().filter(|m| m.0 > self.last(p)).map(|m| m.1.clone()));
        all
    }

    /// The newest membership.
    pub fn newest(&self, p: usize) -> Option<&Membership> {
        self.logs[p].members.iter().rev().flatten().next()
    }
}
