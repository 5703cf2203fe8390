//! Writes the changes of a copy from etcd to the destination in batches, as its only writer.
//!
//! Invariants:
//! 1. Each batch reads the revision before it in the same transaction. If that is not the revision of the
//!    last batch, another writer has been there. Only while a batch is retried can one go unnoticed, until
//!    the final comparison.
//! 2. A delayed attempt of a batch never overwrites a later batch: it requires that none of its keys has
//!    changed since the batch before it.
//! 3. Each change gets a revision above the one that it has at the source.

use super::connection::{ALL, Connection, kv};
use super::diagnostics::{diverged, key_text};
use crate::input::usage;
use errors::Diagnostic;
use proto::etcd::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proto::etcd::etcdserverpb::request_op::Request as Op;
use proto::etcd::etcdserverpb::response_op::Response as OpResponse;
use proto::etcd::etcdserverpb::{
    CompactionRequest, Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
};
use proto::etcd::mvccpb::KeyValue;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use tonic::{Code, Status};

/// Limits on a batch, unless it is a single key. A transaction may have 128 operations and 1.5 MiB, and has
/// each key twice.
const BATCH_KEYS_MAX: usize = 120;
const BATCH_BYTES_MAX: usize = 512 << 10;
/// How often a batch is sent again after attempts with an unknown outcome.
const ROUNDS_MAX: usize = 10;
/// How far the destination's revision is raised beyond the source's, so that once is usually enough.
const REVISION_HEADROOM: u64 = 100_000_000;

pub(super) struct Destination {
    pub(super) connection: Connection,
    /// The revision of the last batch.
    revision: i64,
    /// The collection that the destination serves to etcd's clients.
    collection: String,
    /// A key that neither end has, which `seal` writes and deletes to create revisions.
    marker: Vec<u8>,
    /// The next batch, by key. `None` deletes the key.
    batch: BTreeMap<Vec<u8>, Option<KeyValue>>,
    batch_bytes: usize,
    /// The highest revision at the source of a change in the next batch.
    batch_revision: i64,
}

impl Destination {
    pub(super) async fn open(connection: Connection, collection: &str) -> Result<Destination, Diagnostic> {
        let revision = connection.revision().await?;
        Ok(Destination {
            connection,
            revision,
            collection: collection.to_owned(),
            marker: format!("kvnode-copy-{:016x}", rand::random::<u64>()).into_bytes(),
            batch: BTreeMap::new(),
            batch_bytes: 0,
            batch_revision: 0,
        })
    }

    /// Makes the next change get a revision above `revision`.
    pub(super) async fn raise_above(&mut self, revision: i64) -> Result<(), Diagnostic> {
        if self.revision > revision {
            return Ok(());
        }
        self.check().await?;
        let above = revision.unsigned_abs() + REVISION_HEADROOM;
        let raised = self.connection.raise_revision(&self.collection, above).await?;
        self.revision = i64::try_from(raised).unwrap_or(i64::MAX);
        let found = self.connection.revision().await?;
        if found < self.revision {
            let cause =
                format!("it does not serve {} to etcd's clients", key_text(self.collection.as_bytes()));
            let fix = "make sure that all addresses of the destination serve the same key space";
            return Err(usage("the destination's revision was not raised", cause, fix));
        }
        self.expect_revision(found)
    }

    /// Adds a put or a deletion to the next batch.
    pub(super) async fn push(&mut self, kv: KeyValue, is_delete: bool) -> Result<(), Diagnostic> {
        let bytes = kv.key.len() + kv.value.len();
        let is_full = self.batch.len() >= BATCH_KEYS_MAX || self.batch_bytes + bytes > BATCH_BYTES_MAX;
        // A batch keeps only the last change of each key. A deletion must not be replaced by a put, or the
        // key would keep its old create revision.
        if is_full || !is_delete && matches!(self.batch.get(&kv.key[..]), Some(None)) {
            self.flush().await?;
        }
        self.batch_bytes += bytes;
        self.batch_revision = self.batch_revision.max(kv.mod_revision);
        self.batch.insert(kv.key.to_vec(), (!is_delete).then_some(kv));
        Ok(())
    }

