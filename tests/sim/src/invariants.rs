//! Safety invariants that are checked during a run.
//!
//! Invariants:
//! 1. A node is checked after every input.
//! 2. Only nodes that have announced their ring are checked: a founder on probation may discard its ring.
//!
//! Source: one file of invariants, each named by its source, as in openraft; `docs/design`.

use core::fmt;
use dht::partition::Partition;
use paxos::{Ballot, Index};
use ring::{NodeId, NodeRef, PartitionId, RingId};
use std::collections::{BTreeMap, BTreeSet};
use store::collection::{KeyRange, PageBudget, RangeQuery};

/// A violated invariant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The invariant's name.
    pub invariant: &'static str,
    /// The evidence.
    pub text: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.invariant, self.text)
    }
}

/// Returns a violation as an error.
pub fn violated<T>(invariant: &'static str, text: String) -> Result<T, Violation> {
    Err(Violation { invariant, text })
}

/// A replica's progress at the last check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct ReplicaProgress {
    chosen: Index,
    promised: Ballot,
    members: Index,
}

impl ReplicaProgress {
    fn of(p: &Partition) -> ReplicaProgress {
        ReplicaProgress { chosen: p.log.chosen(), promised: p.log.promised(), members: p.log.members().index }
    }
}

type State = (RingId, PartitionId, Index);

/// The state that later checks compare against.
#[derive(Debug, Default)]
pub struct InvariantChecker {
    /// The replicas of each node by their partitions.
    seen: BTreeMap<NodeId, (RingId, Vec<(PartitionId, ReplicaProgress)>)>,
    memberships: BTreeMap<State, Vec<NodeRef>>,
    /// The state hash of a partition at each log index, and the first node that reached it.
    states: BTreeMap<State, (u64, NodeId)>,
    /// The replicas that a test has corrupted on purpose.
    pub(crate) corrupted: BTreeSet<(PartitionId, NodeId)>,
    /// The replicas that were sent a snapshot of a corrupted one, or of such a copy. They may differ, but are
    /// not to blame.
    pub(crate) tainted: BTreeSet<(PartitionId, NodeId)>,
    spare: Vec<(PartitionId, ReplicaProgress)>,
}

impl InvariantChecker {
    /// Forgets a process that has died.
    pub fn forget(&mut self, node: NodeId) {
        self.seen.remove(&node);
    }

    /// Checks a node after an input: no replica regresses, and memberships agree.
    pub fn check_node<'a>(
        &mut self,
        node: NodeId,
        ring: Option<RingId>,
        partitions: impl Iterator<Item = &'a Partition> + Clone,
    ) -> Result<(), Violation> {
        let Some(ring) = ring else {
            self.seen.remove(&node);
            return Ok(());
        };
        let (last_ring, seen_before) = self.seen.entry(node).or_insert((ring, Vec::new()));
        if core::mem::replace(last_ring, ring) != ring {
            seen_before.clear();
        }
        if partitions.clone().map(|p| (p.id, ReplicaProgress::of(p))).eq(seen_before.iter().copied()) {
            return Ok(());
        }
        let mut now = core::mem::take(&mut self.spare);
        now.clear();
        let mut before = seen_before.iter().copied().peekable();
        for p in partitions {
            let seen = ReplicaProgress::of(p);
            while before.next_if(|(id, _)| *id < p.id).is_some() {}
            let last = before.next_if(|(id, _)| *id == p.id).map(|(_, b)| b);
            now.push((p.id, seen));
            if last == Some(seen) {
                continue;
            }
            if let Some(b) = last
                && (seen.chosen < b.chosen
                    || seen.members < b.members
                    || seen.promised < b.promised && seen.members == b.members)
            {
                return violated("monotonicity", format!("{} at {node}: {b:?}, then {seen:?}", p.id));
            }
            if last.is_none_or(|b| b.members != seen.members) {
                check_membership_agreement(&mut self.memberships, ring, p)?;
            }
        }
        self.spare = core::mem::replace(seen_before, now);
        Ok(())
    }

    pub(crate) fn may_differ(&self, id: PartitionId, node: NodeId) -> bool {
        self.corrupted.contains(&(id, node)) || self.tainted.contains(&(id, node))
    }

    /// Checks that all replicas have the same state at the same log index.
    pub fn check_records<'a>(
        &mut self,
        node: NodeId,
        ring: Option<RingId>,
        partitions: impl Iterator<Item = &'a Partition>,
    ) -> Result<(), Violation> {
        let Some(ring) = ring else { return Ok(()) };
        for p in partitions {
            check_membership_agreement(&mut self.memberships, ring, p)?;
            if self.may_differ(p.id, node) {
                continue;
            }
            let number = state_hash(p);
            let (known, first) = *self.states.entry((ring, p.id, p.log.chosen())).or_insert((number, node));
            if known != number {
                return violated(
                    "one state per index",
                    format!(
                        "{} after {} differs between {first} and {node}: {:?}",
                        p.id,
                        p.log.chosen(),
                        p.records
                    ),
                );
            }
        }
        Ok(())
    }
}

