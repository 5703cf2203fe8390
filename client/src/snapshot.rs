//! Reads the plain keys as they were at one instant.
//!
//! Every call here is safe to repeat, which the argument `true` tells `Client::run`.

use crate::channel::Channel;
use crate::find::optional_value;
use crate::route::Target;
use crate::{Client, Entry, Error, Find, FindPage, KeyPage};
use proto::v1;
use proto::v1::snapshots_client::SnapshotsClient;
use std::collections::BTreeMap;
use std::time::Duration;

/// The limits on the keys of one request. The last key may exceed the limit on bytes.
const KEYS_MAX: usize = 1000;
const KEY_BYTES_MAX: usize = 64 << 10;
/// A release is given up after this time, because the snapshot also expires by itself.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(2);

fn snapshots(channel: Channel) -> SnapshotsClient<Channel> {
    SnapshotsClient::new(channel).max_decoding_message_size(usize::MAX)
}

/// All keys at one instant. It takes no locks, and has all or none of each transaction's writes. A
/// [`Listing`](crate::Listing) reads plain keys and collections in it, with all options.
///
/// A snapshot is lost if a node stops, or if writes need its memory. A read then fails with an error for
/// which [`Error::is_snapshot_lost`] holds. Dropping a snapshot releases it in the background.
///
/// ```no_run
/// # async fn example(kv: client::Client) -> Result<(), client::Error> {
/// let snapshot = kv.snapshot().await?;
/// let balances = snapshot.get_many(["account/ada", "account/bob"]).await?;
/// snapshot.release().await;
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct Snapshot {
    client: Client,
    /// Empty once it is released.
    pub(crate) id: String,
}

impl Client {
    /// Opens a snapshot that lasts for a minute, and has every write that was acknowledged before this call.
    pub async fn snapshot(&self) -> Result<Snapshot, Error> {
        self.open_snapshot(0).await
    }

    /// Like [`Client::snapshot`], with a life of up to ten minutes.
    pub async fn snapshot_for(&self, ttl: Duration) -> Result<Snapshot, Error> {
        self.open_snapshot(u32::try_from(ttl.as_millis().div_ceil(1000)).unwrap_or(u32::MAX).max(1)).await
    }

    /// A TTL of 0 stands for the ring's default.
    async fn open_snapshot(&self, ttl_seconds: u32) -> Result<Snapshot, Error> {
        let call = |c| async move { snapshots(c).open(v1::OpenSnapshotRequest { ttl_seconds }).await };
        let (answer, _) = self.run(Target::Near, true, call).await?;
        Ok(Snapshot { client: self.clone(), id: answer.into_inner().snapshot })
    }
}

impl Error {
    /// Whether a [`Snapshot`] has expired or is lost. Start again with a new one.
    pub fn is_snapshot_lost(&self) -> bool {
        self.has_code(errors::SNAPSHOT_LOST)
    }
}

impl Snapshot {
    /// Returns the value and version of `key`, or `None` if it did not exist.
    pub async fn get(&self, key: &str) -> Result<Option<Entry>, Error> {
        Ok(self.get_many([key]).await?.pop().flatten())
    }

    /// Like [`Snapshot::get`] for any number of keys. The results are in the order of the keys.
    pub async fn get_many(
        &self,
        keys: impl IntoIterator<Item = impl AsRef<str>>,
    ) -> Result<Vec<Option<Entry>>, Error> {
        let keys: Vec<String> = keys.into_iter().map(|key| key.as_ref().to_owned()).collect();
        let (mut unread, mut entries) = (keys.clone(), BTreeMap::new());
        while !unread.is_empty() {
            let (mut part, mut bytes) = (Vec::new(), 0);
            while let Some(key) = unread.pop_if(|_| part.len() < KEYS_MAX && bytes < KEY_BYTES_MAX) {
                bytes += key.len();
                part.push(key);
            }
            let request = &v1::SnapshotGetRequest { snapshot: self.id.clone(), keys: part };
            let call = |c| async move { snapshots(c).get(request.clone()).await };
            let (answer, node) =
                self.client.run(Target::of(request.keys.first().map(String::as_str)), true, call).await?;
            let v1::SnapshotGetResponse { documents, unread_keys } = answer.into_inner();
            // The node returns the keys that did not fit into its response, to be asked for again. Without
            // progress, this loop would never end.
            if unread_keys.len() >= request.keys.len() {
                return Err(Error::malformed_response(&node.address, "no key was read"));
            }
            for v1::Document { key, value, version, .. } in documents {
                entries.extend(
                    optional_value(value, &node.address)?.map(|value| (key, Entry { value, version })),
                );
            }
            unread.extend(unread_keys);
        }
        Ok(keys.iter().map(|key| entries.get(key).cloned()).collect())
    }

    /// Like [`Client::list_keys`]. All pages show the same instant.
    pub async fn list_keys(&self, prefix: &str, after: Option<&str>, limit: u32) -> Result<KeyPage, Error> {
        let call = |c| async move {
            let (snapshot, prefix, after) = (self.id.clone(), prefix.to_owned(), after.map(str::to_owned));
            snapshots(c).list_keys(v1::SnapshotListKeysRequest { snapshot, prefix, after, limit }).await
        };
        Ok(KeyPage::of(self.client.run(Target::Near, true, call).await?.0.into_inner()))
    }

    /// Like [`Client::find`]. All pages show the same instant, so [`Find::at`] has no effect.
    pub async fn find(&self, find: &Find) -> Result<FindPage, Error> {
        let call = |c| async move {
            let v1::FindRequest { prefix, filter, limit, page, keys_only, .. } = find.0.clone();
            let snapshot = self.id.clone();
            snapshots(c)
                .find(v1::SnapshotFindRequest { snapshot, prefix, filter, limit, page, keys_only })
                .await
        };
        let (answer, node) = self.client.run(Target::Near, true, call).await?;
        FindPage::of(answer.into_inner(), find, &node.address)
    }

    /// Lists the collections, each with the revision that shows it at the instant of the snapshot. The
    /// snapshot does not keep that revision from being compacted. Call this early, because it reports the
    /// snapshot as lost once a collection has been deleted.
    pub async fn collections(&self) -> Result<Vec<(String, u64)>, Error> {
        let mut next = v1::SnapshotCollectionsRequest { snapshot: self.id.clone(), ..Default::default() };
        let mut all = Vec::new();
        loop {
            let request = &next;
            let call = |c| async move { snapshots(c).list_collections(request.clone()).await };
            let answer = self.client.run(Target::Near, true, call).await?.0.into_inner();
            all.extend(
                answer.collections.into_iter().map(|collection| (collection.name, collection.revision)),
            );
            if answer.next_page.is_empty() {
                return Ok(all);
            }
            next.page = answer.next_page;
        }
    }

    /// Ends the snapshot, which frees its memory. If no node is reachable, it is left to expire.
    pub async fn release(mut self) {
        release(self.client.clone(), std::mem::take(&mut self.id)).await;
    }
}

async fn release(client: Client, snapshot: String) {
    let request = &v1::ReleaseSnapshotRequest { snapshot };
    let call = |c| async move { snapshots(c).release(request.clone()).await };
    _ = tokio::time::timeout(RELEASE_TIMEOUT, client.run(Target::Endpoint, true, call)).await;
}

impl Drop for Snapshot {
    fn drop(&mut self) {
        // Outside a runtime, the snapshot is left to expire.
        if let Some(runtime) = tokio::runtime::Handle::try_current().ok().filter(|_| !self.id.is_empty()) {
            runtime.spawn(release(self.client.clone(), std::mem::take(&mut self.id)));
        }
    }
}
