//! Queries of the plain keys in one replica.
//!
//! Invariants:
//! 1. The work and the size of a page are bounded, whatever the query asks for.
//! 2. A key that a committed transaction has created is in its page, even if its lock has not been released yet.

use super::Partition;
use crate::context::Context;
use core::ops::Bound;
use messages::keys::{KeyInfo, KeyPage, KeyQuery};
use store::collection::{KeyRange, PageBudget, RangeEnd};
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
                let info = Some(KeyInfo { value, ..self.key_info(ctx, key, &state) });
                let keys = info.into_iter().filter(|info| info.version > 0 || info.is_locked).collect();
                KeyPage { keys, has_more: false }
            }
            KeyQuery::Page { prefix, after, budget, .. } => {
                let start = after
                    .as_ref()
                    .filter(|after| *after >= prefix)
                    .map_or(Bound::Included(prefix), Bound::Excluded);
                let keys = self.records.keys_from(start);
                self.key_page(
                    ctx,
                    keys.take_while(|(key, _)| key.as_bytes().starts_with(prefix.as_bytes())),
                    *budget,
                )
            }
            KeyQuery::ReversePage { prefix, after, budget, .. } => {
                let mut span = KeyRange::prefix(prefix.as_bytes());
                after.iter().for_each(|after| span.end_before(after));
                self.last_keys(ctx, &span, *budget)
            }
        }
    }

    /// The last keys of a range, in descending order.
    pub(crate) fn last_keys(&self, ctx: &Context, span: &KeyRange, budget: PageBudget) -> KeyPage {
        let end = match &span.until {
            RangeEnd::SingleKey => Some(span.from.successor()),
            RangeEnd::Before(end) => Some(end.clone()),
            RangeEnd::Unbounded => None,
        };
        self.key_page(
            ctx,
            self.records.keys_before(end.as_ref()).take_while(|(key, _)| **key >= span.from),
            budget,
        )
    }

    fn key_page<'a>(
        &self,
        ctx: &Context,
        keys: impl Iterator<Item = (&'a Key, KeyView<'a>)>,
        budget: PageBudget,
    ) -> KeyPage {
        let keys_max = budget.keys_max.clamp(1, PAGE_KEYS_MAX);
        let bytes_max = budget.bytes_max.min(ring::to_u64(ctx.config.payload_bytes_max() / 2)).max(1);
        let (mut page, mut bytes) = (KeyPage::default(), 0);
        for (key, state) in keys {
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
