//! The checksums of frames. TCP's own has only 16 bits, and a proxy computes it again over whatever its
//! memory holds.
//!
//! Each frame of a connection without TLS ends with the CRC-32 of its other bytes after the length,
//! in little endian. A frame is checked after it is reassembled and decompressed.

use bytes::{BufMut, Bytes, BytesMut};
use proto::peer::PeerWireError;
use tls::MaybeTlsStream;

pub(super) const CHECKSUM_BYTES: usize = 4;

/// Whether the frames of a connection have checksums. TLS detects damage by itself.
pub(super) fn is_used(stream: &MaybeTlsStream) -> bool {
    matches!(stream, MaybeTlsStream::Plain(_))
}

/// Appends the checksum of the bytes from `start` on.
pub(super) fn append(buffer: &mut BytesMut, start: usize) {
    let checksum = crc32fast::hash(&buffer[start..]);
    buffer.put_u32_le(checksum);
}

/// Returns the frame without its checksum, if that is right.
pub(super) fn strip(mut frame: Bytes) -> Result<Bytes, PeerWireError> {
    let (body, checksum) = frame.split_last_chunk().ok_or(PeerWireError::Truncated)?;
    if crc32fast::hash(body) != u32::from_le_bytes(*checksum) {
        return Err(PeerWireError::Checksum);
    }
    frame.truncate(frame.len() - CHECKSUM_BYTES);
    Ok(frame)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_checksum_keeps_its_bytes_and_detects_each_flipped_bit() {
        let mut frame = BytesMut::from("123456789");
        append(&mut frame, 0);
        assert_eq!(frame[9..], [0x26, 0x39, 0xf4, 0xcb]);
        for bit in 0..8 * frame.len() {
            let mut damaged = frame.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(strip(damaged.freeze()), Err(PeerWireError::Checksum));
        }
        assert_eq!(strip(frame.freeze()), Ok(Bytes::from("123456789")));
    }
}
