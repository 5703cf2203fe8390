//! A map from partition ids to values, with constant-time lookup.

use crate::partition::PartitionId;
use std::collections::BTreeMap;

/// An ordered map backed by a vector. It suits dense ids: its size grows with the highest id. The few shared
/// logs have sparse ids. They are kept apart, and only their own iterators yield them.
#[derive(Clone, Debug)]
pub struct PartitionMap<T> {
    all: Vec<Option<Box<T>>>,
    shared: BTreeMap<PartitionId, Box<T>>,
    len: usize,
}

impl<T> Default for PartitionMap<T> {
    fn default() -> PartitionMap<T> {
        PartitionMap { all: Vec::new(), shared: BTreeMap::new(), len: 0 }
    }
}

fn index_of(id: PartitionId) -> usize {
    usize::try_from(id.0).unwrap_or(usize::MAX)
}

impl<T> PartitionMap<T> {
    /// The value for a partition.
    #[inline]
    pub fn get(&self, id: PartitionId) -> Option<&T> {
        match self.all.get(index_of(id)) {
            Some(slot) => slot.as_deref(),
            None => self.shared.get(&id).map(|value| &**value),
        }
    }

    /// The value for a partition, mutably.
    #[inline]
    pub fn get_mut(&mut self, id: PartitionId) -> Option<&mut T> {
        match self.all.get_mut(index_of(id)) {
            Some(slot) => slot.as_deref_mut(),
            None => self.shared.get_mut(&id).map(|value| &mut **value),
        }
    }

    /// Whether the partition has a value.
    pub fn contains(&self, id: PartitionId) -> bool {
        self.get(id).is_some()
    }

    /// Sets the value for a partition and returns the previous one.
    pub fn insert(&mut self, id: PartitionId, value: T) -> Option<T> {
        if id.is_shared_log() {
            return self.shared.insert(id, Box::new(value)).map(|old| *old);
        }
        let i = index_of(id);
        if i >= self.all.len() {
            self.all.resize_with(i + 1, || None);
        }
        let old = self.all.get_mut(i).and_then(|slot| slot.replace(Box::new(value)));
        self.len += usize::from(old.is_none());
        old.map(|old| *old)
    }

    /// Removes and returns the value for a partition.
    pub fn remove(&mut self, id: PartitionId) -> Option<T> {
        if id.is_shared_log() {
            return self.shared.remove(&id).map(|old| *old);
        }
        let old = self.all.get_mut(index_of(id))?.take()?;
        self.len -= 1;
        Some(*old)
    }

    /// The number of values, without those of shared logs.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether no partition has a value.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// The values, in partition order.
    pub fn values(&self) -> impl Iterator<Item = &T> + Clone {
        self.all.iter().filter_map(|slot| slot.as_deref())
    }

    /// The values of the shared logs.
    pub fn shared_values(&self) -> impl Iterator<Item = &T> + Clone {
        self.shared.values().map(|value| &**value)
    }

    /// The same, mutably.
    pub fn shared_values_mut(&mut self) -> impl Iterator<Item = &mut T> {
        self.shared.values_mut().map(|value| &mut **value)
    }

    /// Consumes the map and yields its values in partition order.
    pub fn into_values(self) -> impl Iterator<Item = T> {
        self.all.into_iter().flatten().map(|value| *value)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn it_behaves_like_a_btree_map(steps in prop::collection::vec((0u32..40, any::<Option<u8>>()), 0..100)) {
            let (mut map, mut tree) = (PartitionMap::default(), BTreeMap::new());
            for (id, value) in steps {
                let id = PartitionId(id);
                match value {
                    Some(value) => prop_assert_eq!(map.insert(id, value), tree.insert(id, value)),
                    None => prop_assert_eq!(map.remove(id), tree.remove(&id)),
                }
                prop_assert_eq!(map.get(id), tree.get(&id));
                prop_assert_eq!((map.len(), map.is_empty()), (tree.len(), tree.is_empty()));
                prop_assert!(map.values().eq(tree.values()));
            }
            prop_assert!(map.into_values().eq(tree.into_values()));
        }
    }
}