    /// Writes the batch. `try_call` may send it several times, and a later attempt then fails its comparisons
    /// if an earlier one was applied. The batch is therefore sent again, against the new revision, until one
    /// attempt is known to have succeeded.
    pub(super) async fn flush(&mut self) -> Result<(), Diagnostic> {
        if self.batch.is_empty() {
            return Ok(());
        }
        self.raise_above(self.batch_revision).await?;
        let mut is_retry = false;
        for _ in 0..ROUNDS_MAX {
            let attempts = AtomicUsize::new(0);
            let send = |channel, request| {
                attempts.fetch_add(1, Ordering::Relaxed);
                async move { kv(channel).txn(request).await }
            };
            let response = self.connection.try_call(self.txn(), send).await?.map_err(|s| self.refused(&s))?;
            is_retry |= attempts.into_inner() > 1;
            let revision = response.header.map_or(0, |header| header.revision);
            let before = match response.responses.first().and_then(|r| r.response.as_ref()) {
                Some(OpResponse::ResponseRange(range)) => range.header.map_or(0, |header| header.revision),
                Some(_) | None => revision,
            };
            // Invariant 1. After a retry it is not checked, because an earlier attempt of this batch may have
            // made the revision `before`.
            if !is_retry {
                self.expect_revision(before)?;
            }
            self.revision = revision;
            if response.succeeded {
                self.batch.clear();
                self.batch_bytes = 0;
                return Ok(());
            }
        }
        Err(diverged(
            "the destination has another writer",
            format!("keys changed during each of {ROUNDS_MAX} attempts"),
        ))
    }

    /// The batch as one transaction. It begins with a read, whose header has the revision before it
    /// (invariant 1), and has a comparison for each key (invariant 2).
    fn txn(&self) -> TxnRequest {
        let mut ops = vec![Op::RequestRange(RangeRequest {
            key: ALL.into(),
            count_only: true,
            ..RangeRequest::default()
        })];
        let mut compare = Vec::new();
        for (key, change) in &self.batch {
            compare.push(Compare {
                key: key.clone().into(),
                result: CompareResult::Less.into(),
                target: CompareTarget::Mod.into(),
                target_union: Some(TargetUnion::ModRevision(self.revision + 1)),
                ..Compare::default()
            });
            let key = key.clone().into();
            ops.push(match change {
                Some(kv) => Op::RequestPut(PutRequest {
                    key,
                    value: kv.value.clone(),
                    lease: kv.lease,
                    ..PutRequest::default()
                }),
                None => Op::RequestDeleteRange(DeleteRangeRequest { key, ..DeleteRangeRequest::default() }),
            });
        }
        let success = ops.into_iter().map(|op| RequestOp { request: Some(op) }).collect();
        TxnRequest { compare, success, failure: Vec::new() }
    }

    fn refused(&self, status: &Status) -> Diagnostic {
        let size = |(key, change): &(&Vec<u8>, &Option<KeyValue>)| {
            key.len() + change.as_ref().map_or(0, |kv| kv.value.len())
        };
        match self.batch.iter().max_by_key(size) {
            Some(largest) if status.message().contains("too large") => Diagnostic::new(
                errors::VALUE_TOO_LONG,
                "the destination refused a key for its size",
                format!("{} has {} bytes with its value", key_text(largest.0), size(&largest)),
                "etcd's API takes 1.5 MiB per write here, within --key-bytes-max and --value-bytes-max; shrink the key at the source",
            ),
            _ if status.code() == Code::NotFound => diverged(
                "a lease has ended at the destination",
                "it was revoked, or this command was suspended for its TTL".to_owned(),
            ),
            _ => self.connection.refused(status),
        }
    }

    /// Fails if another writer has been there since the last batch.
    pub(super) async fn check(&self) -> Result<(), Diagnostic> {
        self.expect_revision(self.connection.revision().await?)
    }

    fn expect_revision(&self, found: i64) -> Result<(), Diagnostic> {
        if found == self.revision {
            return Ok(());
        }
        let cause = format!(
            "its revision is {found}, and the copy left it at {}: a client has written to it, or a lease has expired there",
            self.revision
        );
        Err(diverged("the destination has another writer", cause))
    }

    /// Compacts the destination, so that a client that resumes a watch with a revision of the source gets a
    /// compaction error. That must include the revision after `source_revision`, so two more revisions are
    /// made first. Returns the last one.
    pub(super) async fn seal(&mut self, source_revision: i64) -> Result<i64, Diagnostic> {
        let marker = KeyValue {
            key: self.marker.clone().into(),
            mod_revision: source_revision,
            ..KeyValue::default()
        };
        for is_delete in [false, true] {
            self.push(marker.clone(), is_delete).await?;
            self.flush().await?;
        }
        let request = CompactionRequest { revision: self.revision, physical: false };
        match self.connection.try_call(request, |c, r| async move { kv(c).compact(r).await }).await? {
            // OutOfRange: an earlier attempt has compacted it.
            Err(status) if status.code() != Code::OutOfRange => Err(self.connection.refused(&status)),
            Ok(_) | Err(_) => Ok(self.revision),
        }
    }
}
