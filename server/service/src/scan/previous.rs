//! Serves reverse and stale scans of one partition or collection until the ring has `Capability::Scan`.
//!
//! Until then, replicas may be of release 0.9, which has only plain listings for such reads. They apply no
//! filter, and return no values of plain keys. The keys for which that matters are left unresolved.
//!
//! The replicas of release 0.9 can then only list, so a key whose value is needed is left unresolved.

use super::resolve::found_item;
use crate::Api;
use crate::collections::Stale;
use crate::error::collection_error;
use auth::Caller;
use messages::Failure;
use messages::find::Found;
use messages::keys::{KeyInfo, KeyQuery};
use messages::previous_scans::has_previous_form;
use messages::scan::{At, Scan, ScanPage, ScanSpace, Shows};
use messages::stale::Staleness;
use proto::error::ApiError;
use ring::PartitionId;
use store::Key;
use store::collection::{Projection, RangeOrder, RangeQuery};

/// The most keys that one read of a collection asks for.
const ITEMS_MAX: u64 = 10_000;

/// A key below this one, with no UTF-8 key between the two, so that listing after it includes this one. For
/// `ab` that is `aa\xff`. `None` for the empty key.
fn just_before(key: &Key) -> Option<Key> {
    let (last, start) = key.as_bytes().split_last()?;
    Some(
        last.checked_sub(1)
            .map_or_else(|| Key::new(start), |lower| Key::new(&[start, &[lower, 0xff]].concat())),
    )
}

impl Api {
    /// Reads a scan whose span the caller may read. The inner error is a failure of the read in the core, or
    /// says that release 0.9 cannot serve this scan.
    pub(super) async fn read_as_previous_release(
        &self,
        scan: &Scan,
    ) -> Result<Result<Stale<ScanPage>, Failure>, ApiError> {
        match &scan.space {
            _ if !has_previous_form(scan) => Ok(Err(Failure::UpgradeNotFinished)),
            ScanSpace::Partition(partition) => self.list_partition(*partition, scan).await,
            ScanSpace::Collection { name, revision, .. } => {
                self.list_collection(name, *revision, scan).await.map(Ok)
            }
            ScanSpace::Plain | ScanSpace::Named(_) | ScanSpace::Collections => {
                Ok(Err(Failure::UpgradeNotFinished))
            }
        }
    }

    async fn list_partition(
        &self,
        partition: PartitionId,
        scan: &Scan,
    ) -> Result<Result<Stale<ScanPage>, Failure>, ApiError> {
        // The query can bound only the start of the listing, so it may return keys that the caller must not
        // see. The node therefore reads on its own behalf, and drops the keys outside the span.
        let (prefix, budget) = (Key::new(b""), scan.budget);
        let query = match scan.is_reversed {
            true => KeyQuery::ReversePage { partition, prefix, after: scan.span.end(), budget },
            false => KeyQuery::Page { partition, prefix, after: just_before(&scan.span.from), budget },
        };
        let staleness = if let At::Stale(age_max) = scan.at {
            Some(Staleness { age_max, prefers_current: false })
        } else {
            None
        };
        let read = self.on_behalf_of(Caller::default()).query_keys(query, staleness).await?;
        Ok(read.map(|Stale { value: listed, age }| {
            let last = listed.keys.last().filter(|last| listed.has_more && scan.span.contains(&last.key));
            let next = last.map(|last| scan.bound_after(&last.key));
            // A key with the version 0 is only locked by a transaction that may create it. A current read
            // leaves every locked key unresolved, to learn the outcome. A stale read does not wait for that.
            let exists =
                |info: &KeyInfo| scan.span.contains(&info.key) && (info.version > 0 || staleness.is_none());
            let found = listed.keys.into_iter().filter(exists).map(|info| Found {
                is_unresolved: scan.needs_values() || (info.is_locked && staleness.is_none()),
                item: Found::plain_item(info.key, info.version, None),
                value_bytes: info.value_bytes,
                ttl: info.ttl,
            });
            Stale { value: ScanPage { found: found.collect(), next, ..ScanPage::default() }, age }
        }))
    }

    async fn list_collection(
        &self,
        name: &Key,
        revision: u64,
        scan: &Scan,
    ) -> Result<Stale<ScanPage>, ApiError> {
        // `counts_subtrees` means a count that needs no visit of the keys, so the replica can take it.
        let mut range = RangeQuery { revision, ..RangeQuery::of(scan.span.clone()) };
        if scan.counts_subtrees() {
            range.projection = Projection::Count;
        } else {
            range.limit = scan.budget.keys_max.min(ITEMS_MAX);
            range.order = RangeOrder { is_descending: scan.is_reversed, ..RangeOrder::default() };
        }
        let read = self.list_items(name, &range, scan.at).await;
        let Stale { value: listed, age } = read.map_err(|error| collection_error(name, error))?;
        let next =
            if listed.has_more { listed.items.last().map(|last| scan.bound_after(&last.key)) } else { None };
        let count = if scan.counts_subtrees() { listed.count } else { 0 };
        let found = listed.items.into_iter().map(|item| {
            let mut found = Found { is_unresolved: scan.filter.is_some(), ..found_item(item, None) };
            if scan.shows != Shows::Values || found.is_unresolved {
                found.item.value = None;
            }
            found
        });
        let page = ScanPage {
            found: found.collect(),
            next,
            count,
            revision: listed.revision,
            ..ScanPage::default()
        };
        Ok(Stale { value: page, age })
    }
}
