//! Collections: ordered keys with leases and an MVCC history.

mod edit;
mod key_versions;
mod lease;
mod lock;
mod operations;
mod range;
mod revisions;
mod watch;

pub use edit::{Compare, Edit, Edited, Outcome};
pub use key_versions::{History, UndoOptions};
pub use lease::Lease;
pub use lock::{Blocker, Leadership, Lock};
pub use range::{Item, Page, Range, Span};
pub use revisions::{RevisionSummary, Revisions};
pub use watch::{Event, Revision, Watch};

use crate::attempts::Effect;
use crate::call_stream::Encode;
use crate::channel::Channel;
use crate::error::Error;
use crate::find::{Filter, Find, FindPage};
use crate::hedge::Retry;
use crate::lease_ref::LeaseRef;
use crate::pool::Node;
use crate::route::Target;
use crate::stale::{self, Stale};
use crate::unary::decoded;
use crate::{Client, Condition, Operation, Patch, Value};
use prost::Message;
use proto::methods::collections;
use proto::v1;
use proto::v1::collections_client::CollectionsClient;
use std::sync::Arc;
use std::time::Duration;
use tonic::Status;

/// The page size of [`Collection::list`].
const PAGE_KEYS: u64 = 1000;

/// A named collection of keys, which are separate from all other keys.
///
/// A collection has one revision, which increases with each change. Earlier revisions can be read until they
/// are compacted.
///
/// ```no_run
/// use client::{Client, Span, Value};
/// use std::time::Duration;
///
/// # async fn example(kv: Client) -> Result<(), client::Error> {
/// let jobs = kv.collection("jobs");
/// let revision = jobs.put("mail/1", &Value::string("to ann")).await?;
///
/// // Delivers each later revision whole and exactly once, even across a failover.
/// let mut watch = jobs.watch(Span::prefix("mail/"), Some(revision + 1)).await?;
///
/// let lock = jobs.lock("mail", Duration::from_secs(10)).await?;
/// println!("the token {} is higher than that of all before", lock.token());
/// lock.unlock().await?;
///
/// println!("{:?}", watch.next().await?.events);
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Collection {
    pub(crate) client: Client,
    name: Arc<str>,
    /// If set, idempotent calls are *hedged*: after this delay without an answer, they go to another node
    /// too.
    hedge_delay: Option<Duration>,
}

impl Client {
    /// Returns a handle to the named collection. A collection is created implicitly by its first write.
    pub fn collection(&self, name: &str) -> Collection {
        Collection { client: self.clone(), name: name.into(), hedge_delay: None }
    }

    /// Lists the non-empty collections. The flag says whether the list is complete.
    pub async fn collections(&self) -> Result<(Vec<Summary>, bool), Error> {
        let answer = self.list_collections().await?;
        let summary = |c: v1::CollectionSummary| {
            let v1::CollectionSummary { name, revision, keys, leases, bytes, .. } = c;
            Summary { name, revision, keys, leases, bytes }
        };
        Ok((answer.collections.into_iter().map(summary).collect(), answer.is_whole))
    }
}

/// Statistics of a collection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Summary {
    /// The collection's name.
    pub name: String,
    /// The current revision.
    pub revision: u64,
    /// The number of keys.
    pub keys: u64,
    /// The number of leases.
    pub leases: u64,
    /// Approximate memory use, including history.
    pub bytes: u64,
}

impl Collection {
    /// The collection's name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Reads a key, or returns `None` if it does not exist.
    pub async fn get(&self, key: &str) -> Result<Option<Item>, Error> {
        Ok(self.range(Range::of(Span::key(key))).await?.items.pop())
    }

    /// Writes a key, detaching it from any lease, and returns the new revision.
    pub async fn put(&self, key: &str, value: &Value) -> Result<u64, Error> {
        Ok(self.edit(Edit::new().put(key, value)).await?.revision)
    }

    /// Like [`Client::patch`]. The key keeps its lease. Returns the revision that last modified it.
    pub async fn patch(&self, key: &str, patch: &Patch) -> Result<u64, Error> {
        Ok(self.apply_one(Operation::patch(key, patch, Condition::Always)).await?.version)
    }

    /// Like [`Client::add_on_number`]. The key keeps its lease. Returns the revision that last modified it,
    /// and the sum.
    pub async fn add_on_number(&self, key: &str, by: &Value) -> Result<(u64, Option<Value>), Error> {
        self.apply_one(Operation::add_on_number(key, by)).await.map(|done| (done.version, done.value))
    }

