//! The position of a watch of every change, as the token that clients store.
//!
//! Clients can divide a watch among them, each following one `Share` of the partitions. A token has a
//! *cursor*, which is a log index, for each partition of its share, so that tokens can be split and merged.
//! Its checksum also covers the watched prefixes.
//!
//! A watch of whole transactions delivers some log entries *ahead* of its cursors. Its [`Assembly`] lists
//! them. Its token has another format, in which the position is followed by slots for those entries, the
//! number of slots, and one byte for `is_consistent`.
//!
//! A token is large, so a response may carry only *patches*: the bytes that differ from the previous token.
//!
//! Invariant: any bytes decode to a token or to `None`, and take memory in proportion to their length.

use crate::tokens::checksum;
use crate::v1;
use messages::key_watch::{Assembly, CURSOR_UNLISTED, Progress, Share, WatchPosition};
use ring::{PartitionId, Partitions, RingId};
use std::collections::BTreeMap;
use store::Key;
use store::history::Scope;

const FORMAT: u8 = 4;
const WHOLE_FORMAT: u8 = 5;
/// Each entry of `Assembly::ahead` takes one slot of this size in the token, for its partition and its
/// index. An unused slot has zeros.
const SLOT_BYTES: usize = 12;
/// The number of slots is a power of two from this one on, because only a token of the same length can be
/// patched.
const SLOTS_MIN: usize = 8;
/// The approximate overhead of one patch. Two differences that are at most this far apart share a patch.
const PATCH_BYTES: usize = 8;

/// What a token has after its format and its scope, in this order.
#[derive(Debug)]
struct Token {
    ring: u64,
    /// The number of the ring's partitions.
    count: u32,
    /// The first partition of the share.
    first: u32,
    /// For each partition of the share, its index plus one, or 0 if the listing of its keys has not begun.
    cursors: Vec<u64>,
    /// For some partitions, the work that a full response has interrupted, such as a listing.
    progress: BTreeMap<PartitionId, Progress>,
    /// Only the token of a watch of whole transactions has one.
    assembly: Option<Assembly>,
}

/// Why a list of tokens gives no position for a watch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TokenError {
    /// A token is damaged, or belongs to another kind of watch or to other prefixes. Or the list is empty.
    Invalid,
    /// They belong to different rings.
    MixedRings,
    /// No token has this partition of the share.
    Missing(usize),
    /// Two tokens have this partition of the share.
    Twice(usize),
    /// A token is from a watch of whole transactions, but the new watch is not one.
    OfWholeTransactions,
}

/// The token of a position in one share.
pub fn encode(position: &WatchPosition, scope: Scope, prefixes: &[Key], share: Share) -> Vec<u8> {
    let mut out = encode_position(FORMAT, position, scope, share);
    out.extend(checksum(&out, prefixes));
    out
}

/// The token of a watch of whole transactions.
pub fn encode_whole(position: &WatchPosition, assembly: &Assembly, prefixes: &[Key]) -> Vec<u8> {
    let mut out = encode_position(WHOLE_FORMAT, position, Scope::Keys, Share::ALL);
    let slots = assembly.ahead.len().next_power_of_two().max(SLOTS_MIN);
    let end = out.len() + slots * SLOT_BYTES;
    for (partition, index) in &assembly.ahead {
        out.extend(partition.0.to_le_bytes());
        out.extend(index.to_le_bytes());
    }
    out.resize(end, 0);
    out.extend(u32::try_from(slots).unwrap_or(u32::MAX).to_le_bytes());
    out.push(u8::from(assembly.is_consistent));
    out.extend(checksum(&out, prefixes));
    out
}

