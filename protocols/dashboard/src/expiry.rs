//! What a write from a page does to the key's TTL or lease.

use super::response::{JsonResponse, bad_request};
use serde_json::Value as Json;

/// The field `ttl_seconds` of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Expiry {
    /// The field is missing: a write that names the key's version keeps its TTL or lease.
    Keep,
    /// The field is `null`.
    Never,
    /// The key expires after this many seconds.
    AfterSeconds(u32),
}

impl Expiry {
    pub(super) fn of(body: &Json) -> Result<Expiry, JsonResponse> {
        match body.get("ttl_seconds") {
            None => Ok(Expiry::Keep),
            Some(Json::Null) => Ok(Expiry::Never),
            Some(ttl) => match ttl.as_u64().and_then(|seconds| u32::try_from(seconds).ok()) {
                Some(seconds @ 1..) => Ok(Expiry::AfterSeconds(seconds)),
                _ => Err(bad_request(format!("\"ttl_seconds\" must be null or from 1 to {}", u32::MAX))),
            },
        }
    }
}
