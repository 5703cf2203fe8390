//! Fits the calls of a restore to the speed of the links.
//!
//! A node gives each call a few seconds to reach a quorum. A block that takes longer fails however often it
//! is repeated. So blocks are split into parts, whose size follows the speed of the last call. For example,
//! if 256 KiB took 2 s, the next part has 512 KiB.
//!
//! Invariant: until the ring has proved to be fast, and after any failure, one part of a block is sent at a
//! time.

use backup::Block;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::Instant;

/// How long a call should take. A node's default deadline is five seconds.
const CALL_TIME: Duration = Duration::from_secs(4);
const PART_BYTES_MIN: usize = 64 << 10;
/// A ring that loads this much within [`CALL_TIME`] gets whole blocks, several at once.
const FAST_BYTES: usize = 4 << 20;
/// A part is at most this many times larger than the last, because a link's buffers make a small part look
/// faster than a large one would be.
const GROWTH_MAX: usize = 4;

/// Shared by the calls of one restore.
pub(super) struct Pace {
    /// The size of the next part. At `FAST_BYTES`, blocks are no longer split.
    part_bytes: AtomicUsize,
    /// Held while a block is sent in parts, so that other blocks do not share the slow link with it.
    turn: Mutex<()>,
}

impl Pace {
    pub(super) fn new() -> Pace {
        Pace { part_bytes: AtomicUsize::new(PART_BYTES_MIN), turn: Mutex::new(()) }
    }

    fn part_bytes(&self) -> usize {
        self.part_bytes.load(Ordering::Relaxed)
    }

    /// Passes a block to `call`, whole or in parts.
    pub(super) async fn send<E, A>(&self, block: Block, call: impl Fn(Block) -> A) -> Result<(), E>
    where
        A: Future<Output = Result<(), E>>,
    {
        let turn = self.turn.lock().await;
        // A fast ring gets the whole block. So does any ring if the block is damaged, and the node reports
        // that.
        let Some(Ok(entries)) = (self.part_bytes() < FAST_BYTES).then(|| block.entries()) else {
            drop(turn);
            return self.measure(block.content_bytes(), call(block)).await;
        };
        let mut unsent = entries.as_slice();
        while !unsent.is_empty() {
            let part = Block::take_from(&mut unsent, self.part_bytes());
            self.measure(part.content_bytes(), call(part)).await?;
        }
        Ok(())
    }

    /// Awaits a call that sends `bytes`, and sets the size of the next part from its duration.
    async fn measure<E>(&self, bytes: usize, call: impl Future<Output = Result<(), E>>) -> Result<(), E> {
        let began = Instant::now();
        let result = call.await;
        let (took, current) = (began.elapsed(), self.part_bytes());
        // The bytes that would take `CALL_TIME` at this speed.
        let fitting = u128::from(ring::to_u64(bytes)) * CALL_TIME.as_millis() / took.as_millis().max(1);
        let fitting = usize::try_from(fitting).unwrap_or(usize::MAX);
        // A call that was in time never shrinks the parts, since it may have been the small end of a block.
        let next = match result {
            Err(_) => PART_BYTES_MIN,
            Ok(()) if took > CALL_TIME => fitting.min(current),
            Ok(()) => fitting.clamp(current, current * GROWTH_MAX),
        };
        self.part_bytes.store(next.clamp(PART_BYTES_MIN, FAST_BYTES), Ordering::Relaxed);
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::future::try_join_all;
    use std::cell::RefCell;
    use store::backup::BackupEntry;
    use store::{Key, Value};
    use tokio::time::{sleep, timeout};

    /// Loads four blocks at once over one link, with a node's deadline. Returns the number of calls.
    async fn calls(latency_ms: u64, bytes_per_ms: u64) -> usize {
        let entry = |version: u64| BackupEntry::Key {
            key: Key::new(version.to_string().as_bytes()),
            value: Value::bytes(&[0; 10_000]),
            version,
            ttl_ms: None,
        };
        let entries = Vec::from_iter((1..=400).map(entry));
        let (pace, link, loaded) = (Pace::new(), &Mutex::new(()), &RefCell::new(Vec::new()));
        let call = |part: Block| {
            timeout(Duration::from_secs(5), async move {
                sleep(Duration::from_millis(latency_ms)).await;
                let _busy = link.lock().await;
                sleep(Duration::from_millis(ring::to_u64(part.content_bytes()) / bytes_per_ms)).await;
                loaded.borrow_mut().push(part.entries().unwrap());
            })
        };
        let blocks = entries.chunks(100).map(|mut entries| Block::take_from(&mut entries, usize::MAX));
        try_join_all(blocks.map(|block| pace.send(block, call))).await.unwrap();
        let mut all = loaded.borrow().concat();
        all.sort_by_key(BackupEntry::version);
        assert!(all == entries);
        loaded.take().len()
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_ring_gets_parts_that_fit_its_deadline_and_a_fast_one_whole_blocks() {
        assert!((16..30).contains(&calls(1800, 125).await));
        assert_eq!(calls(1, 100_000).await, 6, "only the first block is split");
    }
}
