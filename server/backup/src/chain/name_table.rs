//! A map from the names of entries to two bytes, which takes 15 to 30 bytes for a name of any length.
//!
//! A name is represented by 90 bits of a hash. Among 100 million names, two collide with a probability below
//! 10^-11. The hash has a random key, so a client cannot choose names that collide.

use core::hash::{BuildHasher, BuildHasherDefault, Hash, Hasher};
use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::hash::RandomState;

/// A table that grows holds its old and its new memory at once, so there are many small ones.
const SHARDS: usize = 1 << 10;

pub(super) struct NameTable {
    hashers: [RandomState; 2],
    shards: Vec<HashMap<Fingerprint, u16, BuildHasherDefault<Unchanged>>>,
}

/// The bits of a name's hash that do not select its shard.
#[derive(PartialEq, Eq)]
pub(super) struct Fingerprint([u8; 8], [u8; 2]);

impl Hash for Fingerprint {
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write_u64(u64::from_le_bytes(self.0));
    }
}

/// A fingerprint is a hash already.
#[derive(Default)]
struct Unchanged(u64);

impl Hasher for Unchanged {
    fn write(&mut self, _: &[u8]) {
        unreachable!("a fingerprint is hashed as one integer");
    }

    fn write_u64(&mut self, hash: u64) {
        self.0 = hash;
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

impl NameTable {
    pub(super) fn new() -> NameTable {
        let shards = (0..SHARDS).map(|_| HashMap::default()).collect();
        NameTable { hashers: [RandomState::new(), RandomState::new()], shards }
    }

    pub(super) fn entry(&mut self, name: &impl Hash) -> Entry<'_, Fingerprint, u16> {
        let (shard, fingerprint) = self.locate(name);
        self.shards[shard].entry(fingerprint)
    }

    /// Unlike [`NameTable::entry`], this never makes room for a name.
    pub(super) fn get_mut(&mut self, name: &impl Hash) -> Option<&mut u16> {
        let (shard, fingerprint) = self.locate(name);
        self.shards[shard].get_mut(&fingerprint)
    }

    /// All values, in no particular order.
    pub(super) fn values(&self) -> impl Iterator<Item = u16> {
        self.shards.iter().flat_map(HashMap::values).copied()
    }

    fn locate(&self, name: &impl Hash) -> (usize, Fingerprint) {
        let [first, [a, b, c, d, ..]] = self.hashers.each_ref().map(|h| h.hash_one(name).to_le_bytes());
        (usize::from(u16::from_le_bytes([c, d])) % SHARDS, Fingerprint(first, [a, b]))
    }
}
