//! Pins the additions of feature level 7, their results, and the TTL that each leaves.

use super::line;
use crate::testing::{TestLog, change, key};
use crate::{Change, Data, Value};

#[test]
fn increments_keep_their_bytes_and_effects() {
    let (mut log, mut text) = (TestLog::new(), String::new());
    let largest = Value::encode(&Data::Double(f64::MAX));
    for (label, by, ttl_ms) in [
        ("start", Value::int(1), Some(9000)),
        ("keep", largest.clone(), None),
        ("overflow", largest, Some(5)),
    ] {
        let command = log.command(change("k", Change::Increment { by, ttl_ms }));
        text += &line(label, &(&command, log.apply(&command)));
        assert_eq!(log.records.logged_ttl_ms(&key("k")), Some(9000), "{label}");
    }
    assert!(text == include_str!("increments.txt"), "these differ from their golden bytes:\n{text}");
}
