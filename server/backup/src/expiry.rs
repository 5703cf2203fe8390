//! When the plain keys of a backup expire, and what that means for a ring that loads them later.
//!
//! Invariant: a key never gets more than the TTL that it was written with, whatever the clocks say.

use crate::{Block, FileError};
use std::collections::BTreeMap;
use store::Key;
use store::backup::BackupEntry;

/// The Unix time in milliseconds at which each of some plain keys expires.
pub type ExpiryTimes = BTreeMap<Key, u64>;

/// Which TTL a key of a backup gets in the ring that loads it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TtlRule {
    /// What is left at this Unix time in milliseconds. A key for which the file has no time of expiry gets its full TTL.
    LeftAt(u64),
    /// The TTL that it was written with, even if it has expired.
    Full,
}

impl TtlRule {
    /// The TTL of a key, or `None` if it has expired.
    pub fn ttl_ms(self, full_ms: u64, expires_at_ms: Option<u64>) -> Option<u64> {
        let (TtlRule::LeftAt(now_ms), Some(at_ms)) = (self, expires_at_ms) else { return Some(full_ms) };
        (at_ms > now_ms).then(|| full_ms.min(at_ms - now_ms))
    }
}

impl Block {
    /// The block without times of expiry, and with the TTLs of a rule instead. Also returns how many expired keys it has left out.
    pub fn with_ttls(&self, rule: TtlRule) -> Result<(Block, u64), FileError> {
        let timed = self.timed_entries()?;
        if timed.iter().all(|(_, expires_at_ms)| expires_at_ms.is_none()) {
            return Ok((self.clone(), 0));
        }
        let (mut entries, mut expired) = (Vec::with_capacity(timed.len()), 0);
        for (mut entry, expires_at_ms) in timed {
            if let BackupEntry::Key { ttl_ms: Some(ttl_ms), .. } = &mut entry {
                let Some(left_ms) = rule.ttl_ms(*ttl_ms, expires_at_ms) else {
                    expired += 1;
                    continue;
                };
                *ttl_ms = left_ms;
            }
            entries.push(entry);
        }
        Ok((Block::take_from(&mut entries.as_slice(), usize::MAX), expired))
    }
}
