//! The encoding of a transaction's log, which the client carries from call to call.
//!
//! The encoding is a version byte, one entry for each key, and a trailer with the ring's ID, the read points,
//! the TTLs and the time of the start.
//!
//! The log needs no authentication. A client that forges one can only write what it could write anyway,
//! conditional on the versions that it claims to have read.
//!
//! Invariants:
//! 1. Any client input decodes to a log or an error. Reserved keys are an error.
//! 2. Values that were only read are included if they are small. Larger ones are read again when needed.
//! 3. The trailer may be absent. A release ignores any bytes after the trailer, but rejects an unknown
//!    version.

use crate::peer::PeerWireError;
use messages::tx::listed::LISTED_RANGES_MAX;
use messages::tx::{TxLog, TxLogTrailer};
use std::borrow::Cow;

/// The first byte: the version of the format.
const VERSION: u8 = 2;
/// The version of a log with ranges, whose guards follow the trailer. An earlier release would ignore those
/// guards in a log of the usual version, so it has to reject the log instead.
const VERSION_WITH_RANGES: u8 = 3;
/// Larger values that were only read are omitted from the log.
const READ_BYTES_MAX: usize = 1024;
/// The log of a few small keys fits into this.
const USUAL_BYTES: usize = 256;
/// An entry has at least a key length, the observed state, and two option tags.
const ENTRY_BYTES_MIN: usize = 4;

/// Encodes a log. An empty log encodes to no bytes.
pub fn encode(log: &TxLog) -> Vec<u8> {
    if log.entries.is_empty() && log.failed.is_none() && !log.has_ranges() {
        return Vec::new();
    }
    let mut carried = Cow::Borrowed(log);
    if log.entries.is_empty() || log.entries.values().filter_map(|e| e.value.as_ref()).any(is_omitted) {
        normalize(carried.to_mut());
    }
    let mut header = Vec::with_capacity(USUAL_BYTES);
    header.push(if log.has_ranges() { VERSION_WITH_RANGES } else { VERSION });
    let encoded = if log.has_ranges() {
        let TxLogTrailer { ring, read_points, ttls, started_us, ranges } = &log.trailer;
        postcard::serialize_with_flavor(&(&carried, ring, read_points, ttls, started_us, ranges), header)
    } else if log.trailer == TxLogTrailer::default() {
        postcard::serialize_with_flavor(&carried, header)
    } else {
        postcard::serialize_with_flavor(&(&carried, &log.trailer), header)
    };
    encoded.unwrap_or_default()
}

/// Whether a value that was read is too large to carry (invariant 2). `None` is a key that did not exist.
fn is_omitted(read: &Option<store::Value>) -> bool {
    read.as_ref().is_some_and(|value| value.as_bytes().len() > READ_BYTES_MAX)
}

/// Removes large values that were only read, and clears `has_consistent_reads` in a log without keys.
fn normalize(log: &mut TxLog) {
    log.has_consistent_reads &= !log.entries.is_empty();
    for e in log.entries.values_mut() {
        e.value.take_if(|v| is_omitted(v));
    }
}

/// The number of keys in an encoded log, without decoding it. For a malformed log it is an upper bound on the
/// keys that decoding could produce.
pub fn keys(bytes: &[u8]) -> usize {
    let Some((&(VERSION | VERSION_WITH_RANGES), rest)) = bytes.split_first() else { return 0 };
    postcard::take_from_bytes::<usize>(rest).map_or(0, |(keys, rest)| keys.min(rest.len() / ENTRY_BYTES_MIN))
}

/// Decodes a log.
///
/// # Errors
///
/// A [`PeerWireError`] if the bytes are not a valid log.
pub fn decode(bytes: &[u8]) -> Result<TxLog, PeerWireError> {
    let Some((version, rest)) = bytes.split_first() else { return Ok(TxLog::default()) };
    let has_ranges = *version == VERSION_WITH_RANGES;
    if *version != VERSION && !has_ranges {
        return Err(PeerWireError::OutOfRange("version"));
    }
    let (mut log, rest): (TxLog, _) = postcard::take_from_bytes(rest)?;
    // A log with neither keys nor ranges needs no trailer. The trailer is read field by field, so that the
    // length of each list is checked first, and because it may end before `started_us`.
    if has_ranges || (!rest.is_empty() && !log.entries.is_empty()) {
        let (ring, rest) = postcard::take_from_bytes(rest)?;
        let (read_points, rest) = postcard::take_from_bytes(bounded_map(rest, log.entries.len())?)?;
        let (ttls, rest) = postcard::take_from_bytes(bounded_map(rest, log.entries.len())?)?;
        let (started_us, rest) =
            if rest.is_empty() { (None, rest) } else { postcard::take_from_bytes(rest)? };
        let ranges = if has_ranges {
            postcard::from_bytes(bounded_map(rest, LISTED_RANGES_MAX)?)?
        } else {
            Vec::new()
        };
        log.trailer = TxLogTrailer { ring, read_points, ttls, started_us, ranges };
        // The version has announced ranges, but there are none.
        if has_ranges && !log.has_ranges() {
            return Err(PeerWireError::OutOfRange("trailer"));
        }
    }
    normalize(&mut log);
    if log.entries.keys().chain(&log.failed).any(store::Key::is_reserved) {
        return Err(PeerWireError::OutOfRange("key"));
    }
    Ok(log)
}

