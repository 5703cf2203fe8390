//! The name of a lease, without the duty to renew it.

/// Names a lease. It is made from a [`crate::Lease`], from [`crate::Collection::lease_by_id`], or from a bare
/// ID, which stands for a lease of the transaction's collection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeaseRef {
    pub(crate) collection: Option<String>,
    pub(crate) id: i64,
}

impl From<i64> for LeaseRef {
    fn from(id: i64) -> LeaseRef {
        LeaseRef { collection: None, id }
    }
}
