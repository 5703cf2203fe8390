//! The operations on one plain key.

use crate::batch::{Answer, Operation, decode_result};
use crate::call_stream::Encode;
use crate::calls::ttl_milliseconds;
use crate::channel::{Channel, decode};
use crate::route::Target;
use crate::{Client, Condition, Deleted, Entry, Error, Patch, Value};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use proto::client_api::{value_for_request, value_from_wire};
use proto::methods::{collections, kv};
use proto::operations::OperationKind as Op;
use proto::v1;
use proto::v1::operation_result::Kind as Done;
use std::time::Duration;
use tonic::Status;

impl Client {
    /// Returns the value and version of `key`, or `None` if it does not exist. Linearizable.
    pub async fn get(&self, key: &str) -> Result<Option<Entry>, Error> {
        match self.run_operation(Operation::get(key)).await {
            Ok(Answer { value, version, .. }) => Ok(value.map(|value| Entry { value, version })),
            Err(Error::NotFound(_)) => Ok(None),
            Err(e) => Err(e),
        }
    }

    /// Writes `value` to `key` and returns the new version.
    pub async fn put(&self, key: &str, value: Value) -> Result<u64, Error> {
        self.put_if(key, value, Condition::Always).await
    }

    /// Writes `value` to `key` and returns the new version, or [`Error::Conflict`] if `condition` does not
    /// hold.
    pub async fn put_if(&self, key: &str, value: Value, condition: Condition) -> Result<u64, Error> {
        Ok(self.run_operation(Operation::put(key, &value, condition)).await?.version)
    }

    /// Writes `value` to `key` with a time to live, if `condition` holds, and returns the new version. The
    /// key is deleted within a second after `ttl` has passed, unless it is overwritten first.
    pub async fn put_for(
        &self,
        key: &str,
        value: Value,
        condition: Condition,
        ttl: Duration,
    ) -> Result<u64, Error> {
        Ok(self.run_operation(Operation::put_for(key, &value, condition, ttl)).await?.version)
    }

    /// Makes `key` expire after `ttl` from now, or with `None` never, if `condition` holds. The value stays,
    /// and the key gets a new version, which is returned. Fails with [`Error::NotFound`] if the key does not
    /// exist.
    pub async fn set_ttl(
        &self,
        key: &str,
        ttl: Option<Duration>,
        condition: Condition,
    ) -> Result<u64, Error> {
        Ok(self.run_operation(Operation::set_ttl(key, ttl, condition)).await?.version)
    }

    /// Removes `key`. A missing key is not an error.
    pub async fn delete(&self, key: &str) -> Result<Deleted, Error> {
        self.delete_if(key, Condition::Always).await
    }

    /// Removes `key` if `condition` holds.
    pub async fn delete_if(&self, key: &str, condition: Condition) -> Result<Deleted, Error> {
        let answer = self.run_operation(Operation::delete(key, condition)).await?;
        Ok(Deleted { existed: answer.existed, version: answer.version })
    }

    /// Compare-and-swap: writes `new` to `key` if its value is `old`, and returns the new version. Fails with
    /// [`Error::Conflict`], which has the current value, or with [`Error::NotFound`] if the key does not
    /// exist.
    pub async fn test_and_set(&self, key: &str, old: Value, new: Value) -> Result<u64, Error> {
        Ok(self.run_operation(Operation::test_and_set(key, &old, &new)).await?.version)
    }

    /// Adds `by`, an integer or a double, to the number at `key`; a missing key counts as zero. Returns the
    /// new version and the sum. The sum is `None` if the node no longer has it, although the addition was
    /// applied. The key keeps its time of expiry; see also [`Client::add_on_number_for`].
    pub async fn add_on_number(&self, key: &str, by: Value) -> Result<(u64, Option<Value>), Error> {
        let answer = self.run_operation(Operation::add_on_number(key, &by)).await?;
        Ok((answer.version, answer.value))
    }

    /// Like [`Client::add_on_number`], for a counter that expires: a TTL that is running is kept, and a key
    /// without one gets `ttl`. Adding zero to an existing key changes nothing.
    pub async fn add_on_number_for(
        &self,
        key: &str,
        by: Value,
        ttl: Duration,
    ) -> Result<(u64, Option<Value>), Error> {
        let (by, ttl_milliseconds) = (Some(value_for_request(&by)), ttl_milliseconds(ttl));
        let request = &v1::AddOnNumberForRequest { key: key.to_owned(), by, ttl_milliseconds };
        let write = self.key_write(key, kv::ADD_ON_NUMBER_FOR, request);
        let (answer, _) = self.write::<v1::AddOnNumberResponse>(write).await?;
        Ok((answer.version, answer.value.and_then(|v| value_from_wire(Some(v)).ok())))
    }

