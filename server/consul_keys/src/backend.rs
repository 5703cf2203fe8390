//! The calls to the collection that holds the records.

use messages::collections::LeaseView;
use store::{CollectionEdit, EditResult, LeaseId};

/// Linearizable access to the collection.
pub trait Backend {
    /// Why a call failed. It may have been applied, so it is never repeated here.
    type Error;

    /// Applies an edit. `None` if it names a lease that does not exist.
    fn edit(&self, edit: CollectionEdit) -> impl Future<Output = Result<Option<EditResult>, Self::Error>>;

    /// Grants a lease with a new ID.
    fn grant(&self, ttl_s: u64) -> impl Future<Output = Result<LeaseId, Self::Error>>;

    /// Reads a lease, if it exists. It may lack its keys unless they are needed.
    fn lease(
        &self,
        lease: LeaseId,
        needs_keys: bool,
    ) -> impl Future<Output = Result<Option<LeaseView>, Self::Error>>;

    /// Renews leases in one step. Returns whether all of them exist.
    fn renew(&self, leases: Vec<LeaseId>) -> impl Future<Output = Result<bool, Self::Error>>;
}
