//! The B+ tree of a *packed map*, the ordered map in which the store keeps its keys. This file finds, splits
//! and merges the leaves. `leaf` packs the entries of one leaf into little memory.
//!
//! All entries are in the leaves. Each version has a value, unless it is a deletion, and fixed fields of the
//! type `F`, which include the revision at which it was written. An inner node has children, and between each
//! two of them a key, their *bound*. Each subtree has a [`Summary`] of its entries, so that a scan can count
//! or skip it in one step.
//!
//! ```text
//!                bounds: [g, p]  (len 7)
//!              /          |          \
//!   [a, c] (len 2)  [g, k, m] (len 3)  [p, x] (len 2)
//! ```
//!
//! A search for `k` takes the second child, because `g <= k < p`. The *rank* of `k` is the number of entries
//! before it, 3: the `len` of the first child, plus `g` in its own leaf.
//!
//! An edit changes one leaf. On the way back up, each parent splits a child that is full, merges one that is
//! too small with its neighbour, and corrects its own summary. *Lower* and *upper* refer to the order of the
//! keys, and never to the depth.
//!
//! Invariants:
//! 1. Child `i` has the keys from `bounds[i - 1]` on that are below `bounds[i]`. All leaves have the same
//!    depth.
//! 2. Each node is below its limit on entries or children. Each but the root has at least its minimum.

use super::leaf::{ENTRIES_MAX, Leaf, reserve, shrink};
use super::{Fields, Stored};
use crate::defragment::{Heap, move_buffer};
use crate::key::Key;
use core::ops::Bound;

/// A leaf with fewer entries is merged with its neighbour.
pub(super) const ENTRIES_MIN: usize = ENTRIES_MAX / 8;
/// An inner node that reaches this size is split. It is small in unit tests, so that they reach several
/// levels with few keys.
const CHILDREN_MAX: usize = if cfg!(test) { 4 } else { 32 };
/// An inner node with fewer children is merged with its neighbour.
const CHILDREN_MIN: usize = if cfg!(test) { 2 } else { 8 };

/// What is known about some consecutive entries without visiting them.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Summary {
    /// The number of entries.
    pub(crate) len: usize,
    /// The number of entries whose last version has a value.
    pub(crate) live: usize,
    /// The bytes of those entries' keys and last values.
    pub(crate) live_bytes: usize,
    /// An upper bound of the revisions of their versions. A removal need not lower it.
    pub(crate) newest: u64,
}

impl Summary {
    #[inline]
    pub(crate) fn of<F: Fields>(entry: Stored<'_, F>) -> Summary {
        let (fields, value) = entry.last();
        let live_bytes = value.map_or(0, |value| entry.key.as_bytes().len() + value.as_bytes().len());
        Summary { len: 1, live: usize::from(value.is_some()), live_bytes, newest: fields.revision() }
    }

    #[inline]
    fn plus(self, other: Summary) -> Summary {
        Summary {
            len: self.len + other.len,
            live: self.live + other.live,
            live_bytes: self.live_bytes + other.live_bytes,
            newest: self.newest.max(other.newest),
        }
    }
}

/// The summary of one entry before and after an edit. An entry that does not exist has the default summary.
#[derive(Clone, Copy, Default)]
pub(super) struct EntryChange {
    pub(super) before: Summary,
    pub(super) after: Summary,
}

impl EntryChange {
    #[inline]
    fn inserts_or_removes(self) -> bool {
        self.before.len != self.after.len
    }
}

#[derive(Clone, Debug)]
pub(super) enum Node<F> {
    Leaf(Leaf<F>),
    Inner { bounds: Vec<Key>, children: Vec<Tree<F>> },
}

/// A node with the summary of all entries below it.
#[derive(Clone, Debug)]
pub(super) struct Tree<F> {
    pub(super) summary: Summary,
    pub(super) node: Node<F>,
}

impl<F: Default> Default for Tree<F> {
    fn default() -> Tree<F> {
        Tree { summary: Summary::default(), node: Node::Leaf(Leaf::default()) }
    }
}

/// The index of the child that has a key, or would have it.
#[inline]
fn child_for(bounds: &[Key], key: &Key) -> usize {
    bounds.partition_point(|bound| bound <= key)
}

