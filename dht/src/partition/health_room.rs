//! The room in which the health of services changes while the ring is full.
//!
//! A replica of the registry keeps other writes out of some memory for each record. The leader measures the use of that room by the
//! growth of the collection, and not by its free memory, because concurrent writes to other leaders can overfill a node.
//!
//! Invariants:
//! 1. While the ring is full, one leader lets each of the two collections grow by no more than its room.
//! 2. A registration gets none of the registry's room. In `services`, it cannot be told from a recovery.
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
/// The room that a collection has besides, for the nodes that run checks and for instances that have no record while they fail.
const BASE_ROOM_BYTES: usize = 256 << 10;
/// The most that deletions add to the room, for the instances that fail and later recover.
const FREED_BYTES_MAX: usize = 4 << 20;
/// The most that a new state adds to a check, if JSON escapes all of its output.
const STATE_BYTES_MAX: usize = 4 << 10;

/// The sizes up to which a leader lets the registry and `services` grow in a full ring.
#[derive(Debug, Default)]
pub(super) struct HealthLimits {
    registry: Option<usize>,
    services: Option<usize>,
}

impl Partition {
    /// The memory that this replica reserves for changes of health. A restore has to fit without it.
    pub(crate) fn health_room_bytes(&self) -> usize {
        let records = self.records.collections().get(&Key::new(SERVICE_REGISTRY)).len();
        if self.records.is_restoring() { 0 } else { records * RECORD_ROOM_BYTES }
    }

    /// The limit of the collection that an edit changes, with that collection's size plus its room.
    fn health_limit(&mut self, name: &Key) -> Option<(&mut Option<usize>, usize)> {
        let (reserved_bytes, limit) = match name.as_bytes() {
            SERVICE_REGISTRY => (self.health_room_bytes(), &mut self.pending.health_limits.registry),
            SERVICES => (0, &mut self.pending.health_limits.services),
            _ => return None,
        };
        Some((limit, self.records.collections().get(name).data_bytes() + reserved_bytes + BASE_ROOM_BYTES))
    }

    /// Moves the room above a write that the ring has admitted without it.
    #[inline]
    pub(crate) fn renew_health_room(&mut self, action: &Action, size_bytes: usize) {
        let undecided_bytes = self.proposed_bytes + size_bytes;
        if let Some((collection, edit)) = action.edit() {
            if let Some((limit, bytes)) = self.health_limit(collection)
                && (limit.is_none() || !edit.is_allowed_when_full())
            {
                *limit = Some(bytes + undecided_bytes);
            }
        } else if action.admin_step().is_some() || action.restores_partition() {
            self.pending.health_limits = HealthLimits::default();
        }
    }

    /// Why a write that a full ring would refuse does not get the room either.
    pub(crate) fn check_health_room(&mut self, action: &Action, size_bytes: usize) -> Option<Rejection> {
        let Some((name, edit)) = action.edit() else { return Some(Rejection::Full) };
        if action.adds_plain_data_to_edit() {
            // The room is measured by the size of the collection, so plain keys would never use it up.
            return Some(Rejection::Full);
        }
        let is_serving = self.log.is_serving();
        let Some((limit, bytes)) = self.health_limit(name) else { return Some(Rejection::Full) };
        if !is_serving {
            // A new leader has yet to apply the last registrations.
            return Some(Rejection::Busy);
        }
        let bytes_max = *limit.insert(limit.unwrap_or(bytes).min(bytes + FREED_BYTES_MAX));
        let collection = self.records.collections().get(name);
        let free_bytes = bytes_max.saturating_sub(collection.data_bytes());
        if size_bytes > free_bytes || name.as_bytes() == SERVICE_REGISTRY && registers(&collection, edit) {
            Some(Rejection::Full)
        } else {
            (size_bytes + self.proposed_bytes > free_bytes).then_some(Rejection::Busy)
        }
    }
}

/// Whether an edit of the registry adds or enlarges a host, an instance or a check.
fn registers(registry: &Collection, edit: &CollectionEdit) -> bool {
    let Some(txn) = edit.txn() else { return false };
    txn.success.iter().chain(&txn.failure).any(|op| match op {
        Op::Put(Put { key, value, .. }) => {
            let old_bytes = current_item(registry, key).and_then(|item| Some(item.value?.as_bytes().len()));
            let new_bytes = value.as_ref().map_or(0, |value| value.as_bytes().len());
            let grows_beyond = |bytes| old_bytes.is_none_or(|old| new_bytes > old + bytes);
            match key.as_bytes().splitn(4, |byte| *byte == b'/').collect::<Vec<_>>()[..] {
                [b"catalog", b"service" | b"node", ..] => grows_beyond(0),
                [b"catalog", b"check", _, id] if is_maintenance(id) => false,
                [b"catalog", b"check" | b"report", ..] | [b"probe", ..] => grows_beyond(STATE_BYTES_MAX),
                _ => new_bytes > RECORD_ROOM_BYTES,
            }
        }
        Op::Txn(_) | Op::Update(_) => true,
        Op::Delete { .. } | Op::Range(_) => false,
    })
}

fn is_maintenance(check_id: &[u8]) -> bool {
    check_id == b"_node_maintenance" || check_id.starts_with(b"_service_maintenance:")
}
