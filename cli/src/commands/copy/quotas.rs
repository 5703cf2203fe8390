//! Copies the quotas of collections. It does so after the keys, because a collection can hold more than its
//! quota.

use crate::client_error::diagnose;
use client::v1::CollectionSummary;
use client::{Client, Error};
use errors::{count_text, key_text};
use std::collections::BTreeMap;
use store::collection::CollectionQuota;

/// The quotas of a collection.
pub(super) fn of(summary: &CollectionSummary) -> CollectionQuota {
    CollectionQuota { bytes: summary.quota_bytes, keys: summary.quota_keys }
}

/// Gives a collection the limits in `quota`, and leaves its other limits alone. Returns false if the
/// destination has a different value for one of them, which is kept unless `overwrites` is set.
async fn copy_one(to: &Client, name: &str, quota: CollectionQuota, overwrites: bool) -> Result<bool, Error> {
    let present = match to.describe_collection(name).await {
        Err(Error::NotFound(_)) => CollectionQuota::NONE,
        found => of(&found?),
    };
    let wanted = if overwrites { quota.or(present) } else { present.or(quota) };
    if wanted.bytes != present.bytes {
        to.set_quota(name, wanted.bytes).await?;
    }
    if wanted.keys != present.keys {
        to.set_key_quota(name, wanted.keys).await?;
    }
    Ok(wanted == quota.or(present))
}

/// Returns warnings about the quotas that were not copied.
pub(super) async fn copy(
    to: &Client,
    quotas: &BTreeMap<String, CollectionQuota>,
    overwrites: bool,
) -> Vec<String> {
    let (mut warnings, mut kept) = (Vec::new(), Vec::new());
    for (done, (name, quota)) in quotas.iter().enumerate() {
        match copy_one(to, name, *quota, overwrites).await.map_err(diagnose) {
            Ok(true) => {}
            Ok(false) => kept.push(name),
            Err(why) => {
                warnings.push(format!(
                    "{} may be missing at the destination (first: \"{}\"): {}. Copy again, or use 'kvnode collection quota'",
                    count_text(quotas.len() - done, "quota"),
                    key_text(name),
                    why.message
                ));
                break;
            }
        }
    }
    if let Some(first) = kept.first() {
        warnings.push(format!(
            "{} had a different quota at the destination, which was kept (first: \"{}\"); --overwrite copies the source's quota",
            count_text(kept.len(), "collection"),
            key_text(first)
        ));
    }
    warnings
}
