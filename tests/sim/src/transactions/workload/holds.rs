//! The locks and leases that guard transactions.
//!
//! All clients share the latest ones, and keep using them until a commit is denied.
//!
//! Invariant: each lease has a key that disappears exactly when the lease ends, so a watch shows the revision
//! of that end.

use super::edits::{delete, edit_request, has_revision, put};
use super::{Next, PendingTx, TxClients};
use crate::transactions::values::{int, item, key, lease_key};
use messages::{Reply, Request};
use store::collection::Txn;
use store::transaction::once::Guard;
use store::{CollectionEdit, Key, LeaseId, Value};

/// Locks share few keys, so that a key often has a later holder.
const LOCKS: u64 = 2;
const HOLDS_MAX: usize = 3;
const TTL_S: u64 = 1;

/// How a lease ends, unless it expires first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LeaseKind {
    Expires,
    IsRevoked,
    EndsWithKeys,
}

/// A lease, and a guard that is this lease or a lock under it.
#[derive(Clone, Debug)]
pub(super) struct Hold {
    pub(super) lease: LeaseId,
    pub(super) kind: LeaseKind,
    pub(super) guard: Guard,
}

impl Hold {
    /// The key of its lock. A lease that ends with its keys has no other key.
    pub(super) fn lock_key(&self) -> Key {
        if self.kind == LeaseKind::EndsWithKeys {
            return lease_key(self.lease);
        }
        item(&key('k', self.lease.0.unsigned_abs() % LOCKS))
    }
}

impl TxClients {
    /// A recent lock or lease.
    pub(super) fn pick_hold(&mut self) -> Option<Hold> {
        let hold = self.draw.pick(&self.holds)?;
        Some(if self.draw.chance(500) { Hold { guard: Guard::Lease(hold.lease), ..hold } } else { hold })
    }

    pub(super) fn grant(&mut self, open: &mut PendingTx) -> Request {
        let (lease, ttl_s) = (LeaseId(self.next_write().cast_signed()), TTL_S);
        let kinds = [LeaseKind::Expires, LeaseKind::IsRevoked, LeaseKind::EndsWithKeys];
        let kind = kinds[self.draw.index(kinds.len())];
        open.hold = Some(Hold { lease, kind, guard: Guard::Lease(lease) });
        edit_request(if kind == LeaseKind::EndsWithKeys {
            CollectionEdit::GrantForKeys { lease, ttl_s }
        } else {
            CollectionEdit::Grant { lease, ttl_s }
        })
    }

    /// Gives a granted lease its key and, if that is free, its lock. Then shares it with the other clients.
    pub(super) fn on_acquire_reply(&mut self, mut open: PendingTx, reply: Option<Reply>) -> Next {
        let Some(Reply::Edited(edited)) = reply else { return None };
        let (edited, mut hold) = ((*edited).ok()?, open.hold.clone()?);
        if !core::mem::replace(&mut open.has_read, true) {
            let mut leased = |key| put(key, Value::encode(&int(self.next_write())), hold.lease);
            let failure = vec![leased(lease_key(hold.lease))];
            let mut success = failure.clone();
            if hold.kind != LeaseKind::EndsWithKeys {
                success.push(leased(hold.lock_key()));
            }
            let compares = vec![has_revision(&hold.lock_key(), 0)];
            return Some((open, edit_request(CollectionEdit::Txn(Txn { compares, success, failure }))));
        }
        if edited.txn.is_some_and(|txn| txn.succeeded) {
            hold.guard = Guard::Lock { key: hold.lock_key(), token: edited.revision };
        }
        self.holds.insert(0, hold);
        self.holds.truncate(HOLDS_MAX);
        None
    }

    /// Ends a recent lock or lease.
    pub(super) fn release(&mut self) -> Request {
        let hold = self.draw.pick(&self.holds).expect("a lease was acquired");
        edit_request(if hold.kind == LeaseKind::IsRevoked {
            CollectionEdit::Revoke { lease: hold.lease }
        } else {
            CollectionEdit::Txn(Txn::unconditional(delete(hold.lock_key())))
        })
    }
}