    /// Prepends `add` to the list at `key`, then removes the first occurrence of each of `remove`; a missing
    /// key counts as the empty list. Returns the new version.
    pub async fn add_del_on_list(&self, key: &str, add: &[Value], remove: &[Value]) -> Result<u64, Error> {
        Ok(self.run_operation(Operation::add_del_on_list(key, add, remove)).await?.version)
    }

    /// Changes a part of the document at `key`, atomically and exactly once, and returns its version.
    /// Concurrent patches of different fields do not conflict. Fails with [`Error::Conflict`] if a JSON Patch
    /// fails a `test` or names a missing path.
    pub async fn patch(&self, key: &str, patch: &Patch) -> Result<u64, Error> {
        self.patch_if(key, patch, Condition::Always).await
    }

    /// Like [`Client::patch`], if `condition` holds.
    pub async fn patch_if(&self, key: &str, patch: &Patch, condition: Condition) -> Result<u64, Error> {
        Ok(self.run_operation(Operation::patch(key, patch, condition)).await?.version)
    }

    /// Runs an operation with retries. The answer to a get has a value.
    pub(crate) fn run_operation(&self, operation: Operation) -> BoxFuture<'_, Result<Answer, Error>> {
        // An `async fn` would be compiled again in each crate that awaits it.
        Box::pin(async move {
            let (key, mut wrapped) = (operation.key(), None);
            let Method { path, request, read } = Method::of(&operation.kind, &mut wrapped);
            let (response, node) = if operation.is_get() {
                // `true` marks the call as a read, which is always safe to repeat.
                self.run(Target::Reader(key), true, |channel: Channel| channel.unary_encoded(path, request))
                    .await?
            } else {
                self.write_encoded(self.key_write(key, path, request)).await?
            };
            let done = read(response)
                .map_err(|status| Error::malformed_response(&node.address, status.message()))?;
            decode_result(Some(done), &node.address)
        })
    }
}

/// The call that runs an operation.
struct Method<'a> {
    path: &'static str,
    request: &'a dyn Encode,
    /// Gives the response the form that it has in a batch.
    read: fn(Bytes) -> Result<Done, Status>,
}

impl<'a> Method<'a> {
    /// Most operations contain their call's request. For the others it is built here, and `wrapped` owns it.
    fn of(operation: &'a Op, wrapped: &'a mut Option<Box<dyn Encode + Send>>) -> Method<'a> {
        let method =
            |path: &'static str, request: &'a dyn Encode, read: fn(Bytes) -> Result<Done, Status>| Method {
                path,
                request,
                read,
            };
        match operation {
            Op::Get(r) => method(kv::GET, r, |b| decode(b).map(Done::Get)),
            Op::Put(r) => method(kv::PUT, r, |b| decode(b).map(Done::Put)),
            Op::Delete(r) => method(kv::DELETE, r, |b| decode(b).map(Done::Delete)),
            Op::TestAndSet(r) => method(kv::TEST_AND_SET, r, |b| decode(b).map(Done::TestAndSet)),
            Op::AddOnNumber(r) => method(kv::ADD_ON_NUMBER, r, |b| decode(b).map(Done::AddOnNumber)),
            Op::AddDelOnList(r) => method(kv::ADD_DEL_ON_LIST, r, |b| decode(b).map(Done::AddDelOnList)),
            Op::SetTtl(r) => method(kv::SET_TTL, r, |b| decode(b).map(Done::Put)),
            Op::Patch(r) => method(kv::PATCH, r, |b| {
                Ok(Done::Put(v1::PutResponse { version: decode::<v1::PatchResponse>(b)?.version }))
            }),
            Op::PutFor(r) => {
                let request = v1::PutForRequest { put: r.put.clone(), ttl_milliseconds: r.ttl_milliseconds };
                let request: &'a (dyn Encode + Send) = &**wrapped.insert(Box::new(request));
                method(collections::PUT_FOR, request, |b| decode(b).map(Done::Put))
            }
            // The write may be of several kinds. The result of an addition has room for the answers to all of
            // them.
            Op::KeepTtl(write) => {
                let request = v1::KeepTtlRequest { write: Some(write.clone()) };
                let request: &'a (dyn Encode + Send) = &**wrapped.insert(Box::new(request));
                method(kv::KEEP_TTL, request, |b| {
                    let v1::KeepTtlResponse { version, value } = decode(b)?;
                    Ok(Done::AddOnNumber(v1::AddOnNumberResponse { version, value }))
                })
            }
        }
    }
}
