//! Moves the keys and values of a partition to other blocks of the heap, so that the allocator can free
//! half-empty pages.
//!
//! This crate knows nothing about the allocator. `defragment_pass` visits the keys in order, in bounded
//! *steps*, and offers each of their allocations to a [`Heap`], which decides whether it is moved. This file
//! has that trait, and the two functions that move one allocation.
//!
//! Invariants:
//! 1. Only addresses change. No content, size or effect depends on whether a block was moved.
//! 2. A block that a log entry or a reply shares stays in place, because a copy would not free it.

use std::sync::Arc;

/// One allocation.
#[derive(Clone, Copy, Debug)]
pub struct Block {
    /// An address inside it.
    pub address: usize,
    /// The size that was requested.
    pub bytes: usize,
}

/// Decides which blocks are moved, and how much one step does.
pub trait Heap {
    /// Counts the visit of a key or a collection. Returns false if the step has to end instead.
    fn take_visit(&mut self) -> bool;

    /// Whether the block is to be replaced with a copy.
    fn should_move(&mut self, block: Block) -> bool;

    /// Reports where the allocator has put that copy.
    fn on_moved(&mut self, copy: Block);
}

/// Moves the items of a buffer to a new block of the same capacity, if `heap` wants that.
pub(crate) fn move_buffer<T>(buffer: &mut Vec<T>, heap: &mut dyn Heap) {
    let block = |b: &Vec<T>| Block { address: b.as_ptr().addr(), bytes: b.capacity() * size_of::<T>() };
    // Without capacity, it has no block.
    if buffer.capacity() > 0 && heap.should_move(block(buffer)) {
        // The former block is freed last, or the allocator would hand it out again as the new one.
        let mut former = core::mem::replace(buffer, Vec::with_capacity(buffer.capacity()));
        buffer.append(&mut former);
        heap.on_moved(block(buffer));
    }
}

/// Moves the bytes of a key or a value to a new block, if `heap` wants that.
pub(crate) fn move_bytes(bytes: &mut Arc<[u8]>, heap: &mut dyn Heap) {
    // The two reference counts are in the same block.
    let block = |b: &[u8]| Block { address: b.as_ptr().addr(), bytes: 2 * size_of::<usize>() + b.len() };
    // Another owner would keep the former block alive (invariant 2).
    if Arc::strong_count(bytes) == 1 && heap.should_move(block(bytes)) {
        *bytes = Arc::from(&**bytes);
        heap.on_moved(block(bytes));
    }
}
