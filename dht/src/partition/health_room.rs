//! Lets the health of services change while the ring's memory is full, so that DNS does not keep naming dead
//! instances.
//!
//! The store also serves as a service catalog: *instances* of services run on hosts, and *checks* report
//! their health. Two collections record this. The registry has the hosts, instances and checks, and
//! `services` has a key for each healthy instance. A *registration* adds or enlarges a host, an instance or a
//! check. A *recovery* writes the key of an instance that is healthy again.
//!
//! A full ring refuses writes that add data, but each of these two collections may still grow by a number of
//! bytes, its *room*. The leader calls [`Partition::renew_health_room`] for each write that it admits
//! normally, and [`Partition::check_health_room`] for one that it would refuse.
//!
//! The room of `services` is `BASE_ROOM_BYTES`. The registry has that too, plus `RECORD_ROOM_BYTES` for each
//! of its records, which every node with a replica of it keeps free of other writes
//! ([`Partition::health_room_bytes`]). The leader keeps a size limit for each of the two collections: its
//! size after the last write that was admitted normally, plus its room. The leader compares that limit with
//! the collection's size, and not with the node's free memory, because concurrent writes to other leaders can
//! overfill a node.
//!
//! For example, `services` has 1000 KiB when the ring becomes full, and its room is 256 KiB. Recoveries are
//! then admitted until it has 1256 KiB.
//!
//! Invariants:
//! 1. While the ring is full, one leader lets each of the two collections grow by no more than its room.
//! 2. A registration gets none of the registry's room. It can use that of `services`, where it looks just
//!    like a recovery.
//!
//! Source: `docs/design/registry.md`, "A full ring".

use super::Partition;
use super::quota::{SERVICE_REGISTRY, current_item};
use messages::message::Rejection;
use store::collection::{Collection, Op, Put};
use store::{Action, CollectionEdit, Key};

/// The collection with one key for each healthy instance.
const SERVICES: &[u8] = b"services";
/// The room for one record: the output of a check, and its heartbeat with a lease.
const RECORD_ROOM_BYTES: usize = 1 << 10;
/// The fixed part of each collection's room. In the registry, it is for the records of the nodes that run
/// checks. In `services`, it is for the instances that recover, which have no key there while they fail.
const BASE_ROOM_BYTES: usize = 256 << 10;
/// The most that deletions add to the room, for the instances that fail and later recover.
const FREED_BYTES_MAX: usize = 4 << 20;
/// The most that a new state adds to a check, if JSON escapes all of its output.
const STATE_BYTES_MAX: usize = 4 << 10;

/// The sizes up to which a leader lets the registry and `services` grow in a full ring. Each is `None` until
/// the first write to its collection in this leader's term.
#[derive(Debug, Default)]
pub(super) struct HealthLimits {
    registry: Option<usize>,
    services: Option<usize>,
}

/// The size limit of one of those two collections.
struct HealthLimit<'a> {
    /// The limit in force, which is a field of [`HealthLimits`].
    stored: &'a mut Option<usize>,
    /// The limit that would be set now: the collection's present size plus its room.
    renewed_bytes: usize,
}

impl Partition {
    /// The memory that this replica reserves for changes of health, which is 0 unless it has the registry.
    /// During a restore it reserves none, so that the restored data can use all memory.
    pub(crate) fn health_room_bytes(&self) -> usize {
        let records = self.records.collections().get(&Key::new(SERVICE_REGISTRY)).len();
        if self.records.is_restoring() { 0 } else { records * RECORD_ROOM_BYTES }
    }

