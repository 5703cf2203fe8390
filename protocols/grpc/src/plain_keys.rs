//! `Describe` of `kvnode.v1.Kv`.

use crate::GrpcApi;
use messages::stale::Staleness;
use proto::error::ApiError;
use proto::stale::{AGE_METADATA, STALE_METADATA};
use proto::v1;
use service::error::not_found;
use service::plain_keys::milliseconds;

pub(crate) fn staleness(stale: v1::StaleRead) -> Staleness {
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
        if r.omit_value {
            return Box::pin(self.describe_only(r)).await;
        }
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

    async fn describe_only(&self, r: v1::GetRequest) -> Result<v1::DescribeResponse, ApiError> {
        let read = self.describe_without_value(&r.key, r.stale.map(staleness)).await?;
        let stale = r.stale.map(|_| v1::Staleness::of(read.age));
        let found = read.value.ok_or_else(|| missing_key(&r.key, stale))?;
        let (version, ttl_milliseconds) = (found.item.mod_revision, found.ttl.map(milliseconds));
        Ok(v1::DescribeResponse { value: None, version, stale, ttl_milliseconds, is_ttl_unknown: false })
    }
}
