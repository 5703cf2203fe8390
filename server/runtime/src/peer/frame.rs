//! Framing: the only place where the transport knows how messages are encoded.
//!
//! A frame is a four-byte length followed by a batch of messages in the encoding of `proto::peer`.

use super::Peers;
use crate::buffer::rewind;
use bytes::{BufMut, Bytes, BytesMut};
use messages::counters::MessageKind;
use messages::{Message, Trace};
use proto::peer::{
    DecodedFrame, PeerWireError, decode_frame_within, put_padding, put_ring, put_traced_message,
};
use ring::NodeRef;
use tracing::warn;

/// The size of a frame's length prefix.
pub(super) const HEAD_BYTES: usize = 4;
/// A longer write buffer is not kept for the next batch.
const BUFFER_KEPT_BYTES: usize = 1 << 20;

/// Frames that are being assembled for one write.
#[derive(Debug, Default)]
pub(super) struct FrameBuffer {
    buffer: BytesMut,
    /// The offset of the unfinished frame.
    open: Option<usize>,
    /// Messages in the buffer.
    messages: usize,
}

impl FrameBuffer {
    pub(super) fn is_empty(&self) -> bool {
        self.buffer.is_empty()
    }

    pub(super) fn messages(&self) -> usize {
        self.messages
    }

    /// Reserves space for about `bytes` up front, because a growing buffer briefly exists twice.
    pub(super) fn reserve(&mut self, bytes: usize) {
        self.buffer.reserve(bytes + (64 << 10));
    }

    /// Appends a message to the open frame, or to a new one if that would exceed the size limit.
    pub(super) fn put(&mut self, message: &Message, trace: Option<Trace>, peers: &Peers, peer: NodeRef) {
        let frame_bytes_max = peers.options.frame_bytes_max;
        let start = self.open.unwrap_or_else(|| self.open_frame(peers));
        let before = self.buffer.len();
        put_traced_message(&mut self.buffer, message, trace);
        self.messages += 1;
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
        } else if self.buffer.len() - start > peers.options.batch_bytes_max {
            self.close_frame();
        }
    }

    /// Pads the pending bytes to a full-size packet.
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
        put_ring(&mut self.buffer, peers.ring());
        self.open = Some(start);
        start
    }

    fn close_frame(&mut self) {
        let Some(start) = self.open.take() else { return };
        let size = u32::try_from(self.buffer.len() - start - HEAD_BYTES).unwrap_or(u32::MAX);
        self.buffer[start..start + HEAD_BYTES].copy_from_slice(&size.to_le_bytes());
    }

    /// Finishes the open frame and returns the buffer. The caller advances it past the bytes it writes.
    pub(super) fn finish(&mut self) -> &mut BytesMut {
        self.close_frame();
        &mut self.buffer
    }

    /// Resets the buffer after a complete write, keeping a small allocation. Returns the number of messages.
    pub(super) fn clear(&mut self) -> usize {
        self.buffer.clear();
        // `capacity()` covers only the space after the written bytes, so test the allocation's size this way.
        if self.buffer.try_reclaim(BUFFER_KEPT_BYTES + 1) {
            self.buffer = BytesMut::new();
        }
        rewind(&mut self.buffer);
        self.open = None;
        core::mem::take(&mut self.messages)
    }
}

/// The length of the first frame in `buffer`, once its prefix has arrived.
pub(super) fn size(buffer: &[u8]) -> Option<usize> {
    let head: [u8; HEAD_BYTES] = buffer.get(..HEAD_BYTES)?.try_into().ok()?;
    Some(usize::try_from(u32::from_le_bytes(head)).unwrap_or(usize::MAX))
}

/// Decodes a frame without its length prefix.
pub(super) fn decode(frame: Bytes, decoded_bytes_max: usize) -> Result<DecodedFrame, PeerWireError> {
    decode_frame_within(frame, decoded_bytes_max)
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Buf;

    #[test]
    fn the_buffer_of_a_large_frame_is_freed_once_it_is_written() {
        for (bytes, is_kept) in [(100 << 10, true), (8 << 20, false)] {
            let mut frames = FrameBuffer::default();
            frames.reserve(bytes);
            frames.finish().put_bytes(7, bytes);
            frames.finish().advance(bytes);
            frames.clear();
            assert_eq!(frames.buffer.try_reclaim(bytes), is_kept);
        }
    }
}
