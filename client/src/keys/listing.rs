//! What a listing asks for, and the keys that it returns.

use crate::{Filter, Item, ListedKey, Snapshot, Value, v1};
use std::time::Duration;

/// The keys to read. The default is all keys without their values, by linearizable reads. All options
/// combine, except where one says otherwise.
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct Listing<'a> {
    /// Only the keys with this prefix.
    pub prefix: &'a str,
    /// The listing starts after this key or folder, unless it is empty. In reverse, the keys are lower.
    pub after: &'a str,
    /// The listing ends before this key or folder, unless it is empty. In reverse, the keys are higher.
    pub before: &'a str,
    /// If set, the keys that contain it after the prefix are replaced by their folders; see
    /// [`Pages::folders`](super::Pages::folders). A folder is a key up to and including that first delimiter.
    pub delimiter: &'a str,
    /// Only the documents that match.
    pub filter: Option<&'a Filter>,
    /// Whether to read the values.
    pub has_values: bool,
    /// The most keys and folders in all pages together, at least 1.
    pub limit: Option<u64>,
    /// The revision at which a collection is read; 0 is the latest, or that of the snapshot.
    pub revision: u64,
    /// The snapshot in which the keys are read.
    pub snapshot: Option<&'a Snapshot>,
    /// Whether any replica may answer, as in [`Client::get_stale`](crate::Client::get_stale). It has no
    /// effect in a snapshot, whose reads need no quorum.
    pub is_stale: bool,
    /// The highest age of a stale read.
    pub age_max: Option<Duration>,
    /// The field by which the documents are ordered, unless it is empty. An index must have it as its last
    /// field, and the filter must fix that index's earlier ones with `==`. It excludes `after`, `before` and
    /// a delimiter.
    pub order_by: &'a str,
    /// Whether the order is descending.
    pub is_reversed: bool,
    /// Whether a listing of plain keys leaves out the partitions that cannot be read, instead of failing.
    /// Check [`Pages::missing_partitions`](super::Pages::missing_partitions) afterwards. It has no effect in
    /// a collection or a snapshot, which are read as a whole or not at all.
    pub is_partial: bool,
}

impl<'a> Listing<'a> {
    /// The keys with this prefix.
    pub fn prefix(prefix: &'a str) -> Listing<'a> {
        Listing { prefix, ..Listing::default() }
    }

    /// The request for the first page. `collection` is empty for the plain keys.
    pub(super) fn request(&self, collection: &str) -> v1::PageRequest {
        // In a collection, an explicit revision takes precedence over the snapshot.
        let snapshot = if collection.is_empty() || self.revision == 0 { self.snapshot } else { None };
        v1::PageRequest {
            collection: collection.to_owned(),
            prefix: self.prefix.to_owned(),
            after: self.after.to_owned(),
            before: self.before.to_owned(),
            delimiter: self.delimiter.to_owned(),
            filter: self.filter.map(|filter| filter.0.clone()),
            shows: if self.has_values { v1::Shows::All } else { v1::Shows::Keys }.into(),
            order_by: self.order_by.to_owned(),
            reverse: self.is_reversed,
            revision: self.revision,
            snapshot: snapshot.map(|snapshot| snapshot.id.clone()).unwrap_or_default(),
            stale: (self.is_stale && snapshot.is_none()).then(|| v1::StaleRead::within(self.age_max)),
            partial: self.is_partial && collection.is_empty() && snapshot.is_none(),
            ..Default::default()
        }
    }
}

/// A key of either kind.
#[derive(Clone, Debug, PartialEq)]
pub enum Listed {
    /// A plain key, and its value if that was read.
    Plain(ListedKey, Option<Value>),
    /// A key of a collection.
    Item(Item),
}

impl Listed {
    /// The key.
    pub fn key(&self) -> &str {
        match self {
            Listed::Plain(listed, _) => &listed.key,
            Listed::Item(item) => &item.key,
        }
    }

    /// Its value, if that was read.
    pub fn value(&self) -> Option<&Value> {
        match self {
            Listed::Plain(_, value) => value.as_ref(),
            Listed::Item(item) => item.value.as_ref(),
        }
    }
}
