//! Stale reads, which any reachable replica answers without a quorum.

use crate::attempts::Effect;
use crate::channel::Channel;
use crate::hedge::Retry;
use crate::route::Target;
use crate::{Client, Detail, Entry, Error};
use proto::client_api::value_from_wire;
use proto::methods::kv::GET;
use proto::stale::{AGE_METADATA, STALE_METADATA};
use proto::v1;
use std::time::Duration;

/// A stale read also goes to the next node after this time, because the first may be part of the outage.
pub(crate) const HEDGE_DELAY: Duration = Duration::from_millis(40);

/// The result of a stale read.
///
/// ```no_run
/// use std::time::Duration;
///
/// # async fn example(kv: client::Client) -> Result<(), client::Error> {
/// let read = kv.get_stale("config", Some(Duration::from_mins(5))).await?;
/// println!("{:?}, at most {:?} old", read.value, read.age);
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stale<T> {
    /// What was read.
    pub value: T,
    /// The value reflects every write that was acknowledged more than this long before the call. `None` if
    /// the age is unknown, as at a node that has not reached a quorum since it restarted.
    pub age: Option<Duration>,
}

impl<T> Stale<T> {
    /// A response without `stale` comes from a linearizable read.
    pub(crate) fn of(value: T, stale: Option<v1::Staleness>) -> Stale<T> {
        Stale { value, age: stale.map_or(Some(Duration::ZERO), v1::Staleness::age) }
    }

    /// Converts the value and keeps the age.
    pub fn map<U>(self, convert: impl FnOnce(T) -> U) -> Stale<U> {
        Stale { value: convert(self.value), age: self.age }
    }
}

impl<T> Stale<Option<T>> {
    /// The result of a stale read that has failed with "not found".
    pub(crate) fn missing(detail: &Detail) -> Stale<Option<T>> {
        let age_milliseconds = detail.metadata.get(AGE_METADATA).and_then(|ms| ms.parse().ok());
        let is_stale = detail.metadata.contains_key(STALE_METADATA);
        Stale::of(None, is_stale.then_some(v1::Staleness { age_milliseconds }))
    }
}

impl Client {
    /// Like [`Client::get`], from any reachable replica and without a quorum. Fails with
    /// [`Error::Unavailable`] if no replica is reachable, or none has an age of at most `age_max`. It tries
    /// every node, but does not wait for the ring to recover.
    pub async fn get_stale(
        &self,
        key: &str,
        age_max: Option<Duration>,
    ) -> Result<Stale<Option<Entry>>, Error> {
        let request = v1::GetRequest {
            key: key.to_owned(),
            stale: Some(v1::StaleRead::within(age_max)),
            omit_value: false,
        };
        let call = |channel: Channel| channel.unary::<v1::GetResponse>(GET, &request);
        // The leader is only the first node that is asked. With `UntilResponse`, each other node gets one
        // more attempt after an error response, instead of retries until the deadline.
        match self.hedge(HEDGE_DELAY, Retry::UntilResponse, Target::Leader(key), Effect::Read, call).await {
            Ok((answer, node)) => {
                let v1::GetResponse { value, version, stale } = answer;
                let value = value_from_wire(value);
                let value = value.map_err(|e| Error::malformed_response(&node.address, &e.to_string()))?;
                Ok(Stale::of(Some(Entry { value, version }), stale))
            }
            Err(Error::NotFound(detail)) => Ok(Stale::missing(&detail)),
            Err(e) => Err(e),
        }
    }
}
