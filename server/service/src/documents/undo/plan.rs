//! Decides what an undo does to each key, and builds its edits.
//!
//! An undo writes back the values that a revision of a collection has replaced. It skips the keys that have
//! changed since, and those of locks, of Consul's sessions and of leases that have ended.
//!
//! A *record* here is a stored key of the collection. Usually a client's key is one record, but a key of
//! Consul's API has several (`consul_keys::layout`), which are undone or skipped together. Each changed
//! record has a `Step`, and its *place* is its position in `Plan::steps`.

use consul_keys::layout::Kind;
use formats::lease_ids::ttl_of;
use formats::locks::{KeyFacts, lock_name};
use proto::client_api::CONFLICT_VALUE_BYTES_MAX;
use std::collections::{BTreeMap, BTreeSet};
use store::collection::{
    CollectionItem, Compare, CompareOperand, KEYS_MAX, KeyEvent, KeyRange, Op, Put, Relation, Txn,
};
use store::{Key, LeaseId};

/// An upper bound of what a comparison, a write and their transaction add to an edit, beyond their keys and
/// the value.
const STEP_BYTES: usize = 64;
/// The size of each edit of an undo that needs several.
const PART_BYTES: usize = 4 << 20;
const HAS_CHANGED: &str = "it has changed since";

/// The undo of one event.
pub(super) struct Step {
    pub(super) event: KeyEvent,
    /// Why the event is not undone, if it is not.
    pub(super) skip_reason: Option<&'static str>,
    /// The revision that the key must have when it is written, or 0 if it must be absent.
    expected: u64,
}

/// The keys of one edit, each with the places of the steps of its records.
pub(super) type Part = Vec<Vec<usize>>;

/// The undo of one change, which may be that of several revisions together.
pub(super) struct Plan {
    /// In the order of the revision.
    pub(super) steps: Vec<Step>,
    is_consul: bool,
    /// The places of the steps that have yet to be written.
    pending: BTreeMap<Key, usize>,
    /// The records that are not as the revision left them, each with its current revision.
    changed: BTreeMap<Key, u64>,
}

fn is_lock(item: &CollectionItem) -> bool {
    let CollectionItem { key, lease, create_revision, .. } = item;
    lock_name(KeyFacts { key: key.as_bytes(), lease: lease.0, create_revision: *create_revision }).is_some()
}

pub(super) fn previous_lease(event: &KeyEvent) -> LeaseId {
    event.previous.as_ref().map_or(LeaseId::NONE, |item| item.lease)
}

/// The key to which a record belongs. Only Consul's keys have several records.
pub(super) fn owner(record: &Key, is_consul: bool) -> Key {
    is_consul.then(|| Kind::split(record)).flatten().map_or_else(|| record.clone(), |(key, _)| key)
}

/// The records whose changes count as changes of this record's key.
pub(super) fn records_beside(record: &Key, is_consul: bool) -> Vec<Key> {
    let key = owner(record, is_consul);
    if is_consul { [Kind::Value, Kind::Lock, Kind::Meta].map(|kind| kind.of(&key)).into() } else { vec![key] }
}

/// For each event, why it must not be undone, if so. `leases` are those that still exist.
fn skip_reasons(
    events: &[KeyEvent],
    leases: &BTreeSet<LeaseId>,
    is_consul: bool,
) -> Vec<Option<&'static str>> {
    // A Consul key belongs to a session if the revision locked it, or took it off the session's lease.
    let is_held = |event: &KeyEvent| match Kind::split(&event.current.key)? {
        (key, Kind::Lock) if event.current.value.is_some() => Some(key),
        (key, Kind::Value) if ![LeaseId::NONE, event.current.lease].contains(&previous_lease(event)) => {
            Some(key)
        }
        (_, Kind::Value | Kind::Delay | Kind::Lock | Kind::Meta) => None,
    };
    let held: BTreeSet<Key> = events.iter().filter(|_| is_consul).filter_map(is_held).collect();
    let reason = |event: &KeyEvent| {
        let is_data = |(key, kind)| matches!(kind, Kind::Value | Kind::Meta) && !held.contains(&key);
        if is_consul && !Kind::split(&event.current.key).is_some_and(is_data) {
            Some("it belongs to a Consul session")
        } else if event.previous.iter().chain([&event.current]).any(is_lock) {
            Some("it belongs to a lock")
        } else {
            let lease = previous_lease(event);
            // A lease that only gave keys a TTL has ended with them, and is granted again.
            (lease != LeaseId::NONE && !leases.contains(&lease) && ttl_of(lease).is_none())
                .then_some("its lease has ended")
        }
    };
    events.iter().map(reason).collect()
}

