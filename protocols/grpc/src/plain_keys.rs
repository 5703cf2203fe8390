//! `Describe` and `ListKeys` of `kvnode.v1.Kv`.

use crate::GrpcApi;
use messages::stale::Staleness;
use proto::error::ApiError;
use proto::stale::{AGE_METADATA, STALE_METADATA};
use proto::v1;
use ring::{PartitionId, Partitions};
use service::error::not_found;
use service::plain_keys::{PlainKey, PlainListing, milliseconds};

fn staleness(stale: v1::StaleRead) -> Staleness {
    Staleness { age_max: stale.age_max(), prefers_current: false }
}

/// The error for a key that a read has not found. That of a stale read has its age.
pub(super) fn missing_key(key: &str, stale: Option<v1::Staleness>) -> ApiError {
    let Some(stale) = stale else { return not_found(key, 0).into() };
    let report = not_found(key, 0).with(STALE_METADATA, true);
    stale.age_milliseconds.into_iter().fold(report, |report, ms| report.with(AGE_METADATA, ms)).into()
}

impl GrpcApi {
    pub(super) async fn describe_key(&self, r: v1::GetRequest) -> Result<v1::DescribeResponse, ApiError> {
        let read = self.read_key(&r.key, r.stale.map(staleness)).await?;
        let stale = r.stale.map(|_| v1::Staleness::of(read.age));
        let entry = read.value.ok_or_else(|| missing_key(&r.key, stale))?;
        self.hold_response(entry.value.as_bytes().len())?;
        Ok(v1::DescribeResponse {
            value: Some(self.value_form().convert(&entry.value)),
            version: entry.version,
            stale,
            ttl_milliseconds: entry.ttl.remaining_ms(),
            is_ttl_unknown: false,
        })
    }

    pub(super) async fn list_page(&self, r: v1::ListKeysRequest) -> Result<v1::ListKeysResponse, ApiError> {
        let limit = usize::try_from(r.limit).unwrap_or(usize::MAX);
        let skipped = r.skipped_partitions.iter().filter(|id| **id < Partitions::COUNT_MAX);
        let listing = PlainListing {
            prefix: &r.prefix,
            after: r.after.as_deref(),
            limit,
            staleness: r.stale.map(staleness),
            is_reversed: r.reverse,
            skipped: r.partial.then(|| skipped.copied().map(PartitionId).collect()),
        };
        let read = self.list_plain_keys(&listing).await?;
        let to_wire = |PlainKey { key, version, value_bytes, ttl }| v1::ListedKey {
            key,
            version,
            value_bytes,
            ttl_milliseconds: ttl.map(milliseconds),
        };
        Ok(v1::ListKeysResponse {
            partitions_missing: read.value.partitions_missing(),
            missing_partitions: read.value.missing.iter().map(|id| id.0).collect(),
            undecided_keys: read.value.undecided,
            is_reversed: r.reverse.then_some(true),
            keys: read.value.keys.into_iter().map(to_wire).collect(),
            is_more: read.value.has_more,
            stale: r.stale.map(|_| v1::Staleness::of(read.age)),
        })
    }
}
