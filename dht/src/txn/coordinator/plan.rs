//! Plans the two-phase commit of a transaction: groups its keys by partition, says how each key is locked,
//! and chooses the partition that records the decision. It also computes the transaction's priority and the
//! sessions that it needs.
//!
//! One participant, the decision partition (`decider`), records the commit in its replicated log. The others
//! lock their keys first. The decision partition usually takes no locks, because one entry checks its keys,
//! writes them and decides. `locks_decider` is set if it has to lock like the others.
//!
//! A client may send a commit again, with the same *commit id*. The decision partition forgets old ids, so to
//! recognise a commit as new it needs a position in its replicated log from before the commit was first sent
//! (`docs/design/commits.md`). The client may have fetched such a position, the commit's point, whose
//! partition then has to decide. Otherwise a read point serves. The plan therefore prefers a partition in
//! which the transaction has read.
//!
//! Invariants:
//! 1. A key that may be written is locked exclusively from the start, so no lock is ever upgraded.
//! 2. The request alone fixes the decision partition of a commit with an id, so that all copies of the
//!    request meet in one log. Nodes of all versions must choose the same partition.

use super::Coordinator;
use crate::gateway::{SessionKey, limits};
use core::time::Duration;
use messages::api::Failure;
use ring::PartitionId;
use smallvec::SmallVec;
use std::collections::{BTreeMap, BTreeSet};
use store::transaction::access::{Access, Accesses, EVALUATED_BYTES_MAX, Evaluation, KeyAccess};
use store::{Change, Condition, Intent, Key, ObservedState};

/// An older transaction may abort a younger one that has a lock which it needs. For each of its partitions, a
/// transaction counts as older than it is by this time and a round trip: its *head start*. Otherwise the
/// small transactions that began just before a large one would always abort its first attempt to commit.
const HEAD_START: Duration = Duration::from_millis(3);
/// Further partitions add nothing to the head start, since a stream of large transactions delays small ones
/// by that time.
const HEAD_START_PARTITIONS_MAX: usize = 12;

/// The transaction's keys in one partition.
#[derive(Debug)]
pub(super) struct Participant {
    pub(super) id: PartitionId,
    pub(super) keys: Vec<KeyAccess>,
    /// Set as soon as a lock request is sent, because the request may take its locks even if no answer
    /// arrives.
    pub(super) may_hold_locks: bool,
    /// What the partition has computed while it locked the keys.
    pub(super) evaluation: Option<Evaluation>,
}

impl Participant {
    /// An upper bound of the encoded keys and values.
    pub(super) fn wire_bytes(&self) -> usize {
        self.keys.iter().map(KeyAccess::wire_bytes).sum()
    }
}

impl Coordinator {
    /// Chooses the decision partition and groups the keys into `participants`. Fails if one participant's
    /// keys and values do not fit into a log entry.
    pub(super) fn plan(&mut self) -> Result<(), Failure> {
        let keys = self.key_accesses();
        // `Access::Reserve` locks a key whose new value the coordinator computes. It then executes all steps
        // itself, and so has to read the decision partition's keys under locks too.
        self.call.locks_decider |= keys.iter().any(|planned| planned.access == Access::Reserve);
        let mut by_partition: BTreeMap<PartitionId, Vec<KeyAccess>> = BTreeMap::new();
        if self.kind.point().is_some() {
            // The point has fixed `decider` already. That partition is a participant even if it has none of
            // the keys.
            by_partition.insert(self.decider, Vec::new());
        } else {
            let writes =
                || keys.iter().filter(|planned| planned.access != Access::Read).map(|planned| &planned.key);
            let deciding_key = self.deciding_key(writes).or(keys.first().map(|planned| &planned.key));
            self.decider = deciding_key.map_or(PartitionId(0), |key| self.partition(key));
            // A transaction without writes logs no decision, which is the entry that would compare the
            // decision partition's keys. So those keys are locked like the others.
            self.call.locks_decider |= keys.iter().all(|planned| planned.access == Access::Read);
        }
        for planned in keys {
            // `self.log` is the transaction log. It gets an entry without a value for each key that it lacks.
            self.log.add_unread(&planned.key);
            by_partition.entry(self.partition(&planned.key)).or_default().push(planned);
        }
        let participant = |(id, keys)| Participant { id, keys, may_hold_locks: false, evaluation: None };
        self.participants = by_partition.into_iter().map(participant).collect();
        // The transaction has listed plain keys, and its commit has to check those ranges too.
        if self.log.has_ranges() {
            self.plan_for_ranges();
        }
        self.check_sizes()
    }

