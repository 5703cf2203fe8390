//! Writes or deletes plain keys in one call, each on the condition that it has not changed.

use client::{Client, Condition, Error, Operation, Value};
use std::time::Duration;

/// The attempts to write a key that other clients keep changing, and the pause after each.
pub(crate) const TRIES_MAX: usize = 20;
pub(crate) const PAUSE: Duration = Duration::from_millis(100);

/// The write of a key that has the version `replaces`, or is absent if that is 0.
pub(crate) fn put(key: &str, value: &Value, replaces: u64, ttl: Option<Duration>) -> Operation {
    let condition = if replaces == 0 { Condition::Absent } else { Condition::Version(replaces) };
    match ttl {
        Some(ttl) => Operation::put_for(key, value, condition, ttl),
        None => Operation::put(key, value, condition),
    }
}

/// The deletion of a key that has this version.
pub(crate) fn delete(key: &[u8], version: u64) -> Operation {
    Operation::delete(&String::from_utf8_lossy(key), Condition::Version(version))
}

/// The new version of each key. The outer error means that the call has failed as a whole.
pub(crate) async fn write(client: &Client, writes: &[Operation]) -> Result<Vec<Result<u64, Error>>, Error> {
    if writes.is_empty() {
        return Ok(Vec::new());
    }
    let answers = client.batch(writes).await?;
    Ok(answers.into_iter().map(|answer| answer.map(|answer| answer.version)).collect())
}
