//! The holders and waiters of the locks in a collection.

use super::{CollectionError, Collections};
use formats::locks::{self, KeyFacts, LockQueue};
use store::Key;
use store::collection::{CollectionItem, KeyRange, RangeQuery};

/// The most keys that are searched for locks.
const KEYS_MAX: u64 = 10_000;

/// The locks of a collection at one revision.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LockListing {
    /// The locks, by name. The create revision of a holder's key is its fencing token.
    pub locks: Vec<LockQueue<CollectionItem>>,
    /// Whether the prefix has more keys than were searched.
    pub has_more: bool,
}

impl Collections {
    /// The locks whose names start with `prefix`.
    pub async fn locks(&self, collection: &Key, prefix: &str) -> Result<LockListing, CollectionError> {
        let range = RangeQuery { limit: KEYS_MAX, ..RangeQuery::of(KeyRange::prefix(prefix.as_bytes())) };
        let listed = self.list(collection, &range).await?;
        let locks = locks::queues(prefix, &listed.items, listed.has_more, |item| KeyFacts {
            key: item.key.as_bytes(),
            lease: item.lease.0,
            create_revision: item.create_revision,
        });
        Ok(LockListing { locks, has_more: listed.has_more })
    }
}