impl<F: Fields> Node<F> {
    fn summarize(&self) -> Summary {
        match self {
            Node::Leaf(leaf) => {
                let summaries = (0..leaf.len()).map(|position| Summary::of(leaf.entry(position)));
                summaries.fold(Summary::default(), Summary::plus)
            }
            Node::Inner { children, .. } => {
                children.iter().map(|child| child.summary).fold(Summary::default(), Summary::plus)
            }
        }
    }
}

impl<F: Fields> Tree<F> {
    fn new(node: Node<F>) -> Tree<F> {
        Tree { summary: node.summarize(), node }
    }

    /// The leaf that has a key, or would have it.
    pub(super) fn leaf(&self, key: &Key) -> &Leaf<F> {
        match &self.node {
            Node::Leaf(leaf) => leaf,
            Node::Inner { bounds, children } => children[child_for(bounds, key)].leaf(key),
        }
    }

    /// The number of entries that lie before a range with this start. For an included key, that is its rank.
    pub(super) fn count_before(&self, start: Bound<&Key>) -> usize {
        let (Bound::Included(key) | Bound::Excluded(key)) = start else { return 0 };
        match &self.node {
            Node::Leaf(leaf) => match leaf.search(key) {
                Ok(position) if matches!(start, Bound::Excluded(_)) => position + 1,
                Ok(position) | Err(position) => position,
            },
            Node::Inner { bounds, children } => {
                let index = child_for(bounds, key);
                let in_lower_children: usize = children[..index].iter().map(|child| child.summary.len).sum();
                in_lower_children + children[index].count_before(start)
            }
        }
    }

    /// The lowest key from `start` on.
    pub(super) fn first_from(&self, start: &Key) -> Option<&Key> {
        match &self.node {
            Node::Leaf(leaf) => {
                let (Ok(position) | Err(position)) = leaf.search(start);
                leaf.key_at(position)
            }
            Node::Inner { bounds, children } => {
                children[child_for(bounds, start)..].iter().find_map(|child| child.first_from(start))
            }
        }
    }

    /// The highest key before `end`.
    pub(super) fn last_before(&self, end: Option<&Key>) -> Option<&Key> {
        match &self.node {
            Node::Leaf(leaf) => {
                let (Ok(position) | Err(position)) = end.map_or(Err(leaf.len()), |end| leaf.search(end));
                leaf.key_at(position.checked_sub(1)?)
            }
            Node::Inner { bounds, children } => {
                let last = end.map_or(bounds.len(), |end| child_for(bounds, end));
                children[..=last].iter().rev().find_map(|child| child.last_before(end))
            }
        }
    }

    /// Lets `edit_leaf` insert, change or remove the entry of `key` in its leaf, and then repairs the tree.
    /// `self` is the root.
    pub(super) fn edit(&mut self, key: &Key, edit_leaf: impl FnOnce(&mut Leaf<F>) -> EntryChange) {
        let change = self.edit_subtree(key, edit_leaf);
        if change.inserts_or_removes() {
            self.adjust_height();
        }
    }

    /// Like [`Tree::edit`], but may leave this node full or too small, for the caller to repair.
    fn edit_subtree(
        &mut self,
        key: &Key,
        edit_leaf: impl FnOnce(&mut Leaf<F>) -> EntryChange,
    ) -> EntryChange {
        let change = match &mut self.node {
            Node::Leaf(leaf) => edit_leaf(leaf),
            Node::Inner { bounds, children } => {
                let index = child_for(bounds, key);
                let change = children[index].edit_subtree(key, edit_leaf);
                if change.inserts_or_removes() {
                    Tree::rebalance(bounds, children, index);
                }
                change
            }
        };
        self.summary = self.summary.plus(change.after);
        self.summary.len -= change.before.len;
        self.summary.live -= change.before.live;
        self.summary.live_bytes -= change.before.live_bytes;
        change
    }

    /// Splits a full root, or replaces one that has a single child. Only this changes the depth
    /// (invariant 1).
    fn adjust_height(&mut self) {
        if let Some((bound, upper)) = self.split_if_full() {
            let lower = core::mem::take(self);
            *self = Tree::new(Node::Inner { bounds: vec![bound], children: vec![lower, upper] });
        } else if let Node::Inner { children, .. } = &mut self.node
            && children.len() == 1
        {
            *self = children.remove(0);
        }
    }