    /// The key whose partition decides, given the sorted keys that may be written. It prefers a key of the
    /// transaction log, because only those have a read point: first a written one, then any. Otherwise it is
    /// the first written key.
    pub(super) fn deciding_key<'a, W>(&'a self, writes: impl Fn() -> W) -> Option<&'a Key>
    where
        W: Iterator<Item = &'a Key>,
    {
        // This is the log as the client has sent it. `self.log` also has what this call has added
        // (invariant 2).
        let logged = &self.call.request.log.entries;
        let first_logged_write = writes().find(|key| logged.contains_key(*key));
        first_logged_write.or(logged.keys().next()).or_else(|| writes().next())
    }

    /// What the transaction does with each of its keys, sorted by key: read it, write a known value, have the
    /// partition compute the new value (`Update`), or lock it so that the coordinator can compute that
    /// (`Reserve`, which is unrelated to the reservations after a conflict).
    fn key_accesses(&self) -> Vec<KeyAccess> {
        let logged = self.log.entries.iter().map(|(key, entry)| {
            let access = self.log.access(key);
            (key, KeyAccess { key: key.clone(), seen: entry.seen, access, wants_value: false })
        });
        // If the coordinator has executed the steps itself, it has their `results`, and the log has all their
        // reads and writes. Otherwise the steps are added below, for the partitions to evaluate.
        if self.results.is_some() {
            return logged.map(|(_, access)| access).collect();
        }
        let mut keys: BTreeMap<&Key, KeyAccess> = logged.collect();
        for step in &self.call.request.steps {
            let planned = keys.entry(&step.key).or_insert_with(|| KeyAccess {
                key: step.key.clone(),
                // No earlier call has read the key, so the commit requires no particular version.
                seen: ObservedState::Any,
                access: Access::Read,
                wants_value: false,
            });
            let is_unwritten = planned.access == Access::Read;
            // The stored value is needed only by a step that precedes all writes of its key. A later step
            // sees those writes.
            planned.wants_value |= is_unwritten && step.needs_value();
            if let Some(change) = &step.change {
                // A partition evaluates only one change of a key. The coordinator computes the result of
                // several.
                planned.access = if is_unwritten { access_of(change) } else { Access::Reserve };
            }
        }
        keys.into_values().collect()
    }

    /// Checks that each participant's part fits into one log entry. The decision partition's entry also
    /// carries the transaction's operations on a collection.
    pub(super) fn check_sizes(&self) -> Result<(), Failure> {
        let entry_bytes = |participant: &Participant| {
            let collection_bytes = if participant.id == self.decider { self.collection_bytes() } else { 0 };
            participant.wire_bytes() + collection_bytes
        };
        let largest_bytes = self.participants.iter().map(entry_bytes).max().unwrap_or(0);
        match limits::check_action_size(largest_bytes, self.participant_bytes_max) {
            Some(failure) => Err(failure),
            None => Ok(()),
        }
    }

    /// The request for one partition: its keys, the start time that is the transaction's priority, and the
    /// size limit of the values that the partition computes.
    pub(super) fn accesses(&self, keys: Vec<KeyAccess>) -> Accesses {
        let arrival_with_head_start_us = self.call.started_us.saturating_sub(self.head_start_us());
        Accesses {
            keys,
            started_us: self.queued_start_us().unwrap_or(arrival_with_head_start_us),
            clock_us: self.call.started_us,
            value_bytes_max: ring::to_u64(self.value_bytes_max),
        }
    }

    fn head_start_us(&self) -> u64 {
        let per_partition_us = u64::try_from((HEAD_START + self.call.round_trip).as_micros()).unwrap_or(0);
        per_partition_us * ring::to_u64(self.participants.len().min(HEAD_START_PARTITIONS_MAX))
    }

    /// The start time with which the transaction has queued for its keys after a conflict, if it has
    /// (`txn::reservations`). The commit keeps that priority, which already includes a head start.
    fn queued_start_us(&self) -> Option<u64> {
        // The time comes back from the client and can be forged. So it counts only for a call that may write,
        // which needs the permission to write.
        if !self.call.request.may_write_any_key() {
            return None;
        }
        // A transaction queues for plain keys when it reads them, and for a collection's keys when it fetches
        // its point. If it has done both, the older time counts.
        let in_log = self.log.trailer.started_us;
        let in_point = self.kind.point().and_then(|point| point.started_us);
        in_log.into_iter().chain(in_point).min()
    }

    /// The client sessions that the commit needs. In an *ordinary* session, a partition applies this node's
    /// retried writes only once. A transaction that takes locks also needs a transaction id, which is a
    /// sequence number in a separate session for decisions. Before the commit is planned, the result is a
    /// guess, so that the sessions can open during the reads.
    pub(in crate::txn) fn sessions(&self) -> SmallVec<SessionKey, 4> {
        if self.is_allocating_id() {
            // The commit is planned and waits for its transaction id, so its sessions are known exactly.
            let locked = self.participants.iter().filter(|participant| self.needs_locks(participant));
            return locked
                .map(|participant| SessionKey::ordinary(participant.id))
                .chain([SessionKey::decisions(self.decider)])
                .collect();
        }
        let request = &self.call.request;
        // The rest is the guess. None is needed if the call does not commit, if `plan` has already filled
        // `participants`, or if the coordinator has ended.
        if !request.commit || !self.participants.is_empty() || self.is_done() {
            return SmallVec::new();
        }
        let decider = if let Some(point) = self.kind.point() {
            point.partition
        } else if let Some(first_written) = request.possible_writes().min() {
            self.partition(first_written)
        } else {
            // The call usually only reads, which needs no session.
            return SmallVec::new();
        };
        let partitions: BTreeSet<PartitionId> =
            request.keys().map(|key| self.partition(key)).chain([decider]).collect();
        // A commit within one partition usually takes no locks, and then needs no transaction id.
        let for_decision = (partitions.len() > 1).then(|| SessionKey::decisions(decider));
        partitions.into_iter().map(SessionKey::ordinary).chain(for_decision).collect()
    }
}

/// The access of a key's only change. An unconditional put needs no computation. A partition computes only
/// changes whose work and results are small, so JSON patches and large changes are left to the coordinator.
fn access_of(change: &Change) -> Access {
    if let Change::Put { value, condition: Condition::Always } = change {
        Access::Write(Intent::Put(value.clone()))
    } else if let Change::PutFor { value, condition: Condition::Always, ttl_ms } = change {
        Access::Write(Intent::PutFor(value.clone(), *ttl_ms))
    } else if change.patch().is_some() || change.value_bytes() > EVALUATED_BYTES_MAX {
        Access::Reserve
    } else {
        Access::Update(change.clone())
    }
}
