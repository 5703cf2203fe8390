//! gRPC's message framing: each message is preceded by a compression flag and its length in four bytes.
//!
//! Source: "gRPC over HTTP2", `Length-Prefixed-Message`.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use prost::Message;

/// The length of the prefix.
pub const PREFIX_BYTES: usize = 5;

/// What precedes a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Prefix {
    /// Whether the message is compressed.
    pub is_compressed: bool,
    /// The length of the message, without the prefix.
    pub message_bytes: usize,
}

impl Prefix {
    /// The prefix at the start of `bytes`; `None` until all of it has arrived.
    #[inline]
    pub fn peek(bytes: &[u8]) -> Option<Prefix> {
        bytes.first_chunk().copied().map(Prefix::from)
    }
}

impl From<[u8; PREFIX_BYTES]> for Prefix {
    #[inline]
    fn from([flag, length @ ..]: [u8; PREFIX_BYTES]) -> Prefix {
        let message_bytes = usize::try_from(u32::from_be_bytes(length)).unwrap_or(usize::MAX);
        Prefix { is_compressed: flag != 0, message_bytes }
    }
}

/// Writes the prefix of an uncompressed message.
pub fn put_prefix(buffer: &mut impl BufMut, message_bytes: usize) {
    buffer.put_u8(0);
    buffer.put_u32(u32::try_from(message_bytes).unwrap_or(u32::MAX));
}

/// Encodes a message with its prefix.
pub fn framed(message: &impl Message) -> Bytes {
    let message_bytes = message.encoded_len();
    let mut bytes = BytesMut::with_capacity(PREFIX_BYTES + message_bytes);
    put_prefix(&mut bytes, message_bytes);
    // The buffer was sized for the message.
    let _ = message.encode(&mut bytes);
    bytes.freeze()
}

/// Removes the first message from `buffer`, and returns it without its prefix; `None` until all of it has
/// arrived.
pub fn take_message(buffer: &mut BytesMut) -> Option<Bytes> {
    let Prefix { message_bytes, .. } = Prefix::peek(buffer)?;
    (buffer.len() - PREFIX_BYTES >= message_bytes).then(|| {
        buffer.advance(PREFIX_BYTES);
        buffer.split_to(message_bytes).freeze()
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::v1::GetRequest;

    #[test]
    fn the_prefix_is_a_flag_and_a_big_endian_length() {
        assert_eq!(
            framed(&GetRequest { key: "k".to_owned(), stale: None, omit_value: false }),
            [0, 0, 0, 0, 3, 0x0a, 1, b'k'][..]
        );
        assert_eq!(Prefix::peek(&[1, 0, 0, 1, 2]), Some(Prefix { is_compressed: true, message_bytes: 258 }));
    }

    #[test]
    fn a_message_is_taken_only_when_its_last_byte_has_arrived() {
        let (mut buffer, mut taken) = (BytesMut::new(), Vec::new());
        for (i, byte) in [0, 0, 0, 0, 2, 7, 8, 0, 0, 0, 0, 0, 0].into_iter().enumerate() {
            buffer.put_u8(byte);
            taken.extend(take_message(&mut buffer).map(|message| (i, message.to_vec())));
        }
        assert_eq!((taken, buffer.len()), (vec![(6, vec![7, 8]), (11, vec![])], 1));
    }
}