    /// Like [`Client::add_del_on_list`]. The key keeps its lease. Returns the revision that last modified it.
    pub async fn add_del_on_list(&self, key: &str, add: &[Value], remove: &[Value]) -> Result<u64, Error> {
        Ok(self.apply_one(Operation::add_del_on_list(key, add, remove)).await?.version)
    }

    /// Returns one page of the keys that match. All pages of a find are read at one revision.
    pub async fn find(&self, find: &Find) -> Result<FindPage, Error> {
        self.client.find_in(self.name(), find).await
    }

    /// Deletes the keys in `span` and returns how many existed.
    pub async fn delete(&self, span: Span) -> Result<u64, Error> {
        let edited = self.edit(Edit::new().delete(span)).await?;
        Ok(edited.results.iter().map(|r| if let Outcome::Deleted(n) = r { *n } else { 0 }).sum())
    }

    /// Reads keys at a single revision.
    pub async fn range(&self, range: Range) -> Result<Page, Error> {
        Ok(self.read_page(range, None).await?.value)
    }

    /// Reads all keys in `span` at a single revision, paginating as needed.
    pub async fn list(&self, span: Span) -> Result<Page, Error> {
        Ok(self.read_all(span, None).await?.value)
    }

    /// Like [`Collection::get`], as a stale read: see [`Client::get_stale`].
    pub async fn get_stale(
        &self,
        key: &str,
        age_max: Option<Duration>,
    ) -> Result<Stale<Option<Item>>, Error> {
        Ok(self.range_stale(Range::of(Span::key(key)), age_max).await?.map(|mut page| page.items.pop()))
    }

    /// Like [`Collection::range`], as a stale read: see [`Client::get_stale`].
    pub async fn range_stale(&self, range: Range, age_max: Option<Duration>) -> Result<Stale<Page>, Error> {
        self.read_page(range, Some(v1::StaleRead::within(age_max))).await
    }

    /// Like [`Collection::list`], as a stale read: see [`Client::get_stale`].
    pub async fn list_stale(&self, span: Span, age_max: Option<Duration>) -> Result<Stale<Page>, Error> {
        self.read_all(span, Some(v1::StaleRead::within(age_max))).await
    }

    async fn read_page(&self, range: Range, stale: Option<v1::StaleRead>) -> Result<Stale<Page>, Error> {
        let request = v1::RangeRequest { collection: self.name.to_string(), stale, ..range.0 };
        let call = |channel: Channel| channel.unary::<v1::RangeResponse>(collections::RANGE, &request);
        let (answer, node) = match stale {
            // Any replica can answer a stale read, so it is always hedged.
            Some(_) => {
                self.client
                    .hedge(
                        stale::HEDGE_DELAY,
                        Retry::UntilResponse,
                        Target::Leader(&self.name),
                        Effect::Read,
                        call,
                    )
                    .await?
            }
            None => self.run_as(Effect::Read, call).await?,
        };
        let staleness = answer.stale;
        Ok(Stale::of(Page::of(answer, &node.address)?, staleness))
    }

    /// Reads all pages. The first one fixes the revision, and thereby the age, so the others accept any age.
    async fn read_all(&self, span: Span, stale: Option<v1::StaleRead>) -> Result<Stale<Page>, Error> {
        let range = Range::of(span).limit(PAGE_KEYS);
        let Stale { value: mut all, age } = self.read_page(range.clone(), stale).await?;
        let any_age = stale.map(|_| v1::StaleRead::default());
        while all.is_more
            && let Some(last) = all.items.last()
        {
            let next = self.read_page(range.clone().after(&last.key).at(all.revision), any_age).await?.value;
            all.items.extend(next.items);
            all.is_more = next.is_more;
        }
        all.count = u64::try_from(all.items.len()).unwrap_or(u64::MAX);
        Ok(Stale { value: all, age })
    }

    /// Applies a conditional change to any number of keys atomically, in one revision, like etcd's `Txn`.
    pub async fn edit(&self, edit: Edit) -> Result<Edited, Error> {
        self.edit_as(edit, Effect::Write).await
    }

