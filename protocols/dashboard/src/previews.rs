//! The beginnings of the values of listed keys.
//!
//! A listing has no values, because one of them can be larger than a whole page. The browser asks for these
//! *previews* separately, and only for the keys that have changed.

use super::fallback::Fallback;
use super::response::{Answer, JsonResponse, api_error_json, bad_request, field};
use super::values::truncated_json;
use serde_json::{Value as Json, json};
use service::Api;
use store::Value;

/// Limit on keys per request.
const KEYS_MAX: usize = 100;
/// Limit on the text of one value.
const TEXT_BYTES_MAX: usize = 160;
/// The size of the values after which no more are read for a response.
const READ_BYTES_MAX: usize = 2 << 20;

/// The keys that a request names.
pub(super) fn requested(body: &Json) -> Result<&[Json], JsonResponse> {
    match body["keys"].as_array() {
        Some(keys) if keys.len() <= KEYS_MAX => Ok(keys),
        _ => Err(bad_request(format!("\"keys\" must be a list of at most {KEYS_MAX} keys"))),
    }
}

/// The previews of the first requested keys, in their order. That of a missing key is `null`.
#[derive(Debug, Default)]
pub(super) struct Previews {
    values: Vec<Json>,
    read_bytes: usize,
}

impl Previews {
    /// Adds the next preview, and says whether more may be read.
    pub(super) fn push(&mut self, value: Option<&Value>) -> bool {
        self.values.push(json!(value.map(|value| truncated_json(value, TEXT_BYTES_MAX))));
        self.read_bytes += value.map_or(0, |value| value.as_bytes().len());
        self.read_bytes < READ_BYTES_MAX
    }

    pub(super) fn json(self) -> Json {
        json!({ "values": self.values })
    }
}

/// Reads the previews of plain keys. If no quorum answers and the request allows it, `Fallback` reads stale
/// values, and labels the response as stale.
pub(super) async fn of_plain_keys(api: &Api, body: &Json) -> Answer {
    let (mut fallback, mut previews) = (Fallback::new(api, body), Previews::default());
    for key in requested(body)? {
        let found = fallback.read(|staleness| api.read_key(field(key, "key"), staleness)).await;
        let found = found.map_err(|e| api_error_json(&e))?;
        if !previews.push(found.as_ref().map(|entry| &entry.value)) {
            break;
        }
    }
    Ok(fallback.label(previews.json()))
}
