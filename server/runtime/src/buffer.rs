//! Helpers for connection buffers.

use crate::allocator;
use crate::defragmenter::MEDIUM_BLOCK_BYTES_MAX;
use bytes::BytesMut;

/// Resets an empty buffer to the start of its allocation. Otherwise its cursor keeps advancing through the
/// whole allocation, and every access misses the CPU cache. Near the memory limit, a large allocation is
/// freed instead.
#[inline]
pub fn rewind(buffer: &mut BytesMut) {
    rewind_if(buffer, allocator::is_near_limit);
}

#[inline]
fn rewind_if(buffer: &mut BytesMut, is_near_limit: impl Fn() -> bool) {
    if !buffer.is_empty() {
        return;
    }
    // Fails if the buffer is already at its start, or a part of it is still in use.
    let _ = buffer.try_reclaim(buffer.capacity() + 1);
    if buffer.capacity() > MEDIUM_BLOCK_BYTES_MAX && is_near_limit() {
        *buffer = BytesMut::new();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_empty_buffer_is_rewound() {
        let mut buffer = BytesMut::with_capacity(64);
        buffer.extend_from_slice(b"ab");
        let start = buffer.as_ptr();
        for is_empty in [false, true] {
            drop(buffer.split_to(1));
            rewind(&mut buffer);
            assert_eq!(buffer.as_ptr() == start, is_empty);
        }
    }

    #[test]
    fn only_a_large_buffer_is_freed_and_only_near_the_limit() {
        let capacity_after = |(bytes, is_near_limit)| {
            let mut buffer = BytesMut::zeroed(bytes);
            drop(buffer.split_to(bytes));
            rewind_if(&mut buffer, || is_near_limit);
            buffer.capacity() >> 10
        };
        assert_eq!(
            [(64 << 10, true), (128 << 10, false), (128 << 10, true)].map(capacity_after),
            [64, 128, 0]
        );
    }
}
