//! Protocol coverage: counts the messages and events that a run produced.
//!
//! Invariants:
//! 1. [`EXPECTED`] lists the points that a thorough campaign must reach; the report prints those it missed.

#![allow(clippy::wildcard_enum_match_arm, reason = "few of the messages are counted one by one")]

use crate::names::{self, MESSAGES};
use core::fmt::{self, Debug, Write};
use messages::Event;
use messages::message::{AttemptResult, Message, PartitionOp};
use std::collections::BTreeMap;
use store::{Action, Records};

/// The coverage points that a thorough campaign must reach.
pub const EXPECTED: &[&str] = &[
    "an entry proposed again by another leader",
    "result LeadershipLost",
    "result of a closed session",
    "retried attempt",
    "rejected Busy",
    "rejected Locked",
    "rejected NotLeader",
    "event EmptyRingAbandoned",
    "event Joined",
    "event MemberDead",
    "event MemberLeft",
    "event MemberSuspected",
    "event MemberUp",
    "event ProvedDead",
    "held message",
    "index from a shared log",
    "partition released",
    "override Memory",
    "override Removed",
    "snapshot in several chunks",
    "message Accept",
    "message CatchUpHint",
    "message CatchUpRequest",
    "message LeadershipCheck",
    "message Decided",
    "message SharedLog",
    "message SnapshotRequest",
    "message Gossip",
    "message Join",
    "message JoinDenied",
    "message RejoinProbe",
    "message Removed",
    "message SnapshotChunk",
    "message Prepare",
    "message Promise",
    "message Nack",
    "message TransferLeadership",
    "message Verify",
];

/// The points that a few seeds of the scenario `deltas` must reach.
pub const EXPECTED_DELTAS: &[&str] = &[
    "base",
    "delta deletes a collection's key",
    "delta deletes a lease",
    "delta deletes a plain key",
    "delta keeps a collection",
    "delta keeps an entry",
    "delta lists a collection's keys",
    "delta lists collections",
    "delta lists leases",
    "delta lists plain keys",
    "delta puts a key of a mixed transaction",
    "delta puts a key with a TTL",
    "delta puts a lease",
    "delta puts a quota",
    "link with a write lock",
    "probe without a change",
];

/// The further points that a thorough campaign of durable rings must reach.
pub const EXPECTED_DURABLE: &[&str] = &[
    "checkpoint in several chunks",
    "checkpoint with undecided entries",
    "death before a write",
    "death between write and sync",
    "death while sending",
    "event AwaitingSeeds",
    "event DiskStalled",
    "event MemberRetired",
    "event ReplicaDamaged",
    "exit Damaged",
    "exit DiskError",
    "exit Outdated",
    "exit Retired",
    "exit Stopped",
    "message Greeting",
    "message Synced",
    "restart from disk",
    "restart with undecided entries",
    "segment deleted",
    "stored replica removed",
    "write to a full disk",
];

/// The further points that a campaign of the scenario `commits` must reach.
pub const EXPECTED_COMMITS: &[&str] = &[
    "abort requested",
    "backup amid a mixed commit",
    "backup under load",
    "calm period",
    "commit in the collection alone",
    "commit of a patch",
    "commit of a TTL",
    "commit that releases its lock",
    "commit under a lease that ends with its keys",
    "commit under a lease that expires",
    "commit under a lease that is revoked",
    "commit under a lock",
    "commit whose log is its point: committed earlier",
    "commit whose log is its point: denied earlier",
    "commit whose log is its point: forgotten",
    "commit with a cached point",
    "commit with a point after a recovery: forgotten",
    "commit with a point after its denial",
    "commit with a point and a collection: committed earlier",
    "commit with a point and a collection: denied earlier",
    "commit with a point and a collection: forgotten",
    "commit with a point behind a proxy: committed earlier",
    "commit with a point behind a proxy: denied earlier",
    "commit with a point behind a proxy: forgotten",
    "commit with a point in one call: committed earlier",
    "commit with a point in one call: denied earlier",
    "commit with a point in one call: forgotten",
    "commit with a reserved point",
    "denial Changed",
    "denial ConditionFailed",
    "denial Full",
    "denial QuotaExceeded",
    "denial Refused",
    "denial under a lease that ends with its keys",
    "denial under a lease that expires",
    "denial under a lease that is revoked",
    "denial under a lock",
    "failed condition in one call",
    "first attempt after its denial",
    "forced recovery",
    "joint commit",
    "lock with several holders",
    "mixed commit after an upgrade",
    "mixed commit in one call",
    "mixed commit with a conflict on plain keys",
    "mixed commit with a failed condition on a plain key",
    "mixed commit with a log",
    "mixed commit without writes",
    "plain key read after its commit's revision",
    "point refreshed for an old log",
    "proxied commit in one call: committed earlier",
    "proxied commit with a log: committed earlier",
    "proxied commit with a log: not applied",
    "repetition in one call: committed earlier",
    "repetition in one call: forgotten",
    "repetition of a creation: forgotten",
    "repetition with omitted values: committed earlier",
    "repetition with omitted values: forgotten",
    "repetition with read points: applied",
    "repetition with read points: committed earlier",
    "repetition with read points: forgotten",
    "repetition with read points: not applied",
    "repetition without read points: committed earlier",
    "repetition without read points: forgotten",
    "repetition without read points: not applied",
    "reservation released without a commit",
    "restore into a new ring",
    "restore into the same ring",
    "snapshot amid a mixed commit",
    "snapshot read",
    "transaction committed by an edit",
];

