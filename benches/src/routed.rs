//! Load through the Rust client, which sends each call to the leader of its key.

use crate::VALUE_BYTES;
use crate::closed_loop::{BenchWorkload, LoadResult, LoadShape, gather, repeat};
use crate::keys::Keys;
use client::{Client, Value};
use std::time::{Duration, Instant};
use tokio::task::JoinSet;

/// Loads the ring for `time` with writes or, for any other workload, with reads.
pub async fn run(work: BenchWorkload, shape: LoadShape, client: &Client, time: Duration) -> LoadResult {
    let (started, mut clients) = (Instant::now(), JoinSet::new());
    for number in (1u64..).take(shape.clients) {
        let (client, mut keys) = (client.clone(), Keys::new(number, shape.keys));
        clients.spawn(repeat(started + time, move || {
            let (client, key) = (client.clone(), keys.draw());
            async move {
                let answer = if work == BenchWorkload::Write {
                    client.put(&key, Value::bytes(&[b'v'; VALUE_BYTES])).await.map(|_| ())
                } else {
                    client.get(&key).await.map(|_| ())
                };
                answer.map_err(|e| e.to_string())
            }
        }));
    }
    gather(clients, started).await
}