    /// The size limit of a collection. Returns `None` for any collection but the registry and `services`.
    fn health_limit(&mut self, name: &Key) -> Option<HealthLimit<'_>> {
        let (reserved_bytes, stored) = match name.as_bytes() {
            SERVICE_REGISTRY => (self.health_room_bytes(), &mut self.pending.health_limits.registry),
            SERVICES => (0, &mut self.pending.health_limits.services),
            _ => return None,
        };
        let renewed_bytes =
            self.records.collections().get(name).data_bytes() + reserved_bytes + BASE_ROOM_BYTES;
        Some(HealthLimit { stored, renewed_bytes })
    }

    /// Sets a collection's limit again after a write that was admitted normally, so that this write uses none
    /// of the room.
    #[inline]
    pub(crate) fn renew_health_room(&mut self, action: &Action, memory_bytes: usize) {
        // The collection's size does not include this write yet, nor the others that are proposed but not
        // applied.
        let undecided_bytes = self.proposed_bytes + memory_bytes;
        if let Some((collection, edit)) = action.edit() {
            // An edit such as a deletion is admitted in a full ring too. It must not move an existing limit,
            // or each deletion would grant the whole room again.
            if let Some(HealthLimit { stored, renewed_bytes }) = self.health_limit(collection)
                && (stored.is_none() || !edit.is_allowed_when_full())
            {
                *stored = Some(renewed_bytes + undecided_bytes);
            }
        } else if action.admin_step().is_some() || action.restores_partition() {
            // An operator's step on a whole collection, or a restore, can replace its contents. The next
            // write sets the limits from the new sizes.
            self.pending.health_limits = HealthLimits::default();
        }
    }

    /// Decides on a write that a full ring would otherwise refuse. Returns `None` if the write may use its
    /// collection's room.
    pub(crate) fn check_health_room(&mut self, action: &Action, memory_bytes: usize) -> Option<Rejection> {
        let Some((name, edit)) = action.edit() else { return Some(Rejection::Full) };
        if action.adds_plain_data_to_edit() {
            // This commit also adds keys outside the collection. They would never use up the room, which is
            // measured by the collection's size.
            return Some(Rejection::Full);
        }
        let is_serving = self.log.is_serving();
        let Some(HealthLimit { stored, renewed_bytes }) = self.health_limit(name) else {
            return Some(Rejection::Full);
        };
        if !is_serving {
            // A new leader has yet to apply the last entries, so it does not know the collection's size.
            // `Busy` is retried.
            return Some(Rejection::Busy);
        }
        // A leader without a limit sets its first one here. Deletions shrink the collection but not its
        // limit, so they add to the room. The `min` lowers the limit once they have added `FREED_BYTES_MAX`.
        let bytes_max = stored.unwrap_or(renewed_bytes).min(renewed_bytes + FREED_BYTES_MAX);
        *stored = Some(bytes_max);
        let collection = self.records.collections().get(name);
        let free_bytes = bytes_max.saturating_sub(collection.data_bytes());
        if memory_bytes > free_bytes
            || name.as_bytes() == SERVICE_REGISTRY && is_registration(&collection, edit)
        {
            Some(Rejection::Full)
        } else {
            // The write fits by itself. If it does not fit together with those that are proposed but not
            // applied, it gets `Busy` and is retried, because they may turn out to replace values, and so to
            // take none of the room.
            (memory_bytes + self.proposed_bytes > free_bytes).then_some(Rejection::Busy)
        }
    }
}

/// Whether an edit of the registry adds or enlarges a host, an instance or a check.
fn is_registration(registry: &Collection, edit: &CollectionEdit) -> bool {
    let Some(txn) = edit.txn() else { return false };
    // An etcd-style transaction runs one of two branches, and it is not known yet which.
    txn.success.iter().chain(&txn.failure).any(|op| match op {
        Op::Put(Put { key, value, .. }) => {
            let old_bytes = current_item(registry, key).and_then(|item| Some(item.value?.as_bytes().len()));
            let new_bytes = value.as_ref().map_or(0, |value| value.as_bytes().len());
            // Whether the key is new, or its value grows by more than `bytes`.
            let grows_beyond = |bytes| old_bytes.is_none_or(|old| new_bytes > old + bytes);
            match key.as_bytes().splitn(4, |byte| *byte == b'/').collect::<Vec<_>>()[..] {
                // The record of an instance or a host has no health, so any growth is a registration.
                [b"catalog", b"service" | b"node", ..] => grows_beyond(0),
                // Maintenance mode adds a check, but counts as a change of health.
                [b"catalog", b"check", _, id] if is_maintenance(id) => false,
                // These records hold a check's state (`check`, `report`) or say how to run it (`probe`). An
                // existing one may grow by the size of a new state.
                [b"catalog", b"check" | b"report", ..] | [b"probe", ..] => grows_beyond(STATE_BYTES_MAX),
                // Other records, such as heartbeats, come and go with health. They may be created if they are
                // small.
                _ => new_bytes > RECORD_ROOM_BYTES,
            }
        }
        // These are not inspected, so they count as registrations.
        Op::Txn(_) | Op::Update(_) => true,
        Op::Delete { .. } | Op::Range(_) => false,
    })
}

/// Whether this is the ID of the check that marks a host or an instance as under maintenance.
fn is_maintenance(check_id: &[u8]) -> bool {
    check_id == b"_node_maintenance" || check_id.starts_with(b"_service_maintenance:")
}
