//! What a transaction asks of each partition, and which of them records its decision.
//!
//! The partitions of a transaction's keys are its *participants*. The log of one of them, the *decision partition* (`decider`),
//! records whether it has committed. The *client's log* lists what earlier calls have read and written, and the *steps* are the
//! operations of this call.
//!
//! Two kinds of log positions affect the choice of the decision partition. A *read point* is the position at which an earlier
//! call has read in a partition. A commit's *point* is a position that the client has fixed before it first sent the commit,
//! and it names the decision partition. From either, that partition can tell whether it may have forgotten an earlier copy of
//! the commit (`docs/design/commits.md`).
//!
//! Invariants:
//! 1. A key that may be written is locked exclusively from the start, so no lock is ever upgraded.
//! 2. The request alone fixes the decision partition of a commit with an id, so that all copies of the request meet in one log.
//!    Nodes of all versions must choose the same partition.

use super::Coordinator;
use crate::gateway::{SessionKey, limits};
use core::time::Duration;
use messages::api::Failure;
use ring::PartitionId;
use smallvec::SmallVec;
use std::collections::{BTreeMap, BTreeSet};
use store::transaction::access::{Access, Accesses, EVALUATED_BYTES_MAX, Evaluation, KeyAccess};
use store::{Change, Condition, Intent, Key, ObservedState};

/// An older transaction may abort a younger one that has a lock which it needs. A transaction counts as older by this time and
/// a round trip for each of its partitions. Otherwise the small transactions that began just before a large one would always
/// abort its first attempt to commit.
const HEAD_START: Duration = Duration::from_millis(3);
/// Further partitions add nothing, since a stream of large transactions delays small ones by that head start.
const HEAD_START_PARTITIONS_MAX: usize = 12;

/// The transaction's keys in one partition.
#[derive(Debug)]
pub(super) struct Participant {
    pub(super) id: PartitionId,
    pub(super) keys: Vec<KeyAccess>,
    /// Set as soon as a lock request is sent, because the request may take its locks even if no answer arrives.
    pub(super) may_hold_locks: bool,
    /// What the partition has computed while it locked the keys.
    pub(super) evaluation: Option<Evaluation>,
}

impl Participant {
    /// An upper bound of the encoded keys and values.
    pub(super) fn size_bytes(&self) -> usize {
        self.keys.iter().map(KeyAccess::size_bytes).sum()
    }
}

impl Coordinator {
    /// Groups the keys by partition.
    pub(super) fn plan(&mut self) -> Result<(), Failure> {
        let keys = self.key_accesses();
        // `Access::Reserve` locks a key whose new value the coordinator computes. It then executes all steps itself, and so has
        // to read the decision partition's keys under locks too.
        self.call.locks_decider |= keys.iter().any(|k| k.access == Access::Reserve);
        let mut by_partition: BTreeMap<PartitionId, Vec<KeyAccess>> = BTreeMap::new();
        if self.kind.point().is_some() {
            // `start` has taken the decision partition from the point. It is a participant even if it has none of the plain
            // keys.
            by_partition.insert(self.decider, Vec::new());
        } else {
            let writes = || keys.iter().filter(|k| k.access != Access::Read).map(|k| &k.key);
            let deciding_key = self.deciding_key(writes).or(keys.first().map(|k| &k.key));
            self.decider = deciding_key.map_or(PartitionId(0), |key| self.partition(key));
            // A transaction without writes logs no decision, which is the entry that would compare the decision partition's
            // keys. So those keys are locked like the others.
            self.call.locks_decider |= keys.iter().all(|k| k.access == Access::Read);
        }
        for k in keys {
            self.log.add_unread(&k.key);
            by_partition.entry(self.partition(&k.key)).or_default().push(k);
        }
        let participant = |(id, keys)| Participant { id, keys, may_hold_locks: false, evaluation: None };
        self.participants = by_partition.into_iter().map(participant).collect();
        self.check_sizes()
    }