/// The revision that a comparison sees.
fn live_revision(item: &CollectionItem) -> u64 {
    if item.value.is_some() { item.mod_revision } else { 0 }
}

pub(super) fn value_bytes(item: &CollectionItem) -> usize {
    item.value.as_ref().map_or(0, |value| value.as_bytes().len())
}

impl Step {
    fn wire_bytes(&self) -> usize {
        STEP_BYTES
            + 2 * self.event.current.key.as_bytes().len()
            + self.event.previous.as_ref().map_or(0, value_bytes)
    }

    fn span(&self) -> KeyRange {
        KeyRange::one(self.event.current.key.clone())
    }

    fn compare(&self) -> Compare {
        let target = CompareOperand::ModRevision(self.expected.try_into().unwrap_or(i64::MAX));
        Compare { span: self.span(), relation: Relation::Equal, target }
    }

    fn write(&self) -> Op {
        match self.event.previous.clone() {
            Some(CollectionItem { key, value, lease, .. }) => {
                Op::Put(Put { key, value, lease: Some(lease), include_previous: false })
            }
            None => Op::Delete { span: self.span(), include_previous: false },
        }
    }
}

impl Plan {
    pub(super) fn new(events: Vec<KeyEvent>, leases: &BTreeSet<LeaseId>, is_consul: bool) -> Plan {
        let reasons = skip_reasons(&events, leases, is_consul);
        let step = |(event, skip_reason): (KeyEvent, _)| Step {
            expected: live_revision(&event.current),
            event,
            skip_reason,
        };
        let steps: Vec<Step> = events.into_iter().zip(reasons).map(step).collect();
        let undone = steps.iter().enumerate().filter(|(_, step)| step.skip_reason.is_none());
        let pending = undone.map(|(place, step)| (step.event.current.key.clone(), place)).collect();
        Plan { steps, is_consul, pending, changed: BTreeMap::new() }
    }

    /// The steps that have yet to be written, in the order of their keys.
    pub(super) fn pending(&self) -> impl ExactSizeIterator<Item = &Step> {
        self.pending.values().map(|place| &self.steps[*place])
    }

    /// The ended leases that these keys need, with their TTLs in seconds.
    pub(super) fn missing_leases(
        &self,
        keys: &[Vec<usize>],
        live: &BTreeSet<LeaseId>,
    ) -> BTreeMap<LeaseId, u64> {
        let needed = keys.iter().flatten().map(|place| previous_lease(&self.steps[*place].event));
        needed
            .filter(|lease| !live.contains(lease))
            .filter_map(|lease| Some((lease, ttl_of(lease)?)))
            .collect()
    }

    pub(super) fn owner(&self, record: &Key) -> Key {
        owner(record, self.is_consul)
    }

    pub(super) fn records_beside(&self, record: &Key) -> Vec<Key> {
        records_beside(record, self.is_consul)
    }

    /// Takes a version of any record that is later than the revision, and notes whether the record has
    /// changed. One that has the revision's value and lease again counts as unchanged. The last call for a
    /// record counts.
    pub(super) fn observe(&mut self, later: &CollectionItem) {
        let is_key = self.owner(&later.key) == later.key;
        let is_unchanged = if let Some(place) = self.pending.get(&later.key) {
            let step = &mut self.steps[*place];
            step.expected = live_revision(later);
            let written = &step.event.current;
            // A key that was deleted again has had a newer value than the one that would come back.
            let is_deleted_again = is_key && later.value.is_none();
            !is_deleted_again && (&later.value, later.lease) == (&written.value, written.lease)
        } else {
            let records = self.records_beside(&later.key);
            if !records.contains(&later.key) || !records.iter().any(|key| self.pending.contains_key(key)) {
                return;
            }
            // The undo does not write this record, but another of the same key. Only the removal of a lock or
            // of flags leaves that key unchanged.
            !is_key && later.value.is_none()
        };
        if is_unchanged {
            self.changed.remove(&later.key);
        } else {
            self.changed.insert(later.key.clone(), live_revision(later));
        }
    }

