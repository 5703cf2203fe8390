//! What a caller may do that has permissions for only a part of a collection, or for only some collections.
//!
//! `NodeHandle`, which submits requests to the core, checks the permissions for the keys that a request
//! names. Which keys a lease holds, and which collections exist, is known only to the ring. So this module
//! reads that with the node's permissions, and then checks or filters it. It also has the edits of the
//! registry *admitted*, which checks that they fit into its quota.
//!
//! Invariants:
//! 1. Revoking or renewing a lease, and attaching a key to it, needs write permission for all keys that it
//!    holds when the call begins.
//! 2. No key or collection that the caller may not read is returned, or named in an error.
//! 3. A caller with permission for the whole collection causes no additional read, except in the registry.

use super::{CollectionError, Collections};
use auth::denial::foreign_lease;
use auth::{Caller, Permission, Scope};
use errors::Diagnostic;
use formats::discovery::records::REGISTRY;
use futures_util::future::BoxFuture;
use messages::collections::{CollectionListing, Query, QueryData, QueryResult};
use messages::{Reply, Request};
use runtime::handle::{HandleError, NodeHandle};
use std::sync::Arc;
use store::collection::KeyRange;
use store::{CollectionEdit, Key, LeaseId};

/// Decides whether a client's edit fits into the service registry.
pub(crate) trait Admission: core::fmt::Debug + Send + Sync {
    fn admit<'a>(
        self: Arc<Self>,
        node: &'a Collections,
        caller: &'a Caller,
        edit: &'a CollectionEdit,
    ) -> Admitted<'a>;
}

pub(crate) type Admitted<'a> = BoxFuture<'a, Result<(), CollectionError>>;

fn refused(report: Diagnostic) -> HandleError {
    HandleError::Refused(Box::new(report))
}

/// Whether the edits of a collection must pass through [`Collections::edit`] or a commit, because gateways
/// enforce its quota.
pub fn needs_admission(collection: &Key) -> bool {
    collection.as_bytes() == REGISTRY.as_bytes()
}

impl Collections {
    fn check(&self, permission: Permission<'_>) -> Result<(), HandleError> {
        self.handle.caller().authorize(permission).map_err(refused)
    }

    /// A handle with all permissions. The default caller is the node itself.
    fn node_handle(&self) -> NodeHandle {
        self.handle.on_behalf_of(Caller::default())
    }

    /// Checks that the caller still has permission to read a whole collection.
    pub fn check_read_permission(&self, collection: &Key) -> Result<(), HandleError> {
        self.check(Permission::ReadIn(collection, Scope::All))
    }

    /// Checks that the caller still has permission to read a range of a collection.
    pub fn check_range_permission(&self, collection: &Key, span: &KeyRange) -> Result<(), HandleError> {
        self.check(Permission::ReadIn(collection, Scope::Range(span)))
    }

    /// Checks that the caller still has permission to read some part of a collection.
    pub fn check_any_permission(&self, collection: &Key) -> Result<(), HandleError> {
        self.check(Permission::ReadIn(collection, Scope::Any))
    }

    /// The collections that the caller may read as a whole.
    pub async fn summaries(&self) -> Result<CollectionListing, CollectionError> {
        let caller = self.handle.caller();
        // A caller that can read no collection as a whole is refused, because its list would always be empty,
        // as if there were no collections. Asking for all plain keys only produces that refusal.
        if !caller.may_read_whole_collections() {
            let fix = "name a collection that you may read with --collection NAME".to_owned();
            caller
                .authorize(Permission::Read(&[]))
                .map_err(|report| refused(Diagnostic { fix, ..report }))?;
        }
        let reply = self.node_handle().request(Request::ListCollections).await?;
        let Reply::Collections(listed) = reply else { return Err(CollectionError::from_reply(reply)) };
        let CollectionListing { mut collections, is_complete } = *listed;
        collections.retain(|c| caller.may(Permission::ReadIn(&c.name, Scope::All)));
        Ok(CollectionListing { collections, is_complete })
    }

    /// Checks that an edit fits into its collection, if that is the registry.
    pub(crate) async fn admit(&self, collection: &Key, edit: &CollectionEdit) -> Result<(), CollectionError> {
        // The node's own edits are not checked, and its handles have no catalog. Neither are edits that only
        // remove data.
        let Some(catalog) = &self.catalog else { return Ok(()) };
        if !needs_admission(collection) || self.handle.caller().is_node() || edit.is_allowed_when_full() {
            return Ok(());
        }
        Arc::clone(catalog).admit(&self.on_behalf_of(Caller::default()), self.handle.caller(), edit).await
    }

