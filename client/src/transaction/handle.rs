//! The operations that a transaction's closure can use.

use super::log::OPERATIONS_PER_CALL_MAX;
use super::run::Run;
use crate::batch::{Answer, Operation};
use crate::error::Error;
use crate::lease_ref::LeaseRef;
use crate::{Condition, Entry, Patch, Value};
use proto::v1::{ItemRange, ItemRangeResult};
use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex;

/// A transaction in progress, passed to the closure of [`crate::Client::transaction`] or
/// [`crate::Collection::transaction`].
///
/// Its operations see its own writes. Its reads may be mutually inconsistent. The closure's result or error
/// is then dropped, and the closure runs again. A panic is not caught, so return an error for a state that
/// should be impossible.
///
/// Clones are handles to the same transaction. Its operations execute sequentially, and fail once the closure
/// has returned. It keeps the values that it has read and written until then.
#[derive(Clone, Debug)]
pub struct Transaction {
    run: Arc<Mutex<Option<Run>>>,
    /// The collection of this handle's keys.
    collection: Option<String>,
}

impl Transaction {
    pub(super) fn begin(run: Run, collection: Option<String>) -> Transaction {
        Transaction { run: Arc::new(Mutex::new(Some(run))), collection }
    }

    /// Takes the run away from all handles.
    pub(super) async fn end(&self) -> Result<Run, Error> {
        self.run.lock().await.take().ok_or_else(has_ended)
    }

    /// Returns a handle to the same transaction, whose keys are those of the collection `name`. A transaction
    /// can use plain keys and one collection. An operation in a second collection fails, and so does the
    /// commit.
    ///
    /// The reads of the collection all have one revision. [`crate::Keys`] lists how its keys differ from
    /// plain keys.
    pub fn collection(&self, name: &str) -> Transaction {
        Transaction { run: Arc::clone(&self.run), collection: Some(name.to_owned()) }
    }

    /// Returns the value and version of `key`, or `None`. The transaction's own writes have version 0.
    pub async fn get(&self, key: &str) -> Result<Option<Entry>, Error> {
        entry_of(self.one(Operation::get(key)).await)
    }

    /// Like [`Transaction::get`] for each key, in their order. Up to 1000 keys take one call.
    pub async fn get_many(
        &self,
        keys: impl IntoIterator<Item = impl AsRef<str>>,
    ) -> Result<Vec<Option<Entry>>, Error> {
        let (gets, mut answers) = (gets_of(keys), Vec::new());
        for part in gets.chunks(OPERATIONS_PER_CALL_MAX) {
            answers.extend(self.run(part).await?);
        }
        answers.into_iter().map(entry_of).collect()
    }

    /// Writes `value` to `key` when the transaction commits. A small put takes no call of its own, so only
    /// the commit reports a missing permission.
    pub async fn put(&self, key: &str, value: &Value) -> Result<(), Error> {
        let put = Operation::put(key, value, Condition::Always);
        self.one(put).await.map(drop)
    }

    /// Like [`Transaction::put`], for a key that expires `ttl` after the commit.
    pub async fn put_for(&self, key: &str, value: &Value, ttl: Duration) -> Result<(), Error> {
        let put = Operation::put_for(key, value, Condition::Always, ttl);
        self.one(put).await.map(drop)
    }

    /// Like [`Transaction::put`], and attaches the key to a lease. The key must be in the lease's collection.
    pub async fn put_with(&self, key: &str, value: &Value, lease: impl Into<LeaseRef>) -> Result<(), Error> {
        let put = Operation::put_with(key, value, Condition::Always, lease);
        self.one(put).await.map(drop)
    }

    /// Like [`Transaction::put`], but the key keeps its time of expiry.
    pub async fn put_keeping_ttl(&self, key: &str, value: &Value) -> Result<(), Error> {
        self.one(Operation::put(key, value, Condition::Always).keeping_ttl()).await.map(drop)
    }

    /// Makes `key` expire `ttl` after the commit, or with `None` never. If the key does not exist, the
    /// transaction can no longer commit.
    pub async fn set_ttl(&self, key: &str, ttl: Option<Duration>) -> Result<(), Error> {
        self.one(Operation::set_ttl(key, ttl, Condition::Always)).await.map(drop)
    }