/// Checks that all replicas agree on the nodes of the membership at a given index.
fn check_membership_agreement(
    memberships: &mut BTreeMap<State, Vec<NodeRef>>,
    ring: RingId,
    p: &Partition,
) -> Result<(), Violation> {
    let members = p.log.members();
    let known = memberships.entry((ring, p.id, members.index)).or_insert_with(|| members.nodes.clone());
    if *known == members.nodes {
        return Ok(());
    }
    let text = format!("{} after {}: {known:?} and {:?}", p.id, members.index, members.nodes);
    violated("membership agreement", text)
}

/// A hash of a partition's state: FNV-1a over each field's length and checksum.
fn state_hash(p: &Partition) -> u64 {
    let mut hash = 0xcbf2_9ce4_8422_2325_u64;
    let mut add = |bytes: &[u8]| {
        let field = ring::to_u64(bytes.len()) << 32 | u64::from(crc32fast::hash(bytes));
        hash = (hash ^ field).wrapping_mul(0x0100_0000_01b3);
    };
    for (key, record) in p.records.iter() {
        add(key.as_bytes());
        add(&record.version.to_be_bytes());
        add(record.value.as_ref().map_or(&[][..], |v| v.as_bytes()));
    }
    for (key, lock) in p.records.locks() {
        add(key.as_bytes());
        add(&lock.version.to_be_bytes());
    }
    for (key, tx) in p.records.shared_locks() {
        add(key.as_bytes());
        add(&tx.seq.to_be_bytes());
        add(&p.records.started_us(&tx).unwrap_or(0).to_be_bytes());
    }
    add(&p.records.clock_us().to_be_bytes());
    for (index, session) in p.records.sessions().iter() {
        add(&index.to_be_bytes());
        add(&session.acked_up_to.to_be_bytes());
    }
    for (key, (version, _)) in p.records.expiring() {
        add(key.as_bytes());
        add(&version.to_be_bytes());
        add(&p.records.logged_ttl_ms(key).unwrap_or(0).to_be_bytes());
    }
    for member in p.records.placement_override() {
        add(&member.0.to_be_bytes());
    }
    let collections = p.records.collections();
    for (name, collection) in
        collections.iter().map(|(name, c)| (name.clone(), c)).chain(collections.staged())
    {
        add(name.as_bytes());
        add(&collection.quota_bytes().unwrap_or(0).to_be_bytes());
        add(&collection.quota().keys.unwrap_or(0).to_be_bytes());
        add(&collection.revision().to_be_bytes());
        add(&collection.compacted().to_be_bytes());
        let all = PageBudget { keys_max: u64::MAX, bytes_max: u64::MAX };
        let page = collection.page(&RangeQuery::of(KeyRange::all()), all).unwrap_or_default();
        for item in &page.items {
            add(item.key.as_bytes());
            add(&item.mod_revision.to_be_bytes());
            add(item.value.as_ref().map_or(&[][..], |v| v.as_bytes()));
        }
        for (lease, term) in collection.leases() {
            add(&lease.0.to_be_bytes());
            add(&term.granted.to_be_bytes());
            add(&term.remaining_ms.unwrap_or(u64::MAX).to_be_bytes());
        }
    }
    // The nodes' own hash must be equal at every index, and not only at those where they compare it.
    add(&p.records.digest(None, usize::MAX).map_or(0, |digest| digest.hash).to_be_bytes());
    hash
}
