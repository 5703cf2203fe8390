//! The opaque tokens of `kvnode.v1`. Clients may store them, so their first byte is a format.
//!
//! Invariant: any bytes decode to a token or to `None`, and take memory in proportion to their length.

use messages::commit::CommitPoint;
use messages::key_watch::WatchPosition;
use messages::partition_set::PartitionSet;
use prost::encoding::{decode_varint, encode_varint};
use ring::RingId;
use store::Key;

const PAGE_FORMAT: u8 = 1;
const POSITION_FORMAT: u8 = 2;
const POINT_FORMAT: u8 = 3;
// The format 4 is that of `crate::watch_token`.
const PARTIAL_PAGE_FORMAT: u8 = 5;

/// Where the next page of a scan starts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PageToken {
    /// The revision of the collection; 0 for plain keys.
    pub revision: u64,
    /// The bound up to which the keys have been read.
    pub from: Key,
    /// The partitions that a partial scan has given up on. If there are none, the token has the format that
    /// release 0.9 can read.
    pub skipped: PartitionSet,
}

impl PageToken {
    /// The token of a page that starts at a bound, at no revision.
    pub fn starting_at(from: Key) -> PageToken {
        PageToken { revision: 0, from, skipped: PartitionSet::default() }
    }

    /// Its bytes.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = vec![PAGE_FORMAT];
        if !self.skipped.is_empty() {
            out = vec![PARTIAL_PAGE_FORMAT];
            encode_varint(ring::to_u64(self.skipped.as_bytes().len()), &mut out);
            out.extend_from_slice(self.skipped.as_bytes());
        }
        encode_varint(self.revision, &mut out);
        out.extend_from_slice(self.from.as_bytes());
        out
    }

    /// The token with these bytes.
    pub fn decode(bytes: &[u8]) -> Option<PageToken> {
        let (format, mut rest) = bytes.split_first()?;
        let skipped_bytes = match *format {
            PAGE_FORMAT => 0,
            PARTIAL_PAGE_FORMAT => usize::try_from(decode_varint(&mut rest).ok()?).ok()?,
            _ => return None,
        };
        let skipped = PartitionSet::from_bytes(rest.split_off(..skipped_bytes)?.to_vec());
        Some(PageToken { revision: decode_varint(&mut rest).ok()?, from: Key::new(rest), skipped })
    }
}

/// Appends a checksum to the bytes of a [`PageToken`], so that the token is valid only for the listing that
/// `listing` identifies. Web applications hand such tokens to browsers.
pub fn seal_page(mut token: Vec<u8>, listing: &[Key]) -> Vec<u8> {
    token.extend(checksum(&token, listing));
    token
}

/// The bytes that [`seal_page`] was given, unless they are damaged or belong to another listing.
pub fn unseal_page<'a>(sealed: &'a [u8], listing: &[Key]) -> Option<&'a [u8]> {
    let (token, sum) = sealed.split_last_chunk::<8>()?;
    (checksum(token, listing) == *sum).then_some(token)
}

/// The 64-bit FNV-1a hash of a token's content, and of the prefixes for which the token is valid. The byte
/// 0xff ends each prefix, so that `ab`, `c` and `a`, `bc` differ.
pub(crate) fn checksum(content: &[u8], prefixes: &[Key]) -> [u8; 8] {
    let bytes =
        content.iter().chain(prefixes.iter().flat_map(|prefix| prefix.as_bytes().iter().chain(&[0xff])));
    let step = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
    bytes.fold(0xcbf2_9ce4_8422_2325, step).to_be_bytes()
}

/// The token of a position in a watch of these prefixes.
pub fn encode_position(position: &WatchPosition, prefixes: &[Key]) -> Vec<u8> {
    let mut out = vec![POSITION_FORMAT];
    [position.ring.0].iter().chain(&position.indexes).for_each(|number| encode_varint(*number, &mut out));
    out.extend(checksum(&out, prefixes));
    out
}

/// The position in a token, unless that is damaged or belongs to other prefixes.
pub fn decode_position(token: &[u8], prefixes: &[Key]) -> Option<WatchPosition> {
    let (content, _) =
        token.split_last_chunk().filter(|(content, sum)| checksum(content, prefixes) == **sum)?;
    let mut rest = content.strip_prefix(&[POSITION_FORMAT])?;
    let (ring, mut indexes) = (RingId(decode_varint(&mut rest).ok()?), Vec::new());
    while !rest.is_empty() {
        indexes.push(decode_varint(&mut rest).ok()?);
        u32::try_from(indexes.len()).ok().filter(|count| *count <= ring::Partitions::COUNT_MAX)?;
    }
    Some(WatchPosition { ring, indexes, progress: Default::default() })
}

/// The token of a commit's point.
pub fn encode_point(point: &CommitPoint) -> Vec<u8> {
    let mut out = postcard::serialize_with_flavor(point, vec![POINT_FORMAT]).unwrap_or_default();
    out.extend(checksum(&out, &[]));
    out
}

/// The point in a token, unless that is damaged.
pub fn decode_point(token: &[u8]) -> Option<CommitPoint> {
    let (content, _) = token.split_last_chunk().filter(|(content, sum)| checksum(content, &[]) == **sum)?;
    postcard::from_bytes(content.strip_prefix(&[POINT_FORMAT])?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use store::transaction::commit_id::ReadPoint;

    #[test]
    fn a_point_keeps_its_bytes_and_holds_only_undamaged() {
        let (partition, position) = (ring::PartitionId(4), ReadPoint { recovery_id: 5, version: 6 });
        let point = CommitPoint { ring: RingId(7), partition, position, started_us: Some(8) };
        let token = encode_point(&point);
        assert_eq!((&token[..7], decode_point(&token)), (&[3, 7, 4, 5, 6, 1, 8][..], Some(point)));
        for at in 0..token.len() {
            let mut damaged = token.clone();
            damaged[at] ^= 1;
            assert_eq!([&damaged[..], &token[..at]].map(decode_point), [None, None]);
        }
    }

    #[test]
    fn a_position_holds_only_undamaged_and_for_its_prefixes() {
        let (position, prefixes) = (
            WatchPosition { ring: RingId(7), indexes: vec![0, 300], progress: Default::default() },
            [Key::new(b"a/")],
        );
        let token = encode_position(&position, &prefixes);
        assert_eq!(token[..5], [2, 7, 0, 0xac, 2]);
        assert_eq!(decode_position(&token, &prefixes), Some(position));
        assert_eq!(decode_position(&token, &[Key::new(b"a")]), None);
        for at in 0..token.len() {
            let mut damaged = token.clone();
            damaged[at] ^= 1;
            assert_eq!(
                [&damaged[..], &token[..at]].map(|bytes| decode_position(bytes, &prefixes)),
                [None, None]
            );
        }
    }

    #[test]
    fn the_token_of_a_partial_scan_keeps_its_bytes() {
        let skipped = [ring::PartitionId(9)].into_iter().collect();
        let (token, bytes) =
            (PageToken { skipped, ..PageToken::starting_at(Key::new(b"k")) }, [5, 2, 0, 2, 0, b'k']);
        assert_eq!((token.encode(), PageToken::decode(&bytes)), (bytes.to_vec(), Some(token)));
        assert_eq!(PageToken::decode(&[5, 9, 0]), None);
    }

    #[test]
    fn a_page_token_keeps_a_key_that_is_not_utf_8() {
        let token = PageToken { revision: 5, ..PageToken::starting_at(Key::new(b"\xff")) };
        assert_eq!((token.encode(), PageToken::decode(&[1, 5, 0xff])), (vec![1, 5, 0xff], Some(token)));
    }
}
