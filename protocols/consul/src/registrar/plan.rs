//! A *plan*: the writes that are derived from one state of the registry, and their commit.
//!
//! A TTL check that is not critical has a *heartbeat* record, an empty marker on a lease with the check's
//! TTL. A plan grants, renews and revokes those leases.
//!
//! A *node* here is Consul's: a host of services.
//!
//! Invariant: a plan's writes apply together, and only if every record that they write or depend on is still
//! as in that state.

use formats::discovery::host::HOST_CHECK;
use formats::discovery::records::{
    CheckRecord, Id, Kind, Marker, OUTPUT_BYTES_MAX, REGISTRY, Status, encode,
};
use formats::discovery::registry::Registry;
use futures_util::{StreamExt, stream};
use messages::Failure;
use serde::Serialize;
use service::collections::{CollectionError, Collections};
use std::collections::{BTreeMap, BTreeSet};
use store::collection::{Compare, CompareOperand, KeyRange, Op, Put, Relation, Txn};
use store::{CollectionEdit, Key, LeaseId, StoreError, Value};
use tracing::debug;

/// How many leases one plan revokes at a time.
const REVOCATIONS_MAX: usize = 32;

enum Write {
    Put(Value),
    /// A marker on a new lease with this TTL in seconds.
    Leased(u64),
    Delete,
}

pub(crate) struct Plan<'a> {
    pub(crate) registry: &'a Registry,
    /// The records that must be unchanged at the commit. They include those of `writes`.
    reads: BTreeSet<(Kind, Id)>,
    writes: BTreeMap<(Kind, Id), Write>,
    /// The comparisons and deletions that concern whole ranges. The commit adds `reads` and `writes` to them.
    txn: Txn,
    /// The leases of heartbeats that stay, which are renewed before the commit.
    renewals: Vec<LeaseId>,
    /// The leases of heartbeats that are replaced or deleted, which are revoked after the commit.
    obsolete_leases: Vec<LeaseId>,
}

pub(crate) fn collection() -> Key {
    Key::new(REGISTRY.as_bytes())
}

fn records_of(kind: Kind, node: &str) -> KeyRange {
    KeyRange::prefix(kind.key(&Id::new(node, "")).as_bytes())
}

pub(crate) fn put_op(key: Key, value: Value, lease: LeaseId) -> Op {
    Op::Put(Put { key, value: Some(value), lease: Some(lease), include_previous: false })
}

pub(crate) fn delete_op(key: Key) -> Op {
    Op::Delete { span: KeyRange::one(key), include_previous: false }
}

pub(crate) fn compare(key: Key, relation: Relation, mod_revision: u64) -> Compare {
    let target = CompareOperand::ModRevision(i64::try_from(mod_revision).unwrap_or(i64::MAX));
    Compare { span: KeyRange::one(key), relation, target }
}

/// Revokes a lease. If that fails, the lease expires.
pub(crate) async fn release(collections: &Collections, lease: LeaseId) {
    if let Err(error) = collections.edit(&collection(), CollectionEdit::Revoke { lease }).await {
        debug!(?error, "cannot revoke a lease of the registry");
    }
}