/// How often each point was reached.
#[derive(Clone, Debug)]
pub struct Coverage {
    /// Indexed like `MESSAGES`, because every message is counted.
    messages: [u64; MESSAGES.len()],
    others: BTreeMap<String, u64>,
}

impl Default for Coverage {
    fn default() -> Coverage {
        Coverage { messages: [0; MESSAGES.len()], others: BTreeMap::new() }
    }
}

/// The name of an enum's variant, from the beginning of its debug text.
pub fn variant(value: &impl Debug) -> String {
    struct Head(String);
    impl Write for Head {
        fn write_str(&mut self, s: &str) -> fmt::Result {
            for c in s.chars() {
                if !c.is_alphanumeric() {
                    return Err(fmt::Error);
                }
                self.0.push(c);
            }
            Ok(())
        }
    }
    let mut head = Head(String::new());
    // The writer returns an error to stop formatting after the name.
    let _ = write!(head, "{value:?}");
    head.0
}

impl Coverage {
    /// Counts a point.
    pub fn count(&mut self, point: &str) {
        match self.others.get_mut(point) {
            Some(n) => *n += 1,
            None => {
                self.others.insert(point.to_owned(), 1);
            }
        }
    }

    /// How often a point other than a message was reached.
    pub fn get(&self, point: &str) -> u64 {
        self.others.get(point).copied().unwrap_or(0)
    }

    /// Counts a message and the coverage points that it implies.
    pub fn message(&mut self, message: &Message) {
        if let Some(n) = self.messages.get_mut(names::message(message).0) {
            *n += 1;
        }
        match message {
            Message::Log { message, .. } => {
                if let paxos::PaxosBody::Accept { ballot, entries, .. } = &message.body
                    && entries.iter().any(|e| e.created_by != *ballot)
                {
                    self.count("an entry proposed again by another leader");
                }
            }
            Message::Attempt { attempt, .. } if *attempt > 1 => self.count("retried attempt"),
            Message::Attempt { op: PartitionOp::Execute(_, Action::Abort { .. }), .. } => {
                self.count("abort requested")
            }
            Message::Attempt { op: PartitionOp::Execute(_, Action::ConcludeJointly(_)), .. } => {
                self.count("joint commit")
            }
            Message::AttemptReply { result: AttemptResult::Rejected(d), .. } => {
                self.count(&format!("rejected {}", variant(d)));
            }
            Message::AttemptReply { result: AttemptResult::LeadershipLost, .. } => {
                self.count("result LeadershipLost")
            }
            Message::AttemptReply {
                result: AttemptResult::Applied(store::CommandResult::Closed), ..
            } => {
                self.count("result of a closed session");
            }
            Message::SnapshotChunk { chunk, .. } if chunk.number == 1 => {
                self.count("snapshot in several chunks")
            }
            _ => {}
        }
    }

    /// Counts the ways in which transactions meet in a partition.
    pub fn locks(&mut self, records: &Records) {
        if records.has_no_locks() {
            return;
        }
        if records.shared_locks().zip(records.shared_locks().skip(1)).any(|(a, b)| a.0 == b.0) {
            self.count("lock with several holders");
        }
    }

    /// Counts an event.
    pub fn event(&mut self, event: &Event) {
        self.count(&format!("event {}", variant(event)));
        if let Event::PlacementOverridden(_, why) = event {
            self.count(&format!("override {}", variant(why)));
        }
    }

    /// Adds the counts of another run.
    pub fn merge(&mut self, other: &Coverage) {
        for (a, b) in self.messages.iter_mut().zip(&other.messages) {
            *a += b;
        }
        for (k, n) in &other.others {
            *self.others.entry(k.clone()).or_default() += n;
        }
    }

    /// The points that were reached, by name.
    pub fn reached(&self) -> BTreeMap<&str, u64> {
        let listed = MESSAGES.iter().copied().zip(self.messages);
        let others = self.others.iter().map(|(k, n)| (k.as_str(), *n));
        listed.chain(others).filter(|(_, n)| *n > 0).collect()
    }

    /// The expected points that were not reached.
    pub fn never_reached(&self) -> Vec<&'static str> {
        let reached = self.reached();
        let durable = if reached.contains_key("checkpoint") { EXPECTED_DURABLE } else { &[] };
        let commits = if reached.contains_key("calm period") { EXPECTED_COMMITS } else { &[] };
        EXPECTED
            .iter()
            .chain(durable)
            .chain(commits)
            .filter(|e| !reached.contains_key(**e))
            .copied()
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_variant_is_named_without_its_fields() {
        assert_eq!(variant(&Message::IdentityReply { nonce: 1 }), "IdentityReply");
    }
}