    /// Submits an edit that the caller may make.
    pub(super) async fn submit_edit(
        &self,
        collection: &Key,
        edit: CollectionEdit,
    ) -> Result<Reply, CollectionError> {
        let leases = self.handle.caller().authorize_edit(collection, &edit).map_err(refused)?;
        self.admit(collection, &edit).await?;
        let request = Request::Edit { collection: collection.clone(), edit };
        // `leases` are those whose keys decide the permission. The handle cannot judge them, so after the
        // check the edit is submitted as the node.
        if leases.is_empty() {
            return Ok(self.handle.request(request).await?);
        }
        // No prefix is exempt, and each key stands for itself.
        self.check_leases(collection, &leases, None, Key::clone).await?;
        Ok(self.node_handle().request(request).await?)
    }

    /// Whether a query is about single leases, and the caller lacks the permission for the whole collection.
    /// The keys of those leases then decide what it may do and see.
    pub(super) fn depends_on_lease_keys(&self, collection: &Key, query: &Query) -> bool {
        match query {
            Query::Lease(_) | Query::LeaseOutside(..) | Query::LeaseKeysAfter(..) => {
                !self.handle.caller().may(Permission::ReadIn(collection, Scope::All))
            }
            Query::Renew(_) => !self.handle.caller().may(Permission::WriteIn(collection, Scope::All)),
            Query::Page(..)
            | Query::Changes { .. }
            | Query::Leases
            | Query::LeasesAfter(_)
            | Query::LeaseSummaries(_)
            | Query::Txn(_)
            | Query::Summary
            | Query::JointRevisions(_)
            | Query::Revisions(..)
            | Query::Versions(..) => false,
        }
    }

    /// Runs a query for which [`Collections::depends_on_lease_keys`] holds.
    pub(super) async fn query_leases(
        &self,
        collection: &Key,
        query: Query,
    ) -> Result<QueryResult, CollectionError> {
        if let Query::Renew(leases) = &query {
            self.check(Permission::WriteIn(collection, Scope::Any))?;
            self.check_leases(collection, leases, None, Key::clone).await?;
        } else {
            self.check_any_permission(collection)?;
        }
        let mut result = self.query_as_node(collection, query).await?;
        if let QueryData::Lease(Some(lease)) = &mut result.data {
            lease
                .keys
                .retain(|key| self.handle.caller().may(Permission::ReadIn(collection, Scope::Key(key))));
        }
        Ok(result)
    }

    /// Checks that the caller may write all keys of these leases, apart from those with the prefix `exempt`.
    /// A stored key that only describes another has the permissions of that key, which `subject_of` returns.
    pub async fn check_leases(
        &self,
        collection: &Key,
        leases: &[LeaseId],
        exempt: Option<Key>,
        subject_of: fn(&Key) -> Key,
    ) -> Result<(), CollectionError> {
        let mut prefixes = self.handle.caller().writable_prefixes(collection);
        prefixes.extend(exempt);
        prefixes.sort();
        let is_covered = |key: &Key| prefixes.iter().any(|p| key.as_bytes().starts_with(p.as_bytes()));
        let may_write = |key: &Key| {
            is_covered(key)
                || self.handle.caller().may(Permission::WriteIn(collection, Scope::Key(&subject_of(key))))
        };
        for &lease in leases {
            let mut keys = self.lease_keys(collection, Query::LeaseOutside(lease, prefixes.clone())).await?;
            // The leader returns only the first key outside the prefixes. If the caller may write that key by
            // another permission, such as one for a range, all keys are read and checked.
            if !keys.iter().all(is_covered) && keys.iter().all(may_write) {
                keys = self.lease_keys(collection, Query::Lease(lease)).await?;
            }
            if !keys.iter().all(may_write) {
                let (caller, needed) = (self.handle.caller(), Permission::WriteIn(collection, Scope::All));
                return Err(
                    refused(caller.refuse(needed, foreign_lease(caller.name(), collection, lease))).into()
                );
            }
        }
        Ok(())
    }

    /// The keys that a query of one lease returns. A lease that does not exist has none.
    async fn lease_keys(&self, collection: &Key, query: Query) -> Result<Vec<Key>, CollectionError> {
        let result = self.query_as_node(collection, query).await?;
        let QueryData::Lease(view) = result.data else { return Err(CollectionError::UnexpectedReply) };
        Ok(view.map(|view| view.keys).unwrap_or_default())
    }

    async fn query_as_node(&self, collection: &Key, query: Query) -> Result<QueryResult, CollectionError> {
        Box::pin(self.with_handle(self.node_handle()).query_whole(collection, query)).await
    }
}