    async fn edit_as(&self, edit: Edit, effect: Effect) -> Result<Edited, Error> {
        let request = &v1::EditRequest { collection: self.name.to_string(), ..edit.0 };
        let (answer, node) = self.call_as(collections::EDIT, request, effect).await?;
        Edited::of(answer, &node.address)
    }

    /// Watches `span` from revision `from`, which may be in the past, or from now if it is `None`. The watch
    /// is established when this returns.
    pub async fn watch(&self, span: Span, from: Option<u64>) -> Result<Watch, Error> {
        Watch::begin(self.clone(), span, from, None).await
    }

    /// Like [`Collection::watch`], for the documents that match. One that stops matching is reported as
    /// deleted.
    pub async fn watch_matching(
        &self,
        span: Span,
        from: Option<u64>,
        filter: Filter,
    ) -> Result<Watch, Error> {
        Watch::begin(self.clone(), span, from, Some(filter)).await
    }

    /// Grants a lease that is renewed until it is dropped. Its keys are deleted immediately when it is
    /// dropped, and within `ttl` (at least one second) if this process dies.
    pub async fn lease(&self, ttl: Duration) -> Result<Lease, Error> {
        Lease::grant(self.clone(), ttl).await
    }

    /// Discards the history before `revision`.
    pub async fn compact(&self, revision: u64) -> Result<(), Error> {
        let request = v1::CompactRequest { collection: self.name.to_string(), revision };
        self.call::<v1::CompactResponse>(collections::COMPACT, &request).await.map(drop)
    }

    /// Grants a lease that is not renewed, and returns its ID. Its keys are deleted after `ttl` (at least one
    /// second).
    pub async fn grant(&self, ttl: Duration) -> Result<i64, Error> {
        self.grant_as(ttl, false).await
    }

    /// Like [`Collection::grant`], for a lease that only gives keys a TTL. It also ends when its last
    /// key is deleted or moves to another lease.
    pub async fn grant_for_keys(&self, ttl: Duration) -> Result<i64, Error> {
        self.grant_as(ttl, true).await
    }

    /// Names a lease of this collection that was granted elsewhere.
    pub fn lease_by_id(&self, id: i64) -> LeaseRef {
        LeaseRef { collection: Some(self.name.to_string()), id }
    }

    async fn grant_as(&self, ttl: Duration, ends_with_keys: bool) -> Result<i64, Error> {
        let ttl_seconds = edit::ttl_seconds(ttl);
        let request =
            v1::GrantRequest { collection: self.name.to_string(), ttl_seconds, lease: 0, ends_with_keys };
        Ok(self.call::<v1::GrantResponse>(collections::GRANT, &request).await?.0.lease)
    }

    /// Makes a unary call at the collection's leader.
    pub(crate) async fn call<T: Message + Default>(
        &self,
        path: &'static str,
        request: &dyn Encode,
    ) -> Result<(T, Arc<Node>), Error> {
        self.call_as(path, request, Effect::of(path)).await
    }

    /// Like [`Collection::call`], for a request that has another effect than is usual for its method.
    async fn call_as<T: Message + Default>(
        &self,
        path: &'static str,
        request: &dyn Encode,
        effect: Effect,
    ) -> Result<(T, Arc<Node>), Error> {
        if effect == Effect::Write {
            return self.client.write(self.client.collection_write(&self.name, path, request)).await;
        }
        let (response, node) =
            self.run_as(effect, |channel: Channel| channel.unary_encoded(path, request)).await?;
        Ok((decoded(response, &node)?, node))
    }

    async fn run_as<T, F, A>(&self, effect: Effect, call: F) -> Result<(T, Arc<Node>), Error>
    where
        F: Fn(Channel) -> A,
        A: Future<Output = Result<T, Status>>,
    {
        match self.hedge_delay.filter(|_| effect != Effect::Write) {
            Some(delay) => self.client.run_hedged(delay, Target::Leader(&self.name), effect, call).await,
            None => self.client.run_as(Target::Leader(&self.name), effect, call).await,
        }
    }

    async fn revoke(&self, lease: i64) -> Result<(), Error> {
        let request = v1::RevokeRequest { collection: self.name.to_string(), lease };
        match self.call::<v1::RevokeResponse>(collections::REVOKE, &request).await {
            // A lease that has already ended counts as revoked.
            Ok(_) | Err(Error::NotFound(_)) => Ok(()),
            Err(e) => Err(e),
        }
    }
}
