//! Splits long frames into fragments, so that they do not block other messages on the connection. Each of
//! three classes of messages (`messages::link`) has a *channel*, and the fragments of different channels
//! interleave.
//!
//! A fragment is a frame whose length has the bit [`FRAGMENT_BIT`] set. It has this header, in little endian,
//! and then the next bytes of an ordinary frame without its length:
//!
//! | bytes | content |
//! |---|---|
//! | 1 | the channel: 0 for medium messages, 1 for large ones, 2 for snapshots |
//! | 4 | the partition, if the messages are of its log, or else all ones |
//! | 4 | the size of the frame |
//! | 4 | the size of all its fragments. If that is smaller, they are one LZ4 block |
//!
//! Invariants:
//! 1. A channel carries one frame at a time.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use messages::link::{Class, Lane};
use proto::peer::PeerWireError;
use ring::PartitionId;

/// Marks a fragment in a frame's length.
pub(super) const FRAGMENT_BIT: u32 = 1 << 31;
/// The classes whose frames travel in fragments.
pub(super) const CHANNELS: [Class; 3] = [Class::Medium, Class::Large, Class::Snapshot];
const HEADER_BYTES: usize = 13;
const NO_PARTITION: u32 = u32::MAX;

/// The header that all fragments of a frame have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct FragmentHeader {
    pub(super) channel: usize,
    partition: u32,
    pub(super) frame_bytes: usize,
    /// The size of the frame as it travels, which is less than `frame_bytes` if it is compressed.
    pub(super) packed_bytes: usize,
}

impl FragmentHeader {
    /// Returns the header for a frame, and the bytes that its fragments carry.
    pub(super) fn pack(class: Class, lane: Lane, frame: Bytes, compresses: bool) -> (FragmentHeader, Bytes) {
        let frame_bytes = frame.len();
        let compressed =
            compresses.then(|| lz4_flex::block::compress(&frame)).filter(|c| c.len() < frame_bytes);
        let packed = compressed.map_or(frame, Bytes::from);
        let channel = CHANNELS.iter().position(|c| *c == class).expect("small messages are not fragmented");
        let partition = if let Lane::Log(id) = lane { id.0 } else { NO_PARTITION };
        (FragmentHeader { channel, partition, frame_bytes, packed_bytes: packed.len() }, packed)
    }

    /// The frame, from the bytes of all its fragments.
    pub(super) fn unpack(self, packed: Bytes) -> Result<Bytes, PeerWireError> {
        if self.packed_bytes == self.frame_bytes {
            return Ok(packed);
        }
        let frame = lz4_flex::block::decompress(&packed, self.frame_bytes)
            .ok()
            .filter(|f| f.len() == self.frame_bytes);
        frame.map(Bytes::from).ok_or(PeerWireError::OutOfRange("compressed frame"))
    }

    /// The lane of the frame, as far as the receiver's core tells lanes apart.
    pub(super) fn lane(self) -> Lane {
        match (CHANNELS[self.channel], self.partition) {
            (Class::Snapshot, _) => Lane::Snapshots,
            (_, NO_PARTITION) => Lane::Other,
            (_, partition) => Lane::Log(PartitionId(partition)),
        }
    }

    /// Appends the length and the header of a fragment that carries `part_bytes`.
    pub(super) fn put(self, buffer: &mut BytesMut, part_bytes: usize) {
        let narrow = |bytes: usize| u32::try_from(bytes).unwrap_or(u32::MAX);
        buffer.put_u32_le(narrow(HEADER_BYTES + part_bytes) | FRAGMENT_BIT);
        buffer.put_u8(u8::try_from(self.channel).unwrap_or(u8::MAX));
        buffer.put_u32_le(self.partition);
        buffer.put_u32_le(narrow(self.frame_bytes));
        buffer.put_u32_le(narrow(self.packed_bytes));
    }

    /// Removes the header from a fragment.
    pub(super) fn take(
        fragment: &mut Bytes,
        frame_bytes_max: usize,
    ) -> Result<FragmentHeader, PeerWireError> {
        if fragment.len() < HEADER_BYTES {
            return Err(PeerWireError::Truncated);
        }
        let (channel, partition) = (usize::from(fragment.get_u8()), fragment.get_u32_le());
        let mut size = || usize::try_from(fragment.get_u32_le()).unwrap_or(usize::MAX);
        let (frame_bytes, packed_bytes) = (size(), size());
        if channel >= CHANNELS.len() || frame_bytes > frame_bytes_max || packed_bytes > frame_bytes {
            return Err(PeerWireError::OutOfRange("fragment header"));
        }
        Ok(FragmentHeader { channel, partition, frame_bytes, packed_bytes })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_header_keeps_its_bytes() {
        let (lane, mut buffer) = (Lane::Log(PartitionId(7)), BytesMut::new());
        let (header, _) = FragmentHeader::pack(Class::Large, lane, vec![0; 258].into(), false);
        header.put(&mut buffer, 3);
        assert_eq!(buffer[..], [16, 0, 0, 128, 1, 7, 0, 0, 0, 2, 1, 0, 0, 2, 1, 0, 0]);
        let mut fragment = buffer.freeze().slice(4..);
        assert!(FragmentHeader::take(&mut fragment.clone(), 257).is_err());
        assert_eq!((FragmentHeader::take(&mut fragment, 258), header.lane()), (Ok(header), lane));
    }

    #[test]
    fn no_damaged_byte_of_a_fragment_yields_a_frame_beyond_the_limit() {
        let (frame, mut intact) = (Bytes::from("some text, ".repeat(30)), BytesMut::new());
        let (header, packed) = FragmentHeader::pack(Class::Snapshot, Lane::Snapshots, frame, true);
        header.put(&mut intact, packed.len());
        let (intact, mut accepted) = ([&intact[4..], &packed].concat(), 0);
        for (at, byte) in (0..intact.len()).flat_map(|at| (0..=u8::MAX).map(move |byte| (at, byte))) {
            let mut fragment = Bytes::from([&intact[..at], &[byte], &intact[at + 1..]].concat());
            let Ok(header) = FragmentHeader::take(&mut fragment, 400) else { continue };
            // Unpacking allocates the announced size.
            assert!(header.frame_bytes <= 400 && header.channel < CHANNELS.len(), "{header:?}");
            accepted += usize::from(header.unpack(fragment).is_ok());
        }
        assert!(accepted >= intact.len(), "the intact fragment is among the cases");
    }

    #[test]
    fn a_compressed_frame_must_have_the_announced_size() {
        let frame = Bytes::from(vec![7; 10_000]);
        let (header, packed) = FragmentHeader::pack(Class::Snapshot, Lane::Snapshots, frame.clone(), true);
        assert!(packed.len() < 100);
        assert_eq!(header.unpack(packed.clone()), Ok(frame));
        for frame_bytes in [9999, 10_001] {
            assert!(FragmentHeader { frame_bytes, ..header }.unpack(packed.clone()).is_err());
        }
    }
}
