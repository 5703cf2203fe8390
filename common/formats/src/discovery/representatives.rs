//! An index that yields one value of each equivalence class, in time proportional to the number of classes.

use core::hash::{BuildHasher, BuildHasherDefault, Hash};
use core::ops::Bound::{Excluded, Unbounded};
use rpds::RedBlackTreeMapSync;
use std::hash::DefaultHasher;
use std::sync::Arc;

/// Values by the hashes of their class and their id. The hash has no random key, so that all nodes choose the
/// same value.
#[derive(Debug)]
pub struct Representatives<V>(RedBlackTreeMapSync<(u64, u64), Arc<V>>);

impl<V> Representatives<V> {
    /// Adds, replaces or removes a member of a class.
    pub fn set(&mut self, class: impl Hash, id: impl Hash, value: Option<&Arc<V>>) {
        let hasher = BuildHasherDefault::<DefaultHasher>::new();
        let key = (hasher.hash_one(class), hasher.hash_one(id));
        match value {
            Some(value) => self.0.insert_mut(key, Arc::clone(value)),
            None => _ = self.0.remove_mut(&key),
        }
    }

    /// One value of each class.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<V>> {
        let after = |class| self.0.range((Excluded((class, u64::MAX)), Unbounded)).next();
        core::iter::successors(self.0.first(), move |(key, _)| after(key.0)).map(|(_, value)| value)
    }
}

impl<V> Default for Representatives<V> {
    fn default() -> Self {
        Representatives(RedBlackTreeMapSync::new_sync())
    }
}

impl<V> Clone for Representatives<V> {
    fn clone(&self) -> Self {
        Representatives(self.0.clone())
    }
}