    /// The key whose partition decides, given the sorted keys that may be written. It is a key of the client's log if
    /// there is one, because only those have a read point.
    pub(super) fn deciding_key<'a, W>(&'a self, writes: impl Fn() -> W) -> Option<&'a Key>
    where
        W: Iterator<Item = &'a Key>,
    {
        let logged = &self.call.request.log.entries;
        writes().find(|key| logged.contains_key(*key)).or(logged.keys().next()).or_else(|| writes().next())
    }

    /// The access to each key, in order: from the log, and from the steps unless they are executed.
    fn key_accesses(&self) -> Vec<KeyAccess> {
        let logged = self.log.entries.iter().map(|(key, entry)| {
            (
                key,
                KeyAccess {
                    key: key.clone(),
                    seen: entry.seen,
                    access: self.log.access(key),
                    wants_value: false,
                },
            )
        });
        // Results exist once the steps are executed. The log then has all their reads and writes.
        if self.results.is_some() {
            return logged.map(|(_, access)| access).collect();
        }
        let mut keys: BTreeMap<&Key, KeyAccess> = logged.collect();
        for step in &self.call.request.steps {
            let k = keys.entry(&step.key).or_insert_with(|| KeyAccess {
                key: step.key.clone(),
                seen: ObservedState::Any,
                access: Access::Read,
                wants_value: false,
            });
            let is_unwritten = k.access == Access::Read;
            // A step that follows a write of its key sees that write, and not the stored value.
            k.wants_value |= is_unwritten && step.needs_value();
            if let Some(change) = &step.change {
                // A partition evaluates only one change of a key. The coordinator computes the result of
                // several.
                k.access = if is_unwritten { access_of(change) } else { Access::Reserve };
            }
        }
        keys.into_values().collect()
    }

    pub(super) fn check_sizes(&self) -> Result<(), Failure> {
        let size_bytes =
            |p: &Participant| p.size_bytes() + if p.id == self.decider { self.collection_bytes() } else { 0 };
        let sizes = self.participants.iter().map(size_bytes);
        limits::check_action_size(sizes.max().unwrap_or(0), self.participant_bytes_max).map_or(Ok(()), Err)
    }

    /// Adds the transaction's age and the limit on values to the keys of one partition.
    pub(super) fn accesses(&self, keys: Vec<KeyAccess>) -> Accesses {
        let head_start_us = u64::try_from((HEAD_START + self.call.round_trip).as_micros()).unwrap_or(0)
            * ring::to_u64(self.participants.len().min(HEAD_START_PARTITIONS_MAX));
        // A transaction that is retried after a conflict *reserves* its keys, to queue for them (`txn::reservations`). It keeps
        // the start time of that reservation, `reserved_us`, which already includes a head start. The time comes back from the
        // client, in its log or its point, and can be forged. So it counts only for a call that may write, which needs the
        // permission to write.
        let ages = [self.log.trailer.started_us, self.kind.point().and_then(|point| point.started_us)];
        let reserved_us =
            if self.call.request.may_write_any_key() { ages.into_iter().flatten().min() } else { None };
        Accesses {
            keys,
            started_us: reserved_us.unwrap_or(self.call.started_us.saturating_sub(head_start_us)),
            clock_us: self.call.started_us,
            value_bytes_max: ring::to_u64(self.value_bytes_max),
        }
    }

    /// The client sessions that the commit needs. A session lets a partition apply this node's retried writes only once, and a
    /// transaction's id is a sequence number in a separate session for decisions. While the keys are being read, the result is
    /// a guess, so that the sessions can open meanwhile.
    pub(in crate::txn) fn sessions(&self) -> SmallVec<[SessionKey; 4]> {
        let ordinary = |partition| SessionKey { partition, for_decisions: false };
        let decisions = |partition| SessionKey { partition, for_decisions: true };
        if self.is_allocating_id() {
            let locked = self.participants.iter().filter(|p| self.needs_locks(p));
            return locked.map(|p| ordinary(p.id)).chain([decisions(self.decider)]).collect();
        }
        let request = &self.call.request;
        // There is nothing to open in advance if the call does not commit, if its commit is already planned (one that needs
        // locks was handled above), or if the coordinator has ended.
        if !request.commit || !self.participants.is_empty() || self.is_done() {
            return SmallVec::new();
        }
        let of_first_write = || Some(self.partition(request.possible_writes().min()?));
        // Without a point or a write, the call usually only reads, which needs no session.
        let Some(decider) = self.kind.point().map(|point| point.partition).or_else(of_first_write) else {
            return SmallVec::new();
        };
        let partitions: BTreeSet<PartitionId> =
            request.keys().map(|key| self.partition(key)).chain([decider]).collect();
        // A commit within one partition usually takes no locks, and then needs no transaction id.
        let decider = (partitions.len() > 1).then(|| decisions(decider));
        partitions.into_iter().map(ordinary).chain(decider).collect()
    }
}

/// The access of a key's only change. Partitions evaluate only changes whose work and results are small.
fn access_of(change: &Change) -> Access {
    if let Change::Put { value, condition: Condition::Always } = change {
        Access::Write(Intent::Put(value.clone()))
    } else if let Change::PutFor { value, condition: Condition::Always, ttl_ms } = change {
        Access::Write(Intent::PutFor(value.clone(), *ttl_ms))
    } else if change.patch().is_some() || change.size_bytes() > EVALUATED_BYTES_MAX {
        Access::Reserve
    } else {
        Access::Update(change.clone())
    }
}
