//! Writes a batch of changes to a collection of the destination, atomically and conditionally. kvnode's own
//! API takes only keys in UTF-8, so binary keys go through etcd's API, which serves just one collection to
//! the caller.

use super::reader::{Item, not_served_to_etcd};
use crate::client_error::diagnose;
use client::v1::RevokeRequest;
use client::{Client, Compare, Data, Edit, Error, Span, Value};
use errors::Diagnostic;
use proto::etcd::etcdserverpb::compare::{CompareTarget, TargetUnion};
use proto::etcd::etcdserverpb::request_op::Request;
use proto::etcd::etcdserverpb::{self as etcd, DeleteRangeRequest, PutRequest, RequestOp, TxnRequest};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The TTL of the lease by which the destination's etcd collection is recognized.
const PROBE_TTL: Duration = Duration::from_mins(1);

/// A change of one key.
#[derive(Debug)]
pub(crate) struct Write {
    pub(crate) item: Item,
    pub(crate) is_delete: bool,
    /// The revision that last changed the key at the destination; 0 if it is absent. Nothing is written if it
    /// has changed since.
    pub(crate) expected: u64,
    /// The TTL that the key gets instead of the item's lease.
    pub(crate) ttl: Option<Duration>,
}

impl Write {
    pub(crate) fn deletion(key: &[u8], expected: u64) -> Write {
        let item = Item { key: key.to_vec(), value: Value::string(""), lease: 0, created: 0, changed: 0 };
        Write { item, is_delete: true, expected, ttl: None }
    }
}

/// Writes to one collection.
pub(crate) struct Writer<'a> {
    client: &'a Client,
    name: &'a str,
    is_served_to_etcd: bool,
}

impl<'a> Writer<'a> {
    pub(crate) fn new(client: &'a Client, name: &'a str) -> Writer<'a> {
        Writer { client, name, is_served_to_etcd: false }
    }

    /// Applies writes whose keys are either all UTF-8 or all binary, and returns their revision. None if they
    /// conflicted with a concurrent change or their outcome is unknown: the next pass finds what is left.
    pub(crate) async fn apply(&mut self, writes: &[Write]) -> Result<Option<u64>, Diagnostic> {
        let applied = if writes.iter().all(|w| w.item.text_key().is_some()) {
            self.by_edit(writes).await
        } else if self.is_served_to_etcd().await.map_err(diagnose)? {
            self.by_etcd_txn(writes).await
        } else {
            return Err(not_served_to_etcd(self.name));
        };
        match applied {
            // `NotFound` means that a key's lease has expired.
            Err(Error::NotFound(_) | Error::Unknown(_)) => Ok(None),
            applied => applied.map_err(diagnose),
        }
    }

    async fn by_edit(&self, writes: &[Write]) -> Result<Option<u64>, Error> {
        let mut edit = Edit::new();
        for Write { item, is_delete, expected, ttl } in writes {
            let key = String::from_utf8_lossy(&item.key);
            edit = edit.when(Compare::changed(&key, *expected));
            edit = if *is_delete {
                edit.delete(Span::key(&key))
            } else if let Some(ttl) = ttl {
                edit.put_for(&key, &item.value, *ttl)
            } else {
                edit.put_with(&key, &item.value, item.lease)
            };
        }
        let edited = self.client.collection(self.name).edit(edit).await?;
        Ok(edited.succeeded.then_some(edited.revision))
    }

    async fn by_etcd_txn(&self, writes: &[Write]) -> Result<Option<u64>, Error> {
        // The API of etcd has no TTLs, so each TTL gets a lease. If the transaction fails, those just expire.
        let (mut txn, mut leases) = (TxnRequest::default(), BTreeMap::new());
        for ttl in writes.iter().filter_map(|write| write.ttl).collect::<BTreeSet<_>>() {
            leases.insert(ttl, self.client.collection(self.name).grant_for_keys(ttl).await?);
        }
        for Write { item, is_delete, expected, ttl } in writes {
            let key = || item.key.clone().into();
            // A proxy may repeat the request, so no write goes without its condition: see `Client::etcd_txn`.
            txn.compare.push(etcd::Compare {
                key: key(),
                target: CompareTarget::Mod.into(),
                target_union: Some(TargetUnion::ModRevision(expected.cast_signed())),
                ..etcd::Compare::default()
            });
            let request = if *is_delete {
                Request::RequestDeleteRange(DeleteRangeRequest {
                    key: key(),
                    ..DeleteRangeRequest::default()
                })
            } else {
                let value = etcd_value(item).into();
                Request::RequestPut(PutRequest {
                    key: key(),
                    value,
                    lease: ttl.and_then(|ttl| leases.get(&ttl).copied()).unwrap_or(item.lease),
                    ..PutRequest::default()
                })
            };
            txn.success.push(RequestOp { request: Some(request) });
        }
        let done = self.client.etcd_txn(txn).await?;
        Ok(done.header.filter(|_| done.succeeded).map(|h| h.revision.unsigned_abs()))
    }

    /// Whether etcd's API writes to this collection. The test grants a lease in the collection, and checks
    /// whether etcd's API lists that lease. Only a positive result is remembered.
    async fn is_served_to_etcd(&mut self) -> Result<bool, Error> {
        if !self.is_served_to_etcd {
            let lease = self.client.collection(self.name).grant(PROBE_TTL).await?;
            let seen = self.client.etcd_leases(etcd::LeaseLeasesRequest {}).await;
            self.client.revoke_lease(RevokeRequest { collection: self.name.to_owned(), lease }).await?;
            self.is_served_to_etcd = seen?.leases.iter().any(|l| l.id == lease);
        }
        Ok(self.is_served_to_etcd)
    }
}

/// The value of a binary key. An etcd client wrote it, so it is a string or bytes.
fn etcd_value(item: &Item) -> Vec<u8> {
    if let Data::Bytes(bytes) = item.value.decode() {
        return bytes;
    }
    item.value.as_str().unwrap_or_default().into()
}
