//! Independent operations in one call.

use crate::attempts::Effect;
use crate::calls::{patch_request, set_ttl_request, ttl_milliseconds};
use crate::channel::Channel;
use crate::error::Error;
use crate::lease_ref::LeaseRef;
use crate::route::Target;
use crate::{Client, Condition, Patch, Value};
use proto::client_api::{condition_to_wire, value_for_request, value_from_wire};
use proto::methods::kv::BATCH;
use proto::operations::OperationKind as Op;
use proto::v1;
use proto::v1::keep_ttl_request::Write;
use proto::v1::operation_result::Kind as Done;
use std::time::Duration;

/// One operation of a batch or transaction.
#[derive(Clone, Debug, PartialEq)]
pub struct Operation {
    pub(crate) kind: Op,
    /// The collection of its key, if it names one.
    pub(crate) collection: Option<String>,
    /// The lease of a put.
    pub(crate) lease: Option<LeaseRef>,
}

impl Operation {
    pub(crate) fn of(kind: Op) -> Operation {
        Operation { kind, collection: None, lease: None }
    }

    /// Whether this is a get or a delete, for which a missing key is a result rather than a failure.
    pub fn is_read_or_delete(&self) -> bool {
        matches!(self.kind, Op::Get(_) | Op::Delete(_))
    }

    pub(crate) fn is_get(&self) -> bool {
        matches!(self.kind, Op::Get(_))
    }

    pub(crate) fn is_unconditional_put(&self) -> bool {
        let (Op::Put(put) | Op::PutFor(v1::PutForOperation { put: Some(put), .. })) = &self.kind else {
            return false;
        };
        put.condition == condition_to_wire(Condition::Always)
    }

    /// Whether this is a put or a delete that succeeds whatever the key's value is.
    pub(crate) fn overwrites(&self) -> bool {
        if let Op::Delete(v1::DeleteRequest { condition, .. })
        | Op::KeepTtl(Write::Put(v1::PutRequest { condition, .. })) = &self.kind
        {
            return *condition == condition_to_wire(Condition::Always);
        }
        self.is_unconditional_put()
    }

    /// Its form as an operation in a collection.
    pub(crate) fn to_item(&self) -> v1::ItemOperation {
        let (operation, lease) =
            (Some(Box::new(self.kind.clone().into())), self.lease.as_ref().map_or(0, |l| l.id));
        v1::ItemOperation { operation, lease, ..Default::default() }
    }

    /// Its form in a transaction.
    pub(crate) fn to_wire(&self) -> v1::Operation {
        if self.collection.is_some() { self.to_item().into() } else { self.kind.clone().into() }
    }

    pub(crate) fn key(&self) -> &str {
        match &self.kind {
            Op::Get(r) => &r.key,
            Op::Put(r) => &r.key,
            Op::PutFor(r) => r.put.as_ref().map_or("", |put| &put.key),
            Op::Patch(r) => &r.key,
            Op::Delete(r) => &r.key,
            Op::TestAndSet(r) => &r.key,
            Op::AddOnNumber(r) => &r.key,
            Op::AddDelOnList(r) => &r.key,
            Op::SetTtl(r) => &r.key,
            Op::KeepTtl(Write::Put(r)) => &r.key,
            Op::KeepTtl(Write::TestAndSet(r)) => &r.key,
            Op::KeepTtl(Write::AddOnNumber(r)) => &r.key,
            Op::KeepTtl(Write::AddDelOnList(r)) => &r.key,
            Op::KeepTtl(Write::Patch(r)) => &r.key,
        }
    }

    /// As [`Client::get`].
    pub fn get(key: &str) -> Operation {
        Operation::of(Op::Get(v1::GetRequest { key: key.to_owned(), stale: None, omit_value: false }))
    }

    /// As [`Client::put_if`].
    pub fn put(key: &str, value: &Value, condition: Condition) -> Operation {
        let (value, condition) = (Some(value_for_request(value)), condition_to_wire(condition));
        Operation::of(Op::Put(v1::PutRequest { key: key.to_owned(), value, condition }))
    }

    /// As [`Client::put_for`].
    pub fn put_for(key: &str, value: &Value, condition: Condition, ttl: Duration) -> Operation {
        let (value, condition) = (Some(value_for_request(value)), condition_to_wire(condition));
        let put = Some(v1::PutRequest { key: key.to_owned(), value, condition });
        Operation::of(Op::PutFor(v1::PutForOperation { put, ttl_milliseconds: ttl_milliseconds(ttl) }))
    }

    /// Like [`Operation::put`], and attaches the key to a lease. The key must be in the lease's collection.
    pub fn put_with(key: &str, value: &Value, condition: Condition, lease: impl Into<LeaseRef>) -> Operation {
        Operation { lease: Some(lease.into()), ..Operation::put(key, value, condition) }
    }

    /// As [`Client::patch_if`].
    pub fn patch(key: &str, patch: &Patch, condition: Condition) -> Operation {
        Operation::of(Op::Patch(patch_request(key, patch, condition)))
    }

    /// As [`Client::set_ttl`].
    pub fn set_ttl(key: &str, ttl: Option<Duration>, condition: Condition) -> Operation {
        Operation::of(Op::SetTtl(set_ttl_request(key, ttl, condition)))
    }

