//! Makes the nodes agree on `X-Consul-Index`, although each knows only the changes after some revision
//! (`docs/design/registry.md`, "The index").
//!
//! The nodes share a floor, which is a record of the ring's own collection, and treat every older change as
//! if it had happened at the floor. Each node reads the floor from its copy of that collection.
//!
//! For example, a service last changed at revision 40, and a node that has just started knows only the
//! changes after 90. It raises the floor to the current revision, 100, and all nodes then give that service
//! the index 100.
//!
//! Invariants:
//! 1. A node answers only with a floor after which it knows all changes, and raises the floor if it has to.
//!    So the later of the floor and a result's last change is the same at every node.
//! 2. A floor never falls, and a linearizable request reads it after it has begun.
//! 3. No request fails because of the floor. While the record is unavailable, a node answers from what it
//!    knows itself.

use auth::Caller;
use core::time::Duration;
use proto::error::ApiError;
use runtime::budget::Account;
use service::Api;
use service::ring_collection::{RecordWrite, RingCollection, RingRecords};
use std::sync::OnceLock;
use store::Key;
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};
use tracing::debug;

/// A copy of this age shows that the record is unavailable, so requests no longer wait for it.
const UNAVAILABLE_AFTER: Duration = Duration::from_secs(10);

/// The floor of the results that come from `N` collections, with one revision for each.
pub(crate) struct Floor<const N: usize> {
    /// The node's own API, so that no client needs the permission or the memory to raise the floor.
    node: Api,
    key: Key,
    /// Lets only one request of this node raise the floor at a time. The others then find it raised.
    raising: Mutex<()>,
    /// When a request first found this node without a copy. The time since then stands for the copy's age.
    first_needed: OnceLock<Instant>,
}

fn decode<const N: usize>(bytes: &[u8]) -> Option<[u64; N]> {
    serde_json::from_slice::<Vec<u64>>(bytes).ok()?.try_into().ok()
}

fn encode(revisions: &[u64]) -> Vec<u8> {
    serde_json::Value::from(revisions).to_string().into_bytes()
}

/// The API with the node's own permissions and account.
pub(crate) fn as_node(api: &Api) -> Api {
    api.for_call(Account::of_node(&api.info().budget), Caller::default())
}

impl<const N: usize> Floor<N> {
    pub(crate) fn new(api: &Api, name: &str) -> Floor<N> {
        let key = Key::new(format!("consul/floor/{name}").as_bytes());
        Floor { node: as_node(api), key, raising: Mutex::default(), first_needed: OnceLock::new() }
    }

    fn read(&self, records: &RingRecords) -> Option<[u64; N]> {
        decode(records.get(self.key.as_bytes())?.bytes())
    }

    /// The floor in this node's copy.
    pub(crate) fn last_known(&self) -> Option<[u64; N]> {
        self.read(&self.node.ring_collection().last_known()?.0)
    }

    fn is_available(&self) -> bool {
        let waited = || self.first_needed.get_or_init(Instant::now).elapsed();
        self.node.ring_collection().last_known().map_or_else(waited, |(_, age)| age) < UNAVAILABLE_AFTER
    }

    /// Brings this node's copy of the floor up to date, unless the record is unavailable.
    pub(crate) async fn sync(&self) {
        if self.is_available()
            && let Err(error) = self.node.ring_collection().sync().await
        {
            debug!(?error, "cannot read the floor of Consul's indexes");
        }
    }

    /// The floor for a result at the revisions `now`, from a node that knows the changes after `known_after`.
    /// If the floor has to be raised, this waits for at most `patience`.
    pub(crate) async fn agree(&self, known_after: [u64; N], now: [u64; N], patience: Duration) -> [u64; N] {
        // A collection that was never written has the revision 1. No floor is stored then, because its record
        // would count as data in a ring that has none.
        let is_unused = now == [1; N];
        if !is_unused && !covers(self.last_known(), known_after) && !patience.is_zero() && self.is_available()
        {
            let result = timeout(patience, Box::pin(self.raise(known_after, now))).await;
            debug!(?result, ?now, "raised the floor of Consul's indexes");
        }
        // If the floor could not be raised, `known_after` takes its place (invariant 3). A floor that is
        // ahead of the result is lowered to the result's revision.
        let floor = self.last_known().unwrap_or(known_after);
        core::array::from_fn(|i| floor[i].max(known_after[i]).min(now[i]))
    }

    /// Raises the floor to `now`, and not only to `known_after`. That also covers the nodes that have started
    /// since, and the indexes that the ring gave before it had a floor.
    async fn raise(&self, known_after: [u64; N], now: [u64; N]) -> Result<(), ApiError> {
        let _turn = self.raising.lock().await;
        while !covers(self.last_known(), known_after) {
            let records = self.node.ring_collection().sync().await?;
            let old = self.read(&records);
            if covers(old, known_after) {
                break;
            }
            let new: [u64; N] =
                core::array::from_fn(|i| old.unwrap_or(now)[i].max(now[i]).max(known_after[i]));
            let write = RecordWrite { key: self.key.clone(), bytes: Some(encode(&new)) };
            let unchanged = core::slice::from_ref(&self.key);
            RingCollection::write_if_unchanged(self.node.collections(), &records, unchanged, vec![write])
                .await?;
        }
        Ok(())
    }
}

/// Whether there is a floor, and a node that knows the changes after `known_after` knows all those after it.
fn covers<const N: usize>(floor: Option<[u64; N]>, known_after: [u64; N]) -> bool {
    floor.is_some_and(|floor| floor.into_iter().zip(known_after).all(|(floor, known)| floor >= known))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_form_does_not_change() {
        let golden = include_bytes!("golden/floor.json").trim_ascii_end();
        assert_eq!((decode(golden), encode(&[7, 300])), (Some([7, 300]), golden.to_vec()));
    }
}
