//! One interface to the plain keys and to the keys of a collection. Each method passes its call on to the
//! client or to the collection. There, an unconditional put or delete is an ordinary edit, and a conditional
//! one is a single `Operation`.

mod in_transaction;
mod listing;
mod pages;
mod prefix;
mod usage;

pub use listing::{Listed, Listing};
pub use pages::{ListedPage, Pages};
pub use prefix::PrefixDeletion;
pub use usage::{Size, Usage};

use crate::route::Target;
use crate::{
    Answer, Client, Collection, Condition, Deleted, Description, Entry, Error, Item, Operation, Patch, Stale,
    Transaction, Ttl, Value, v1,
};
use proto::methods::{collections::DESCRIBE_ITEM, kv::DESCRIBE};
use proto::operations::OperationKind;
use std::time::Duration;

/// The plain keys, or the keys of one collection; see [`Client::keys`].
///
/// In a collection, a key's version is the revision that last modified it, and its TTL is that of its lease.
/// Results and errors are the same for both kinds, except that in a collection:
///
/// - `Condition::Version(0)` holds for a missing key;
/// - a string equals the same bytes;
/// - a TTL is rounded up to whole seconds.
///
/// ```no_run
/// use client::{Client, Value};
/// use std::time::Duration;
///
/// # async fn example(kv: Client) -> Result<(), client::Error> {
/// for keys in [kv.keys(None), kv.keys(Some("limits"))] {
///     let (_, hits) = keys.add_on_number("hits/ann", Value::int(1), Some(Duration::from_mins(1))).await?;
///     println!("{hits:?} in this minute");
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Keys(Kind);

#[derive(Clone, Debug)]
enum Kind {
    Plain(Client),
    Collection(Collection),
}

impl Client {
    /// Returns a handle to the keys of a collection, or with `None` to the plain keys.
    pub fn keys(&self, collection: Option<&str>) -> Keys {
        Keys(match collection {
            Some(name) => Kind::Collection(self.collection(name)),
            None => Kind::Plain(self.clone()),
        })
    }
}

fn entry(item: Option<Item>) -> Option<Entry> {
    let item = item?;
    Some(Entry { value: item.value?, version: item.changed })
}

fn description(item: Item, lease_ttl: Ttl) -> Option<Description> {
    let ttl = if item.lease == 0 { Ttl::Never } else { lease_ttl };
    Some(Description { value: item.value?, version: item.changed, ttl })
}

/// The time that a lease has left. The key's value has been read by now, so a failure here does not fail the
/// read.
async fn lease_ttl(collection: &Collection, lease: i64) -> Ttl {
    let request = v1::LeasesRequest { collection: collection.name().to_owned(), lease, ..Default::default() };
    match collection.client.leases(request).await {
        Ok(found) => found.leases.first().map_or(Ttl::Unknown, |l| Ttl::of(Some(l.left_milliseconds))),
        // The lease has ended since the key was read.
        Err(Error::NotFound(_)) => Ttl::Remaining(Duration::ZERO),
        Err(_) => Ttl::Unknown,
    }
}

impl Keys {
    /// As [`Client::get`].
    pub async fn get(&self, key: &str) -> Result<Option<Entry>, Error> {
        match &self.0 {
            Kind::Plain(client) => client.get(key).await,
            Kind::Collection(collection) => collection.get(key).await.map(entry),
        }
    }

    /// As [`Client::get_stale`].
    pub async fn get_stale(
        &self,
        key: &str,
        age_max: Option<Duration>,
    ) -> Result<Stale<Option<Entry>>, Error> {
        match &self.0 {
            Kind::Plain(client) => client.get_stale(key, age_max).await,
            Kind::Collection(collection) => Ok(collection.get_stale(key, age_max).await?.map(entry)),
        }
    }

    /// As [`Client::describe`].
    pub async fn describe(&self, key: &str) -> Result<Option<Description>, Error> {
        match &self.0 {
            Kind::Plain(client) => client.describe(key).await,
            Kind::Collection(collection) => {
                let Some(item) = collection.get(key).await? else { return Ok(None) };
                let ttl = if item.lease == 0 { Ttl::Never } else { lease_ttl(collection, item.lease).await };
                Ok(description(item, ttl))
            }
        }
    }

