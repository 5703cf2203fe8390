//! The leases that give the keys of an edit their TTLs. The edit's own entry grants them.

use super::{CollectionError, Collections};
use formats::lease_ids;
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
    /// Runs a transaction that grants leases.
    pub(super) async fn edit_granting(
        &self,
        collection: &Key,
        mut granting: Box<GrantingTxn>,
    ) -> Result<EditResult, CollectionError> {
        for _ in 0..ID_TRIES_MAX {
            match self.propose(collection, CollectionEdit::GrantingTxn(granting.clone())).await {
                Err(CollectionError::Store(StoreError::LeaseExists)) => {}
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
}
