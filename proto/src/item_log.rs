//! Encodes the part of a transaction log that is about a collection. The client carries these entries from
//! call to call, each of which is about one key or one range.
//!
//! They need no authentication, for the same reason as the [log of plain keys](crate::transaction_log).

use crate::peer::PeerWireError;
use crate::v1;
use messages::item_log::ItemLogEntry;

/// Encodes an entry. Its key is repeated outside the opaque bytes, so that the client can keep only the
/// latest entry of each key.
pub fn encode(entry: &ItemLogEntry) -> v1::ItemLogEntry {
    let key = match entry {
        ItemLogEntry::Key(key, _) => Some(String::from_utf8_lossy(key.as_bytes()).into_owned()),
        ItemLogEntry::Range(_) => None,
    };
    let bytes = postcard::to_vec(entry).expect("an entry can be encoded");
    v1::ItemLogEntry { key, entry: bytes.into() }
}

/// Decodes the bytes of an entry.
///
/// # Errors
///
/// A [`PeerWireError`] if the bytes are not a valid entry.
pub fn decode(bytes: &[u8]) -> Result<ItemLogEntry, PeerWireError> {
    let (entry, rest) = postcard::take_from_bytes(bytes)?;
    // Ignoring what a later release has added could commit a transaction without one of its conditions.
    if rest.is_empty() { Ok(entry) } else { Err(PeerWireError::OutOfRange("length")) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use messages::item_log::{ItemExpiry, ItemWrite, KeyEntry};
    use store::Key;
    use store::collection::{KeyRange, RangeGuard};

    #[test]
    fn an_entry_keeps_its_bytes_and_has_nothing_after_them() {
        let deleted = KeyEntry { read: Some(7), write: Some(ItemWrite::Delete), has_failed: true };
        let entry = ItemLogEntry::Key(Key::new(b"k"), deleted);
        let wire = encode(&entry);
        assert_eq!((wire.key.as_deref(), &wire.entry[..]), (Some("k"), &[0, 1, b'k', 1, 7, 1, 0, 1][..]));
        assert_eq!(decode(&wire.entry), Ok(entry));
        assert!(decode(&[&wire.entry[..], &[0]].concat()).is_err());

        let write = Some(ItemWrite::Put(store::Value::int(1), ItemExpiry::AfterSeconds(9)));
        let entry = ItemLogEntry::Key(Key::new(b"k"), KeyEntry { write, ..KeyEntry::default() });
        assert_eq!(decode(&encode(&entry).entry), Ok(entry));

        let entry =
            ItemLogEntry::Range(RangeGuard { span: KeyRange::prefix(b"a"), keys: 3, revision: Some(7) });
        let wire = encode(&entry);
        assert_eq!((wire.key.as_deref(), &wire.entry[..]), (None, &[1, 1, b'a', 1, 1, b'b', 3, 1, 7][..]));
        assert_eq!(decode(&wire.entry), Ok(entry));
    }
}