fn encode_position(format: u8, position: &WatchPosition, scope: Scope, share: Share) -> Vec<u8> {
    let (number, range) =
        (|n: usize| u32::try_from(n).unwrap_or(u32::MAX), share.range(position.indexes.len()));
    let cursor = |index: &u64| if *index == CURSOR_UNLISTED { 0 } else { index.saturating_add(1) };
    let (count, first) = (number(position.indexes.len()), number(range.start));
    let cursors: Vec<u64> = position.indexes[range].iter().map(cursor).collect();
    let token = (scope, position.ring.0, count, first, cursors, &position.progress);
    postcard::serialize_with_flavor(&token, vec![format]).unwrap_or_default()
}

/// Whether a position belongs to a watch of every change, if it is valid at all.
pub fn is_of_every_change(position: &[u8]) -> bool {
    matches!(position.first(), Some(&(FORMAT | WHOLE_FORMAT)))
}

/// Splits the content of a token of whole transactions into its position and its assembly.
fn split_assembly(content: &[u8]) -> Option<(&[u8], Assembly)> {
    let (is_consistent, rest) = content.split_last()?;
    let (rest, slots) = rest.split_last_chunk()?;
    let slots = usize::try_from(u32::from_le_bytes(*slots)).ok().filter(|slots| *slots >= SLOTS_MIN)?;
    let slots_bytes = slots.checked_mul(SLOT_BYTES)?;
    let (position, slots) = rest.split_at_checked(rest.len().checked_sub(slots_bytes)?)?;
    let mut assembly = Assembly { is_consistent: *is_consistent == 1, ..Assembly::default() };
    for slot in slots.as_chunks::<SLOT_BYTES>().0 {
        let index = u64::from_le_bytes(*slot.last_chunk()?);
        if index > 0 {
            assembly.ahead.insert((PartitionId(u32::from_le_bytes(*slot.first_chunk()?)), index));
        }
    }
    Some((position, assembly))
}

fn decode(bytes: &[u8], scope: Scope, prefixes: &[Key]) -> Option<Token> {
    let (content, _) =
        bytes.split_last_chunk().filter(|(content, sum)| checksum(content, prefixes) == **sum)?;
    let (content, assembly) = match content.split_first()? {
        (&FORMAT, rest) => (rest, None),
        (&WHOLE_FORMAT, rest) => split_assembly(rest).map(|(rest, assembly)| (rest, Some(assembly)))?,
        _ => return None,
    };
    let (its_scope, ring, count, first, cursors, progress): (Scope, _, _, _, _, _) =
        postcard::from_bytes(content).ok()?;
    let token = Token { ring, count, first, cursors, progress, assembly };
    let end = token.first.checked_add(u32::try_from(token.cursors.len()).ok()?)?;
    let is_valid = its_scope == scope
        && end <= token.count
        && token.count <= Partitions::COUNT_MAX
        && token.cursors.iter().all(|cursor| *cursor < CURSOR_UNLISTED);
    is_valid.then_some(token)
}

/// The position of a share, from the tokens of the watches that have followed its partitions so far.
pub fn merge(
    tokens: &[impl AsRef<[u8]>],
    scope: Scope,
    prefixes: &[Key],
    share: Share,
) -> Result<WatchPosition, TokenError> {
    match merge_any(tokens, scope, prefixes, share)? {
        (position, None) => Ok(position),
        // This watch would repeat the events that were delivered ahead.
        (_, Some(_)) => Err(TokenError::OfWholeTransactions),
    }
}

/// The position of a watch of whole transactions, from its own token or from those of other watches of every
/// change.
pub fn merge_whole(
    tokens: &[impl AsRef<[u8]>],
    prefixes: &[Key],
) -> Result<(WatchPosition, Assembly), TokenError> {
    let (position, assembly) = merge_any(tokens, Scope::Keys, prefixes, Share::ALL)?;
    Ok((position, assembly.unwrap_or_default()))
}

