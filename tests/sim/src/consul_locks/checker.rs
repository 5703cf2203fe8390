//! Checks that a lock has one holder at a time, from what the clients have sent and were told.
//!
//! Invariants, for two holders of a key in the order of their revisions:
//! 1. The second gets the lock only after the first has begun to release it, or after the first's session and
//!    lock delay can have ended.
//! 2. No write that checks the first's session is applied after the second has got the lock.
//!
//! Also, a destroyed session holds no key, and with the behaviour `delete` its key is gone.

use crate::settings::Settings;
use consul_keys::layout::{Behavior, Entry};
use core::time::Duration;
use ring::Time;
use std::collections::BTreeMap;
use store::Key;

/// A lock that a client was told it has.
#[derive(Debug)]
pub(super) struct Hold {
    pub(super) key: Key,
    pub(super) revision: u64,
    pub(super) behavior: Behavior,
    pub(super) ttl: Duration,
    pub(super) lock_delay: Duration,
    /// When the client got the answer. The other times are from before it sent the request.
    pub(super) acquired_at: Time,
    pub(super) renewed_at: Time,
    pub(super) released_at: Option<Time>,
    pub(super) destroyed_at: Option<Time>,
    /// The revision of the last write that checked the session; 0 if there was none.
    pub(super) fenced_write: u64,
    /// The key after the session was destroyed.
    pub(super) left_behind: Option<Entry>,
}

#[derive(Debug)]
pub(super) struct LockHistory {
    /// By session. Each takes one lock.
    pub(super) holds: BTreeMap<String, Hold>,
    drift_per_mille: u32,
    clock_jump: Duration,
}

impl LockHistory {
    pub(super) fn new(settings: &Settings) -> LockHistory {
        let drift_per_mille = u32::try_from(settings.clock_drift_per_mille).expect("it is below 1000");
        LockHistory { holds: BTreeMap::new(), drift_per_mille, clock_jump: settings.undetected_clock_jump() }
    }

    pub(super) fn check(&self) -> Result<(), String> {
        for (first, second) in self.handovers() {
            let until = self.protected_until(first);
            if second.acquired_at < until {
                return Err(format!(
                    "two holders: {first:?} has the lock until {until:?}, but so has {second:?}"
                ));
            } else if first.fenced_write >= second.revision {
                return Err(format!("a former holder has written: {first:?} after {second:?}"));
            }
        }
        for (id, hold) in &self.holds {
            let Some(entry) = &hold.left_behind else { continue };
            let is_same_key = entry.create_index <= Some(hold.revision);
            if entry.session() == Some(id) || hold.behavior == Behavior::Delete && is_same_key {
                return Err(format!("a lock has outlived its session: {hold:?}"));
            }
        }
        Ok(())
    }

    /// How often a lock has passed to another holder in each way.
    pub(super) fn events(&self) -> BTreeMap<&'static str, u64> {
        let mut counts = BTreeMap::new();
        for (first, _) in self.handovers() {
            let way = match (first.released_at, first.destroyed_at, first.behavior) {
                (Some(_), _, _) => "released",
                (None, Some(_), Behavior::Release) => "destroyed and released",
                (None, Some(_), Behavior::Delete) => "destroyed and deleted",
                (None, None, Behavior::Release) => "expired and released",
                (None, None, Behavior::Delete) => "expired and deleted",
            };
            *counts.entry(way).or_default() += 1;
        }
        counts
    }

    /// Each hold, with the next one of its key.
    fn handovers(&self) -> Vec<(&Hold, &Hold)> {
        let mut holds: Vec<&Hold> = self.holds.values().collect();
        holds.sort_by_key(|hold| (&hold.key, hold.revision));
        holds
            .windows(2)
            .map(|pair| (pair[0], pair[1]))
            .filter(|(first, second)| first.key == second.key)
            .collect()
    }

    /// Until when the holder can rely on no other client having the lock, on the fastest clock of the run.
    fn protected_until(&self, hold: &Hold) -> Time {
        let at_least =
            |time: Duration| (time * (1000 - self.drift_per_mille) / 1000).saturating_sub(self.clock_jump);
        let expired = hold.renewed_at + at_least(2 * hold.ttl + hold.lock_delay);
        let destroyed = hold.destroyed_at.map(|at| at + at_least(hold.lock_delay));
        [hold.released_at, destroyed].into_iter().flatten().fold(expired, Time::min)
    }
}
