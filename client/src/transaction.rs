//! Optimistic transactions on plain keys and one collection, written as closures or as lists of operations.
//!
//! `holding` has the loop that retries a transaction. Each pass is a `run`, which keeps its plain keys in
//! `plain` and its collection's keys in `items`. At its end, the run hands a `draft` to `commit`.

mod commit;
mod draft;
mod failure;
mod guard;
mod handle;
mod holding;
mod items;
mod log;
mod plain;
mod points;
mod retries;
mod run;
mod unsent;

pub use guard::Guard;
pub use handle::Transaction;
pub use holding::Holding;
pub(crate) use points::{Decider, Points};

use crate::batch::{Answers, Operation};
use crate::collection::Collection;
use crate::error::Error;
use crate::{Client, Entry};
use handle::gets_of;

impl Client {
    /// Runs `body` as a transaction and commits it: strictly serializable over all keys that it touches.
    ///
    /// After a conflict, the closure is retried until it commits or the deadline passes, so it should have no
    /// side effects outside the transaction. If it returns an error, nothing is committed. If the commit's
    /// response is lost, the client sends it again, and returns [`Error::Unknown`] only if no node can report
    /// the outcome in time. [`Transaction::collection`] adds the keys of one collection, and
    /// [`Client::holding`] requires a lock or a lease.
    ///
    /// An `Ok` commits the writes so far, so make the application's own checks before the first write.
    ///
    /// ```no_run
    /// # use client::{Client, Error, Value};
    /// # async fn example(kv: &Client) -> Result<(), Error> {
    /// kv.transaction(|tx| async move {
    ///     tx.add_on_number("alice", &Value::int(-10)).await?;
    ///     tx.add_on_number("bob", &Value::int(10)).await
    /// })
    /// .await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn transaction<T, F, A>(&self, body: F) -> Result<T, Error>
    where
        F: Fn(Transaction) -> A,
        A: Future<Output = Result<T, Error>>,
    {
        self.holding_nothing().transaction(body).await
    }

    /// Returns the entries that `keys` had at one instant, in their order, with `None` for a missing key.
    ///
    /// Up to 1000 keys with 64 MiB of values take one call. More can end in [`Error::Conflict`] if they keep
    /// changing.
    pub async fn get_many(
        &self,
        keys: impl IntoIterator<Item = impl AsRef<str>>,
    ) -> Result<Vec<Option<Entry>>, Error> {
        let gets = gets_of(keys);
        self.holding_nothing().get_many(&gets).await
    }

    /// Runs `operations` in order as one transaction, at most once. If one fails, nothing is written, and
    /// that error is returned. Some of them may be in one collection; see [`Operation::in_collection`].
    ///
    /// Up to 1000 operations take one call, which the server retries after a conflict, so it suits contended
    /// keys.
    ///
    /// `Ok` means committed. Among the results, a get of a missing key is [`Error::NotFound`]. They are
    /// `None` if the response was lost and a node has confirmed the commit, or if their values exceed 64 MiB.
    /// If the request was lost, it runs again. The error is [`Error::Unknown`] only if no node can tell the
    /// outcome in time.
    pub async fn commit(&self, operations: &[Operation]) -> Result<Option<Answers>, Error> {
        self.holding_nothing().commit(operations).await
    }

    /// Like [`Client::commit`], but at first it runs the operations in one call and commits them in another.
    /// Its results then survive a lost response. Only after a conflict does the server take over the retries.
    pub async fn prepare_and_commit(&self, operations: &[Operation]) -> Result<Option<Answers>, Error> {
        self.holding_nothing().commit_operations(operations, true).await
    }

    /// Returns a way to run transactions that commit only while a lock, a leadership or a lease is held.
    ///
    /// ```no_run
    /// # use client::{Client, Error, Value};
    /// # use std::time::Duration;
    /// # async fn example(kv: &Client, worker_lease: i64) -> Result<(), Error> {
    /// let lock = kv.collection("control").lock("leader", Duration::from_secs(10)).await?;
    /// let assign = |tx: client::Transaction| async move {
    ///     tx.put("job/7", &Value::string("running")).await?;
    ///     tx.collection("control").put_with("claim/7", &Value::string("ann"), worker_lease).await
    /// };
    /// kv.holding(&lock).transaction(assign).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn holding(&self, guard: impl Into<Guard>) -> Holding {
        self.holding_nothing().holding(guard)
    }

    fn holding_nothing(&self) -> Holding {
        Holding::new(self, None)
    }
}

impl Collection {
    /// As [`Client::transaction`], for the keys of this collection. Its reads all have one revision.
    pub async fn transaction<T, F, A>(&self, body: F) -> Result<T, Error>
    where
        F: Fn(Transaction) -> A,
        A: Future<Output = Result<T, Error>>,
    {
        self.holding_nothing().transaction(body).await
    }

    /// Returns the entries that `keys` had at one revision, in their order, with `None` for a missing key. Up
    /// to 1000 keys take one call, unless their values are very large.
    pub async fn get_many(
        &self,
        keys: impl IntoIterator<Item = impl AsRef<str>>,
    ) -> Result<Vec<Option<Entry>>, Error> {
        let gets = gets_of(keys);
        self.holding_nothing().get_many(&gets).await
    }

    /// As [`Client::commit`], for the keys of this collection. All changes get one revision.
    pub async fn commit(&self, operations: &[Operation]) -> Result<Option<Answers>, Error> {
        self.holding_nothing().commit(operations).await
    }

    /// As [`Client::holding`], for transactions on the keys of this collection.
    pub fn holding(&self, guard: impl Into<Guard>) -> Holding {
        self.holding_nothing().holding(guard)
    }

    fn holding_nothing(&self) -> Holding {
        Holding::new(&self.client, Some(self.name()))
    }
}
