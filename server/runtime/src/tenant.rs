//! Tenants: the units between which a node shares its time and its memory.
//!
//! A tenant is one user in one collection, or one user's plain keys. Without a users file all clients are one user, so the collections
//! are the tenants. The node's own requests belong to no tenant.

use auth::Caller;
use core::hash::BuildHasher;
use messages::Request;
use messages::stale::StaleTarget;
use parking_lot::Mutex;
use rustc_hash::FxHashMap;
use std::hash::RandomState;
use std::sync::{Arc, LazyLock, Weak};
use store::Key;

/// The identity of a tenant within this process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Tenant(pub(crate) u64);

impl Tenant {
    /// The tenant of a caller in a collection, or in the plain keys.
    pub fn new(caller: &Caller, collection: Option<&Key>) -> Tenant {
        // The hash is keyed, so that no client can choose a name that gives it another tenant's identity.
        static HASHER: LazyLock<RandomState> = LazyLock::new(RandomState::new);
        Tenant(HASHER.hash_one((caller.name(), collection.map(Key::as_bytes))).max(1))
    }

    /// The tenant to which a request counts; `None` for the node's own requests.
    #[inline]
    pub fn of_request(caller: &Caller, request: &Request) -> Option<Tenant> {
        (caller.name() != Caller::default().name()).then(|| Tenant::new(caller, collection_of(request)))
    }
}

fn collection_of(request: &Request) -> Option<&Key> {
    if let Request::Edit { collection, .. } | Request::Query { collection, .. } = request {
        Some(collection)
    } else if let Request::ReadStale { target, .. } = request
        && let StaleTarget::Page(collection, ..) | StaleTarget::Leases(collection) = &**target
    {
        Some(collection)
    } else {
        None
    }
}

/// One value for each tenant, which exists only while something uses it.
#[derive(Debug)]
pub struct PerTenant<T>(Mutex<FxHashMap<Tenant, Weak<T>>>);

impl<T> Default for PerTenant<T> {
    fn default() -> PerTenant<T> {
        PerTenant(Mutex::default())
    }
}

impl<T> PerTenant<T> {
    /// The tenant's value, which `create` makes if none is in use.
    pub fn get_or_create(&self, tenant: Tenant, create: impl FnOnce() -> T) -> Arc<T> {
        let values = &mut *self.0.lock();
        if let Some(value) = values.get(&tenant).and_then(Weak::upgrade) {
            return value;
        }
        if values.len() == values.capacity() {
            values.retain(|_, value| value.strong_count() > 0);
        }
        let value = Arc::new(create());
        values.insert(tenant, Arc::downgrade(&value));
        value
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn users_and_collections_are_separate_tenants_and_the_node_is_none() {
        let (a, b, anyone) = (Key::new(b"a"), Key::new(b"b"), Caller::UNAUTHENTICATED);
        let tenant = Tenant::new(&anyone, Some(&a));
        assert_eq!(tenant, Tenant::new(&anyone, Some(&a)));
        for (caller, collection) in [(&anyone, Some(&b)), (&anyone, None), (&Caller::nobody(), Some(&a))] {
            assert_ne!(tenant, Tenant::new(caller, collection));
        }
        assert_eq!(Tenant::of_request(&Caller::default(), &Request::Get { key: a }), None);
    }

    #[test]
    fn tenants_that_have_gone_take_no_memory() {
        let values = PerTenant::default();
        let kept = values.get_or_create(Tenant(1), || 7);
        (2..10_000).for_each(|number| drop(values.get_or_create(Tenant(number), || 0)));
        assert!(values.0.lock().len() < 16);
        assert_eq!(values.get_or_create(Tenant(1), || 0), kept);
    }
}
