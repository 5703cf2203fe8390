//! Finds the locks among the keys of a collection.
//!
//! A client that wants the lock `NAME` writes the key `NAME/LEASE` with its lease, and holds the lock once no
//! key under `NAME/` is older. Elections use the same keys.
//!
//! Source: etcd's lock recipe.

use std::collections::BTreeMap;

/// What decides whether a key belongs to a lock, and its place in the queue.
#[derive(Clone, Copy, Debug)]
pub struct KeyFacts<'a> {
    /// The key.
    pub key: &'a [u8],
    /// Its lease, or 0.
    pub lease: i64,
    /// The revision that created it.
    pub create_revision: u64,
}

/// The keys of one lock.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LockQueue<T> {
    /// The lock's name.
    pub name: String,
    /// The holder. There is none while an older key under the name blocks the queue, such as that of the lock
    /// `NAME/x`.
    pub holder: Option<T>,
    /// The waiters, first in line first.
    pub waiters: Vec<T>,
}

/// The name of the lock for which this key queues, if it does.
pub fn lock_name(facts: KeyFacts<'_>) -> Option<&str> {
    store::LeaseId(facts.lease).lock_name(facts.key)
}

/// The locks whose names start with `prefix`, by name. `items` are the first keys with that prefix, in order.
/// If more follow, a lock whose queue may continue there is left out.
pub fn queues<T: Clone>(
    prefix: &str,
    items: &[T],
    has_more: bool,
    facts: impl Fn(&T) -> KeyFacts<'_>,
) -> Vec<LockQueue<T>> {
    let mut by_name: BTreeMap<&str, Vec<T>> = BTreeMap::new();
    for item in items {
        if let Some(name) = lock_name(facts(item)).filter(|name| name.starts_with(prefix)) {
            by_name.entry(name).or_default().push(item.clone());
        }
    }
    let queue = |(name, mut waiters): (&str, Vec<T>)| {
        let folder = format!("{name}/").into_bytes();
        if has_more && facts(items.last()?).key.starts_with(&folder) {
            return None;
        }
        let first = items.partition_point(|item| facts(item).key < folder.as_slice());
        let rivals =
            items.get(first..)?.iter().map(&facts).take_while(|rival| rival.key.starts_with(&folder));
        let oldest = rivals.map(|rival| rival.create_revision).min()?;
        waiters.sort_by_key(|item| facts(item).create_revision);
        let holder = (facts(waiters.first()?).create_revision == oldest).then(|| waiters.remove(0));
        Some(LockQueue { name: name.to_owned(), holder, waiters })
    };
    by_name.into_iter().filter_map(queue).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The name, and the revisions of the holder and the waiters.
    fn found(
        prefix: &str,
        items: &[(&str, i64, u64)],
        has_more: bool,
    ) -> Vec<(String, Option<u64>, Vec<u64>)> {
        let all = queues(prefix, items, has_more, |&(key, lease, create_revision)| KeyFacts {
            key: key.as_bytes(),
            lease,
            create_revision,
        });
        all.into_iter()
            .map(|q| (q.name, q.holder.map(|h| h.2), q.waiters.iter().map(|w| w.2).collect()))
            .collect()
    }

    #[test]
    fn the_oldest_key_holds_the_lock_and_the_others_wait_in_order() {
        let items = [("a/1", 1, 9), ("a/2", 2, 5), ("a/ff", 255, 7), ("b/0", 0, 1), ("c/session", 3, 2)];
        assert_eq!(found("", &items, false), [("a".to_owned(), Some(5), vec![7, 9])]);
    }

    #[test]
    fn an_older_key_under_the_name_blocks_the_lock() {
        let items = [("a/1", 1, 9), ("a/b/2", 2, 5)];
        assert_eq!(
            found("", &items, false),
            [("a".to_owned(), None, vec![9]), ("a/b".to_owned(), Some(5), vec![])]
        );
    }

    #[test]
    fn a_queue_that_was_read_only_in_part_is_left_out() {
        assert_eq!(found("", &[("a/1", 1, 9), ("b/2", 2, 5)], true), [("a".to_owned(), Some(9), vec![])]);
        assert_eq!(found("a/1", &[("a/1", 1, 9)], false), []);
    }
}
