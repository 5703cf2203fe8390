//! Assembles messages into frames for writing, and reads the length of a frame that arrives.
//!
//! A frame is a four-byte length followed by a batch of messages in the encoding of `proto::peer`, and
//! perhaps a checksum. The batch begins with the sender's ring. The highest bit of the length marks a
//! *fragment*, which is a piece of a long frame (`fragment`).

use super::Peers;
use super::checksum::{self, CHECKSUM_BYTES};
use super::fragment::FRAGMENT_BIT;
use crate::buffer::rewind;
use bytes::{BufMut, Bytes, BytesMut};
use messages::counters::MessageKind;
use messages::{Message, Trace};
use proto::peer::{put_padding, put_ring, put_traced_message};
use ring::NodeRef;
use tracing::warn;

/// The size of a frame's length prefix.
pub(super) const HEAD_BYTES: usize = 4;
/// A frame is closed above this size, so that the receiver decodes small messages without a thread switch.
const FRAME_TARGET_BYTES: usize = 192 << 10;
/// A longer write buffer is not kept for the next batch.
const BUFFER_KEPT_BYTES: usize = 1 << 20;

/// Frames that are being assembled for one write.
#[derive(Debug)]
pub(super) struct FrameBuffer {
    buffer: BytesMut,
    /// The offset of the unfinished frame.
    open: Option<usize>,
    pub(super) has_checksums: bool,
}

impl FrameBuffer {
    pub(super) fn is_empty(&self) -> bool {
        self.buffer.is_empty()
    }

    /// A buffer with space for about `bytes`, because a growing buffer briefly exists twice.
    pub(super) fn new(bytes: usize, has_checksums: bool) -> FrameBuffer {
        FrameBuffer {
            buffer: BytesMut::with_capacity(bytes + bytes.min(64 << 10)),
            open: None,
            has_checksums,
        }
    }

    /// Appends a message to the open frame, or to a new one if that would exceed the size limit.
    pub(super) fn put(&mut self, message: &Message, trace: Option<Trace>, peers: &Peers, peer: NodeRef) {
        let frame_bytes_max = peers.options.frame_bytes_max - CHECKSUM_BYTES;
        let start = self.open.unwrap_or_else(|| self.open_frame(peers));
        let before = self.buffer.len();
        put_traced_message(&mut self.buffer, message, trace);
        let size = self.buffer.len() - before;
        peers.traffic().encoded(MessageKind::of(message), size);
        if self.buffer.len() - start - HEAD_BYTES > frame_bytes_max {
            let last = self.buffer.split_off(before);
            self.close_frame();
            let start = self.open_frame(peers);
            if self.buffer.len() - start - HEAD_BYTES + size <= frame_bytes_max {
                self.buffer.unsplit(last);
            } else {
                // Rare: the core bounds what it puts into one message.
                warn!(peer = %peer, size_bytes = size, limit_bytes = frame_bytes_max, "dropped an oversized peer message");
            }
        } else if self.buffer.len() - start > FRAME_TARGET_BYTES {
            self.close_frame();
        }
    }

    /// Pads the pending bytes to a full-size packet, which tests whether the path drops such packets
    /// (`padding`). Padding needs a frame that is still open.
    pub(super) fn pad_to_packet(&mut self, packet_bytes: usize) {
        let lacking = packet_bytes.saturating_sub(self.buffer.len());
        if self.open.is_some() {
            put_padding(&mut self.buffer, lacking);
        }
    }

    pub(super) fn len(&self) -> usize {
        self.buffer.len()
    }

    fn open_frame(&mut self, peers: &Peers) -> usize {
        let start = self.buffer.len();
        self.buffer.put_u32_le(0);
        put_ring(&mut self.buffer, *peers.frame_ring.lock());
        self.open = Some(start);
        start
    }

    fn close_frame(&mut self) {
        let Some(start) = self.open.take() else { return };
        if self.has_checksums {
            checksum::append(&mut self.buffer, start + HEAD_BYTES);
        }
        let size = u32::try_from(self.buffer.len() - start - HEAD_BYTES).unwrap_or(u32::MAX);
        self.buffer[start..start + HEAD_BYTES].copy_from_slice(&size.to_le_bytes());
    }

    /// Finishes the open frame and returns the buffer. The caller advances it past the bytes it writes.
    pub(super) fn finish(&mut self) -> &mut BytesMut {
        self.close_frame();
        &mut self.buffer
    }

    /// The first frame, including its length prefix. This is for a buffer with one batch of the send queue,
    /// which fits into one frame.
    pub(super) fn into_first_frame(mut self) -> Bytes {
        let size_bytes = head(self.finish()).map_or(0, |head| HEAD_BYTES + head.size_bytes);
        self.buffer.split_to(size_bytes).freeze()
    }

    /// Resets the buffer after a complete write, keeping a small allocation.
    pub(super) fn clear(&mut self) {
        self.buffer.clear();
        // `capacity()` covers only the space after the written bytes, so test the allocation's size this way.
        if self.buffer.try_reclaim(BUFFER_KEPT_BYTES + 1) {
            self.buffer = BytesMut::new();
        }
        rewind(&mut self.buffer);
        self.open = None;
    }
}

/// The length prefix of a frame.
#[derive(Clone, Copy, Debug)]
pub(super) struct FrameHead {
    pub(super) size_bytes: usize,
    pub(super) is_fragment: bool,
}

/// The prefix of the first frame in `buffer`, once it has arrived.
pub(super) fn head(buffer: &[u8]) -> Option<FrameHead> {
    let head = u32::from_le_bytes(*buffer.first_chunk()?);
    let size_bytes = usize::try_from(head & !FRAGMENT_BIT).unwrap_or(usize::MAX);
    Some(FrameHead { size_bytes, is_fragment: head & FRAGMENT_BIT != 0 })
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Buf;

    #[test]
    fn the_buffer_of_a_large_frame_is_freed_once_it_is_written() {
        for (bytes, is_kept) in [(100 << 10, true), (8 << 20, false)] {
            let mut frames = FrameBuffer::new(bytes, false);
            frames.finish().put_bytes(7, bytes);
            frames.finish().advance(bytes);
            frames.clear();
            assert_eq!(frames.buffer.try_reclaim(bytes), is_kept);
        }
    }
}
