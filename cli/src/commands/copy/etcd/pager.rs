//! Chooses the range requests that read all keys of etcd in order.
//!
//! etcd limits a response only by its number of keys, and any key may have the largest value, so pages must
//! be short. But etcd also walks over all keys of a range to count them, which would make short pages take
//! quadratic time. So a range ends with the keys that share a prefix with the last one. That prefix grows
//! while the range has many keys, and shrinks when it has no more. For example, if a large range returns
//! `a/17` as its last key, the prefix grows from `a` to `a/`. After the last key under `a/`, the next page
//! starts at `a0`, with the prefix `a`.
//!
//! Invariants:
//! 1. The pages follow each other without a gap or an overlap.
//! 2. No request asks for more than `keys_max` keys, whatever the earlier pages held.

use super::connection::ALL;
use proto::etcd::etcdserverpb::{RangeRequest, RangeResponse};

/// The first page is short. Later ones grow while they are estimated to stay below [`PAGE_BYTES`].
const FIRST_PAGE_KEYS: usize = 16;
const PAGE_BYTES: usize = 4 << 20;
/// A range with more than this many pages is narrowed.
const RANGE_PAGES_MAX: usize = 32;

pub(super) struct Pager {
    /// Where the next page starts; none after the last page.
    from: Option<Vec<u8>>,
    /// The range ends after the last key with this prefix.
    prefix: Vec<u8>,
    page_keys: usize,
    keys_max: usize,
}

/// The first key after all that start with `prefix`, if there is one.
fn prefix_end(prefix: &[u8]) -> Option<Vec<u8>> {
    let last = prefix.iter().rposition(|byte| *byte < u8::MAX)?;
    Some([&prefix[..last], &[prefix[last] + 1]].concat())
}

impl Pager {
    pub(super) fn new(keys_max: usize) -> Pager {
        Pager { from: Some(ALL.to_vec()), prefix: Vec::new(), page_keys: FIRST_PAGE_KEYS, keys_max }
    }

    /// The request for the next page, which may turn out empty. `None` after the last page.
    pub(super) fn request(&self) -> Option<RangeRequest> {
        Some(RangeRequest {
            key: self.from.clone()?.into(),
            range_end: prefix_end(&self.prefix).unwrap_or_else(|| ALL.to_vec()).into(),
            limit: i64::try_from(self.page_keys.min(self.keys_max)).unwrap_or(1),
            ..RangeRequest::default()
        })
    }

    /// Moves past the response to [`Pager::request`].
    pub(super) fn advance(&mut self, page: &RangeResponse) {
        let Some(last) = page.kvs.last().filter(|_| page.more) else {
            self.from = prefix_end(&self.prefix);
            // The new range must contain its start.
            self.prefix.truncate(self.from.as_ref().map_or(0, |from| from.len() - 1));
            return;
        };
        self.from = Some([&last.key[..], b"\0"].concat());
        let bytes: usize = page.kvs.iter().map(|kv| kv.key.len() + kv.value.len()).sum();
        self.page_keys = (PAGE_BYTES * page.kvs.len() / bytes.max(1)).clamp(1, page.kvs.len() * 4);
        if usize::try_from(page.count).is_ok_and(|count| count > RANGE_PAGES_MAX * self.keys_max) {
            self.prefix.extend(last.key.get(self.prefix.len()));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use proto::etcd::mvccpb::KeyValue;
    use std::collections::BTreeSet;

    /// Reads all keys from a model of etcd. Returns the number of requests, and of the keys that etcd has
    /// counted for them.
    fn scan(keys: &BTreeSet<Vec<u8>>, keys_max: usize) -> (usize, usize) {
        let keys: Vec<&[u8]> = keys.iter().map(Vec::as_slice).collect();
        let (mut pager, mut read, mut requests, mut counted) = (Pager::new(keys_max), Vec::new(), 0, 0);
        while let Some(request) = pager.request() {
            let limit = usize::try_from(request.limit).expect("it is positive");
            assert!((1..=keys_max).contains(&limit));
            let index = |bound: &[u8]| keys.partition_point(|key| *key < bound);
            let end = if request.range_end[..] == *ALL { keys.len() } else { index(&request.range_end) };
            let range = &keys[index(&request.key)..end];
            let page = &range[..limit.min(range.len())];
            pager.advance(&RangeResponse {
                kvs: page
                    .iter()
                    .map(|key| KeyValue { key: key.to_vec().into(), ..KeyValue::default() })
                    .collect(),
                more: range.len() > limit,
                count: i64::try_from(range.len()).expect("it is small"),
                ..RangeResponse::default()
            });
            read.extend_from_slice(page);
            (requests, counted) = (requests + 1, counted + range.len());
        }
        assert_eq!(read, keys);
        (requests, counted)
    }

    #[test]
    fn short_pages_do_not_make_etcd_count_all_remaining_keys_for_each() {
        const KEYS: usize = 200_000;
        let keys = (0..KEYS).map(|n| format!("/registry/events/default/pod-{n}").into_bytes()).collect();
        let (requests, counted) = scan(&keys, 64);
        // With ranges that have no end, etcd would count each key about 1,500 times.
        assert!(requests < 2 * KEYS / 64 && counted < 100 * KEYS, "{requests} requests, {counted} counted");
    }

    proptest! {
        #[test]
        fn every_key_is_read_once_and_in_order(
            keys in prop::collection::btree_set(
                prop::collection::vec(prop::sample::select(&[0_u8, 1, 254, 255][..]), 1..7), 0..600),
            keys_max in 1..4_usize,
        ) {
            scan(&keys, keys_max);
        }
    }
}