    /// Restores invariant 2 for the child at `index` of an inner node.
    fn rebalance(bounds: &mut Vec<Key>, children: &mut Vec<Tree<F>>, mut index: usize) {
        if children[index].is_too_small() {
            // It merges with its lower neighbour. The first child has none, and merges with its upper one.
            index = index.saturating_sub(1);
            let upper = children.remove(index + 1);
            let bound = bounds.remove(index);
            children[index].merge(bound, upper);
            shrink(children);
        }
        // The child may be full after an insertion, or after that merge.
        if let Some((bound, upper)) = children[index].split_if_full() {
            bounds.insert(index, bound);
            reserve(children, 1);
            children.insert(index + 1, upper);
        }
    }

    fn is_too_small(&self) -> bool {
        match &self.node {
            Node::Leaf(leaf) => leaf.len() < ENTRIES_MIN,
            Node::Inner { children, .. } => children.len() < CHILDREN_MIN,
        }
    }

    /// Takes over the contents of its upper neighbour. `bound` is the key that was between the two.
    fn merge(&mut self, bound: Key, upper: Tree<F>) {
        self.summary = self.summary.plus(upper.summary);
        match (&mut self.node, upper.node) {
            (Node::Leaf(leaf), Node::Leaf(mut upper_leaf)) => {
                leaf.append(&mut upper_leaf, 0..upper.summary.len)
            }
            (
                Node::Inner { bounds, children },
                Node::Inner { bounds: upper_bounds, children: upper_children },
            ) => {
                bounds.push(bound);
                bounds.extend(upper_bounds);
                reserve(children, upper_children.len());
                children.extend(upper_children);
            }
            _ => unreachable!("all leaves have the same depth"),
        }
    }

    /// If this node is full, keeps its lower part. Returns the bound between the parts, and the upper part.
    fn split_if_full(&mut self) -> Option<(Key, Tree<F>)> {
        let (bound, upper) = match &mut self.node {
            Node::Leaf(leaf) => {
                let (bound, upper_leaf) = leaf.split_if_full()?;
                (bound, Node::Leaf(upper_leaf))
            }
            Node::Inner { bounds, children } => {
                if children.len() < CHILDREN_MAX {
                    return None;
                }
                let half = children.len() / 2;
                let upper_bounds = bounds.split_off(half);
                let upper_children = children.split_off(half);
                shrink(children);
                // The bound between the halves moves up to the parent.
                let bound = bounds.remove(half - 1);
                (bound, Node::Inner { bounds: upper_bounds, children: upper_children })
            }
        };
        self.summary = self.node.summarize();
        Some((bound, Tree::new(upper)))
    }

    /// One step of defragmentation: lets `heap` move the allocations of the entries from `from` on, so that
    /// sparsely used memory can be freed (see `crate::defragment`). If `heap` ends the step early, returns
    /// the key at which to continue.
    pub(super) fn defragment(&mut self, from: &Key, heap: &mut dyn Heap) -> Option<Key> {
        match &mut self.node {
            Node::Leaf(leaf) => leaf.defragment(from, heap),
            Node::Inner { bounds, children } => {
                move_buffer(bounds, heap);
                move_buffer(children, heap);
                for bound in bounds.iter_mut() {
                    // A bound begins as a clone that shares the bytes of a leaf's key, and shared bytes
                    // cannot be moved.
                    bound.unshare();
                    bound.defragment(heap);
                }
                let first = child_for(bounds, from);
                children[first..].iter_mut().find_map(|child| child.defragment(from, heap))
            }
        }
    }

    /// Takes the tree apart, one leaf at a time.
    pub(super) fn into_leaves(self) -> impl Iterator<Item = Leaf<F>> {
        let mut unvisited = vec![self];
        core::iter::from_fn(move || {
            loop {
                match unvisited.pop()?.node {
                    Node::Leaf(leaf) => return Some(leaf),
                    Node::Inner { children, .. } => unvisited.extend(children),
                }
            }
        })
    }
}
