//! The records of the ring's own collection in a backup's header.

use crate::FileError;
use bytes::Bytes;
use prost::Message;

/// The prefix of the keys of index definitions, which every restore brings back.
pub const INDEX_PREFIX: &[u8] = b"index/";
/// The prefix of the keys of history rules, which every restore brings back too.
pub const HISTORY_PREFIX: &[u8] = b"history/";

/// The collection, the prefix and the field in the key of an index definition.
pub fn index_parts(key: &[u8]) -> Option<[String; 3]> {
    let mut parts = key.strip_prefix(INDEX_PREFIX)?.split(|byte| *byte == 0xff);
    let mut text = || String::from_utf8(parts.next()?.to_vec()).ok();
    Some([text()?, text()?, text()?])
}

/// One record.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct SavedRecord {
    /// Its key.
    #[prost(bytes = "bytes", tag = "1")]
    pub key: Bytes,
    /// Its bytes.
    #[prost(bytes = "bytes", tag = "2")]
    pub value: Bytes,
}

/// The header's field for these keys and values.
pub fn encode<'a>(records: impl Iterator<Item = (&'a [u8], &'a [u8])>) -> Bytes {
    let mut field = Vec::new();
    for (key, value) in records {
        let record = SavedRecord { key: Bytes::copy_from_slice(key), value: Bytes::copy_from_slice(value) };
        field.extend(record.encode_length_delimited_to_vec());
    }
    field.into()
}

/// The records of a header's field, which share its memory. It ends after the first error.
pub fn decode(mut field: Bytes) -> impl Iterator<Item = Result<SavedRecord, FileError>> {
    core::iter::from_fn(move || {
        let record = (!field.is_empty()).then(|| SavedRecord::decode_length_delimited(&mut field))?;
        Some(record.map_err(|_| {
            field.clear();
            FileError::Damaged { offset: 0, what: "a record of the header is malformed" }
        }))
    })
}
