//! Reads a plain key with its TTL, and lists plain keys.

use crate::attempts::Effect;
use crate::calls::kv;
use crate::channel::Channel;
use crate::hedge::Retry;
use crate::route::Target;
use crate::stale::{self, Stale};
use crate::{Client, Error, Value};
use proto::client_api::value_from_wire;
use proto::methods::kv::DESCRIBE;
use proto::v1;
use std::time::Duration;

/// A stale listing also goes to the next node after this time. It reads every partition, so it is slower than
/// other reads.
pub(crate) const LISTING_HEDGE_DELAY: Duration = Duration::from_millis(500);

/// The time that a key has left.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ttl {
    /// It does not expire.
    Never,
    /// It expires after this time. A stale read gives an upper bound.
    Remaining(Duration),
    /// The ring has not reported it, as in a stale read of a collection.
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
        Ok(Description { value, version: answer.version, ttl: Ttl::of(answer.ttl_milliseconds) })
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
    /// The keys, in the requested order.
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

fn first_keys(prefix: &str, after: Option<&str>, limit: u32) -> v1::ListKeysRequest {
    v1::ListKeysRequest {
        prefix: prefix.to_owned(),
        after: after.map(str::to_owned),
        limit,
        ..Default::default()
    }
}

impl Client {
    /// Like [`Client::get`], with the key's remaining TTL.
    pub async fn describe(&self, key: &str) -> Result<Option<Description>, Error> {
        let request = &v1::GetRequest { key: key.to_owned(), stale: None, omit_value: false };
        let call = |channel: Channel| channel.unary::<v1::DescribeResponse>(DESCRIBE, request);
        // `true` marks a read, which is safe to retry.
        match self.run(Target::Leader(key), true, call).await {
            Ok((answer, node)) => Description::of(answer, &node.address).map(Some),
            Err(Error::NotFound(_)) => Ok(None),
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
        let call = |c| async move {
            kv(c).describe(v1::GetRequest { key: key.to_owned(), stale, omit_value: false }).await
        };
        match self
            .hedge(stale::HEDGE_DELAY, Retry::UntilResponse, Target::Leader(key), Effect::Read, call)
            .await
        {
            Ok((answer, node)) => {
                let staleness = answer.get_ref().stale;
                Ok(Stale::of(Some(Description::of(answer.into_inner(), &node.address)?), staleness))
            }
            Err(Error::NotFound(detail)) => Ok(Stale::missing(&detail)),
            Err(e) => Err(e),
        }
    }

    /// Lists the plain keys with `prefix` that this user may read, in byte order. To paginate, pass the last
    /// key of the previous page as `after`. A page has at most `limit` keys, where 0 means 1000, and never
    /// more than 10,000.
    ///
    /// A key that exists throughout is listed, but a page is no snapshot. Each call asks every node.
    pub async fn list_keys(&self, prefix: &str, after: Option<&str>, limit: u32) -> Result<KeyPage, Error> {
        Ok(self.list_page(&first_keys(prefix, after, limit)).await?.value)
    }

    /// Like [`Client::list_keys`], as a stale read: see [`Client::get_stale`]. Check
    /// [`KeyPage::partitions_missing`].
    pub async fn list_keys_stale(
        &self,
        prefix: &str,
        after: Option<&str>,
        limit: u32,
        age_max: Option<Duration>,
    ) -> Result<Stale<KeyPage>, Error> {
        let stale = Some(v1::StaleRead::within(age_max));
        self.list_page(&v1::ListKeysRequest { stale, ..first_keys(prefix, after, limit) }).await
    }

    async fn list_page(&self, request: &v1::ListKeysRequest) -> Result<Stale<KeyPage>, Error> {
        let call = |c| async move { kv(c).list_keys(request.clone()).await };
        let (answer, _) = match request.stale {
            Some(_) => {
                self.hedge(LISTING_HEDGE_DELAY, Retry::UntilResponse, Target::Near, Effect::Read, call)
                    .await?
            }
            None => self.run(Target::Near, true, call).await?,
        };
        let stale = answer.get_ref().stale;
        Ok(Stale::of(KeyPage::of(answer.into_inner()), stale))
    }
}
