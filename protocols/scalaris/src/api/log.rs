//! The client-side transaction log: the version read and the pending write of each key.
//!
//! The client holds its encoding, which is valid at every node and never expires.
//!
//! Invariants:
//! 1. `from_bytes(to_bytes(log))` is `log`. No input causes a panic, and a foreign one is a [`BadToken`].
//! 2. Once an operation on a key has failed, the key stays failed, and the log is never committed.

use messages::commit::CommitPoint;
use prost::encoding::{decode_varint, encode_varint};
use proto::tokens::{decode_point, encode_point};
use std::collections::BTreeMap;
use store::Value;

/// The format version, which is the first byte of every log.
const FORMAT: u8 = 1;
/// The bits in the flags of an encoded entry.
const EXISTS: u8 = 1;
const FAILED: u8 = 2;
const WRITES: u8 = 4;
const KEEPS_TTL: u8 = 8;
const STAMPED: u8 = 16;
/// The memory of an entry in a half-full node of the map, with the allocations of a short key and value.
pub const ENTRY_BYTES: usize = 192;

/// What a transaction knows of a key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Entry {
    /// The version when it was read.
    pub version: u64,
    /// Whether the key existed.
    pub exists: bool,
    /// Whether an operation on it failed.
    pub is_failed: bool,
    /// The pending write.
    pub write: Option<Value>,
    /// Whether that write leaves the key's TTL running.
    pub keeps_ttl: bool,
    /// One stamp in a log is enough. It is part of an entry, because Java clients keep only the entries.
    pub stamp: Option<Box<Stamp>>,
}

/// What lets the ring recognise the repeated commit of a log. The first read of a transaction creates it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stamp {
    /// A random number. It tells apart the transactions that read and write the same.
    pub nonce: u64,
    /// Where the entry's key was read.
    pub point: CommitPoint,
}

/// The log of a transaction.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Log {
    /// The entries, by key.
    pub entries: BTreeMap<String, Entry>,
}

/// The token is not a valid transaction log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the transaction log was not created by kvnode; restart the transaction without a log")]
pub struct BadToken;

impl Log {
    /// The keys on which an operation failed.
    pub fn failed_keys(&self) -> Vec<String> {
        self.entries.iter().filter(|(_, e)| e.is_failed).map(|(k, _)| k.clone()).collect()
    }

    /// The stamp whose partition decides the commit. That of a written key is preferred, because its
    /// partition takes part anyway.
    pub fn stamp(&self) -> Option<&Stamp> {
        let written = self.entries.values().filter(|entry| entry.write.is_some());
        written.chain(self.entries.values()).find_map(|entry| entry.stamp.as_deref())
    }

    /// Encodes the log for the client.
    pub fn to_bytes(&self) -> Vec<u8> {
        let mut out = vec![FORMAT];
        for (key, e) in &self.entries {
            put_bytes(&mut out, key.as_bytes());
            e.put(&mut out);
        }
        out
    }

    /// Estimates the memory for the entries of an encoded log, without building them.
    pub fn entries_bytes(bytes: &[u8]) -> usize {
        let mut rest = bytes.get(1..).unwrap_or_default();
        let skip_entry = || take_bytes(&mut rest).map(drop).and_then(|()| take_entry(&mut rest)).ok();
        core::iter::from_fn(skip_entry).count() * ENTRY_BYTES
    }

    /// Decodes a client's log.
    pub fn from_bytes(bytes: &[u8]) -> Result<Log, BadToken> {
        let mut rest = bytes.strip_prefix(&[FORMAT]).ok_or(BadToken)?;
        let mut entries: BTreeMap<String, Entry> = BTreeMap::new();
        while !rest.is_empty() {
            let key = core::str::from_utf8(take_bytes(&mut rest)?).map_err(|_| BadToken)?.to_owned();
            if entries.last_key_value().is_some_and(|(last, _)| *last >= key) {
                return Err(BadToken);
            }
            entries.insert(key, take_entry(&mut rest)?);
        }
        Ok(Log { entries })
    }
}

impl Entry {
    /// Encodes the entry alone, for clients that keep one token per key.
    pub fn to_bytes(&self) -> Vec<u8> {
        let mut out = vec![FORMAT];
        self.put(&mut out);
        out
    }

    /// Decodes the result of [`Entry::to_bytes`].
    pub fn from_bytes(bytes: &[u8]) -> Result<Entry, BadToken> {
        let mut rest = bytes.strip_prefix(&[FORMAT]).ok_or(BadToken)?;
        let entry = take_entry(&mut rest)?;
        if rest.is_empty() { Ok(entry) } else { Err(BadToken) }
    }

    fn put(&self, out: &mut Vec<u8>) {
        let flag = |is_set: bool, bit: u8| if is_set { bit } else { 0 };
        out.push(
            flag(self.exists, EXISTS)
                | flag(self.is_failed, FAILED)
                | flag(self.write.is_some(), WRITES)
                | flag(self.keeps_ttl, KEEPS_TTL)
                | flag(self.stamp.is_some(), STAMPED),
        );
        encode_varint(self.version, out);
        if let Some(value) = &self.write {
            put_bytes(out, value.as_bytes());
        }
        if let Some(stamp) = &self.stamp {
            encode_varint(stamp.nonce, out);
            put_bytes(out, &encode_point(&stamp.point));
        }
    }
}

fn take_entry(rest: &mut &[u8]) -> Result<Entry, BadToken> {
    let flags = *rest.split_off_first().ok_or(BadToken)?;
    if flags > EXISTS | FAILED | WRITES | KEEPS_TTL | STAMPED {
        return Err(BadToken);
    }
    let version = decode_varint(rest).map_err(|_| BadToken)?;
    let write = match flags & WRITES {
        0 => None,
        _ => Some(Value::try_from_bytes(take_bytes(rest)?).map_err(|_| BadToken)?),
    };
    let stamp = match flags & STAMPED {
        0 => None,
        _ => {
            let nonce = decode_varint(rest).map_err(|_| BadToken)?;
            Some(Box::new(Stamp { nonce, point: decode_point(take_bytes(rest)?).ok_or(BadToken)? }))
        }
    };
    let [exists, is_failed, keeps_ttl] = [EXISTS, FAILED, KEEPS_TTL].map(|bit| flags & bit != 0);
    Ok(Entry { version, exists, is_failed, write, keeps_ttl, stamp })
}

fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    encode_varint(u64::try_from(bytes.len()).unwrap_or(u64::MAX), out);
    out.extend_from_slice(bytes);
}

fn take_bytes<'a>(rest: &mut &'a [u8]) -> Result<&'a [u8], BadToken> {
    let len = usize::try_from(decode_varint(rest).map_err(|_| BadToken)?).map_err(|_| BadToken)?;
    rest.split_off(..len).ok_or(BadToken)
}
