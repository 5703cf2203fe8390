//! A set that takes 12 bytes for an entry of any size, so that a standby can be compared with a backup in
//! little memory.
//!
//! A fingerprint has 32 bits of a hash of the entry's name, and 63 of a hash of its name and content. The
//! hashes have random keys, so a client cannot choose entries that collide. The last bit is a *mark*, which
//! notes that the other side of the comparison has the entry too.

use core::hash::BuildHasher;
use errors::Diagnostic;
use runtime::budget::Grant;
use std::hash::RandomState;
use store::backup::{BackupEntry, BackupPosition};
use store::{Key, Value};

/// A list that grows holds its old and its new memory at once, so there are many small ones.
const SHARDS: usize = 1 << 8;
/// The lowest bit of a fingerprint is free, so a mark keeps their order.
const MARK: u32 = 1;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Fingerprint([u32; 3]);

impl Fingerprint {
    fn shard(self) -> usize {
        usize::from(self.0[0].to_le_bytes()[0])
    }

    fn unmarked(self) -> Fingerprint {
        let Fingerprint([name, high, low]) = self;
        Fingerprint([name, high, low & !MARK])
    }
}

/// The set. It is filled with `insert`, sorted with `seal`, and only then searched.
pub(super) struct Fingerprints {
    hashers: [RandomState; 2],
    shards: Vec<Vec<Fingerprint>>,
    memory: Grant,
}

impl Fingerprints {
    pub(super) fn new(memory: Grant) -> Fingerprints {
        Fingerprints {
            hashers: [RandomState::new(), RandomState::new()],
            shards: vec![Vec::new(); SHARDS],
            memory,
        }
    }

    fn of(&self, name: impl core::hash::Hash, content: impl core::hash::Hash) -> Fingerprint {
        let (of_name, of_both) =
            (self.hashers[0].hash_one(&name), self.hashers[1].hash_one((&name, content)));
        let low_half = |hash: u64| u32::try_from(hash & u64::from(u32::MAX)).unwrap_or(0);
        Fingerprint([of_name, of_both >> 32, of_both].map(low_half)).unmarked()
    }

    /// The first number of each name keeps the kinds of entries apart. The content leaves out when a key
    /// expires, and the length of a TTL lease, because each backup measures those again. A changed TTL still
    /// shows, because it gives the key a new version.
    pub(super) fn of_entry(&self, entry: &BackupEntry) -> Fingerprint {
        match entry {
            BackupEntry::Key { key, value, version, ttl_ms } => {
                self.of((0_u8, key), (value.as_bytes(), version, ttl_ms.is_some()))
            }
            BackupEntry::Item { collection, item } => {
                let numbers = (item.create_revision, item.mod_revision, item.version, item.lease);
                self.of((1_u8, collection, &item.key), (item.value.as_ref().map(Value::as_bytes), numbers))
            }
            BackupEntry::Lease { collection, lease, ttl_s } => {
                self.of((2_u8, collection, lease), if lease.is_for_ttl() { 0 } else { *ttl_s })
            }
            BackupEntry::Quota { collection, .. } | BackupEntry::KeyQuota { collection, .. } => {
                self.of((3_u8, collection), entry.quota().map(|quota| (quota.bytes, quota.keys)))
            }
        }
    }

    /// The fingerprint of an entry's name alone, for a set in which the content does not matter.
    pub(super) fn of_name(&self, position: &BackupPosition) -> Fingerprint {
        match position {
            BackupPosition::Key(key) => self.of((0_u8, key), ()),
            BackupPosition::Item(collection, key) => self.of((1_u8, collection, key), ()),
            BackupPosition::Lease(collection, lease) => self.of((2_u8, collection, lease), ()),
            BackupPosition::Quota(collection) => self.of((3_u8, collection), ()),
        }
    }

    pub(super) fn of_collection(&self, name: &Key) -> Fingerprint {
        self.of((4_u8, name), ())
    }

    /// Fails if the node's budget has no memory for it.
    pub(super) fn insert(&mut self, fingerprint: Fingerprint) -> Result<(), Diagnostic> {
        let shard = &mut self.shards[fingerprint.shard()];
        if shard.len() == shard.capacity() {
            let more = shard.len() / 8 + 16;
            self.memory.resize(self.memory.bytes() + more * size_of::<Fingerprint>())?;
            shard.reserve_exact(more);
        }
        shard.push(fingerprint);
        Ok(())
    }

    pub(super) fn seal(&mut self) {
        for shard in &mut self.shards {
            shard.sort_unstable();
            shard.dedup();
        }
    }

    fn find(&mut self, fingerprint: Fingerprint) -> Option<&mut Fingerprint> {
        let shard = &mut self.shards[fingerprint.shard()];
        let index = shard.binary_search_by_key(&fingerprint, |other| other.unmarked()).ok()?;
        shard.get_mut(index)
    }

    /// Marks it if it is in the set, and returns whether it is.
    pub(super) fn mark(&mut self, fingerprint: Fingerprint) -> bool {
        let Some(found) = self.find(fingerprint) else { return false };
        found.0[2] |= MARK;
        true
    }

    /// Whether it is in the set with a mark. The argument has no mark, so it then differs from the stored
    /// one.
    pub(super) fn is_marked(&mut self, fingerprint: Fingerprint) -> bool {
        self.find(fingerprint).is_some_and(|found| *found != fingerprint)
    }

    pub(super) fn are_all_marked(&self) -> bool {
        self.shards.iter().flatten().all(|fingerprint| *fingerprint != fingerprint.unmarked())
    }
}
