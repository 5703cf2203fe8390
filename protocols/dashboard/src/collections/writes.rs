//! Changes to a collection from a page.
//!
//! Invariants:
//! 1. A key is written or deleted only if it has the version that the request names.
//! 2. A write keeps the key's lease, unless the request says otherwise.

use super::names::{key_of, lease_field, lease_text, text};
use crate::expiry::Expiry;
use crate::keys::{condition_of, reply_json, with_wanted};
use crate::response::{Answer, JsonResponse, api_error_json, bad_request};
use crate::values::value_of;
use messages::Reply;
use serde_json::{Value as Json, json};
use service::Api;
use service::collections::CollectionError;
use service::error::collection_error;
use store::collection::{Compare, CompareOperand, KeyRange, Op, Put, RangeQuery, Relation, Txn, TxnOpResult};
use store::{ChangeRefusal, CollectionEdit, Condition, Key, LeaseId};

/// The revision that last modified the key according to the request; 0 if the key must not exist.
fn expected_revision(body: &Json) -> Result<i64, JsonResponse> {
    match condition_of(body)? {
        Condition::Absent => Ok(0),
        Condition::Version(version) => i64::try_from(version).map_err(|_| bad_request("\"if\" is too large")),
        Condition::Always => Err(bad_request("\"if\" must be the key's version, or \"absent\"")),
    }
}

/// Applies `op` if the key was last modified at `expected`. A refusal has the key's current state, as for a plain key.
async fn apply(api: &Api, name: &Key, key: &Key, expected: i64, op: Op) -> Answer {
    let span = KeyRange::one(key.clone());
    let target = CompareOperand::ModRevision(expected);
    let txn = Txn {
        compares: vec![Compare { span: span.clone(), relation: Relation::Equal, target }],
        success: vec![op],
        failure: vec![Op::Range(RangeQuery::of(span))],
    };
    let failed = |e| api_error_json(&collection_error(name, e));
    let (revision, mut done) = api.collections().transact(name, txn).await.map_err(failed)?;
    if done.succeeded {
        return Ok(json!({ "key": text(key), "version": revision.to_string() }));
    }
    let Some(TxnOpResult::Range(mut found)) = done.results.pop() else {
        return Err(failed(CollectionError::UnexpectedReply));
    };
    let (refusal, version, value) = match found.items.pop() {
        None => (ChangeRefusal::NotFound, 0, None),
        Some(item) if expected == 0 => (ChangeRefusal::Exists, item.mod_revision, item.value),
        Some(item) => (ChangeRefusal::VersionDiffers, item.mod_revision, item.value),
    };
    Err(reply_json(&text(key), Reply::Refused { refusal, version, value }))
}

pub(super) async fn put(api: &Api, name: &Key, body: &Json) -> Answer {
    let (key, expected, value) =
        (key_of(body)?, expected_revision(body)?, value_of(api.account(), &body["value"])?);
    if key.as_bytes().is_empty() && expected == 0 {
        return Err(bad_request("\"key\" is empty"));
    }
    let lease = match Expiry::of(body)? {
        Expiry::Keep if expected != 0 => None,
        Expiry::Keep | Expiry::Never => Some(LeaseId::NONE),
        Expiry::AfterSeconds(seconds) => {
            // A refused write must leave no lease.
            let permitted = api.collections().check_write_permission(name, &key);
            permitted.map_err(|e| api_error_json(&collection_error(name, e.into())))?;
            let granted = api.collections().grant(name, None, u64::from(seconds)).await;
            Some(granted.map_err(|e| api_error_json(&collection_error(name, e)))?.0)
        }
    };
    let put = Put { key: key.clone(), value: Some(value.clone()), lease, include_previous: false };
    let answer = apply(api, name, &key, expected, Op::Put(put)).await;
    // Only a conflict proves that the new lease has no key. If this fails too, the lease expires by itself.
    if let (Err((_, refusal)), Some(lease)) = (&answer, lease.filter(|lease| *lease != LeaseId::NONE))
        && refusal.get("present").is_some()
    {
        let _ = api.collections().edit(name, CollectionEdit::Revoke { lease }).await;
    }
    answer.map_err(|refusal| with_wanted(refusal, &value))
}

pub(super) async fn delete(api: &Api, name: &Key, body: &Json) -> Answer {
    let key = key_of(body)?;
    let delete = Op::Delete { span: KeyRange::one(key.clone()), include_previous: false };
    apply(api, name, &key, expected_revision(body)?, delete).await
}

/// Revokes a lease, which deletes its keys and so releases its locks.
pub(super) async fn revoke(api: &Api, name: &Key, body: &Json) -> Answer {
    let lease = lease_field(body, "lease")?;
    let revoked = api.collections().edit(name, CollectionEdit::Revoke { lease }).await;
    revoked.map_err(|e| api_error_json(&collection_error(name, e)))?;
    Ok(json!({ "revoked": lease_text(lease) }))
}
