//! The queues in which calls wait for a *slot*, which is the permission to do one piece of a kind of `Work`.
//!
//! A call first takes one of its tenant's slots, and then one of the node's. Those are half *shared* and half
//! *reserved*, and the call waits in both queues for whichever comes first.
//!
//! Invariants:
//! 1. A tenant has at most one reserved slot. So tenants that are noisy, or whose collections lack a quorum,
//!    leave a slot for the others.
//! 2. Stale reads have slots of their own, because linearizable ones keep theirs until their deadline if a
//!    quorum is missing.

use super::classes::WorkRow;
use super::{Tenant, Work};
use parking_lot::Mutex;
use rustc_hash::FxHashMap;
use std::sync::{Arc, Weak};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Permission for one piece of work, until it is dropped.
#[derive(Debug, Default)]
pub struct Slot {
    _permits: [Option<OwnedSemaphorePermit>; 4],
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Queue {
    /// All slots of a tenant.
    Own(Tenant),
    /// A tenant's right to one reserved slot.
    First(Tenant),
    /// A user's share of the reserved slots, which is half of them.
    User(u64),
    Reserved,
    Shared,
}

/// The queues of a node, by kind of work and by whether it is stale. A queue exists only while it is in use.
#[derive(Debug, Default)]
pub(super) struct SlotPools {
    queues: Mutex<FxHashMap<(Work, bool, Queue), Weak<Semaphore>>>,
}

impl SlotPools {
    fn semaphore(&self, key: (Work, bool, Queue), slots: usize) -> Arc<Semaphore> {
        let queues = &mut *self.queues.lock();
        queues.get(&key).and_then(Weak::upgrade).unwrap_or_else(|| {
            // Unused queues are removed only when the map would otherwise grow.
            if queues.len() == queues.capacity() {
                queues.retain(|_, queue| queue.strong_count() > 0);
            }
            let semaphore = Arc::new(Semaphore::new(slots));
            queues.insert(key, Arc::downgrade(&semaphore));
            semaphore
        })
    }

    /// Waits for a slot, without a time limit. `memory_bytes` is the node's limit, from which the numbers of
    /// slots follow.
    pub(super) async fn acquire(
        &self,
        work: Work,
        is_stale: bool,
        tenant: Tenant,
        memory_bytes: usize,
    ) -> Slot {
        let WorkRow { tenant_slots, node_slots, .. } = work.row(memory_bytes);
        let take =
            async |queue, slots| self.semaphore((work, is_stale, queue), slots).acquire_owned().await.ok();
        let own = take(Queue::Own(tenant), tenant_slots).await;
        let reserved = async {
            let first = take(Queue::First(tenant), 1).await;
            // 0 means that the call has no user. A user gets half of the reserved half, so that it cannot
            // take them all with many collections.
            let user = if tenant.user == 0 {
                None
            } else {
                take(Queue::User(tenant.user), node_slots.div_ceil(4)).await
            };
            (take(Queue::Reserved, node_slots / 2).await, user, first)
        };
        tokio::select! {
            biased;
            shared = take(Queue::Shared, node_slots / 2) => Slot { _permits: [shared, own, None, None] },
            (reserved, user, first) = reserved => Slot { _permits: [reserved, user, first, own] },
        }
    }
}