/// Returns `bytes` unchanged, if the map or list that they start with has at most `len_max` elements.
fn bounded_map(bytes: &[u8], len_max: usize) -> Result<&[u8], PeerWireError> {
    let (len, _) = postcard::take_from_bytes::<usize>(bytes)?;
    if len <= len_max { Ok(bytes) } else { Err(PeerWireError::OutOfRange("trailer")) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use messages::tx::{TxLogEntry, WriteTtl};
    use proptest::prelude::*;
    use std::collections::BTreeMap;
    use store::transaction::commit_id::ReadPoint;
    use store::{Key, ObservedState, Value};

    fn entry() -> impl Strategy<Value = TxLogEntry> {
        let value = || proptest::option::of(".{0,8}".prop_map(|s| Value::string(&s)));
        let option = proptest::option::of;
        (any::<(u64, bool)>(), option(value()), option(value())).prop_map(
            |((n, is_present), value, write)| TxLogEntry {
                seen: ObservedState::of(n, is_present),
                value,
                write,
            },
        )
    }

    proptest! {
        #[test]
        fn logs_round_trip(entries in proptest::collection::btree_map(".{0,6}", entry(), 0..6), failed in proptest::option::of(".{1,4}"), is_snapshot: bool) {
            let key = |k: String| Key::new(k.as_bytes());
            let entries: BTreeMap<Key, TxLogEntry> = entries.into_iter().map(|(k, e)| (key(k), e)).collect();
            let is_snapshot = is_snapshot && !entries.is_empty();
            let log = TxLog { entries, failed: failed.map(key), has_consistent_reads: is_snapshot, ..TxLog::default() };
            prop_assert_eq!(keys(&encode(&log)), log.entries.len());
            prop_assert_eq!(decode(&encode(&log)), Ok(log));
        }

        #[test]
        fn any_bytes_are_a_log_or_an_error(b: Vec<u8>) {
            if let Ok(log) = decode(&b) {
                prop_assert_eq!(decode(&encode(&log)), Ok(log));
            }
        }
    }

    #[test]
    fn the_trailer_follows_the_released_encoding() {
        let released = [VERSION, 1, 1, b'k', 1, 3, 0, 1, 0, 0, 0];
        let extended = [&released[..], &[1, 9, 1, 4, 5, 6, 1, 1, b'k', 1, 7]].concat();
        let entry = TxLogEntry { seen: ObservedState::Version(3), value: None, write: Some(None) };
        let log = TxLog { entries: [(Key::new(b"k"), entry)].into(), ..TxLog::default() };
        let trailer = TxLogTrailer {
            ring: Some(ring::RingId(9)),
            read_points: [(ring::PartitionId(4), ReadPoint { recovery_id: 5, version: 6 })].into(),
            ttls: [(Key::new(b"k"), WriteTtl::Set(7))].into(),
            ..TxLogTrailer::default()
        };
        let reserving =
            TxLog { trailer: TxLogTrailer { started_us: Some(8), ..trailer.clone() }, ..log.clone() };
        assert_eq!(encode(&reserving), [&extended[..], &[1, 8]].concat());
        assert_eq!(decode(&encode(&reserving)), Ok(reserving));
        assert_eq!(postcard::from_bytes(&extended[1..]), Ok(log.clone()), "as an earlier release reads it");
        for (bytes, log) in [(&released[..], log.clone()), (&extended, TxLog { trailer, ..log })] {
            assert_eq!(encode(&log), bytes);
            assert_eq!(decode(bytes), Ok(log));
        }
    }

    #[test]
    fn a_log_with_ranges_keeps_its_bytes_and_needs_no_key() {
        use messages::tx::listed::{ListedRange, ReadPoints};
        let point = |id, recovery_id, version| (ring::PartitionId(id), ReadPoint { recovery_id, version });
        let points = ReadPoints::earliest(vec![point(0, 0, 6), point(1, 2, 5)]);
        let (asked, passed) = (store::collection::KeyRange::all(), store::collection::KeyRange::prefix(b"a"));
        let mut log = TxLog::default();
        log.trailer.ring = Some(ring::RingId(9));
        log.record_range(ListedRange { asked, passed, points });
        let bytes = [3, 0, 0, 0, 1, 9, 0, 0, 0, 1, 0, 2, 1, b'a', 1, 1, b'b', 3, 24, 1, 4];
        assert_eq!(encode(&log), bytes);
        assert_eq!(decode(&bytes), Ok(log));
        for end in 1..bytes.len() {
            assert!(decode(&bytes[..end]).is_err(), "a log of {end} bytes has lost its guard");
        }
    }

    #[test]
    fn an_empty_log_is_not_a_consistent_snapshot() {
        assert_eq!(decode(&[VERSION, 0, 0, 1]), Ok(TxLog::default()));
    }

    #[test]
    fn large_values_are_omitted_if_read_but_kept_if_written() {
        let long = Value::string(&"x".repeat(READ_BYTES_MAX + 1));
        let read =
            TxLogEntry { seen: ObservedState::Version(3), value: Some(Some(long.clone())), write: None };
        let written = TxLogEntry { write: Some(Some(long)), ..read.clone() };
        let entries = [(Key::new(b"r"), read), (Key::new(b"w"), written)].into();
        let log = decode(&encode(&TxLog { entries, ..TxLog::default() })).expect("a log");
        assert!(log.entries.values().all(|e| e.value.is_none()));
        assert!(log.entries[&Key::new(b"w")].write.is_some());
    }
}
