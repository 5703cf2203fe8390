//! The `X-Consul-Index` of a range of keys: the revision of its last change, or the [`Floor`] if that is
//! later.
//!
//! The remaining records of a range do not show when a record was deleted. A node therefore reads the
//! collection's history, from where its last query of any range stopped.
//!
//! Invariants:
//! 1. A range had the same records at its index as in the response.
//! 2. A query reads a bounded part of the history. If there is more, the node forgets what it knew.

use super::key_changes::{Change, KeyChanges};
use crate::floor::{Floor, as_node};
use crate::params::Consistency;
use core::time::Duration;
use parking_lot::{Mutex, MutexGuard};
use ring::RingId;
use service::Api;
use store::Key;
use store::collection::KeyRange;
use tokio::time::timeout;

/// The most batches of history for one query. Each has about 1 MiB.
const BATCHES_MAX: usize = 2;

pub(crate) struct RangeIndexes {
    /// The node's own API, because a caller may not be allowed to read the whole history.
    node: Api,
    collection: Key,
    floor: Floor<1>,
    /// The ring that the changes are from.
    ring: Mutex<Option<RingId>>,
    changes: Mutex<KeyChanges>,
    /// Lets one query at a time read the history, so that the others use its result.
    reading: tokio::sync::Mutex<()>,
}

/// How a range was read.
#[derive(Clone, Copy)]
pub(super) struct ReadAt {
    pub(super) revision: u64,
    pub(super) consistency: Consistency,
    pub(super) age: Duration,
}

impl RangeIndexes {
    pub(crate) fn new(api: &Api) -> RangeIndexes {
        let name = &api.info().settings.consul_collection;
        RangeIndexes {
            node: as_node(api),
            collection: Key::new(name.as_bytes()),
            floor: Floor::new(api, &format!("keys/{name}")),
            ring: Mutex::default(),
            changes: Mutex::default(),
            reading: tokio::sync::Mutex::default(),
        }
    }

    /// The index of a range that was read as `read` says. This node knows the changes only after
    /// `known_after`, so `agree` raises the floor to that if necessary. `patience` limits the wait for each
    /// such step, and is zero for a very stale read.
    pub(super) async fn index_of(&self, span: &KeyRange, read: ReadAt) -> u64 {
        let (known_after, changed_at) = {
            let changes = self.changes_up_to(read).await;
            (changes.known_after, changes.of(span).min(read.revision))
        };
        // The floor cannot raise an index that is the read revision already.
        if changed_at < read.revision && !read.consistency.is_stale() {
            self.floor.sync().await;
        }
        let patience = read.consistency.index_patience(read.age);
        let [floor] = self.floor.agree([known_after], [read.revision], patience).await;
        changed_at.max(floor)
    }

    pub(super) async fn change_since(&self, span: &KeyRange, index: u64, read: ReadAt) -> Change {
        self.changes_up_to(read).await.since(span, index, read.revision)
    }

    /// The changes up to the revision of `read` at least. They include later ones if the collection was
    /// written since.
    async fn changes_up_to(&self, read: ReadAt) -> MutexGuard<'_, KeyChanges> {
        let patience = read.consistency.index_patience(read.age);
        if self.begin(read.revision) < read.revision && !patience.is_zero() {
            // After a failure or a timeout, the changes end too early, and are forgotten below.
            let _ = timeout(patience, Box::pin(self.read_history(read.revision))).await;
        }
        let mut changes = self.changes.lock();
        if changes.up_to < read.revision {
            *changes = KeyChanges::new(read.revision);
        }
        changes
    }

    /// Returns the revision up to which changes are known. The first query in a ring starts the changes at
    /// the floor, so that it can read the history from there instead of raising the floor.
    fn begin(&self, revision: u64) -> u64 {
        let ring = self.node.info().peers.as_ref().and_then(|peers| peers.ring());
        let mut changes = self.changes.lock();
        if core::mem::replace(&mut *self.ring.lock(), ring) != ring || changes.up_to == 0 {
            *changes =
                KeyChanges::new(self.floor.last_known().map_or(revision, |[floor]| floor.min(revision)));
        }
        changes.up_to
    }

    async fn read_history(&self, revision: u64) {
        let _turn = self.reading.lock().await;
        for _ in 0..BATCHES_MAX {
            let after = self.changes.lock().up_to;
            if after >= revision {
                return;
            }
            // `false` leaves out the previous values.
            let Ok(batch) = self.node.collections().history(&self.collection, after, false).await else {
                return;
            };
            let mut changes = self.changes.lock();
            // Another query may have started the changes anew meanwhile, and the batch then does not continue
            // them.
            if changes.up_to == after {
                for revision in &batch.revisions {
                    revision
                        .events
                        .iter()
                        .for_each(|event| changes.note(&event.current.key, revision.revision));
                }
                changes.up_to = batch.up_to;
            }
        }
    }
}