impl<'a> Plan<'a> {
    pub(crate) fn new(registry: &'a Registry) -> Plan<'a> {
        Plan {
            registry,
            reads: BTreeSet::new(),
            writes: BTreeMap::new(),
            txn: Txn::default(),
            renewals: Vec::new(),
            obsolete_leases: Vec::new(),
        }
    }

    /// Makes the commit conflict if this record changes meanwhile.
    pub(crate) fn depend_on(&mut self, kind: Kind, id: &Id) {
        self.reads.insert((kind, id.clone()));
    }

    fn write(&mut self, kind: Kind, id: &Id, write: Write) {
        self.depend_on(kind, id);
        self.obsolete_leases.extend(
            self.registry.heartbeats.get(id).filter(|_| kind == Kind::Heartbeat).map(|beat| beat.lease),
        );
        self.writes.insert((kind, id.clone()), write);
    }

    pub(crate) fn put(&mut self, kind: Kind, id: &Id, record: &impl Serialize) {
        self.write(kind, id, Write::Put(encode(record)));
    }

    /// Writes a marker that belongs to no check, and that expires.
    pub(crate) fn put_marker(&mut self, id: &Id, ttl_s: u64) {
        self.write(Kind::Heartbeat, id, Write::Leased(ttl_s));
    }

    /// The new value of each record, for an agent's own registry, which has no leases.
    pub(crate) fn into_writes(self) -> Vec<(Kind, Id, Option<Value>)> {
        let value = |write| match write {
            Write::Put(value) => Some(value),
            Write::Leased(_) => Some(encode(&Marker {})),
            Write::Delete => None,
        };
        self.writes.into_iter().map(|((kind, id), write)| (kind, id, value(write))).collect()
    }

    /// Writes a record unless it equals the old one.
    pub(crate) fn replace<T: Serialize + PartialEq>(
        &mut self,
        kind: Kind,
        id: &Id,
        old: Option<&T>,
        new: &T,
    ) {
        if old == Some(new) { self.depend_on(kind, id) } else { self.put(kind, id, new) }
    }

    pub(crate) fn delete(&mut self, kind: Kind, id: &Id) {
        self.depend_on(kind, id);
        if self.registry.mod_revision(kind, id).is_some() {
            self.write(kind, id, Write::Delete);
        }
    }

    /// Writes a check if it has changed, and restarts its TTL.
    pub(crate) fn write_check(&mut self, id: &Id, mut record: CheckRecord) {
        let old = self.registry.checks.get(id).map(|old| &old.record);
        // A recovery stores the last revision at which the check was critical, so that a session which is
        // tied to the check ends even after a brief failure.
        let recovers = record.status != Status::Critical && !self.registry.is_healthy(id);
        record.critical_at =
            old.and_then(|old| if recovers { Some(self.registry.revision()) } else { old.critical_at });
        let output_bytes = record.output_bytes_max.unwrap_or(usize::MAX).min(OUTPUT_BYTES_MAX);
        record.output.truncate(record.output.floor_char_boundary(output_bytes));
        self.replace(Kind::Check, id, old, &record);
        match record.ttl_s.filter(|_| record.status != Status::Critical) {
            Some(ttl_s) => self.keep_alive(id, ttl_s),
            None => self.delete(Kind::Heartbeat, id),
        }
    }

    /// Restarts the TTL of a check. That is no write if it has a heartbeat with this TTL.
    fn keep_alive(&mut self, id: &Id, ttl_s: u64) {
        let has_same_ttl =
            self.registry.checks.get(id).is_some_and(|check| check.record.ttl_s == Some(ttl_s));
        match self.registry.heartbeats.get(id).filter(|beat| has_same_ttl && beat.lease != LeaseId::NONE) {
            Some(heartbeat) => {
                self.depend_on(Kind::Heartbeat, id);
                self.renewals.push(heartbeat.lease);
            }
            None => self.write(Kind::Heartbeat, id, Write::Leased(ttl_s)),
        }
    }

    pub(crate) fn remove_check(&mut self, id: &Id) {
        [Kind::Check, Kind::Heartbeat, Kind::Probe].into_iter().for_each(|kind| self.delete(kind, id));
    }

    pub(crate) fn remove_service(&mut self, id: &Id) {
        self.delete(Kind::Service, id);
        self.registry.checks_of(id).iter().for_each(|check| self.remove_check(&Id::new(&id.node, &check.id)));
    }

    /// Removes a node with all its records. It deletes ranges, so that the transaction is small however many
    /// there are.
    pub(crate) fn remove_node(&mut self, node: &str) {
        for kind in [Kind::Check, Kind::Heartbeat, Kind::Node, Kind::Service, Kind::Probe] {
            self.txn.success.push(Op::Delete { span: records_of(kind, node), include_previous: false });
        }
        self.obsolete_leases.extend(self.registry.heartbeats.of_node(node).map(|(_, beat)| beat.lease));
    }

    /// Removes a node, unless its agent returns meanwhile.
    pub(crate) fn remove_host(&mut self, node: &str) {
        self.depend_on(Kind::Check, &Id::new(node, HOST_CHECK));
        self.remove_node(node);
    }

    /// Conflicts with any check that is added on this node meanwhile.
    pub(crate) fn depend_on_no_new_check(&mut self, node: &str) {
        let next = i64::try_from(self.registry.revision() + 1).unwrap_or(i64::MAX);
        self.txn.compares = vec![Compare {
            span: records_of(Kind::Check, node),
            relation: Relation::Less,
            target: CompareOperand::CreateRevision(next),
        }];
    }

    /// The size of each record that it writes and that takes more space than before.
    pub(crate) fn grown_sizes(&self) -> impl Iterator<Item = usize> {
        self.writes.iter().filter_map(|((kind, id), write)| match write {
            Write::Put(value) => {
                self.registry.grows_with(&kind.key(id), value).then(|| value.as_bytes().len())
            }
            Write::Leased(_) | Write::Delete => None,
        })
    }

    /// Commits the writes. Returns false after a conflict, which includes a lease that has expired meanwhile.
    pub(crate) async fn commit(self, collections: &Collections) -> Result<bool, CollectionError> {
        if !self.renewals.is_empty() && !collections.renew_all(&collection(), self.renewals.clone()).await? {
            return Ok(false);
        }
        if self.writes.is_empty() && self.txn.success.is_empty() {
            return Ok(true);
        }
        let mut granted = Vec::new();
        let result = self.submit(collections, &mut granted).await;
        // After a commit, the replaced leases are unused. If certainly nothing was applied, the new ones are.
        let unused = match result {
            Ok(true) => self.obsolete_leases,
            Ok(false)
            | Err(
                CollectionError::Store(_)
                | CollectionError::Failure(Failure::Full | Failure::QuotaExceeded | Failure::Busy),
            ) => granted,
            // The leases may be in use, or there is no quorum to revoke them.
            Err(_) => Vec::new(),
        };
        stream::iter(unused).for_each_concurrent(REVOCATIONS_MAX, |lease| release(collections, lease)).await;
        result
    }

    /// Grants the new leases, which it adds to `granted`, and runs the transaction. Returns false after a
    /// conflict.
    async fn submit(
        &self,
        collections: &Collections,
        granted: &mut Vec<LeaseId>,
    ) -> Result<bool, CollectionError> {
        let mut txn = self.txn.clone();
        txn.compares.extend(self.reads.iter().map(|(kind, id)| self.unchanged(*kind, id)));
        for ((kind, id), write) in &self.writes {
            txn.success.push(match write {
                Write::Put(value) => put_op(kind.key(id), value.clone(), LeaseId::NONE),
                Write::Delete => delete_op(kind.key(id)),
                Write::Leased(ttl_s) => {
                    let (lease, _) = collections.grant(&collection(), None, *ttl_s).await?;
                    granted.push(lease);
                    put_op(kind.key(id), encode(&Marker {}), lease)
                }
            });
        }
        match collections.edit(&collection(), CollectionEdit::Txn(txn)).await {
            Err(CollectionError::Store(StoreError::LeaseNotFound)) => Ok(false),
            edited => Ok(edited?.txn.is_some_and(|txn| txn.succeeded)),
        }
    }

    fn unchanged(&self, kind: Kind, id: &Id) -> Compare {
        match self.registry.mod_revision(kind, id) {
            Some(revision) => compare(kind.key(id), Relation::Equal, revision),
            // The key may exist with a malformed record, so the test is only that it was not written since.
            None => compare(kind.key(id), Relation::Less, self.registry.revision() + 1),
        }
    }
}
