//! The leases that give the keys of an edit their TTLs.
//!
//! From feature level 7 on, the edit's own entry grants them. Below that, the node grants them first.
//!
//! Invariant: such a lease belongs to one sending of one request. It is revoked only after that sending has its outcome, and only
//! if it has no key.

use super::{CollectionError, Collections};
use auth::Caller;
use formats::lease_ids;
use messages::Failure;
use store::collection::{GrantingTxn, Op, Txn};
use store::{CollectionEdit, EditResult, Key, LeaseId, StoreError};

/// How often an edit is tried with other IDs, if one of its random IDs is in use.
const ID_TRIES_MAX: usize = 8;

/// The new leases of one edit, each with its TTL in seconds.
#[derive(Debug, Default)]
pub struct TtlLeases(Vec<(LeaseId, u64)>);

impl TtlLeases {
    /// The lease for the edit's puts with this TTL.
    pub fn lease_for(&mut self, ttl_s: u32) -> LeaseId {
        let ttl_s = u64::from(ttl_s);
        if let Some((lease, _)) = self.0.iter().find(|(_, other_s)| *other_s == ttl_s) {
            return *lease;
        }
        let lease = new_id(ttl_s);
        self.0.push((lease, ttl_s));
        lease
    }

    /// The edit that runs `txn`, and grants the leases of its puts.
    pub fn into_edit(self, txn: Txn) -> CollectionEdit {
        if self.0.is_empty() {
            return CollectionEdit::Txn(txn);
        }
        CollectionEdit::GrantingTxn(Box::new(GrantingTxn { txn, leases: self.0, is_joint: false }))
    }
}

fn new_id(ttl_s: u64) -> LeaseId {
    // Without randomness, the store refuses the ID when it is in use.
    lease_ids::for_keys(getrandom::u64().unwrap_or_default(), ttl_s)
}

fn replace_lease(txn: &mut Txn, old: LeaseId, new: LeaseId) {
    for op in txn.success.iter_mut().chain(&mut txn.failure) {
        match op {
            Op::Put(put) if put.lease == Some(old) => put.lease = Some(new),
            Op::Txn(nested) => replace_lease(nested, old, new),
            Op::Put(_) | Op::Range(_) | Op::Delete { .. } | Op::Update(_) => {}
        }
    }
}

impl Collections {
    /// Runs a transaction that grants leases, at any feature level.
    pub(super) async fn edit_granting(
        &self,
        collection: &Key,
        mut granting: Box<GrantingTxn>,
    ) -> Result<EditResult, CollectionError> {
        for _ in 0..ID_TRIES_MAX {
            match self.propose(collection, CollectionEdit::GrantingTxn(granting.clone())).await {
                Err(CollectionError::Store(StoreError::LeaseExists)) => {}
                Err(CollectionError::Failure(Failure::UpgradeNotFinished)) => {
                    return self.edit_after_grants(collection, *granting).await;
                }
                edited => return edited,
            }
            let GrantingTxn { txn, leases, .. } = &mut *granting;
            for (lease, ttl_s) in leases {
                let new = new_id(*ttl_s);
                replace_lease(txn, *lease, new);
                *lease = new;
            }
        }
        Err(StoreError::LeaseExists.into())
    }

    async fn edit_after_grants(
        &self,
        collection: &Key,
        granting: GrantingTxn,
    ) -> Result<EditResult, CollectionError> {
        let (edit, leases) = self.grant_first(collection, granting).await?;
        let edited = self.propose(collection, edit).await;
        // Without a quorum, revoking would only delay the error.
        if let Ok(_)
        | Err(
            CollectionError::Store(_) | CollectionError::Failure(Failure::Full | Failure::QuotaExceeded),
        ) = &edited
        {
            self.revoke_unused(collection, &leases).await;
        }
        edited
    }

    /// Grants the leases of a transaction by entries of their own. Returns the edit that is left, and the leases.
    pub(crate) async fn grant_first(
        &self,
        collection: &Key,
        granting: GrantingTxn,
    ) -> Result<(CollectionEdit, Vec<LeaseId>), CollectionError> {
        let (mut txn, mut granted) = (granting.txn, Vec::new());
        for (planned, ttl_s) in granting.leases {
            let (lease, _) = self.grant_for_keys(collection, None, ttl_s).await?;
            replace_lease(&mut txn, planned, lease);
            granted.push(lease);
        }
        Ok((CollectionEdit::Txn(txn), granted))
    }

    /// Revokes those of [`Collections::grant_first`] that have got no key. One that is left expires.
    pub(crate) async fn revoke_unused(&self, collection: &Key, leases: &[LeaseId]) {
        let node = self.on_behalf_of(Caller::default());
        for &lease in leases {
            if let Ok((_, Some(view))) = node.lease(collection, lease, true).await
                && view.keys.is_empty()
            {
                _ = node.propose(collection, CollectionEdit::Revoke { lease }).await;
            }
        }
    }
}
