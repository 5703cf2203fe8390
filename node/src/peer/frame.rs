//! Messages as bytes: the one place where the transport knows how a message is encoded.
//!
//! A frame is a length in four bytes, and the messages that went out together, as `proto::peer` writes them.

use super::Peers;
use crate::buffer::rewind;
use bytes::{BufMut, Bytes, BytesMut};
use dht::counters::MessageKind;
use dht::{Message, Trace};
use proto::peer::{Taken, WireError, put_padding, put_ring, put_traced_message, take_frame_within};
use ring::NodeRef;
use tracing::warn;

/// The bytes before a frame that say its length.
pub(super) const HEAD_BYTES: usize = 4;
/// A longer write buffer is not kept for the next batch.
const BUFFER_KEPT_BYTES: usize = 1 << 20;

/// Frames that are put together for one write.
#[derive(Debug, Default)]
pub(super) struct Frames {
    buffer: BytesMut,
    /// Where the frame begins that is not ended yet.
    open: Option<usize>,
    /// Messages in the buffer.
    messages: usize,
}

impl Frames {
    pub(super) fn is_empty(&self) -> bool {
        self.buffer.is_empty()
    }

    pub(super) fn messages(&self) -> usize {
        self.messages
    }

    /// Makes room for messages of about so many bytes at once: a long buffer that grows is there twice.
    pub(super) fn reserve(&mut self, bytes: usize) {
        self.buffer.reserve(bytes + (64 << 10));
    }

    /// Appends one message: to the frame that is open, or to another one where that would become too long.
    pub(super) fn put(&mut self, message: &Message, trace: Option<Trace>, peers: &Peers, peer: NodeRef) {
        let frame_bytes_max = peers.options.frame_bytes_max;
        let begin = self.open.unwrap_or_else(|| self.begin(peers));
        let before = self.buffer.len();
        put_traced_message(&mut self.buffer, message, trace);
        self.messages += 1;
        let size = self.buffer.len() - before;
        peers.traffic().encoded(MessageKind::of(message), size);
        if self.buffer.len() - begin - HEAD_BYTES > frame_bytes_max {
            let last = self.buffer.split_off(before);
            self.end();
            let begin = self.begin(peers);
            if self.buffer.len() - begin - HEAD_BYTES + size <= frame_bytes_max {
                self.buffer.unsplit(last);
            } else {
                // Rare: the core bounds what it puts into one message.
                warn!(peer = %peer, size_bytes = size, limit_bytes = frame_bytes_max, "a message is too long and was not sent");
            }
        } else if self.buffer.len() - begin > peers.options.batch_bytes_max {
            self.end();
        }
    }

    /// Makes what is to be written as long as a full packet.
    pub(super) fn fill_packet(&mut self, packet_bytes: usize) {
        let lacking = packet_bytes.saturating_sub(self.buffer.len());
        if self.open.is_some() {
            put_padding(&mut self.buffer, lacking);
        }
    }

    pub(super) fn len(&self) -> usize {
        self.buffer.len()
    }

    fn begin(&mut self, peers: &Peers) -> usize {
        let begin = self.buffer.len();
        self.buffer.put_u32_le(0);
        put_ring(&mut self.buffer, peers.ring());
        self.open = Some(begin);
        begin
    }

    fn end(&mut self) {
        let Some(begin) = self.open.take() else { return };
        let size = u32::try_from(self.buffer.len() - begin - HEAD_BYTES).unwrap_or(u32::MAX);
        self.buffer[begin..begin + HEAD_BYTES].copy_from_slice(&size.to_le_bytes());
    }

    /// All that is to be written; what is written is to be taken off it.
    pub(super) fn ended(&mut self) -> &mut BytesMut {
        self.end();
        &mut self.buffer
    }

    /// All of it is written: gives the number of its messages, and keeps the memory.
    pub(super) fn clear(&mut self) -> usize {
        self.buffer.clear();
        // Its capacity is only what lies behind that which was written.
        if self.buffer.try_reclaim(BUFFER_KEPT_BYTES + 1) {
            self.buffer = BytesMut::new();
        }
        rewind(&mut self.buffer);
        self.open = None;
        core::mem::take(&mut self.messages)
    }
}

/// The length of the frame at the beginning of `buffer`, once its head is there.
pub(super) fn size(buffer: &[u8]) -> Option<usize> {
    let head: [u8; HEAD_BYTES] = buffer.get(..HEAD_BYTES)?.try_into().ok()?;
    Some(usize::try_from(u32::from_le_bytes(head)).unwrap_or(usize::MAX))
}

/// The messages of a frame without its head.
pub(super) fn take(frame: Bytes, decoded_bytes_max: usize) -> Result<Taken, WireError> {
    take_frame_within(frame, decoded_bytes_max)
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Buf;

    #[test]
    fn the_memory_of_a_long_frame_is_given_back_once_it_is_written() {
        for (bytes, is_kept) in [(100 << 10, true), (8 << 20, false)] {
            let mut frames = Frames::default();
            frames.reserve(bytes);
            frames.ended().put_bytes(7, bytes);
            frames.ended().advance(bytes);
            frames.clear();
            assert_eq!(frames.buffer.try_reclaim(bytes), is_kept);
        }
    }
}