    /// Changes a part of the document at `key`. If that fails, the transaction can no longer commit.
    pub async fn patch(&self, key: &str, patch: &Patch) -> Result<(), Error> {
        self.one(Operation::patch(key, patch, Condition::Always)).await.map(drop)
    }

    /// Removes `key` when the transaction commits. Returns whether it exists.
    pub async fn delete(&self, key: &str) -> Result<bool, Error> {
        Ok(self.one(Operation::delete(key, Condition::Always)).await?.existed)
    }

    /// Writes `new` to `key` if its value is `old`. Otherwise the transaction can no longer commit.
    pub async fn test_and_set(&self, key: &str, old: &Value, new: &Value) -> Result<(), Error> {
        self.one(Operation::test_and_set(key, old, new)).await.map(drop)
    }

    /// Adds `by` to the number at `key` when the transaction commits. A missing key counts as zero, and a TTL
    /// keeps running.
    ///
    /// It reads nothing, so other writes of the key cause no conflict unless the transaction also reads or
    /// lists it. The commit fails if the value is no number, unless a put or a delete of the key follows.
    pub async fn incr(&self, key: &str, by: &Value) -> Result<(), Error> {
        let addition = Operation { collection: self.collection.clone(), ..Operation::add_on_number(key, by) };
        self.run.lock().await.as_mut().ok_or_else(has_ended)?.add(&addition)
    }

    /// Like [`Transaction::incr`], but it reads the key and returns the sum.
    pub async fn add_on_number(&self, key: &str, by: &Value) -> Result<Option<Value>, Error> {
        Ok(self.one(Operation::add_on_number(key, by)).await?.value)
    }

    /// Prepends `add` to the list at `key`, then removes the first occurrence of each of `remove`.
    pub async fn add_del_on_list(&self, key: &str, add: &[Value], remove: &[Value]) -> Result<(), Error> {
        self.one(Operation::add_del_on_list(key, add, remove)).await.map(drop)
    }

    /// Runs several operations in order, in one call.
    pub async fn run(&self, operations: &[Operation]) -> Result<Vec<Result<Answer, Error>>, Error> {
        let operations = self.own(operations);
        self.run.lock().await.as_mut().ok_or_else(has_ended)?.execute(&operations).await
    }

    /// As [`Run::read_range`].
    pub(crate) async fn read_range(&self, range: ItemRange) -> Result<ItemRangeResult, Error> {
        let mut run = self.run.lock().await;
        run.as_mut().ok_or_else(has_ended)?.read_range(self.collection.as_deref(), range).await
    }

    /// As [`Run::stage`].
    pub(super) async fn stage(&self, operations: &[Operation], prepares: bool) -> Result<(), Error> {
        let operations = self.own(operations);
        self.run.lock().await.as_mut().ok_or_else(has_ended)?.stage(&operations, prepares).await
    }

    /// Puts the operations that name no collection into that of this handle.
    fn own<'a>(&self, operations: &'a [Operation]) -> Cow<'a, [Operation]> {
        let Some(name) = &self.collection else { return Cow::Borrowed(operations) };
        let own = |o: &Operation| o.clone().in_collection(o.collection.as_ref().unwrap_or(name));
        operations.iter().map(own).collect()
    }

    async fn one(&self, operation: Operation) -> Result<Answer, Error> {
        let mut all = self.run(&[operation]).await?;
        all.pop().unwrap_or_else(|| Err(Error::malformed_response("the server", "no result of an operation")))
    }
}

pub(super) fn gets_of(keys: impl IntoIterator<Item = impl AsRef<str>>) -> Vec<Operation> {
    keys.into_iter().map(|key| Operation::get(key.as_ref())).collect()
}

pub(super) fn entry_of(answer: Result<Answer, Error>) -> Result<Option<Entry>, Error> {
    match answer {
        Ok(a) => Ok(a.value.map(|value| Entry { value, version: a.version })),
        Err(Error::NotFound(_)) => Ok(None),
        Err(e) => Err(e),
    }
}

fn has_ended() -> Error {
    let cause = "its handle was used after the closure had returned";
    Error::misuse("the transaction has ended", cause, "finish all operations inside the closure")
}
