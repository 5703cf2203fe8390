//! The locks and leases that must still be held when a transaction commits.

use crate::collection::{Leadership, Lease, Lock};
use crate::error::Error;
use crate::lease_ref::LeaseRef;
use errors::key_text;
use proto::v1;
use proto::v1::guard::Kind;

/// A lock or a lease that a transaction requires; see [`crate::Client::holding`].
///
/// It is made from a reference to a [`Lock`], a [`Leadership`] or a [`Lease`], from a [`LeaseRef`], or from
/// the ID of a lease in the transaction's collection. It does not keep the lock or lease alive.
#[derive(Clone, Debug, PartialEq)]
pub struct Guard {
    /// `None` for a bare lease ID, which belongs to the transaction's collection.
    pub(super) collection: Option<String>,
    kind: Kind,
}

impl Guard {
    /// A lock that another process holds, by its [`Lock::key`] and its [`Lock::token`].
    pub fn lock(collection: &str, key: &str, token: u64) -> Guard {
        Guard::of_lock(Some(collection.to_owned()), key, token)
    }

    /// A lease that was granted elsewhere, by its ID.
    pub fn lease(collection: &str, id: i64) -> Guard {
        Guard { collection: Some(collection.to_owned()), kind: Kind::Lease(id) }
    }

    fn of_lock(collection: Option<String>, key: &str, token: u64) -> Guard {
        Guard { collection, kind: Kind::Lock(v1::HeldLock { key: key.to_owned(), token }) }
    }

    pub(super) fn to_wire(&self) -> v1::Guard {
        v1::Guard { kind: Some(self.kind.clone()) }
    }

    /// Fails if it is in another collection than `wanted`.
    pub(super) fn check_collection(&self, wanted: &str) -> Result<(), Error> {
        let Some(own) = self.collection.as_ref().filter(|own| *own != wanted) else { return Ok(()) };
        let (own, wanted) = (key_text(own), key_text(wanted));
        let (what, fix) = match &self.kind {
            Kind::Lock(lock) => {
                let name = key_text(lock.key.rsplit_once('/').map_or(&lock.key, |(name, _)| name));
                ("lock", format!("take the lock with kv.collection(\"{wanted}\").lock(\"{name}\", ttl)"))
            }
            Kind::Lease(_) => {
                ("lease", format!("grant the lease with kv.collection(\"{wanted}\").lease(ttl)"))
            }
        };
        Err(second_collection(format!("the {what} is in the collection \"{own}\", not in \"{wanted}\""), fix))
    }
}

impl From<&Lock> for Guard {
    fn from(lock: &Lock) -> Guard {
        Guard::of_lock(LeaseRef::from(lock.lease()).collection, lock.key(), lock.token())
    }
}

impl From<&Leadership> for Guard {
    fn from(leadership: &Leadership) -> Guard {
        Guard::of_lock(LeaseRef::from(leadership.lease()).collection, leadership.key(), leadership.token())
    }
}

impl From<LeaseRef> for Guard {
    fn from(LeaseRef { collection, id }: LeaseRef) -> Guard {
        Guard { collection, kind: Kind::Lease(id) }
    }
}

impl From<&Lease> for Guard {
    fn from(lease: &Lease) -> Guard {
        LeaseRef::from(lease).into()
    }
}

impl From<i64> for Guard {
    fn from(lease: i64) -> Guard {
        LeaseRef::from(lease).into()
    }
}

pub(super) fn second_collection(cause: String, fix: String) -> Error {
    Error::misuse("a transaction can use only one collection; nothing was applied", cause, fix)
}
