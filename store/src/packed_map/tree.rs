//! The B+ tree above the leaves of a packed map. Each subtree has a summary, so that a scan can count or skip it in one step.
//!
//! Invariants:
//! 1. A child has the keys from the bound before it up to the bound after it. All leaves have the same depth.
//! 2. Each node is below its limit on entries or children. Each but the root has at least its minimum.

use super::leaf::{ENTRIES_MAX, Leaf, reserve, shrink};
use super::{Fields, Stored};
use crate::defragment::{Heap, move_buffer};
use crate::key::Key;

pub(super) const ENTRIES_MIN: usize = ENTRIES_MAX / 8;
/// Unit tests reach several levels with few keys.
const CHILDREN_MAX: usize = if cfg!(test) { 4 } else { 32 };
const CHILDREN_MIN: usize = if cfg!(test) { 2 } else { 8 };

/// What is known about some consecutive entries without visiting them.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Summary {
    pub(crate) len: usize,
    /// The entries whose last version has a value.
    pub(crate) live: usize,
    /// No version has a later revision.
    pub(crate) newest: u64,
}

impl Summary {
    #[inline]
    pub(super) fn of<F: Fields>(entry: Stored<'_, F>) -> Summary {
        let (fields, value) = entry.last();
        Summary { len: 1, live: usize::from(value.is_some()), newest: fields.revision() }
    }

    #[inline]
    fn and(self, other: Summary) -> Summary {
        Summary {
            len: self.len + other.len,
            live: self.live + other.live,
            newest: self.newest.max(other.newest),
        }
    }
}

#[derive(Clone, Debug)]
pub(super) enum Node<F> {
    Leaf(Leaf<F>),
    Inner { bounds: Vec<Key>, children: Vec<Tree<F>> },
}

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

#[inline]
fn child_for(bounds: &[Key], key: &Key) -> usize {
    bounds.partition_point(|bound| bound <= key)
}

impl<F: Fields> Node<F> {
    fn summary(&self) -> Summary {
        match self {
            Node::Leaf(leaf) => {
                (0..leaf.len()).fold(Summary::default(), |sum, at| sum.and(Summary::of(leaf.entry(at))))
            }
            Node::Inner { children, .. } => {
                children.iter().fold(Summary::default(), |sum, child| sum.and(child.summary))
            }
        }
    }
}

impl<F: Fields> Tree<F> {
    fn new(node: Node<F>) -> Tree<F> {
        Tree { summary: node.summary(), node }
    }

    /// The leaf that has a key, or would have it.
    pub(super) fn leaf(&self, key: &Key) -> &Leaf<F> {
        match &self.node {
            Node::Leaf(leaf) => leaf,
            Node::Inner { bounds, children } => children[child_for(bounds, key)].leaf(key),
        }
    }

    /// The number of entries before a key, with the key's own if it `is_included`.
    pub(super) fn rank(&self, key: &Key, is_included: bool) -> usize {
        match &self.node {
            Node::Leaf(leaf) => {
                leaf.search(key).map_or_else(|next| next, |found| found + usize::from(is_included))
            }
            Node::Inner { bounds, children } => {
                let at = child_for(bounds, key);
                children[..at].iter().map(|child| child.summary.len).sum::<usize>()
                    + children[at].rank(key, is_included)
            }
        }
    }

    /// Changes one entry below this root. `change` returns the entry's summary before and after.
    pub(super) fn edit(&mut self, key: &Key, change: impl FnOnce(&mut Leaf<F>) -> [Summary; 2]) {
        let [before, after] = self.edit_below(key, change);
        if before.len != after.len {
            self.adjust_height();
        }
    }

    fn edit_below(&mut self, key: &Key, change: impl FnOnce(&mut Leaf<F>) -> [Summary; 2]) -> [Summary; 2] {
        let [before, after] = match &mut self.node {
            Node::Leaf(leaf) => change(leaf),
            Node::Inner { bounds, children } => {
                let at = child_for(bounds, key);
                let [before, after] = children[at].edit_below(key, change);
                if before.len != after.len {
                    Tree::rebalance(bounds, children, at);
                }
                [before, after]
            }
        };
        self.summary = self.summary.and(after);
        self.summary.len -= before.len;
        self.summary.live -= before.live;
        [before, after]
    }

