//! Bounds the large responses that a node assembles at once, so that one tenant always leaves a permit for the others.

use runtime::tenant::{PerTenant, Tenant};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, SemaphorePermit};

/// How many large responses a node assembles at once. Others wait for a permit.
const NODE_RANGES_MAX: usize = 3;
/// How many of the node's permits one tenant may hold or wait for.
const TENANT_RANGES_MAX: usize = 2;

#[derive(Debug)]
pub(super) struct RangePermits {
    node: Semaphore,
    tenants: PerTenant<Semaphore>,
}

impl Default for RangePermits {
    fn default() -> RangePermits {
        RangePermits { node: Semaphore::new(NODE_RANGES_MAX), tenants: PerTenant::default() }
    }
}

impl RangePermits {
    /// Waits for the tenant's permit and then for the node's.
    pub(super) async fn acquire(&self, tenant: Tenant) -> (OwnedSemaphorePermit, SemaphorePermit<'_>) {
        let own = self.tenants.get_or_create(tenant, || Semaphore::new(TENANT_RANGES_MAX));
        let own = own.acquire_owned().await.expect("the semaphore is never closed");
        (own, self.node.acquire().await.expect("the semaphore is never closed"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use auth::Caller;
    use core::pin::pin;
    use core::task::{Context, Poll, Waker};
    use store::Key;

    #[test]
    fn a_tenant_with_many_large_ranges_leaves_a_permit_for_the_others() {
        let (permits, context) = (RangePermits::default(), &mut Context::from_waker(Waker::noop()));
        let acquire =
            |name: &[u8]| permits.acquire(Tenant::new(&Caller::UNAUTHENTICATED, Some(&Key::new(name))));
        let mut noisy: Vec<_> = (0..10).map(|_| Box::pin(acquire(b"noisy"))).collect();
        let held: Vec<_> =
            noisy.iter_mut().map(|range| range.as_mut().poll(context)).filter(Poll::is_ready).collect();
        assert_eq!(held.len(), TENANT_RANGES_MAX);
        let (quiet, mut third) = (pin!(acquire(b"quiet")).poll(context), pin!(acquire(b"third")));
        assert!(quiet.is_ready() && third.as_mut().poll(context).is_pending());
        drop(held);
        assert!(third.poll(context).is_ready(), "it is ahead of the noisy tenant's other ranges");
    }
}
