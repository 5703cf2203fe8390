//! Starts the timers of a new leader, and removes obsolete ones, in slices.
//!
//! A partition can have too many TTLs to handle at once, so each call does a limited number of *steps*. A timer is *obsolete*,
//! or stale, if its key was overwritten or its lease has ended. A *sweep* removes such timers.
//!
//! A timer starts from its last logged remaining time whenever its turn comes. So it can be late, but never early.

use super::{EarlierSamples, Expiring, ExpiryTimers, STALE_TIMERS_MAX, still_exists};
use crate::garbage::Garbage;
use crate::key::RING_COLLECTION;
use crate::{Key, LeaseId, Records};
use core::ops::Bound;
use core::time::Duration;
use ring::Time;

/// The steps that starting one timer counts. Examining one in a sweep counts one.
const STEPS_PER_START: usize = 2;

/// The last key or lease that has had its turn. Keys come first.
#[derive(Debug)]
pub(super) enum StartProgress {
    Keys(Option<Key>),
    Leases(Option<(Key, LeaseId)>),
}

/// What the log says about the TTL of a key or lease.
pub(super) struct LoggedTimes {
    pub(super) ttl: Duration,
    /// What was last logged as remaining of it.
    pub(super) remaining: Option<Duration>,
}

pub(super) fn logged_times(records: &Records, expiring: &Expiring) -> Option<LoggedTimes> {
    match expiring {
        Expiring::Key(key, _) => {
            let (_version, ttl_ms) = records.expiring().get(key)?;
            let remaining = records.logged_ttl_ms(key).map(Duration::from_millis);
            Some(LoggedTimes { ttl: Duration::from_millis(*ttl_ms), remaining })
        }
        Expiring::Lease(name, id, _) => {
            let collection = records.collections().get(name);
            let lease = collection.lease(*id)?;
            let remaining = lease.remaining_ms.map(Duration::from_millis);
            Some(LoggedTimes { ttl: Duration::from_secs(lease.ttl_s), remaining })
        }
        Expiring::Restore(..) => None,
    }
}

impl ExpiryTimers {
    /// Whether [`ExpiryTimers::settle`] has nothing to do.
    pub fn is_settled(&self, records: &Records) -> bool {
        // A sweep begins at twice the number at which it ends, so that it runs in batches.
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

    /// Gives every key and lease that has no timer its turn.
    pub fn start_missing(&mut self) {
        self.starting = Some(StartProgress::Keys(None));
    }

    /// Starts the timer of the next key or lease. Returns the new progress, or `None` when all have had their turn.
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
                // Reserved names sort last. They are the staged copies of restores, whose leases do not run yet.
                if name.is_reserved() {
                    return None;
                }
                self.resume(now, records, &Expiring::Lease(name.clone(), id, lease.granted));
                Some(StartProgress::Leases(Some((name.clone(), id))))
            }
        }
    }

    /// Starts the timer of a key or lease from what was logged, unless it is running.
    pub fn resume(&mut self, now: Time, records: &Records, expiring: &Expiring) {
        if !self.timers.contains_key(expiring)
            && let Some(LoggedTimes { ttl, remaining }) = logged_times(records, expiring)
        {
            let timer = self.set_timer(now, expiring.clone(), ttl, remaining.unwrap_or(ttl));
            timer.is_checkpointed = remaining.is_some();
        }
    }

    /// Whether the timers exceed the keys and leases with a TTL by more than a quarter, plus `allowed`.
    fn has_stale_timers(&self, records: &Records, allowed: usize) -> bool {
        let collections = records.collections();
        let live = records.expiring().len() + collections.lease_count();
        let excess = self.timers.len().saturating_sub(live + live / 4 + allowed);
        if excess == 0 {
            return false;
        }
        // Restores in progress and the leases of the ring's own collection have timers too, but cost more to count.
        excess > collections.staged().count() + collections.get(&Key::new(RING_COLLECTION)).lease_count()
    }

    /// Examines timers in turn, while too many of them are obsolete.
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

    /// Gives up the timers, to be freed in slices. The samples stay true after the end of a term.
    pub fn discard(self, garbage: &mut Garbage) -> EarlierSamples {
        garbage.add(self.timers.into_iter());
        garbage.add(self.checks.into_iter());
        EarlierSamples(self.revision_samples)
    }
}
