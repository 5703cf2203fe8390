//! Accepts requests whose `:authority` is not a valid URI authority.
//!
//! gRPC clients put their whole target there: `a:8000,b:8000` (grpcio's `ipv4:` targets) or
//! `#initially=[a:8000;b:8000]` (etcd's Go client 3.5.0). etcd ignores the value. `h2` resets such a stream
//! and has no setting for it, so the value is replaced before `h2` reads it.
//!
//! Invariants:
//! 1. The replacement has the decoded length of the original, so the HPACK dynamic tables of both sides evict
//!    the same entries. No table is kept here: a later reference to the entry finds the replacement.
//! 2. A connection whose first request has a valid authority is not inspected again.
//! 3. Whatever cannot be parsed is passed on unchanged, for `h2` to judge.
//!
//! Source: RFC 9113, section 6.2; RFC 7541, sections 4.1, 5 and 6.

use super::frames::{FrameHeader, HEADER_BYTES, PAYLOAD_BYTES_MAX, PREFACE};
use bytes::{BufMut, BytesMut};
use core::ops::Range;
use httlib_huffman::DecoderSpeed;
use http::uri::Authority;

const PADDED: u8 = 0x08;
const PRIORITY: u8 = 0x20;
const PRIORITY_BYTES: usize = 5;
/// The index of `:authority` in HPACK's static table.
const AUTHORITY_INDEX: usize = 1;

/// Filters the bytes that a client sends, from its preface on.
#[derive(Debug)]
pub(super) struct AuthorityFilter {
    /// The start of a frame that cannot be passed on yet.
    partial: BytesMut,
    /// Bytes that follow and need no inspection.
    skip_bytes: usize,
    /// Whether an authority was replaced, after which all further requests are inspected.
    has_replaced: bool,
}

impl AuthorityFilter {
    pub(super) fn new() -> AuthorityFilter {
        AuthorityFilter { partial: BytesMut::new(), skip_bytes: PREFACE.len(), has_replaced: false }
    }

    /// Appends to `output` what `h2` may read. Returns false once the connection needs no more filtering;
    /// nothing is held back then.
    pub(super) fn push(&mut self, input: &[u8], output: &mut BytesMut) -> bool {
        self.partial.extend_from_slice(input);
        loop {
            let skipped = self.skip_bytes.min(self.partial.len());
            output.extend_from_slice(&self.partial.split_to(skipped));
            self.skip_bytes -= skipped;
            let Some(header) = FrameHeader::parse(&self.partial) else { return true };
            if !header.is_headers || header.payload_bytes > PAYLOAD_BYTES_MAX {
                self.skip_bytes = header.frame_bytes();
                continue;
            }
            let Some(frame) = self.partial.get(..header.frame_bytes()) else { return true };
            if let Some(replaced) = replace_authority(header, frame) {
                output.extend_from_slice(&replaced);
                drop(self.partial.split_to(header.frame_bytes()));
                self.has_replaced = true;
            } else if self.has_replaced {
                // Encoders repeat the literal when their table has evicted it.
                self.skip_bytes = header.frame_bytes();
            } else {
                output.extend_from_slice(&self.partial.split());
                return false;
            }
        }
    }
}

/// The HEADERS frame with a valid authority; none if it needs no change.
fn replace_authority(header: FrameHeader, frame: &[u8]) -> Option<Vec<u8>> {
    let (mut start, mut end) = (HEADER_BYTES, frame.len());
    if header.flags & PADDED != 0 {
        end = end.checked_sub(usize::from(*frame.get(start)?))?;
        start += 1;
    }
    if header.flags & PRIORITY != 0 {
        start += PRIORITY_BYTES;
    }
    let (place, mut value) = Fields { bytes: &frame[..end], at: start }.find_authority()?;
    if value.is_empty() || Authority::try_from(value.as_slice()).is_ok() {
        return None;
    }
    value.iter_mut().filter(|b| !b.is_ascii_alphanumeric()).for_each(|b| *b = b'-');
    let mut replaced = frame[..place.start].to_vec();
    put_length(&mut replaced, value.len());
    replaced.extend_from_slice(&value);
    replaced.extend_from_slice(&frame[place.end..]);
    let payload_bytes = Some(replaced.len() - HEADER_BYTES).filter(|n| *n <= PAYLOAD_BYTES_MAX)?;
    replaced[..3].copy_from_slice(&u32::try_from(payload_bytes).ok()?.to_be_bytes()[1..]);
    Some(replaced)
}

/// Writes the length of a string that is not Huffman-coded.
fn put_length(output: &mut Vec<u8>, length: usize) {
    let low_bits = |n: usize| n.to_le_bytes()[0] & 0x7f;
    let Some(mut rest) = length.checked_sub(0x7f) else { return output.put_u8(low_bits(length)) };
    output.put_u8(0x7f);
    while rest >= 0x80 {
        output.put_u8(0x80 | low_bits(rest));
        rest >>= 7;
    }
    output.put_u8(low_bits(rest));
}

