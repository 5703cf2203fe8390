//! Queries of the plain keys in one replica.
//!
//! Invariants:
//! 1. The work and the size of a page are bounded, whatever the query asks for.
//! 2. A key that a committed transaction has created is in its page, even if its lock has not been released yet.

use super::Partition;
use crate::context::Context;
use core::ops::Bound;
use messages::keys::{KeyInfo, KeyPage, KeyQuery};
use store::{Key, KeyView, RecordRef};

/// The most keys in a page.
const PAGE_KEYS_MAX: u64 = 1000;

impl Partition {
    /// Answers a query from this replica's state.
    pub(crate) fn query_keys(&self, ctx: &Context, query: &KeyQuery) -> KeyPage {
        let (prefix, after, budget) = match query {
            KeyQuery::One(key) => {
                let state = self.records.lookup(key);
                let value = state.record.and_then(RecordRef::to_value);
                let info = Some(KeyInfo { value, ..self.key_info(ctx, key, &state) });
                let keys = info.into_iter().filter(|info| info.version > 0 || info.is_locked).collect();
                return KeyPage { keys, has_more: false };
            }
            KeyQuery::Page { prefix, after, budget, .. } => (prefix, after, budget),
        };
        let start =
            after.as_ref().filter(|after| *after >= prefix).map_or(Bound::Included(prefix), Bound::Excluded);
        let keys_max = budget.keys_max.clamp(1, PAGE_KEYS_MAX);
        let bytes_max = budget.bytes_max.min(ring::to_u64(ctx.config.payload_bytes_max() / 2)).max(1);
        let (mut page, mut bytes) = (KeyPage::default(), 0);
        for (key, state) in
            self.records.keys_from(start).take_while(|(key, _)| key.as_bytes().starts_with(prefix.as_bytes()))
        {
            if ring::to_u64(page.keys.len()) >= keys_max || bytes >= bytes_max {
                page.has_more = true;
                break;
            }
            let info = self.key_info(ctx, key, &state);
            bytes += ring::to_u64(info.size_bytes());
            page.keys.push(info);
        }
        page
    }

    fn key_info(&self, ctx: &Context, key: &Key, state: &KeyView<'_>) -> KeyInfo {
        let value = state.record.and_then(|record| record.value);
        KeyInfo {
            key: key.clone(),
            version: state.record.map_or(0, |record| record.version),
            value_bytes: value.map_or(0, |value| ring::to_u64(value.as_bytes().len())),
            value: None,
            ttl: self.ttl(ctx, key),
            is_locked: state.is_write_locked(),
        }
    }
}
