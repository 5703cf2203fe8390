//! Looks up plain keys in one replica of a partition. It also lists them in pages, for rings whose upgrade is
//! not finished, and which therefore lack `Capability::Scan`.
//!
//! A transaction with a write intent may already have committed in another partition, so its key is reported
//! as locked. The caller learns its true state by an ordinary read.
//!
//! Invariants:
//! 1. The work and the size of a page are bounded, whatever the query asks for.
//! 2. A key that a committed transaction has created is in its page, even if its lock has not been released
//!    yet.

use super::Partition;
use crate::context::Context;
use core::ops::Bound;
use messages::keys::{KeyInfo, KeyPage, KeyQuery};
use store::collection::{KeyRange, PageBudget};
use store::{Key, KeyView, RecordRef};

/// The most keys in a page.
const PAGE_KEYS_MAX: u64 = 1000;

impl Partition {
    /// Answers a query from this replica's state.
    pub(crate) fn query_keys(&self, ctx: &Context, query: &KeyQuery) -> KeyPage {
        match query {
            KeyQuery::One(key) => {
                let state = self.records.lookup(key);
                let value = state.record.and_then(RecordRef::to_value);
                let info = KeyInfo { value, ..self.key_info(ctx, key, &state) };
                // A committed transaction may be creating a missing key (invariant 2).
                // The version of a missing key is 0.
                let keys = if info.version > 0 || info.is_locked { vec![info] } else { Vec::new() };
                KeyPage { keys, has_more: false }
            }
            KeyQuery::Page { prefix, after, budget, .. } => {
                let start = match after {
                    Some(after) if after >= prefix => Bound::Excluded(after),
                    Some(_) | None => Bound::Included(prefix),
                };
                let keys = self.records.keys_from(start);
                self.key_page(
                    ctx,
                    keys.take_while(|(key, _)| key.as_bytes().starts_with(prefix.as_bytes())),
                    *budget,
                )
            }
            KeyQuery::ReversePage { prefix, after, budget, .. } => {
                let mut span = KeyRange::prefix(prefix.as_bytes());
                if let Some(after) = after {
                    span.end_before(after);
                }
                let is_reversed = true;
                self.key_page(ctx, self.records.keys_in(&span, is_reversed), *budget)
            }
        }
    }

    /// Takes keys until the client's budget or this node's limits are reached (invariant 1).
    fn key_page<'a>(
        &self,
        ctx: &Context,
        keys: impl Iterator<Item = (&'a Key, KeyView<'a>)>,
        budget: PageBudget,
    ) -> KeyPage {
        // Both limits are at least 1, so that every page makes progress. A page ends only after the key that
        // crosses the limit in bytes, so that limit stays well below the size of a message.
        let keys_max = budget.keys_max.clamp(1, PAGE_KEYS_MAX);
        let bytes_max = budget.bytes_max.min(ring::to_u64(ctx.config.payload_bytes_max() / 2)).max(1);
        let (mut page, mut bytes) = (KeyPage::default(), 0);
        for (key, state) in keys {
            if ring::to_u64(page.keys.len()) >= keys_max || bytes >= bytes_max {
                page.has_more = true;
                break;
            }
            let info = self.key_info(ctx, key, &state);
            bytes += ring::to_u64(info.wire_bytes());
            page.keys.push(info);
        }
        page
    }

    /// Describes a key, with the size of its value but not the value itself.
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