fn merge_any(
    tokens: &[impl AsRef<[u8]>],
    scope: Scope,
    prefixes: &[Key],
    share: Share,
) -> Result<(WatchPosition, Option<Assembly>), TokenError> {
    let (mut origin, mut indexes, mut progress, mut assembly) = (None, Vec::new(), BTreeMap::new(), None);
    for bytes in tokens {
        let mut token = decode(bytes.as_ref(), scope, prefixes).ok_or(TokenError::Invalid)?;
        if *origin.get_or_insert((token.ring, token.count)) != (token.ring, token.count) {
            return Err(TokenError::MixedRings);
        }
        assembly = token.assembly.take().or(assembly);
        indexes.resize(PartitionId(token.count).index(), None);
        let range = share.range(indexes.len());
        for (cursor, partition) in token.cursors.iter().zip((token.first..).map(PartitionId)) {
            if !range.contains(&partition.index()) {
                continue;
            } else if indexes[partition.index()]
                .replace(cursor.checked_sub(1).unwrap_or(CURSOR_UNLISTED))
                .is_some()
            {
                return Err(TokenError::Twice(partition.index()));
            }
            progress.extend(token.progress.remove_entry(&partition));
        }
    }
    let (ring, _) = origin.ok_or(TokenError::Invalid)?;
    if let Some(missing) = share.range(indexes.len()).find(|slot| indexes[*slot].is_none()) {
        return Err(TokenError::Missing(missing));
    }
    // The partitions outside the share get the index 0.
    let indexes = indexes.into_iter().map(Option::unwrap_or_default).collect();
    Ok((WatchPosition { ring: RingId(ring), indexes, progress }, assembly))
}

