//! The checksums by which a follower makes sure that its own copy of some data equals the leader's.
//!
//! They only reveal damage. That both have read the same version is established separately.
//!
//! Invariant: the checksums are part of the peer protocol.

use crate::collection::{CollectionItem, RangePage};
use crate::value::Value;
use crc32fast::Hasher;
use ring::to_u64;

/// The checksum of a value.
pub fn of_value(value: &Value) -> u32 {
    crc32fast::hash(value.as_bytes())
}

/// The checksum of all that a page says, apart from the collection's current revision.
pub fn of_page(page: &RangePage) -> u32 {
    let RangePage { items, count, matches, next, revision: _ } = page;
    let mut hasher = Hasher::new();
    for CollectionItem { key, value, create_revision, mod_revision, version, lease } in items {
        let (key, value) = (key.as_bytes(), value.as_ref().map_or(&[][..], Value::as_bytes));
        let (key_bytes, value_bytes) = (to_u64(key.len()), to_u64(value.len()));
        let numbers = [
            *create_revision,
            *mod_revision,
            (*version).into(),
            lease.0.cast_unsigned(),
            key_bytes,
            value_bytes,
        ];
        for part in [numbers.map(u64::to_le_bytes).as_flattened(), key, value] {
            hasher.update(part);
        }
    }
    hasher.update([*count, *matches, next.is_some().into()].map(u64::to_le_bytes).as_flattened());
    hasher.update(next.as_ref().map_or(&[][..], |key| key.as_bytes()));
    hasher.finalize()
}
