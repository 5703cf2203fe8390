//! Helpers for connection buffers.

use bytes::BytesMut;

/// Resets an empty buffer to the start of its allocation. Otherwise its cursor keeps advancing through the
/// whole allocation, and every access misses the CPU cache.
#[inline]
pub fn rewind(buffer: &mut BytesMut) {
    if buffer.is_empty() {
        // Fails if the buffer is already at its start, or a part of it is still in use.
        let _ = buffer.try_reclaim(buffer.capacity() + 1);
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
}
