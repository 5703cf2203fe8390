//! Reads a plain key with its TTL, and lists plain keys.

use crate::attempts::Effect;
use crate::calls::kv;
use crate::hedge::Retry;
use crate::stale::{self, Stale};
use crate::{Client, Entry, Error, Value};
use proto::client_api::value_from_wire;
use proto::v1;
use std::time::Duration;
use tonic::Code;

/// A stale listing also goes to the next node after this time. It reads every partition, so it is slower than other reads.
const LISTING_HEDGE_DELAY: Duration = Duration::from_millis(500);

/// The time that a key has left.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ttl {
    /// It does not expire.
    Never,
    /// It expires after this time. A stale read gives an upper bound.
    Remaining(Duration),
    /// The ring has not reported it, as when a member runs a release before 0.4.
    Unknown,
}

impl Ttl {
    pub(crate) fn of(milliseconds: Option<u64>) -> Ttl {
        milliseconds.map_or(Ttl::Never, |ms| Ttl::Remaining(Duration::from_millis(ms)))
    }
}

/// One version of a key, with its TTL.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Description {
    /// The value.
    pub value: Value,
    /// The version.
    pub version: u64,
    /// The TTL of that version.
    pub ttl: Ttl,
}

impl Description {
    fn of(answer: v1::DescribeResponse, endpoint: &str) -> Result<Description, Error> {
        let value =
            value_from_wire(answer.value).map_err(|e| Error::malformed_response(endpoint, &e.to_string()))?;
        let ttl = if answer.is_ttl_unknown { Ttl::Unknown } else { Ttl::of(answer.ttl_milliseconds) };
        Ok(Description { value, version: answer.version, ttl })
    }

    fn without_ttl(Entry { value, version }: Entry) -> Description {
        Description { value, version, ttl: Ttl::Unknown }
    }
}

/// A key without its value.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ListedKey {
    /// The key.
    pub key: String,
    /// Its version.
    pub version: u64,
    /// The encoded size of its value.
    pub value_bytes: u64,
    /// Its TTL.
    pub ttl: Ttl,
}

/// One page of plain keys.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct KeyPage {
    /// The keys, in byte order.
    pub keys: Vec<ListedKey>,
    /// Whether more keys may follow. The page is then not empty, but it may be shorter than the limit.
    pub is_more: bool,
    /// In a stale read, the number of partitions without a reachable replica. Their keys are missing.
    pub partitions_missing: u32,
}

impl KeyPage {
    pub(crate) fn of(answer: v1::ListKeysResponse) -> KeyPage {
        let v1::ListKeysResponse { keys, is_more, partitions_missing, .. } = answer;
        let listed = |v1::ListedKey { key, version, value_bytes, ttl_milliseconds }| ListedKey {
            key,
            version,
            value_bytes,
            ttl: Ttl::of(ttl_milliseconds),
        };
        KeyPage { keys: keys.into_iter().map(listed).collect(), is_more, partitions_missing }
    }
}

fn is_unimplemented(e: &Error) -> bool {
    e.detail().is_some_and(|detail| detail.status == Code::Unimplemented)
}

impl Client {
    /// Like [`Client::get`], with the key's remaining TTL.
    pub async fn describe(&self, key: &str) -> Result<Option<Description>, Error> {
        let call =
            |c| async move { kv(c).describe(v1::GetRequest { key: key.to_owned(), stale: None }).await };
        match self.run(Some(key), true, call).await {
            Ok((answer, node)) => Description::of(answer.into_inner(), &node.address).map(Some),
            Err(Error::NotFound(_)) => Ok(None),
            Err(e) if is_unimplemented(&e) => Ok(self.get(key).await?.map(Description::without_ttl)),
            Err(e) => Err(e),
        }
    }

    /// Like [`Client::describe`], as a stale read: see [`Client::get_stale`].
    pub async fn describe_stale(
        &self,
        key: &str,
        age_max: Option<Duration>,
    ) -> Result<Stale<Option<Description>>, Error> {
        let stale = Some(v1::StaleRead::within(age_max));
        let call = |c| async move { kv(c).describe(v1::GetRequest { key: key.to_owned(), stale }).await };
        match self.hedge(stale::HEDGE_DELAY, Retry::UntilResponse, key, Effect::Read, call).await {
            Ok((answer, node)) => {
                let staleness = answer.get_ref().stale;
                Ok(Stale::of(Some(Description::of(answer.into_inner(), &node.address)?), staleness))
            }
            Err(Error::NotFound(detail)) => Ok(Stale::missing(&detail)),
            Err(e) if is_unimplemented(&e) => {
                Ok(self.get_stale(key, age_max).await?.map(|entry| entry.map(Description::without_ttl)))
            }
            Err(e) => Err(e),
        }
    }

    /// Lists the plain keys with `prefix` that this user may read, in byte order. To paginate, pass the last key of the
    /// previous page as `after`. A page has at most `limit` keys, where 0 means 1000, and never more than 10,000.
    ///
    /// A key that exists throughout is listed, but a page is no snapshot. Each call asks every node.
    pub async fn list_keys(&self, prefix: &str, after: Option<&str>, limit: u32) -> Result<KeyPage, Error> {
        Ok(self.list_page(prefix, after, limit, None).await?.value)
    }

    /// Like [`Client::list_keys`], as a stale read: see [`Client::get_stale`]. Check [`KeyPage::partitions_missing`].
    pub async fn list_keys_stale(
        &self,
        prefix: &str,
        after: Option<&str>,
        limit: u32,
        age_max: Option<Duration>,
    ) -> Result<Stale<KeyPage>, Error> {
        self.list_page(prefix, after, limit, Some(v1::StaleRead::within(age_max))).await
    }

    async fn list_page(
        &self,
        prefix: &str,
        after: Option<&str>,
        limit: u32,
        stale: Option<v1::StaleRead>,
    ) -> Result<Stale<KeyPage>, Error> {
        let call = |c| async move {
            let (prefix, after) = (prefix.to_owned(), after.map(str::to_owned));
            kv(c).list_keys(v1::ListKeysRequest { prefix, after, limit, stale }).await
        };
        let (answer, _) = match stale {
            Some(_) => {
                self.hedge(LISTING_HEDGE_DELAY, Retry::UntilResponse, prefix, Effect::Read, call).await?
            }
            None => self.run(Some(prefix), true, call).await?,
        };
        let stale = answer.get_ref().stale;
        Ok(Stale::of(KeyPage::of(answer.into_inner()), stale))
    }
}