/// The patches that turn one token into the next, unless the whole token is shorter or has another length.
pub fn patches(former: &[u8], next: &[u8]) -> Option<Vec<v1::PositionPatch>> {
    if former.len() != next.len() {
        return None;
    }
    let mut ranges: Vec<core::ops::Range<usize>> = Vec::new();
    for (at, _) in former.iter().zip(next).enumerate().filter(|(_, (a, b))| a != b) {
        match ranges.last_mut() {
            Some(last) if at <= last.end + PATCH_BYTES => last.end = at + 1,
            Some(_) | None => ranges.push(at..at + 1),
        }
    }
    if ranges.iter().map(|range| PATCH_BYTES + range.len()).sum::<usize>() >= next.len() {
        return None;
    }
    let patch = |range: core::ops::Range<usize>| {
        Some(v1::PositionPatch {
            offset: u32::try_from(range.start).ok()?,
            data: next[range].to_vec().into(),
        })
    };
    ranges.into_iter().map(patch).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use messages::key_watch::Unfinished;

    fn position() -> WatchPosition {
        let key = |bytes: &[u8]| Key::new(bytes);
        let unfinished =
            Unfinished { collection: key(b"c"), revision: 9, sub_revision: Some(1), from: key(b"k") };
        let progress = Progress {
            passed: 2,
            unlisted_from: Some(key(b"d")),
            unfinished: Some(unfinished),
            relisted: BTreeMap::from([(key(b"b"), 8)]),
        };
        let indexes = vec![0, 300, CURSOR_UNLISTED, 5, 6, 7];
        WatchPosition { ring: RingId(7), indexes, progress: BTreeMap::from([(PartitionId(3), progress)]) }
    }

    #[test]
    fn a_token_keeps_its_bytes_and_holds_only_undamaged_and_for_its_watch() {
        let prefixes = [Key::new(b"a/")];
        let token = encode(&position(), Scope::Collections, &prefixes, Share::ALL);
        let content = b"\x04\x01\x07\x06\x00\x06\x01\xad\x02\x00\x06\x07\x08\x01\x03\x02\x01\x01d\x01\x01c\x09\x01\x01\x01k\x01\x01b\x08";
        assert_eq!(token[..token.len() - 8], content[..]);
        let merged = |token: &[u8], scope, prefixes: &[Key]| merge(&[token], scope, prefixes, Share::ALL);
        assert_eq!(merged(&token, Scope::Collections, &prefixes), Ok(position()));
        assert_eq!(merged(&token, Scope::Keys, &prefixes), Err(TokenError::Invalid));
        assert_eq!(merged(&token, Scope::Collections, &[Key::new(b"a")]), Err(TokenError::Invalid));
        for at in 0..token.len() {
            let mut damaged = token.clone();
            damaged[at] ^= 1;
            for bytes in [&damaged[..], &token[..at]] {
                assert_eq!(merged(bytes, Scope::Collections, &prefixes), Err(TokenError::Invalid));
            }
        }
    }

    #[test]
    fn tokens_are_split_and_merged_without_a_gap_or_an_overlap() {
        let split = |tokens: &[Vec<u8>], parts| -> Vec<Vec<u8>> {
            let token =
                |share| encode(&merge(tokens, Scope::Keys, &[], share).unwrap(), Scope::Keys, &[], share);
            (1..=parts).map(|part| token(Share { part, parts })).collect()
        };
        let whole = [encode(&position(), Scope::Keys, &[], Share::ALL)];
        let thirds = split(&split(&whole, 4), 3);
        assert_eq!(split(&thirds, 1), whole);
        let merged = |tokens: &[&Vec<u8>]| merge(tokens, Scope::Keys, &[], Share::ALL);
        assert_eq!(merged(&[&thirds[0], &thirds[2]]), Err(TokenError::Missing(2)));
        assert_eq!(merged(&[&whole[0], &thirds[1]]), Err(TokenError::Twice(2)));
        let other = encode(&WatchPosition { ring: RingId(8), ..position() }, Scope::Keys, &[], Share::ALL);
        assert_eq!(merged(&[&thirds[0], &other]), Err(TokenError::MixedRings));
    }

    #[test]
    fn the_token_of_whole_transactions_keeps_its_bytes_and_its_length_and_fits_no_other_watch() {
        let position = WatchPosition { ring: RingId(7), indexes: vec![3, 4], progress: BTreeMap::new() };
        let assembly = Assembly { ahead: [(PartitionId(1), 0x0206)].into(), is_consistent: true };
        let token = encode_whole(&position, &assembly, &[]);
        let slots = [&b"\x01\0\0\0\x06\x02"[..], &[0; 90]].concat();
        let content =
            [&b"\x05\x00\x07\x02\x00\x02\x04\x05\x00"[..], &slots[..], &b"\x08\0\0\0\x01"[..]].concat();
        assert_eq!(token[..token.len() - 8], content[..]);
        assert_eq!(encode_whole(&position, &Assembly::default(), &[]).len(), token.len());
        assert_eq!(merge_whole(&[&token], &[]), Ok((position.clone(), assembly)));
        assert_eq!(merge(&[&token], Scope::Keys, &[], Share::ALL), Err(TokenError::OfWholeTransactions));
        for length in 0..token.len() - 8 {
            let cut = [&token[..length], &checksum(&token[..length], &[])[..]].concat();
            assert_eq!(merge_whole(&[cut], &[]), Err(TokenError::Invalid), "{length}");
        }
        let halves = [1, 2].map(|part| encode(&position, Scope::Keys, &[], Share { part, parts: 2 }));
        assert_eq!(merge_whole(&halves, &[]), Ok((position, Assembly::default())));
    }

    #[test]
    fn patches_turn_a_token_into_the_next() {
        let former = vec![0; 200];
        let mut next = former.clone();
        [3, 5, 100, 199].into_iter().for_each(|at| next[at] = 1);
        let (mut patched, all) = (former.clone(), patches(&former, &next).unwrap());
        for patch in &all {
            patched[usize::try_from(patch.offset).unwrap()..][..patch.data.len()]
                .copy_from_slice(&patch.data);
        }
        assert_eq!((patched, all.len()), (next, 3));
        assert_eq!(patches(&former, &former), Some(Vec::new()));
        assert_eq!([patches(&former, &[1; 200]), patches(&former, &[0; 201])], [None, None]);
    }
}
