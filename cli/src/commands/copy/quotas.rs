//! Copies the quotas of collections. It does so after the keys, because a collection can hold more than its quota.

use crate::client_error::diagnose;
use client::{Client, Error};
use errors::{count_text, key_text};
use std::collections::BTreeMap;

/// Gives a collection its quota. Returns whether the destination has it, and not another one that was kept.
async fn copy_one(to: &Client, name: &str, quota_bytes: u64, overwrites: bool) -> Result<bool, Error> {
    let present = match to.describe_collection(name).await {
        Err(Error::NotFound(_)) => None,
        found => found?.quota_bytes,
    };
    match present {
        Some(present) if present == quota_bytes || !overwrites => Ok(present == quota_bytes),
        Some(_) | None => to.set_quota(name, Some(quota_bytes)).await.map(|()| true),
    }
}

/// Returns warnings about the quotas that were not copied.
pub(super) async fn copy(to: &Client, quotas: &BTreeMap<String, u64>, overwrites: bool) -> Vec<String> {
    let (mut warnings, mut kept) = (Vec::new(), Vec::new());
    for (done, (name, quota_bytes)) in quotas.iter().enumerate() {
        match copy_one(to, name, *quota_bytes, overwrites).await.map_err(diagnose) {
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