/// A cursor over the fields of a header block.
struct Fields<'a> {
    bytes: &'a [u8],
    at: usize,
}

impl<'a> Fields<'a> {
    /// Where the literal value of `:authority` is, with its length prefix, and the decoded value.
    fn find_authority(mut self) -> Option<(Range<usize>, Vec<u8>)> {
        loop {
            let (prefix_mask, is_literal) = match *self.bytes.get(self.at)? {
                0x80.. => (0x7f, false), // indexed field
                0x40.. => (0x3f, true),  // literal, added to the table
                0x20.. => (0x1f, false), // table size update
                _ => (0x0f, true),       // literal, not added
            };
            let index = self.integer(prefix_mask)?;
            if !is_literal {
                continue;
            }
            let is_authority = match index {
                0 => decode(self.string()?)? == b":authority",
                index => index == AUTHORITY_INDEX,
            };
            let (start, value) = (self.at, self.string()?);
            if is_authority {
                return Some((start..self.at, decode(value)?));
            }
        }
    }

    fn byte(&mut self) -> Option<u8> {
        let byte = *self.bytes.get(self.at)?;
        self.at += 1;
        Some(byte)
    }

    fn integer(&mut self, prefix_mask: u8) -> Option<usize> {
        let prefix = self.byte()? & prefix_mask;
        let mut value = usize::from(prefix);
        if prefix < prefix_mask {
            return Some(value);
        }
        for shift in [0, 7, 14, 21] {
            let byte = self.byte()?;
            value += usize::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Some(value);
            }
        }
        None
    }

    /// A string as it was sent, and whether it is Huffman-coded.
    fn string(&mut self) -> Option<(&'a [u8], bool)> {
        let is_huffman = *self.bytes.get(self.at)? >= 0x80;
        let length = self.integer(0x7f)?;
        let string = self.bytes.get(self.at..self.at + length)?;
        self.at += length;
        Some((string, is_huffman))
    }
}

fn decode((string, is_huffman): (&[u8], bool)) -> Option<Vec<u8>> {
    if !is_huffman {
        return Some(string.to_vec());
    }
    let mut decoded = Vec::new();
    httlib_huffman::decode(string, &mut decoded, DecoderSpeed::OneBit).ok().map(|()| decoded)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn connection(flags: u8, payloads: &[Vec<u8>]) -> Vec<u8> {
        let mut bytes = PREFACE.to_vec();
        for payload in payloads {
            bytes.extend_from_slice(&payload.len().to_be_bytes()[size_of::<usize>() - 3..]);
            bytes.extend_from_slice(&[1, flags, 0, 0, 0, 1]);
            bytes.extend_from_slice(payload);
        }
        bytes
    }

    /// A padded header block with priority, in which `:method` precedes the authority and `:path` follows it.
    fn payload(authority: &str, is_huffman: bool) -> Vec<u8> {
        let mut value = authority.as_bytes().to_vec();
        if is_huffman {
            value.clear();
            httlib_huffman::encode(authority.as_bytes(), &mut value).expect("any bytes can be encoded");
        }
        let mut length = Vec::new();
        put_length(&mut length, value.len());
        length[0] |= u8::from(is_huffman) << 7;
        [&[2, 0, 0, 0, 0, 16, 0x83, 0x41][..], &length, &value, &[0x84, 0, 0]].concat()
    }

    fn filtered(bytes: &[u8], chunk_bytes: usize) -> Vec<u8> {
        let (mut filter, mut is_filtering, mut output) = (AuthorityFilter::new(), true, BytesMut::new());
        for chunk in bytes.chunks(chunk_bytes) {
            if is_filtering {
                is_filtering = filter.push(chunk, &mut output);
            } else {
                output.extend_from_slice(chunk);
            }
        }
        output.to_vec()
    }

    proptest! {
        #[test]
        fn an_invalid_authority_is_replaced_by_one_of_the_same_length(
            authority in "#[ -~]{0,400}", is_huffman: bool, chunk_bytes in 1..600usize,
        ) {
            let valid = authority.replace(|c: char| !c.is_ascii_alphanumeric(), "-");
            let between = payload("node:8000", true);
            let sent = [payload(&authority, is_huffman), between.clone(), payload(&authority, is_huffman)];
            let expected = [payload(&valid, false), between, payload(&valid, false)];
            let flags = PADDED | PRIORITY;
            prop_assert_eq!(filtered(&connection(flags, &sent), chunk_bytes), connection(flags, &expected));
        }

        #[test]
        fn arbitrary_header_blocks_keep_their_framing(
            flags: u8, length: u8, rest in prop::collection::vec(any::<u8>(), 0..160), chunk_bytes in 1..200usize,
        ) {
            for payload in [[&[0x41, length][..], &rest].concat(), rest] {
                let output = filtered(&connection(flags, &[payload]), chunk_bytes);
                let header = FrameHeader::parse(&output[PREFACE.len()..]).expect("a frame");
                prop_assert_eq!(output.len(), PREFACE.len() + header.frame_bytes());
            }
        }
    }
}
