//! The protobuf records of a delta's changes. Like the other records, none has a repeated or recursive field.
//!
//! A change puts or deletes an entry, or belongs to a *list*, which names all that exists in a scope, such as
//! the keys of a partition. A list *keeps* the unchanged entries, and the scope's other older entries are
//! gone.

use crate::ExpiryTimes;
use crate::schema::Entry;
use bytes::Bytes;
use prost::{Message, Oneof};
use store::backup::BackupPosition;
use store::delta::{BackupChange, ListedScope};
use store::{Key, LeaseId};

/// The number of changes of each kind. It is a delta's trailer.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct ChangeCounts {
    /// Entries that were written.
    #[prost(uint64, tag = "1")]
    pub puts: u64,
    /// Entries that were deleted.
    #[prost(uint64, tag = "2")]
    pub deletes: u64,
    /// Entries and collections that a list names.
    #[prost(uint64, tag = "3")]
    pub keeps: u64,
    /// Lists.
    #[prost(uint64, tag = "4")]
    pub lists: u64,
}

impl ChangeCounts {
    /// The number of all changes.
    pub fn total(&self) -> u64 {
        self.puts.saturating_add(self.deletes).saturating_add(self.keeps).saturating_add(self.lists)
    }

    pub(crate) fn add(&mut self, change: &BackupChange) {
        match change {
            BackupChange::Put(_) => self.puts += 1,
            BackupChange::Delete(_) => self.deletes += 1,
            BackupChange::Keep(_) | BackupChange::KeepCollection(_) => self.keeps += 1,
            BackupChange::List(_) => self.lists += 1,
        }
    }
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct Change {
    #[prost(oneof = "Kind", tags = "1, 2, 3, 4, 5, 6, 7, 8")]
    kind: Option<Kind>,
}

#[derive(Clone, PartialEq, Oneof)]
enum Kind {
    #[prost(message, tag = "1")]
    Put(Entry),
    #[prost(message, tag = "2")]
    Delete(Name),
    #[prost(message, tag = "3")]
    Keep(Name),
    #[prost(bytes = "bytes", tag = "4")]
    KeepCollection(Bytes),
    #[prost(uint32, tag = "5")]
    ListKeys(u32),
    #[prost(uint32, tag = "6")]
    ListCollections(u32),
    #[prost(bytes = "bytes", tag = "7")]
    ListItems(Bytes),
    #[prost(bytes = "bytes", tag = "8")]
    ListLeases(Bytes),
}

/// The name of an entry. A key alone is a plain key, and a collection alone stands for its quota.
#[derive(Clone, PartialEq, Message)]
struct Name {
    #[prost(bytes = "bytes", optional, tag = "1")]
    collection: Option<Bytes>,
    #[prost(bytes = "bytes", optional, tag = "2")]
    key: Option<Bytes>,
    #[prost(int64, optional, tag = "3")]
    lease: Option<i64>,
}

fn bytes_of(key: &Key) -> Bytes {
    Bytes::copy_from_slice(key.as_bytes())
}

impl Name {
    fn new(position: &BackupPosition) -> Name {
        let (collection, key, lease) = match position {
            BackupPosition::Key(key) => (None, Some(key), None),
            BackupPosition::Item(collection, key) => (Some(collection), Some(key), None),
            BackupPosition::Lease(collection, lease) => (Some(collection), None, Some(lease.0)),
            BackupPosition::Quota(collection) => (Some(collection), None, None),
        };
        Name { collection: collection.map(bytes_of), key: key.map(bytes_of), lease }
    }

    fn validate(self) -> Result<BackupPosition, &'static str> {
        match (self.collection.as_deref().map(Key::new), self.key.as_deref().map(Key::new), self.lease) {
            (None, Some(key), None) => Ok(BackupPosition::Key(key)),
            (Some(collection), Some(key), None) => Ok(BackupPosition::Item(collection, key)),
            (Some(collection), None, Some(id)) => Ok(BackupPosition::Lease(collection, LeaseId(id))),
            (Some(collection), None, None) => Ok(BackupPosition::Quota(collection)),
            _ => Err("a name is malformed"),
        }
    }
}

impl Change {
    pub(crate) fn new(change: &BackupChange, expiries: &ExpiryTimes) -> Change {
        let kind = match change {
            BackupChange::Put(entry) => Kind::Put(Entry::expiring(entry, expiries)),
            BackupChange::Delete(position) => Kind::Delete(Name::new(position)),
            BackupChange::Keep(position) => Kind::Keep(Name::new(position)),
            BackupChange::KeepCollection(name) => Kind::KeepCollection(bytes_of(name)),
            BackupChange::List(ListedScope::Keys(partition)) => Kind::ListKeys(*partition),
            BackupChange::List(ListedScope::Collections(partition)) => Kind::ListCollections(*partition),
            BackupChange::List(ListedScope::Items(name)) => Kind::ListItems(bytes_of(name)),
            BackupChange::List(ListedScope::Leases(name)) => Kind::ListLeases(bytes_of(name)),
        };
        Change { kind: Some(kind) }
    }

    pub(crate) fn expires_at_ms(&self) -> Option<u64> {
        if let Some(Kind::Put(entry)) = &self.kind { entry.expires_at_ms() } else { None }
    }

    /// Converts it to the core's type, or says why no ring with so many partitions can have written it.
    pub(crate) fn validate(self, partitions: u32) -> Result<BackupChange, &'static str> {
        Ok(match self.kind.ok_or("a change is of an unknown kind")? {
            Kind::Put(entry) => BackupChange::Put(entry.validate()?),
            Kind::Delete(name) => BackupChange::Delete(name.validate()?),
            Kind::Keep(name) => BackupChange::Keep(name.validate()?),
            Kind::KeepCollection(name) => BackupChange::KeepCollection(Key::new(&name)),
            Kind::ListKeys(partition) | Kind::ListCollections(partition) if partition >= partitions => {
                return Err("a list is of a partition that does not exist");
            }
            Kind::ListKeys(partition) => BackupChange::List(ListedScope::Keys(partition)),
            Kind::ListCollections(partition) => BackupChange::List(ListedScope::Collections(partition)),
            Kind::ListItems(name) => BackupChange::List(ListedScope::Items(Key::new(&name))),
            Kind::ListLeases(name) => BackupChange::List(ListedScope::Leases(Key::new(&name))),
        })
    }
}