    /// Splits a full root, or replaces one that has a single child. Only this changes the depth (invariant
    /// 1).
    fn adjust_height(&mut self) {
        if let Some((bound, upper)) = self.split_if_full() {
            *self =
                Tree::new(Node::Inner { bounds: vec![bound], children: vec![core::mem::take(self), upper] });
        } else if let Node::Inner { children, .. } = &mut self.node
            && children.len() == 1
        {
            *self = children.remove(0);
        }
    }

    /// Restores invariant 2 for one child.
    fn rebalance(bounds: &mut Vec<Key>, children: &mut Vec<Tree<F>>, mut at: usize) {
        if children[at].is_too_small() {
            // It merges with its lower neighbour, or the first child with its upper one. A full result is
            // split below.
            at = at.saturating_sub(1);
            let upper = children.remove(at + 1);
            children[at].append(bounds.remove(at), upper);
            shrink(children);
        }
        if let Some((bound, upper)) = children[at].split_if_full() {
            bounds.insert(at, bound);
            reserve(children, 1);
            children.insert(at + 1, upper);
        }
    }

    fn is_too_small(&self) -> bool {
        match &self.node {
            Node::Leaf(leaf) => leaf.len() < ENTRIES_MIN,
            Node::Inner { children, .. } => children.len() < CHILDREN_MIN,
        }
    }

    fn append(&mut self, bound: Key, upper: Tree<F>) {
        self.summary = self.summary.and(upper.summary);
        match (&mut self.node, upper.node) {
            (Node::Leaf(leaf), Node::Leaf(mut other)) => leaf.append(&mut other, 0..upper.summary.len),
            (Node::Inner { bounds, children }, Node::Inner { bounds: more_bounds, children: more }) => {
                bounds.push(bound);
                bounds.extend(more_bounds);
                reserve(children, more.len());
                children.extend(more);
            }
            _ => unreachable!("all leaves have the same depth"),
        }
    }

    fn split_if_full(&mut self) -> Option<(Key, Tree<F>)> {
        let (bound, upper) = match &mut self.node {
            Node::Leaf(leaf) => leaf.split_if_full().map(|(bound, upper)| (bound, Node::Leaf(upper)))?,
            Node::Inner { children, .. } if children.len() < CHILDREN_MAX => return None,
            Node::Inner { bounds, children } => {
                let half = children.len() / 2;
                let upper =
                    Node::Inner { bounds: bounds.split_off(half), children: children.split_off(half) };
                shrink(children);
                (bounds.remove(half - 1), upper)
            }
        };
        self.summary = self.node.summary();
        Some((bound, Tree::new(upper)))
    }

    pub(super) fn defragment(&mut self, from: &Key, heap: &mut dyn Heap) -> Option<Key> {
        match &mut self.node {
            Node::Leaf(leaf) => leaf.defragment(from, heap),
            Node::Inner { bounds, children } => {
                move_buffer(bounds, heap);
                move_buffer(children, heap);
                for bound in bounds.iter_mut() {
                    // A bound begins as the clone of a leaf's key, and each would keep the other in place.
                    bound.unshare();
                    bound.defragment(heap);
                }
                children[child_for(bounds, from)..].iter_mut().find_map(|child| child.defragment(from, heap))
            }
        }
    }

    /// Takes the tree apart, one leaf at a time.
    pub(super) fn into_leaves(self) -> impl Iterator<Item = Leaf<F>> {
        let mut trees = vec![self];
        core::iter::from_fn(move || {
            loop {
                match trees.pop()?.node {
                    Node::Leaf(leaf) => return Some(leaf),
                    Node::Inner { children, .. } => trees.extend(children),
                }
            }
        })
    }
}
