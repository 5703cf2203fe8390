//! The protobuf records of all formats of backup files, which are independent of the core's types. Format 3
//! is that of a *partial* backup, which lacks some partitions.
//!
//! No record has a repeated or recursive field, so decoding one allocates no more than its length.

use crate::{DELTAS_MAX, ExpiryTimes};
use bytes::Bytes;
use prost::{Message, Oneof};
use ring::{Partitions, Space};
use store::backup::BackupEntry;
use store::collection::CollectionItem;
use store::{Key, LeaseId, Value};

/// Where and when a backup was taken.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Header {
    /// The Unix time of its instant, by the clock of the node that took it.
    #[prost(uint64, tag = "1")]
    pub time_ms: u64,
    /// The id of the ring.
    #[prost(fixed64, tag = "2")]
    pub ring: u64,
    /// No version or revision in the ring, or in the one collection, was higher.
    #[prost(uint64, tag = "3")]
    pub version_max: u64,
    /// The release of the node that took it.
    #[prost(string, tag = "4")]
    pub release: String,
    /// The only collection in the file, unless it holds the whole ring.
    #[prost(string, optional, tag = "5")]
    pub collection: Option<String>,
    /// The ring's users, roles and index definitions: see [`crate::ring_records`]. Releases before 0.5 skip
    /// it.
    #[prost(bytes = "bytes", tag = "6")]
    pub ring_records: Bytes,
    /// In format 3, the partitions that were left out. Bit `n % 8` of byte `n / 8` stands for partition `n`.
    #[prost(bytes = "bytes", tag = "7")]
    pub missing_partitions: Bytes,
    /// In format 3, the number of transactions whose outcome was recorded in those partitions, and which
    /// still held locks in others.
    #[prost(uint64, tag = "8")]
    pub undecided_transactions: u64,
    /// The ring's number of copies of each key, or 0 if it is unknown. Releases before 0.8 skip it.
    #[prost(uint32, tag = "9")]
    pub replicas: u32,
    /// The file's place in a chain, if it is in one. Releases before 0.8 skip it.
    #[prost(message, optional, tag = "10")]
    pub link: Option<ChainLink>,
}

/// The place of a base or a delta in its chain.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct ChainLink {
    /// Where each partition stood at the cut. Only the ring reads it, to start the next delta.
    #[prost(bytes = "bytes", tag = "1")]
    pub position: Bytes,
    /// The ring's number of partitions. With the next field, it determines the partition of each key.
    #[prost(uint32, tag = "2")]
    pub partitions: u32,
    /// The number of copies with which the ring was founded.
    #[prost(uint32, tag = "3")]
    pub founding_replicas: u32,
    /// The base is link 0.
    #[prost(uint32, tag = "4")]
    pub number: u32,
    /// In a delta, the SHA-256 of the base.
    #[prost(bytes = "bytes", tag = "5")]
    pub base_sha256: Bytes,
    /// In a delta, the SHA-256 of the link before it.
    #[prost(bytes = "bytes", tag = "6")]
    pub previous_sha256: Bytes,
    /// In a delta, the time of the link before it.
    #[prost(uint64, tag = "7")]
    pub previous_time_ms: u64,
    /// The SHA-256 of the ring's records at the cut.
    #[prost(bytes = "bytes", tag = "8")]
    pub ring_records_sha256: Bytes,
    /// The link whose header holds those records.
    #[prost(uint32, tag = "9")]
    pub ring_records_number: u32,
}

impl ChainLink {
    /// How the source assigns keys to partitions, unless the fields are not valid.
    pub fn partitioning(&self) -> Option<Partitions> {
        Partitions::new(Space::new(u8::try_from(self.founding_replicas).ok()?)?, self.partitions)
    }
}

impl Header {
    /// Whether the file is a delta, and not a full backup.
    pub fn is_delta(&self) -> bool {
        self.link.as_ref().is_some_and(|link| link.number > 0)
    }

    /// Whether the file can be a link of a chain. It must cover the whole ring, take the ring's records from
    /// itself or an earlier link, and have all digests.
    pub(crate) fn has_valid_link(&self) -> bool {
        let Some(link) = &self.link else { return false };
        let is_digest = |field: &Bytes| field.len() == 32;
        (self.collection.is_none() && !self.is_partial() && link.partitioning().is_some())
            && (link.ring_records_number..=DELTAS_MAX).contains(&link.number)
            && is_digest(&link.ring_records_sha256)
            && (link.number == 0 || is_digest(&link.base_sha256) && is_digest(&link.previous_sha256))
    }

