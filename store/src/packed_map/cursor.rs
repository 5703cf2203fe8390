//! A scan of a packed map from either end, which can pass over whole subtrees.
//!
//! `F` is the type of the fixed fields of a version. A *rank* is an entry's position in the whole map. Each
//! subtree has a *summary*: the number of its entries, the number and size of those that are not deleted, and
//! their newest revision. From that, the caller decides whether to skip the subtree, for example to count
//! keys without visiting them.

use super::leaf::Leaf;
use super::tree::{Node, Summary, Tree};
use super::{Fields, Stored};
use crate::key::Key;
use core::ops::{Bound, Range};

/// The end from which a scan proceeds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Direction {
    Ascending,
    Descending,
}

impl Direction {
    pub(crate) fn of(is_reversed: bool) -> Direction {
        if is_reversed { Direction::Descending } else { Direction::Ascending }
    }
}

/// What one step of a scan has passed.
pub(crate) enum Passed<'a, F> {
    Entry(Stored<'a, F>),
    Subtree(Summary),
}

/// The entries that a scan has yet to pass.
#[derive(Clone)]
pub(crate) struct Cursor<'a, F> {
    root: &'a Tree<F>,
    /// The ranks of those entries.
    ranks: Range<usize>,
    /// The last leaf that was entered, with the rank of its first entry. Steps within it need no descent from
    /// the root.
    leaf: Option<(&'a Leaf<F>, usize)>,
}

impl<'a, F: Fields> Cursor<'a, F> {
    pub(super) fn new(root: &'a Tree<F>, ranks: Range<usize>) -> Cursor<'a, F> {
        Cursor { root, ranks, leaf: None }
    }

    /// A scan of one key, which is empty if the key is missing. It never leaves its leaf, so its ranks count
    /// from the leaf's start.
    pub(super) fn of_key(root: &'a Tree<F>, key: &Key) -> Cursor<'a, F> {
        let leaf = root.leaf(key);
        let ranks = match leaf.search(key) {
            Ok(position) => position..position + 1,
            Err(_) => 0..0,
        };
        Cursor { root, ranks, leaf: Some((leaf, 0)) }
    }

    pub(crate) fn len(&self) -> usize {
        self.ranks.len()
    }

    /// The key of its first entry, which stays in the scan.
    #[inline]
    pub(crate) fn first_key(&mut self) -> Option<&'a Key> {
        let key = self.next()?.key;
        self.ranks.start -= 1;
        Some(key)
    }

    /// The number of its entries before `end`, or of all. An end in the current leaf needs no search from the
    /// root.
    #[inline]
    pub(crate) fn len_before(&self, end: Option<&Key>) -> usize {
        let Some(end) = end else { return self.len() };
        let in_leaf = self.leaf.and_then(|(leaf, first_rank)| {
            let start = self.ranks.start.checked_sub(first_rank)?;
            Some(first_rank + leaf.first_from(start, end)?)
        });
        let rank = in_leaf.unwrap_or_else(|| self.root.count_before(Bound::Included(end)));
        rank.saturating_sub(self.ranks.start).min(self.len())
    }

    /// Removes the first `len` entries, and returns a scan of them.
    pub(crate) fn split_to(&mut self, len: usize) -> Cursor<'a, F> {
        let first = Cursor { ranks: self.ranks.start..self.ranks.start + len, ..*self };
        self.ranks.start += len;
        first
    }

    /// Passes the next entry, or the largest subtree that begins with it and whose summary `can_skip`
    /// accepts.
    #[inline]
    pub(crate) fn step(
        &mut self,
        direction: Direction,
        can_skip: &dyn Fn(Summary) -> bool,
    ) -> Option<Passed<'a, F>> {
        if self.ranks.is_empty() {
            return None;
        }
        let rank = if direction == Direction::Ascending { self.ranks.start } else { self.ranks.end - 1 };
        let passed = match self.leaf {
            Some((leaf, first_rank)) if first_rank <= rank && rank < first_rank + leaf.len() => {
                Passed::Entry(leaf.entry(rank - first_rank))
            }
            Some(_) | None => self.descend(rank, can_skip),
        };
        let len = if let Passed::Subtree(summary) = &passed { summary.len } else { 1 };
        match direction {
            Direction::Ascending => self.ranks.start += len,
            Direction::Descending => self.ranks.end -= len,
        }
        Some(passed)
    }

    /// Finds the entry with this rank from the root, unless a subtree on the way can be skipped.
    fn descend(&mut self, rank: usize, can_skip: &dyn Fn(Summary) -> bool) -> Passed<'a, F> {
        let mut tree = self.root;
        // The rank of the first entry of `tree`.
        let mut first_rank = 0;
        loop {
            // A subtree that reaches beyond the scan cannot be skipped, because its summary counts other keys
            // too.
            let is_within_scan =
                self.ranks.start <= first_rank && first_rank + tree.summary.len <= self.ranks.end;
            if is_within_scan && can_skip(tree.summary) {
                return Passed::Subtree(tree.summary);
            }
            match &tree.node {
                Node::Leaf(leaf) => {
                    self.leaf = Some((leaf, first_rank));
                    return Passed::Entry(leaf.entry(rank - first_rank));
                }
                Node::Inner { children, .. } => {
                    let mut index = 0;
                    while first_rank + children[index].summary.len <= rank {
                        first_rank += children[index].summary.len;
                        index += 1;
                    }
                    tree = &children[index];
                }
            }
        }
    }
}

impl<'a, F: Fields> Iterator for Cursor<'a, F> {
    type Item = Stored<'a, F>;

    #[inline]
    fn next(&mut self) -> Option<Stored<'a, F>> {
        match self.step(Direction::Ascending, &|_| false)? {
            Passed::Entry(entry) => Some(entry),
            Passed::Subtree(_) => None,
        }
    }
}

impl<F: Fields> DoubleEndedIterator for Cursor<'_, F> {
    fn next_back(&mut self) -> Option<Self::Item> {
        match self.step(Direction::Descending, &|_| false)? {
            Passed::Entry(entry) => Some(entry),
            Passed::Subtree(_) => None,
        }
    }
}
