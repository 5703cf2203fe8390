//! Imports the flags of Consul's keys. A key has up to two *side records* that matter here, which are further
//! keys of its collection (`docs/design/consul-layout.md`). The *meta* record has its flags, and is absent if
//! it has only defaults. The *lock* record exists while a session holds the key.
//!
//! Invariant: importing a key has the effect of Consul's PUT. It replaces value and flags in one revision,
//! and leaves the key locked if a session holds it.

use crate::bulk::reader::Item;
use crate::bulk::writer::Write;
use client::{Collection, Edit, Error, Range, Span};
use consul_keys::layout::{self, Kind, MetaRecord};
use std::collections::BTreeMap;
use std::time::Duration;
use store::Key;

/// The records that the ring has beside one key.
#[derive(Default)]
pub(super) struct SideRecords {
    meta: Option<client::Item>,
    lock: Option<client::Item>,
}

pub(super) fn is_valid_key(key: &[u8]) -> bool {
    str::from_utf8(key).is_ok_and(|key| !key.is_empty() && !key.contains('\0'))
}

fn record_name(kind: Kind, key: &[u8]) -> String {
    String::from_utf8_lossy(kind.of(&Key::new(key)).as_bytes()).into_owned()
}

/// Reads the records of each key, in one call.
pub(super) async fn read(collection: &Collection, keys: &[&[u8]]) -> Result<Vec<SideRecords>, Error> {
    let names: Vec<_> =
        keys.iter().map(|key| [Kind::Meta, Kind::Lock].map(|kind| record_name(kind, key))).collect();
    let reads = names.iter().flatten().fold(Edit::new(), |edit, name| edit.read(Range::of(Span::key(name))));
    let mut found: BTreeMap<_, _> =
        collection.edit(reads).await?.items().map(|item| (item.key.clone(), item.clone())).collect();
    Ok(names
        .iter()
        .map(|[meta, lock]| SideRecords { meta: found.remove(meta), lock: found.remove(lock) })
        .collect())
}

impl SideRecords {
    pub(super) fn flags(&self) -> u64 {
        let text = self.meta.as_ref().and_then(|item| item.value.as_ref()?.as_str());
        text.and_then(|text| serde_json::from_str::<MetaRecord>(text).ok()).unwrap_or_default().flags
    }

    /// The lease that the key must keep, or `None` if no session holds the key. The meta record has the same
    /// lease as the key. That is 0, for no lease, unless the session's end deletes the key.
    pub(super) fn held_lease(&self) -> Option<i64> {
        self.lock.as_ref().and(self.meta.as_ref()).map(|meta| meta.lease)
    }

    /// The writes that accompany the value of `key`, which gets `lease` or `ttl`.
    pub(super) fn writes(&self, key: &[u8], flags: u64, lease: i64, ttl: Option<Duration>) -> Vec<Write> {
        let item = |kind, value, lease| Item {
            key: record_name(kind, key).into(),
            value,
            lease,
            created: 0,
            changed: 0,
        };
        // `lock_index` counts the holders since the last plain write, which this is. `expected` is the
        // revision that the record must still have, or 0 if it must still be absent.
        let meta = MetaRecord { flags, lock_index: 0, locked: self.lock.is_some() };
        let (is_delete, expected) =
            (meta == MetaRecord::default(), self.meta.as_ref().map_or(0, |meta| meta.changed));
        let mut writes =
            vec![Write { item: item(Kind::Meta, layout::encode(&meta), lease), is_delete, expected, ttl }];
        // Writing the lock again makes the batch conflict with the end of its session.
        if let Some(client::Item { value: Some(value), lease, changed, .. }) = self.lock.clone() {
            writes.push(Write {
                item: item(Kind::Lock, value, lease),
                is_delete: false,
                expected: changed,
                ttl: None,
            });
        }
        writes
    }
}