    /// Whether the backup lacks some partitions.
    pub fn is_partial(&self) -> bool {
        !self.missing_partitions.is_empty()
    }

    /// The numbers of those partitions.
    pub fn missing(&self) -> impl Iterator<Item = u32> {
        let bits = self.missing_partitions.iter().flat_map(|byte| (0..8).map(move |bit| byte >> bit & 1));
        (0..).zip(bits).filter_map(|(partition, bit)| (bit == 1).then_some(partition))
    }

    /// The field `missing_partitions` for these numbers.
    pub fn partition_bits(partitions: impl IntoIterator<Item = u32>) -> Bytes {
        let mut bytes = Vec::new();
        for partition in partitions.into_iter().filter_map(|number| usize::try_from(number).ok()) {
            bytes.resize(bytes.len().max(partition / 8 + 1), 0);
            bytes[partition / 8] |= 1 << (partition % 8);
        }
        bytes.into()
    }
}

/// The number of entries of each kind. It is a file's trailer.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Counts {
    /// Plain keys.
    #[prost(uint64, tag = "1")]
    pub keys: u64,
    /// Keys of collections.
    #[prost(uint64, tag = "2")]
    pub collection_keys: u64,
    /// Leases.
    #[prost(uint64, tag = "3")]
    pub leases: u64,
    /// Quotas of collections, from format 2 on.
    #[prost(uint64, tag = "4")]
    pub quotas: u64,
}

impl Counts {
    /// The number of all entries.
    pub fn total(&self) -> u64 {
        self.keys.saturating_add(self.collection_keys).saturating_add(self.leases).saturating_add(self.quotas)
    }

    pub(crate) fn add(&mut self, entry: &BackupEntry) {
        match entry {
            BackupEntry::Key { .. } => self.keys += 1,
            BackupEntry::Item { .. } => self.collection_keys += 1,
            BackupEntry::Lease { .. } => self.leases += 1,
            BackupEntry::Quota { .. } | BackupEntry::KeyQuota { .. } => self.quotas += 1,
        }
    }
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct Entry {
    #[prost(oneof = "Kind", tags = "1, 2, 3, 4, 5")]
    kind: Option<Kind>,
}

#[derive(Clone, PartialEq, Oneof)]
enum Kind {
    #[prost(message, tag = "1")]
    Key(PlainKey),
    #[prost(message, tag = "2")]
    Item(Item),
    #[prost(message, tag = "3")]
    Lease(Lease),
    #[prost(message, tag = "4")]
    Quota(Quota),
    /// A kind of its own, because a release before 0.9 would skip a further field, and restore the collection
    /// without its limit.
    #[prost(message, tag = "5")]
    KeyQuota(KeyQuota),
}

#[derive(Clone, PartialEq, Message)]
struct PlainKey {
    #[prost(bytes = "bytes", tag = "1")]
    key: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    value: Bytes,
    #[prost(uint64, tag = "3")]
    version: u64,
    #[prost(uint64, optional, tag = "4")]
    ttl_ms: Option<u64>,
    /// Releases before 0.9 omit and skip it.
    #[prost(uint64, optional, tag = "5")]
    expires_at_ms: Option<u64>,
}

#[derive(Clone, PartialEq, Message)]
struct Item {
    #[prost(bytes = "bytes", tag = "1")]
    collection: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    key: Bytes,
    #[prost(bytes = "bytes", tag = "3")]
    value: Bytes,
    #[prost(uint64, tag = "4")]
    create_revision: u64,
    #[prost(uint64, tag = "5")]
    mod_revision: u64,
    #[prost(uint32, tag = "6")]
    version: u32,
    #[prost(int64, tag = "7")]
    lease: i64,
}

#[derive(Clone, PartialEq, Message)]
struct Lease {
    #[prost(bytes = "bytes", tag = "1")]
    collection: Bytes,
    #[prost(int64, tag = "2")]
    id: i64,
    #[prost(uint64, tag = "3")]
    ttl_s: u64,
    /// Only a TTL lease has it. Releases before 0.10 omit and skip it.
    #[prost(uint64, optional, tag = "4")]
    expires_at_ms: Option<u64>,
}

#[derive(Clone, PartialEq, Message)]
struct Quota {
    #[prost(bytes = "bytes", tag = "1")]
    collection: Bytes,
    #[prost(uint64, tag = "2")]
    bytes: u64,
}

#[derive(Clone, PartialEq, Message)]
struct KeyQuota {
    #[prost(bytes = "bytes", tag = "1")]
    collection: Bytes,
    #[prost(uint64, optional, tag = "2")]
    bytes: Option<u64>,
    #[prost(uint64, tag = "3")]
    keys: u64,
}

impl Entry {
    pub(crate) fn new(entry: &BackupEntry) -> Entry {
        let of_key = |key: &Key| Bytes::copy_from_slice(key.as_bytes());
        let of_value = |value: &Value| Bytes::copy_from_slice(value.as_bytes());
        let kind = match entry {
            BackupEntry::Key { key, value, version, ttl_ms } => Kind::Key(PlainKey {
                key: of_key(key),
                value: of_value(value),
                version: *version,
                ttl_ms: *ttl_ms,
                expires_at_ms: None,
            }),
            BackupEntry::Item { collection, item } => Kind::Item(Item {
                collection: of_key(collection),
                key: of_key(&item.key),
                value: item.value.as_ref().map(of_value).unwrap_or_default(),
                create_revision: item.create_revision,
                mod_revision: item.mod_revision,
                version: item.version,
                lease: item.lease.0,
            }),
            BackupEntry::Lease { collection, lease, ttl_s } => Kind::Lease(Lease {
                collection: of_key(collection),
                id: lease.0,
                ttl_s: *ttl_s,
                expires_at_ms: None,
            }),
            BackupEntry::Quota { collection, quota_bytes } => {
                Kind::Quota(Quota { collection: of_key(collection), bytes: *quota_bytes })
            }
            BackupEntry::KeyQuota { collection, quota_keys, quota_bytes } => Kind::KeyQuota(KeyQuota {
                collection: of_key(collection),
                bytes: *quota_bytes,
                keys: *quota_keys,
            }),
        };
        Entry { kind: Some(kind) }
    }

