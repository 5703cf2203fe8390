//! Shows keys, values, leases and TTLs to people and as JSON.

use client::{Item, Ttl, Value};
use errors::text::escape_json_controls;
use formats::json;
use serde_json::{Map, Value as Json, json};
use std::time::Duration;

pub(crate) fn value_json(value: Option<&Value>) -> Json {
    value.map_or(Json::Null, |v| json::to_json(&v.decode()))
}

/// Formats a value on one line: strings without control characters verbatim, anything else as JSON.
pub(crate) fn value_line(value: Option<&Value>) -> String {
    match value.and_then(Value::as_str) {
        Some(text) if !text.contains(char::is_control) => text.to_owned(),
        _ => escape_json_controls(value_json(value).to_string()),
    }
}

/// Formats a key on one line, so that a script can pass it to another command. Only control characters
/// prevent that.
pub(crate) fn key_line(key: &str) -> String {
    if key.contains(char::is_control) { key.escape_debug().to_string() } else { key.to_owned() }
}

/// The ID of a lease as etcd's tools show it. As a JSON number it would be too large for many parsers.
pub(crate) fn lease_text(lease: i64) -> String {
    format!("{lease:x}")
}

pub(crate) fn item_json(item: &Item, has_value: bool) -> Json {
    let mut all = json!({
        "key": item.key, "created": item.created, "changed": item.changed, "puts": item.puts, "lease": item.lease,
    });
    if let Some(object) = all.as_object_mut() {
        object.extend(has_value.then(|| ("value".to_owned(), value_json(item.value.as_ref()))));
        object.extend((item.lease != 0).then(|| ("lease_id".to_owned(), lease_text(item.lease).into())));
    }
    all
}

/// A version of a key, which may be its deletion.
pub(crate) fn event_json(item: &Item) -> Json {
    let mut json = item_json(item, item.value.is_some());
    json["deleted"] = item.value.is_none().into();
    json
}

/// Formats a time in its two largest units, rounded up to a second: "45s", "59m 30s", "29d 23h".
pub(crate) fn time_text(time: Duration) -> String {
    const UNITS: [(u128, &str); 4] = [(86_400, "d"), (3600, "h"), (60, "m"), (1, "s")];
    let mut seconds = time.as_millis().div_ceil(1000);
    let counts = UNITS.map(|(unit_seconds, unit)| {
        let count = seconds / unit_seconds;
        seconds %= unit_seconds;
        (count, unit)
    });
    let largest = counts.iter().skip_while(|(count, _)| *count == 0).take(2).filter(|(count, _)| *count > 0);
    let parts: Vec<String> = largest.map(|(count, unit)| format!("{count}{unit}")).collect();
    if parts.is_empty() { "0s".to_owned() } else { parts.join(" ") }
}

/// The cell of a table for a TTL.
pub(crate) fn ttl_text(ttl: Ttl) -> String {
    match ttl {
        Ttl::Never => "-".to_owned(),
        Ttl::Remaining(time) => time_text(time),
        Ttl::Unknown => "unknown".to_owned(),
    }
}

/// Adds the TTL to the JSON of a key, unless it does not expire. An unknown TTL is null.
pub(crate) fn with_ttl(key: Json, ttl: Ttl) -> Json {
    let milliseconds = match ttl {
        Ttl::Never => return key,
        Ttl::Remaining(time) => u64::try_from(time.as_millis()).ok(),
        Ttl::Unknown => None,
    };
    let mut object = if let Json::Object(object) = key { object } else { Map::new() };
    object.insert("ttl_milliseconds".to_owned(), milliseconds.into());
    Json::Object(object)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_has_its_two_largest_units() {
        let times = [0, 1, 59_001, 3_570_000, 3_601_000, 2_591_999_000].map(Duration::from_millis);
        assert_eq!(times.map(time_text), ["0s", "1s", "1m", "59m 30s", "1h", "29d 23h"]);
    }
}