    /// As [`Client::describe_stale`]. The TTL of a lease is unknown, because only the leader counts it down.
    pub async fn describe_stale(
        &self,
        key: &str,
        age_max: Option<Duration>,
    ) -> Result<Stale<Option<Description>>, Error> {
        match &self.0 {
            Kind::Plain(client) => client.describe_stale(key, age_max).await,
            Kind::Collection(collection) => {
                Ok(collection.get_stale(key, age_max).await?.map(|item| description(item?, Ttl::Unknown)))
            }
        }
    }

    /// As [`Client::put_if`], or with a TTL as [`Client::put_for`].
    pub async fn put(
        &self,
        key: &str,
        value: Value,
        condition: Condition,
        ttl: Option<Duration>,
    ) -> Result<u64, Error> {
        let (collection, put) = match (&self.0, ttl) {
            (Kind::Plain(client), None) => return client.put_if(key, value, condition).await,
            (Kind::Plain(client), Some(ttl)) => return client.put_for(key, value, condition, ttl).await,
            (Kind::Collection(c), None) if condition == Condition::Always => return c.put(key, &value).await,
            (Kind::Collection(c), None) => (c, Operation::put(key, &value, condition)),
            (Kind::Collection(c), Some(ttl)) => (c, Operation::put_for(key, &value, condition, ttl)),
        };
        Ok(collection.apply_one(put).await?.version)
    }

    /// The time that a key has left, or `None` if it does not exist.
    pub async fn ttl(&self, key: &str) -> Result<Option<Ttl>, Error> {
        Ok(self.version_and_ttl(key).await?.map(|(_, ttl)| ttl))
    }

    /// Like [`Keys::describe`], but the value is not transferred.
    pub async fn version_and_ttl(&self, key: &str) -> Result<Option<(u64, Ttl)>, Error> {
        let read = match &self.0 {
            Kind::Plain(client) => {
                let request = &v1::GetRequest { key: key.to_owned(), stale: None, omit_value: true };
                let read =
                    client.call_at::<v1::DescribeResponse>(Target::Leader(key), DESCRIBE, request).await;
                read.map(|(found, _)| (found.version, found.ttl_milliseconds))
            }
            Kind::Collection(collection) => {
                let (name, key) = (collection.name(), key.to_owned());
                let request = &v1::DescribeItemRequest { collection: name.to_owned(), key, omit_value: true };
                let read = collection
                    .client
                    .call_at::<v1::DescribeItemResponse>(Target::Leader(name), DESCRIBE_ITEM, request)
                    .await;
                read.map(|(found, _)| (found.item.map_or(0, |item| item.changed), found.ttl_milliseconds))
            }
        };
        match read {
            Ok((version, ttl_milliseconds)) => Ok(Some((version, Ttl::of(ttl_milliseconds)))),
            Err(Error::NotFound(_)) => Ok(None),
            Err(e) => Err(e),
        }
    }

    /// As [`Client::set_ttl`]. A key in a collection moves to a new lease, or to none. Its former lease ends
    /// only if that was granted for a TTL and has no other keys.
    pub async fn set_ttl(
        &self,
        key: &str,
        ttl: Option<Duration>,
        condition: Condition,
    ) -> Result<u64, Error> {
        match &self.0 {
            Kind::Plain(client) => client.set_ttl(key, ttl, condition).await,
            Kind::Collection(collection) => {
                Ok(collection.apply_one(Operation::set_ttl(key, ttl, condition)).await?.version)
            }
        }
    }

    /// Like [`Keys::put`], but the key expires when it would have without this write; see
    /// [`Operation::keeping_ttl`].
    pub async fn put_keeping_ttl(&self, key: &str, value: Value, condition: Condition) -> Result<u64, Error> {
        Ok(self.write_keeping_ttl(Operation::put(key, &value, condition)).await?.version)
    }

