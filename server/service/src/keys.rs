//! Conditional writes of one key, which is a plain key or in a collection.
//!
//! Invariant: for both kinds, the reply has the form that the core gives to the change of a plain key.

use crate::Api;
use crate::collections::{CollectionError, TtlLeases};
use crate::error::{closed, collection_error};
use messages::{Reply, Request};
use proto::error::ApiError;
use store::collection::condition::{expected_revision, refusal};
use store::collection::{Compare, CompareOperand, KeyRange, Op, Put, RangeQuery, Relation, Txn, TxnOpResult};
use store::{Change, ChangeRefusal, Condition, Key, LeaseId, Value};

/// What a write does to the key's TTL or lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expiry {
    /// A write that names the key's version keeps it. Any other write removes it.
    Keep,
    /// The key does not expire.
    Never,
    /// The key expires after this many seconds.
    AfterSeconds(u32),
}

/// The plain keys, or the keys of one collection.
#[derive(Clone, Copy, Debug)]
pub struct Keys<'a> {
    api: &'a Api,
    collection: Option<&'a Key>,
}

impl Api {
    /// The keys of a collection, or with `None` the plain keys.
    pub fn keys<'a>(&'a self, collection: Option<&'a Key>) -> Keys<'a> {
        Keys { api: self, collection }
    }
}

impl Keys<'_> {
    /// Writes a key if the condition holds.
    pub async fn put(
        self,
        key: &Key,
        value: Value,
        condition: Condition,
        expiry: Expiry,
    ) -> Result<Reply, ApiError> {
        let Some(name) = self.collection else {
            let change = match (expiry, condition) {
                (Expiry::AfterSeconds(seconds), _) => {
                    Change::PutFor { value, condition, ttl_ms: u64::from(seconds) * 1000 }
                }
                (Expiry::Keep, Condition::Version(_)) => Change::Put { value, condition }.keeping_ttl(),
                (Expiry::Never, _) | (Expiry::Keep, Condition::Always | Condition::Absent) => {
                    Change::Put { value, condition }
                }
            };
            return self.change(key, change).await;
        };
        self.put_item(name, key, Some(value), condition, expiry).await
    }

    /// Changes or removes the TTL of an existing key if the condition holds.
    pub async fn set_ttl(
        self,
        key: &Key,
        condition: Condition,
        ttl_s: Option<u32>,
    ) -> Result<Reply, ApiError> {
        let Some(name) = self.collection else {
            let ttl_ms = ttl_s.map(|seconds| u64::from(seconds) * 1000);
            return self.change(key, Change::SetTtl { ttl_ms, condition }).await;
        };
        match self
            .put_item(name, key, None, condition, ttl_s.map_or(Expiry::Never, Expiry::AfterSeconds))
            .await
        {
            // A collection reports a missing key as an error, but the core refuses a plain key's change.
            Err(error) if error.diagnostic().code == errors::KEY_NOT_FOUND => {
                Ok(Reply::Refused { refusal: ChangeRefusal::NotFound, version: 0, value: None })
            }
            result => result,
        }
    }

    /// Writes a key of the collection `name`. Without a value, the key must exist and keeps its value.
    async fn put_item(
        self,
        name: &Key,
        key: &Key,
        value: Option<Value>,
        condition: Condition,
        expiry: Expiry,
    ) -> Result<Reply, ApiError> {
        let mut leases = TtlLeases::default();
        // `None` keeps the key's lease, and `LeaseId::NONE` detaches it. Only a key that exists can keep its
        // lease, and `Version(0)` requires an absent key.
        let lease = match expiry {
            Expiry::Keep if matches!(condition, Condition::Version(1..)) => None,
            Expiry::Keep | Expiry::Never => Some(LeaseId::NONE),
            Expiry::AfterSeconds(seconds) => Some(leases.lease_for(seconds)),
        };
        let put = Put { key: key.clone(), value, lease, include_previous: false };
        self.edit(name, key, condition, Op::Put(put), leases).await
    }

    /// Deletes a key if the condition holds.
    pub async fn delete(self, key: &Key, condition: Condition) -> Result<Reply, ApiError> {
        let Some(name) = self.collection else { return self.change(key, Change::Delete { condition }).await };
        let delete = Op::Delete { span: KeyRange::one(key.clone()), include_previous: false };
        self.edit(name, key, condition, delete, TtlLeases::default()).await
    }

    async fn change(self, key: &Key, change: Change) -> Result<Reply, ApiError> {
        self.api.handle().request(Request::Change { key: key.clone(), change }).await.map_err(closed)
    }

    /// Runs `op` in a transaction that compares the key's revision, and grants the new `leases` with it. If
    /// the comparison fails, the transaction reads the key instead, for the refusal. A missing key has
    /// version 0.
    async fn edit(
        self,
        name: &Key,
        key: &Key,
        condition: Condition,
        op: Op,
        leases: TtlLeases,
    ) -> Result<Reply, ApiError> {
        let mut txn = Txn::unconditional(op);
        if let Some(expected) = expected_revision(condition) {
            let span = KeyRange::one(key.clone());
            let target = CompareOperand::ModRevision(i64::try_from(expected).unwrap_or(i64::MAX));
            txn.compares.push(Compare { span: span.clone(), relation: Relation::Equal, target });
            txn.failure.push(Op::Range(RangeQuery::of(span)));
        }
        let edited = self.api.collections().edit(name, leases.into_edit(txn)).await;
        let edited = edited.map_err(|e| collection_error(name, e))?;
        let mut done = edited.txn.ok_or_else(|| collection_error(name, CollectionError::UnexpectedReply))?;
        if done.succeeded {
            return Ok(Reply::Changed { version: edited.revision, value: None });
        }
        let Some(TxnOpResult::Range(mut found)) = done.results.pop() else {
            return Err(collection_error(name, CollectionError::UnexpectedReply));
        };
        let (version, value) = found.items.pop().map_or((0, None), |item| (item.mod_revision, item.value));
        Ok(Reply::Refused { refusal: refusal(condition, version), version, value })
    }
}
