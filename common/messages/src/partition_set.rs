//! A set of partitions that takes one bit for each.

use ring::PartitionId;
use serde::{Deserialize, Serialize};

/// A set of partitions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionSet(Vec<u8>);

impl PartitionSet {
    /// The set in which bit `n % 8` of byte `n / 8` stands for partition `n`.
    pub fn from_bytes(bytes: Vec<u8>) -> PartitionSet {
        PartitionSet(bytes)
    }

    /// The bytes for [`PartitionSet::from_bytes`].
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// Adds a partition.
    #[inline]
    pub fn insert(&mut self, id: PartitionId) {
        let byte = id.index() / 8;
        if byte >= self.0.len() {
            self.0.resize(byte + 1, 0);
        }
        self.0[byte] |= 1 << (id.0 % 8);
    }

    /// Whether the set has this partition.
    #[inline]
    pub fn contains(&self, id: PartitionId) -> bool {
        self.0.get(id.index() / 8).is_some_and(|byte| byte & (1 << (id.0 % 8)) != 0)
    }

    /// Removes the partitions of another set.
    pub fn subtract(&mut self, other: &PartitionSet) {
        self.0.iter_mut().zip(&other.0).for_each(|(own, other)| *own &= !other);
        while self.0.pop_if(|byte| *byte == 0).is_some() {}
    }

    /// Whether the set has no partition.
    pub fn is_empty(&self) -> bool {
        self.0.iter().all(|byte| *byte == 0)
    }

    /// The partitions, in order.
    pub fn iter(&self) -> impl Iterator<Item = PartitionId> {
        (0..=u32::MAX).take(self.0.len() * 8).map(PartitionId).filter(|id| self.contains(*id))
    }

    /// The approximate encoded size.
    pub fn wire_bytes(&self) -> usize {
        self.0.len()
    }
}

impl FromIterator<PartitionId> for PartitionSet {
    fn from_iter<I: IntoIterator<Item = PartitionId>>(ids: I) -> PartitionSet {
        let mut set = PartitionSet::default();
        ids.into_iter().for_each(|id| set.insert(id));
        set
    }
}
