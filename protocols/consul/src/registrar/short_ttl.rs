//! Makes a check whose TTL is below a second fail on time. Its last heartbeat is kept on a lease, and leases
//! count whole seconds. So the member of the ring that has renewed the lease revokes it when the exact TTL
//! has passed.
//!
//! Invariant: a lease is revoked only after its leader has reported that the TTL has passed. If this node
//! fails, the lease expires.

use crate::floor::as_node;
use crate::registrar::change::RegistryChange;
use crate::registrar::plan::{collection, release};
use core::time::Duration;
use formats::discovery::records::Id;
use formats::discovery::registry::Registry;
use runtime::task;
use service::Api;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep_until};

/// The most timers that run at once. Further checks fail only when their leases expire.
const TIMERS_MAX: usize = 1024;
static TIMERS: Semaphore = Semaphore::const_new(TIMERS_MAX);

/// Starts a timer for each such TTL that `change` has just restarted. `node` is the checks' host in the
/// catalog, and `before` is the registry without the change.
pub(crate) fn start_timers(api: &Api, before: &Registry, node: &str, change: &RegistryChange) {
    if let RegistryChange::Register(additions) = change {
        additions.checks.iter().for_each(|new| start(api, Id::new(node, &new.id), new.record.short_ttl_ms));
    } else if let RegistryChange::Heartbeat(local, ..) = change {
        let id = Id::new(node, local);
        let ttl_ms = before.checks.get(&id).and_then(|check| check.record.short_ttl_ms);
        start(api, id, ttl_ms);
    }
}

/// `ttl_ms` is `None` for a check without such a TTL. The timer acts with the permissions of the ring's node.
fn start(api: &Api, id: Id, ttl_ms: Option<u32>) {
    if let Some(ttl_ms) = ttl_ms
        && let Ok(permit) = TIMERS.try_acquire()
    {
        let (node, due) = (as_node(api), Instant::now() + Duration::from_millis(ttl_ms.into()));
        task::spawn(async move {
            sleep_until(due).await;
            Box::pin(expire(&node, &id)).await;
            drop(permit);
        });
    }
}

/// Revokes the check's lease, unless another heartbeat has renewed it meanwhile. The result only serves for
/// early returns: the check or its lease is gone, or cannot be read.
async fn expire(node: &Api, id: &Id) -> Option<()> {
    let registry = node.catalog().current_registry()?;
    let (ttl_ms, lease) = (registry.checks.get(id)?.record.short_ttl_ms?, registry.heartbeats.get(id)?.lease);
    // This reads the lease without its keys. Its TTL less the remaining time is the time since its last
    // renewal.
    let view = node.collections().lease(&collection(), lease, false).await.ok()?.1?;
    if view.ttl_s.saturating_mul(1000).saturating_sub(view.remaining_ms) >= u64::from(ttl_ms) {
        release(node.collections(), lease).await;
    }
    Some(())
}