    /// Runs one operation with [`Operation::keeping_ttl`].
    pub async fn write_keeping_ttl(&self, write: Operation) -> Result<Answer, Error> {
        let operation = write.keeping_ttl();
        match (&self.0, &operation.kind) {
            (Kind::Collection(collection), _) => collection.apply_one(operation).await,
            (Kind::Plain(client), OperationKind::KeepTtl(_)) => client.run_operation(operation).await,
            // `keeping_ttl` leaves a read, a deletion and a write that sets a TTL as they are.
            (Kind::Plain(client), _) => {
                client.batch(&[operation]).await?.pop().expect("each operation has a result")
            }
        }
    }

    /// As [`Client::delete_if`].
    pub async fn delete(&self, key: &str, condition: Condition) -> Result<Deleted, Error> {
        match &self.0 {
            Kind::Plain(client) => client.delete_if(key, condition).await,
            Kind::Collection(collection) if condition == Condition::Always => {
                let edited = collection.edit(crate::Edit::new().delete(crate::Span::key(key))).await?;
                Ok(Deleted {
                    existed: edited.results == [crate::EditOutcome::Deleted(1)],
                    version: edited.revision,
                })
            }
            Kind::Collection(collection) => {
                let Answer { existed, version, .. } =
                    collection.apply_one(Operation::delete(key, condition)).await?;
                Ok(Deleted { existed, version })
            }
        }
    }

    /// As [`Client::test_and_set`].
    pub async fn test_and_set(&self, key: &str, old: Value, new: Value) -> Result<u64, Error> {
        match &self.0 {
            Kind::Plain(client) => client.test_and_set(key, old, new).await,
            Kind::Collection(collection) => {
                Ok(collection.apply_one(Operation::test_and_set(key, &old, &new)).await?.version)
            }
        }
    }

    /// As [`Client::patch_if`].
    pub async fn patch(&self, key: &str, patch: &Patch, condition: Condition) -> Result<u64, Error> {
        match &self.0 {
            Kind::Plain(client) => client.patch_if(key, patch, condition).await,
            Kind::Collection(collection) => {
                Ok(collection.apply_one(Operation::patch(key, patch, condition)).await?.version)
            }
        }
    }

    /// As [`Client::add_on_number`], or with a TTL as [`Client::add_on_number_for`].
    pub async fn add_on_number(
        &self,
        key: &str,
        by: Value,
        ttl: Option<Duration>,
    ) -> Result<(u64, Option<Value>), Error> {
        match (&self.0, ttl) {
            (Kind::Plain(client), None) => client.add_on_number(key, by).await,
            (Kind::Plain(client), Some(ttl)) => client.add_on_number_for(key, by, ttl).await,
            (Kind::Collection(collection), None) => collection.add_on_number(key, &by).await,
            (Kind::Collection(collection), Some(ttl)) => collection.add_on_number_for(key, &by, ttl).await,
        }
    }

    /// As [`Client::prepare_and_commit`]. In a collection, as [`Collection::commit`].
    pub async fn commit(
        &self,
        operations: &[Operation],
    ) -> Result<Option<Vec<Result<Answer, Error>>>, Error> {
        match &self.0 {
            Kind::Plain(client) => client.prepare_and_commit(operations).await,
            Kind::Collection(collection) => collection.commit(operations).await,
        }
    }

    /// As [`Client::get_many`].
    pub async fn get_many(
        &self,
        keys: impl IntoIterator<Item = impl AsRef<str>>,
    ) -> Result<Vec<Option<Entry>>, Error> {
        match &self.0 {
            Kind::Plain(client) => client.get_many(keys).await,
            Kind::Collection(collection) => collection.get_many(keys).await,
        }
    }

    /// As [`Client::transaction`].
    pub async fn transaction<T, F, A>(&self, body: F) -> Result<T, Error>
    where
        F: Fn(Transaction) -> A,
        A: Future<Output = Result<T, Error>>,
    {
        match &self.0 {
            Kind::Plain(client) => client.transaction(body).await,
            Kind::Collection(collection) => collection.transaction(body).await,
        }
    }
}