    /// Makes this write leave the key's time of expiry as it is. A missing key is created without a TTL.
    /// A get, a delete and a write that sets a TTL or a lease stay as they are.
    pub fn keeping_ttl(self) -> Operation {
        if self.lease.is_some() { self } else { Operation { kind: self.kind.keeping_ttl(), ..self } }
    }

    /// Makes this an operation on a key of the collection `name`. All operations of a transaction may name
    /// only one collection, and those of a batch none.
    pub fn in_collection(self, name: &str) -> Operation {
        Operation { collection: Some(name.to_owned()), ..self }
    }

    /// As [`Client::delete_if`].
    pub fn delete(key: &str, condition: Condition) -> Operation {
        let condition = condition_to_wire(condition);
        Operation::of(Op::Delete(v1::DeleteRequest { key: key.to_owned(), condition }))
    }

    /// As [`Client::test_and_set`].
    pub fn test_and_set(key: &str, old: &Value, new: &Value) -> Operation {
        let (old, new) = (Some(value_for_request(old)), Some(value_for_request(new)));
        Operation::of(Op::TestAndSet(v1::TestAndSetRequest { key: key.to_owned(), old, new }))
    }

    /// As [`Client::add_on_number`].
    pub fn add_on_number(key: &str, by: &Value) -> Operation {
        let by = Some(value_for_request(by));
        Operation::of(Op::AddOnNumber(v1::AddOnNumberRequest { key: key.to_owned(), by }))
    }

    /// As [`Client::add_del_on_list`].
    pub fn add_del_on_list(key: &str, add: &[Value], remove: &[Value]) -> Operation {
        let list = |l: &[Value]| l.iter().map(value_for_request).collect();
        let (add, remove) = (list(add), list(remove));
        Operation::of(Op::AddDelOnList(v1::AddDelOnListRequest { key: key.to_owned(), add, remove }))
    }
}

/// The result of each operation.
pub(crate) type Answers = Vec<Result<Answer, Error>>;

/// The result of one operation of a batch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Answer {
    /// The key's version.
    pub version: u64,
    /// The value that a get read, or the sum of an addition if the node still has it.
    pub value: Option<Value>,
    /// For a delete, whether the key existed. True for every other operation.
    pub existed: bool,
}

impl Client {
    /// Runs independent operations in one call: there is no atomicity and no order among them, and each has
    /// its own result. The outer error means that there are no results at all.
    pub async fn batch(&self, operations: &[Operation]) -> Result<Vec<Result<Answer, Error>>, Error> {
        if let Some(operation) = operations.iter().find(|o| o.collection.is_some() || o.lease.is_some()) {
            let cause = format!(
                "its operation on key \"{}\" names a collection or a lease",
                errors::key_text(operation.key())
            );
            return Err(Error::misuse(
                "a batch can use only plain keys",
                cause,
                "run the operations with Client::commit",
            ));
        }
        let request =
            &v1::BatchRequest { operations: operations.iter().map(|o| o.kind.clone().into()).collect() };
        let (answer, node): (v1::BatchResponse, _) = match operations.iter().find(|o| !o.is_get()) {
            Some(first) => self.write(self.key_write(first.key(), BATCH, request)).await?,
            None => {
                let target = Target::of(operations.first().map(Operation::key));
                let call = |channel: Channel| channel.unary(BATCH, request);
                self.run_within(self.0.config.deadline, target, Effect::Read, call).await?
            }
        };
        decode_results(answer.results, operations.len(), &node.address)
    }
}

/// Converts the wire results, of which there must be exactly `expected`.
pub(crate) fn decode_results(
    results: Vec<v1::OperationResult>,
    expected: usize,
    endpoint: &str,
) -> Result<Vec<Result<Answer, Error>>, Error> {
    if results.len() != expected {
        return Err(Error::malformed_response(
            endpoint,
            "the number of results differs from the number of operations",
        ));
    }
    Ok(results.into_iter().map(|r| decode_result(r.kind, endpoint)).collect())
}

pub(crate) fn decode_result(kind: Option<Done>, endpoint: &str) -> Result<Answer, Error> {
    let plain = |version| Ok(Answer { version, value: None, existed: true });
    match kind {
        Some(Done::Get(r)) => {
            let value =
                value_from_wire(r.value).map_err(|e| Error::malformed_response(endpoint, &e.to_string()))?;
            Ok(Answer { version: r.version, value: Some(value), existed: true })
        }
        Some(Done::Put(r)) => plain(r.version),
        Some(Done::Delete(r)) => Ok(Answer { version: r.version, value: None, existed: r.existed }),
        Some(Done::TestAndSet(r)) => plain(r.version),
        Some(Done::AddOnNumber(r)) => {
            let value = r.value.and_then(|v| value_from_wire(Some(v)).ok());
            Ok(Answer { version: r.version, value, existed: true })
        }
        Some(Done::AddDelOnList(r)) => plain(r.version),
        Some(Done::Error(e)) => Err(Error::from_result(e, endpoint)),
        None => Err(Error::malformed_response(endpoint, "a result without a kind")),
    }
}