    /// Takes the keys that another revision has changed between two of those to undo. They count as changed,
    /// whatever their values are now.
    pub(super) fn observe_interrupted(&mut self, keys: BTreeMap<Key, u64>) {
        for (key, revision) in keys {
            if self.records_beside(&key).iter().any(|record| self.pending.contains_key(record)) {
                self.changed.entry(key).or_insert(revision);
            }
        }
    }

    /// Skips the keys that have changed, and returns them with their current revisions.
    pub(super) fn skip_changed(&mut self) -> BTreeMap<Key, u64> {
        let mut keys = BTreeMap::new();
        for (record, revision) in core::mem::take(&mut self.changed) {
            keys.entry(self.owner(&record)).or_insert(revision);
            for place in self.records_beside(&record).iter().filter_map(|key| self.pending.remove(key)) {
                self.steps[place].skip_reason = Some(HAS_CHANGED);
            }
        }
        keys
    }

    /// The size of each edit. It is `usize::MAX` if the whole undo fits into one edit, both in bytes and in
    /// keys.
    pub(super) fn part_bytes(&self, edit_bytes_max: usize) -> usize {
        let has_few_keys = ring::to_u64(self.pending.len()) < KEYS_MAX;
        if has_few_keys && self.pending().map(Step::wire_bytes).sum::<usize>() <= edit_bytes_max {
            usize::MAX
        } else {
            PART_BYTES
        }
    }

    /// The most keys that the collection gains at any time. With several edits, the deletions may come last.
    pub(super) fn keys_added(&self, part_bytes: usize) -> usize {
        let created = self.pending().filter(|step| step.event.current.value.is_none()).count();
        let deleted = self.pending().filter(|step| step.event.previous.is_none()).count();
        if part_bytes == usize::MAX { created.saturating_sub(deleted) } else { created }
    }

    /// The keys of the next edit. The last may exceed the size.
    ///
    /// A small remainder joins the edit before it, because a collection that was at its quota would refuse a
    /// further edit.
    pub(super) fn next_part(&self, part_bytes: usize) -> Option<Part> {
        let all_bytes: usize = self.pending().map(Step::wire_bytes).sum();
        let (mut part, mut bytes, mut last_owner) = (Part::new(), 0, None);
        for (record, &place) in &self.pending {
            let is_same_key = last_owner.replace(self.owner(record)) == last_owner;
            match part.last_mut().filter(|_| is_same_key) {
                Some(places) => places.push(place),
                None if bytes.min(all_bytes - bytes) >= part_bytes => break,
                None => part.push(vec![place]),
            }
            bytes += self.steps[place].wire_bytes();
        }
        // Deletions go last, because the store's check for overlapping writes takes quadratic time if puts
        // follow them.
        part.sort_by_key(|places| places.iter().all(|place| self.steps[*place].event.previous.is_none()));
        (!part.is_empty()).then_some(part)
    }

    /// An edit that writes all these keys, or none if one of them has changed.
    pub(super) fn edit_of_all(&self, keys: &[Vec<usize>]) -> Txn {
        let steps = keys.iter().flatten().map(|place| &self.steps[*place]);
        let (compares, success) = steps.map(|step| (step.compare(), step.write())).unzip();
        Txn { compares, success, failure: Vec::new() }
    }

    /// An edit that writes each of these keys unless it has changed.
    pub(super) fn edit_of_each(&self, keys: &[Vec<usize>]) -> Txn {
        let success = keys.chunks(1).map(|key| Op::Txn(Box::new(self.edit_of_all(key)))).collect();
        Txn { success, ..Txn::default() }
    }

    /// Records that a key was written, or had changed. Drops the values that are too large for the response,
    /// and returns their size.
    pub(super) fn complete(&mut self, places: &[usize], is_written: bool) -> usize {
        let mut freed = 0;
        for place in places {
            let Step { event, skip_reason, .. } = &mut self.steps[*place];
            self.pending.remove(&event.current.key);
            *skip_reason = (!is_written).then_some(HAS_CHANGED);
            if let Some(item) =
                event.previous.as_mut().filter(|item| value_bytes(item) > CONFLICT_VALUE_BYTES_MAX)
            {
                freed += value_bytes(item);
                item.value = None;
            }
        }
        freed
    }
}
