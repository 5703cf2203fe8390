//! The plain keys that a replica has changed lately, from which their watches are served.
//!
//! It is local to the replica: no command depends on it, and no snapshot has it.
//!
//! Invariant: it has every change of the entries after its floor, under the index of the entry that applied the change.
//! A version would not do, because that of a transaction's write is the index of its lock.

use crate::key::Key;
use crate::record::Index;
use std::collections::VecDeque;

/// Changed keys without their values, oldest first.
#[derive(Debug, Default)]
pub struct ChangeLog {
    changes: VecDeque<(Index, Key)>,
    floor: Index,
    key_bytes: usize,
}

impl ChangeLog {
    /// The log of a replica whose changes up to this entry are not known.
    pub fn starting_at(floor: Index) -> ChangeLog {
        ChangeLog { floor, ..ChangeLog::default() }
    }

    pub(crate) fn record(&mut self, index: Index, key: &Key) {
        self.key_bytes += key.heap_bytes();
        self.changes.push_back((index, key.clone()));
    }

    #[inline]
    pub(crate) fn latest(&self) -> Option<Index> {
        self.changes.back().map(|(index, _)| *index)
    }

    /// The last entry whose changes may be missing.
    pub fn floor(&self) -> Index {
        self.floor
    }

    /// The changes of the entries after `index`.
    pub fn after(&self, index: Index) -> impl Iterator<Item = &(Index, Key)> {
        self.changes.range(self.changes.partition_point(|(changed, _)| *changed <= index)..)
    }

    /// Its memory.
    pub fn bytes(&self) -> usize {
        self.changes.capacity() * size_of::<(Index, Key)>() + self.key_bytes
    }

    /// If it takes more than `bytes_max`, forgets the oldest changes until it takes half of that, and can double again.
    pub fn trim(&mut self, bytes_max: usize) {
        if self.bytes() <= bytes_max {
            return;
        }
        while self.changes.len() * size_of::<(Index, Key)>() + self.key_bytes > bytes_max / 2
            && let Some((index, key)) = self.changes.pop_front()
        {
            self.floor = self.floor.max(index);
            self.key_bytes -= key.heap_bytes();
        }
        self.changes.shrink_to_fit();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn trimming_raises_the_floor_above_every_forgotten_change() {
        let mut log = ChangeLog::starting_at(4);
        for (index, key) in [(5, "a"), (6, "b"), (6, "c"), (7, &"d".repeat(100))] {
            log.record(index, &Key::new(key.as_bytes()));
        }
        assert_eq!((log.floor(), log.after(5).count()), (4, 3));
        log.record(8, &Key::new(b"e"));
        log.trim(log.bytes() - 1);
        assert_eq!((log.floor(), log.after(log.floor()).count()), (6, 2));
        log.trim(0);
        assert_eq!((log.floor(), log.bytes()), (8, 0));
    }
}