    /// Like [`Entry::new`], with its time of expiry if that is among `expiries`.
    pub(crate) fn expiring(entry: &BackupEntry, expiries: &ExpiryTimes) -> Entry {
        let mut record = Entry::new(entry);
        match &mut record.kind {
            Some(
                Kind::Key(PlainKey { ttl_ms: Some(_), expires_at_ms, .. })
                | Kind::Lease(Lease { expires_at_ms, .. }),
            ) => {
                *expires_at_ms = expiries.get(&entry.position()).copied();
            }
            Some(Kind::Key(_) | Kind::Item(_) | Kind::Quota(_) | Kind::KeyQuota(_)) | None => {}
        }
        record
    }

    pub(crate) fn expires_at_ms(&self) -> Option<u64> {
        match self.kind.as_ref()? {
            Kind::Key(PlainKey { expires_at_ms, .. }) | Kind::Lease(Lease { expires_at_ms, .. }) => {
                *expires_at_ms
            }
            Kind::Item(_) | Kind::Quota(_) | Kind::KeyQuota(_) => None,
        }
    }

    /// Converts it to the core's type, or says why no ring can have written it.
    pub(crate) fn validate(self) -> Result<BackupEntry, &'static str> {
        let value =
            |bytes: &[u8]| Value::try_from_bytes(bytes).map_err(|_| "a value is malformed or too deep");
        Ok(match self.kind.ok_or("an entry is of an unknown kind")? {
            Kind::Key(k) => BackupEntry::Key {
                key: Key::new(&k.key),
                value: value(&k.value)?,
                version: k.version,
                ttl_ms: k.ttl_ms,
            },
            Kind::Item(i) => BackupEntry::Item {
                collection: Key::new(&i.collection),
                item: CollectionItem {
                    key: Key::new(&i.key),
                    value: Some(value(&i.value)?),
                    create_revision: i.create_revision,
                    mod_revision: i.mod_revision,
                    version: i.version,
                    lease: LeaseId(i.lease),
                },
            },
            Kind::Lease(l) if LeaseId(l.id) == LeaseId::NONE => return Err("a lease has no id"),
            Kind::Lease(l) => BackupEntry::Lease {
                collection: Key::new(&l.collection),
                lease: LeaseId(l.id),
                ttl_s: l.ttl_s,
            },
            Kind::Quota(q) => {
                BackupEntry::Quota { collection: Key::new(&q.collection), quota_bytes: q.bytes }
            }
            Kind::KeyQuota(q) => BackupEntry::KeyQuota {
                collection: Key::new(&q.collection),
                quota_keys: q.keys,
                quota_bytes: q.bytes,
            },
        })
    }
}
