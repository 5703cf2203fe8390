//! The background work on a partition's expiry timers: starting them after an election, and removing stale
//! ones.
//!
//! Only the partition's leader has timers, one for each lease and each key with a TTL. A new leader has to
//! start them all. A timer becomes *stale* when its key is overwritten or its lease ends, and a *sweep*
//! removes such timers.
//!
//! There can be too many timers to handle at once. So the owner calls [`ExpiryTimers::settle`] with a budget
//! of *steps*, again and again, until [`ExpiryTimers::is_settled`].
//!
//! A timer is started with an upper bound of its remaining time, however late `settle` reaches it. So it can
//! fire late, but never early.

use super::{EarlierSamples, Expiring, ExpiryTimers, STALE_TIMERS_MAX, still_exists};
use crate::garbage::Garbage;
use crate::key::RING_COLLECTION;
use crate::{Key, LeaseId, Records};
use core::ops::Bound;
use core::time::Duration;
use ring::Time;

/// The cost of starting one timer, in steps. Examining a timer in a sweep costs one step.
const STEPS_PER_START: usize = 2;

/// The last key or lease whose timer was started, or `None` before the first. All keys come before the
/// leases.
#[derive(Debug)]
pub(super) enum StartProgress {
    Keys(Option<Key>),
    Leases(Option<(Key, LeaseId)>),
}

/// What a replica knows about the TTL of a key or lease, without a timer.
pub(super) struct KnownTimes {
    pub(super) ttl: Duration,
    /// An upper bound of what is left of it.
    pub(super) remaining: Duration,
    /// Whether the log has a remaining time of the lease.
    is_checkpointed: bool,
}

/// `None` if the key or lease is gone or has no TTL, and for the idle timeout of a restore, which is not
/// logged.
pub(super) fn known_times(now: Time, records: &Records, expiring: &Expiring) -> Option<KnownTimes> {
    match expiring {
        Expiring::Key(key, _) => {
            let (version, ttl_ms) = records.expiring().get(key)?;
            let remaining = Duration::from_millis(ttl_ms.saturating_sub(records.key_age_ms(now, *version)));
            Some(KnownTimes { ttl: Duration::from_millis(*ttl_ms), remaining, is_checkpointed: false })
        }
        Expiring::Lease(name, id, _) => {
            let collection = records.collections().get(name);
            let lease = collection.lease(*id)?;
            let ttl = Duration::from_secs(lease.ttl_s);
            // The holder of any other lease could not renew it without a leader, so that time does not count.
            let remaining_ms = if id.is_for_ttl() {
                Some(records.ttl_lease_left_ms(now, lease))
            } else {
                lease.remaining_ms
            };
            let remaining = remaining_ms.map_or(ttl, Duration::from_millis);
            Some(KnownTimes { ttl, remaining, is_checkpointed: lease.remaining_ms.is_some() })
        }
        Expiring::Restore(..) => None,
    }
}

impl ExpiryTimers {
    /// Whether [`ExpiryTimers::settle`] has nothing to do.
    pub fn is_settled(&self, records: &Records) -> bool {
        // `settle` is asked for at twice the number of stale timers at which a sweep stops, so that sweeps
        // run in batches.
        self.starting.is_none() && !self.has_stale_timers(records, 2 * STALE_TIMERS_MAX)
    }

    /// Starts and removes timers until the steps are used up.
    pub fn settle(&mut self, now: Time, records: &Records, steps: &mut usize) {
        while *steps > 0
            && let Some(progress) = self.starting.take()
        {
            *steps = steps.saturating_sub(STEPS_PER_START);
            self.starting = self.start_next(now, records, progress);
        }
        self.sweep(records, steps);
    }

    /// Makes the next calls of `settle` visit all keys and leases, and start the timers that are missing.
    pub fn start_missing(&mut self) {
        self.starting = Some(StartProgress::Keys(None));
    }

    /// Starts the timer of the next key or lease. Returns the new progress, or `None` after the last one.
    fn start_next(&mut self, now: Time, records: &Records, progress: StartProgress) -> Option<StartProgress> {
        match progress {
            StartProgress::Keys(last) => {
                let after = last.map_or(Bound::Unbounded, Bound::Excluded);
                let Some((key, (version, _))) = records.expiring().range((after, Bound::Unbounded)).next()
                else {
                    return Some(StartProgress::Leases(None));
                };
                self.resume(now, records, &Expiring::Key(key.clone(), *version));
                Some(StartProgress::Keys(Some(key.clone())))
            }
            StartProgress::Leases(last) => {
                let (name, id, lease) = records.collections().leases_after(last).next()?;
                // Collections with reserved names sort last. They are the hidden copies that unfinished
                // restores are filling, and their leases do not run yet.
                if name.is_reserved() {
                    return None;
                }
                self.resume(now, records, &Expiring::Lease(name.clone(), id, lease.granted));
                Some(StartProgress::Leases(Some((name.clone(), id))))
            }
        }
    }

    /// Starts the timer of a key or lease from what the replica knows, unless it is running.
    pub fn resume(&mut self, now: Time, records: &Records, expiring: &Expiring) {
        if !self.timers.contains_key(expiring)
            && let Some(KnownTimes { ttl, remaining, is_checkpointed }) = known_times(now, records, expiring)
        {
            let timer = self.set_timer(now, expiring.clone(), ttl, remaining);
            // If the log has a remaining time, the next renewal of a lease has to be logged too, to replace
            // that time.
            timer.is_checkpointed = is_checkpointed;
        }
    }

    /// Whether a sweep is worthwhile: the timers exceed the keys and leases with a TTL by more than a
    /// quarter, plus `allowed`.
    fn has_stale_timers(&self, records: &Records, allowed: usize) -> bool {
        let collections = records.collections();
        let live = records.expiring().len() + collections.lease_count();
        let excess = self.timers.len().saturating_sub(live + live / 4 + allowed);
        if excess == 0 {
            return false;
        }
        // `live` leaves out two kinds of valid timers, which cost more to count: those of unfinished
        // restores, and those of the leases in the cluster's internal collection.
        excess > collections.staged().count() + collections.get(&Key::new(RING_COLLECTION)).lease_count()
    }

    /// Removes stale timers while there are too many. It walks `checks`, the queue of timers by time, from
    /// where it last stopped.
    pub(super) fn sweep(&mut self, records: &Records, steps: &mut usize) {
        while *steps > 0 && self.has_stale_timers(records, STALE_TIMERS_MAX) {
            *steps -= 1;
            let after = self.swept_up_to.take().map_or(Bound::Unbounded, Bound::Excluded);
            // After the last check this is `None`, so the next step begins with the first again.
            self.swept_up_to = self.checks.range((after, Bound::Unbounded)).next().cloned();
            if let Some(check) = &self.swept_up_to
                && !still_exists(records, &check.expiring)
            {
                self.checks.remove(check);
                self.timers.remove(&check.expiring);
            }
        }
    }

    /// Hands the timers to `garbage`, which frees them gradually, when this node stops leading. Returns its
    /// samples of which revision each collection had at which time. They are used to compact by age, and stay
    /// valid for a later term.
    pub fn discard(self, garbage: &mut Garbage) -> EarlierSamples {
        garbage.add(self.timers.into_iter());
        garbage.add(self.checks.into_iter());
        EarlierSamples(self.revision_samples)
    }
}
