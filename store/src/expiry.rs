//! Expiry timers of a partition: for leases, keys with a TTL, abandoned restores, and the history of collections.
//!
//! A *checkpoint* is a log entry that records remaining times. A *long* TTL is one above the interval between checkpoints. A
//! *round* is one bounded batch of commands. To *purge* is to free history that is already compacted.
//!
//! Only the leader has timers. When one fires, it proposes the expiry as a log entry. A new leader restarts
//! every timer from its last logged remaining time, or in full if there is none, so nothing expires early after a
//! failover or a stall. The exception is a forward jump of the leader's clock that is too short to detect (under a
//! second), which counts as running time.
//!
//! Invariants:
//! 1. Nothing expires before its TTL has passed since it was created or its last renewal was acknowledged.
//! 2. If the remaining time of a lease was proposed, its next renewal is acknowledged only once that is logged too.
//! 3. Every command is bounded in bytes, and so is one round of expiries.

mod key_ages;
#[cfg(test)]
mod tests;
mod upkeep;

use crate::command::expired_key_bytes;
use crate::ttl::{KeyAge, LeaseCheckpoint};
use crate::{Command, Index, Key, LeaseId, Records};
use core::time::Duration;
use key_ages::KeyStarts;
use ring::Time;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use upkeep::{Started, logged_times};

/// A proposed expiry that has not been applied is proposed again after this interval.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// The pause between two entries that purge compacted history, which lets other work run.
const PURGE_INTERVAL: Duration = Duration::from_millis(1);
/// How many times a collection's revision is sampled per history retention period.
const SAMPLES_PER_RETENTION: u32 = 8;
/// The timers of overwritten keys and revoked leases are swept once they exceed a quarter of the others by this many.
const STALE_TIMERS_MAX: usize = 64;
/// The steps of upkeep that an election or a write takes at once. A node may win a thousand elections together.
const IMMEDIATE_STEPS: usize = 16;
/// The checks of renewed or obsolete timers that one call skips.
const SKIPPED_CHECKS_MAX: usize = 2048;
/// This much work of ending a lease counts as one byte of its round.
const WORK_PER_ROUND_BYTE: usize = 32;

/// The staged copy of a restore is discarded after this long without a step.
pub const RESTORE_IDLE_MAX: Duration = Duration::from_secs(60);

/// A key, lease or restore that expires. The index distinguishes it from later ones with the same name.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Expiring {
    /// A plain key and the version that started its TTL.
    Key(Key, Index),
    /// A collection's name, a lease, and the index of the entry that granted it.
    Lease(Key, LeaseId, Index),
    /// A collection's name, and a restore of it.
    Restore(Key, Index),
}

#[derive(Clone, Copy, Debug)]
struct ExpiryTimer {
    deadline: Time,
    /// Whether the expiry was proposed. `deadline` is then the time at which it is proposed again.
    is_proposed: bool,
    /// Whether a remaining time of this lease is logged or proposed, and no renewal after it.
    is_checkpointed: bool,
    /// The log index of the last renewal that was proposed.
    renewal_index: Index,
}

/// A checkpoint of the leases that is being logged in rounds, as of the time `at`. With `only_long`, it leaves out the leases
/// whose TTL is within the checkpoint interval.
#[derive(Debug)]
struct LeasePass {
    at: Time,
    only_long: bool,
    /// The collection and the ID of the last lease that was visited.
    after: Option<(Key, LeaseId)>,
}

/// The revisions that a node has sampled in its earlier terms as the leader.
#[derive(Debug, Default)]
pub struct EarlierSamples(BTreeMap<Key, VecDeque<(Time, Index)>>);

/// The expiry timers of one partition at its leader.
#[derive(Debug)]
pub struct ExpiryTimers {
    timers: BTreeMap<Expiring, ExpiryTimer>,
    /// When to check each timer. A renewal does not update this queue, so the deadline may be later.
    checks: BTreeSet<(Time, Expiring)>,
    /// Set while some keys or leases may lack their timers.
    starting: Option<Started>,
    /// The last check that the search for obsolete timers has examined.
    swept_up_to: Option<(Time, Expiring)>,
    lease_pass: Option<LeasePass>,
    key_starts: KeyStarts,
    /// The remaining times of longer TTLs are logged at this interval.
    checkpoint_interval: Duration,
    next_checkpoint: Option<Time>,
    /// The last deadline of a key with such a TTL.
    long_keys_until: Time,
    /// The last deadline of a lease with such a TTL.
    long_leases_until: Time,
    /// Samples of each collection's revision over time, for time-based compaction.
    revision_samples: BTreeMap<Key, VecDeque<(Time, Index)>>,
    /// Collections with compacted history still to purge: when to continue, and the compaction revision.
    purges: BTreeMap<Key, (Time, Index)>,
}

impl ExpiryTimers {
    /// No timers.
    pub fn new(checkpoint_interval: Duration) -> ExpiryTimers {
        ExpiryTimers {
            timers: BTreeMap::new(),
            checks: BTreeSet::new(),
            key_starts: KeyStarts::default(),
            checkpoint_interval,
            next_checkpoint: None,
            long_keys_until: Time(0),
            long_leases_until: Time(0),
            starting: None,
            swept_up_to: None,
            lease_pass: None,
            revision_samples: BTreeMap::new(),
            purges: BTreeMap::new(),
        }
    }

    /// Begins to start a timer for everything in `records`, whose last entry has the version `applied`.
    pub fn start(
        now: Time,
        records: &Records,
        applied: Index,
        checkpoint_interval: Duration,
    ) -> ExpiryTimers {
        let mut timers = ExpiryTimers::new(checkpoint_interval);
        if !records.expiring().is_empty() {
            timers.key_starts = KeyStarts::resume(now, &records.key_ages, applied);
        }
        timers.start_missing();
        let mut steps = IMMEDIATE_STEPS;
        timers.settle(now, records, &mut steps);
        for (name, collection) in records.collections().iter() {
            timers.sample_revision(now, name, collection.revision(), Duration::ZERO);
            if collection.needs_purge() {
                timers.schedule_purge(now, name, collection.compacted());
            }
        }
        for (name, staged) in records.collections().staged() {
            timers.run(now, Expiring::Restore(name, staged.revision()), RESTORE_IDLE_MAX, RESTORE_IDLE_MAX);
        }
        timers
    }

    /// Continues the samples of the collections that still exist. Otherwise history would never become old enough to be
    /// compacted while terms are shorter than the retention.
    pub fn continue_samples(&mut self, mut earlier: EarlierSamples) {
        for (name, samples) in &mut self.revision_samples {
            if let Some(mut all) = earlier.0.remove(name) {
                all.append(samples);
                *samples = all;
            }
        }
    }

    /// Whether no timer is running.
    pub fn is_empty(&self) -> bool {
        self.checks.is_empty()
            && self.starting.is_none()
            && self.revision_samples.is_empty()
            && self.purges.is_empty()
    }

    /// Starts the timer of a key or lease that the last entry has written, or restarts that of a lease or a restore.
    pub fn schedule(&mut self, now: Time, records: &Records, expiring: Expiring, ttl: Duration) {
        if let Expiring::Key(_, version) = expiring {
            self.key_starts.record(now, version);
        }
        self.run(now, expiring, ttl, ttl);
        let mut steps = IMMEDIATE_STEPS;
        self.sweep(records, &mut steps);
    }

    /// Starts or restarts a timer that has `left` of its `ttl` to run.
    fn run(&mut self, now: Time, expiring: Expiring, ttl: Duration, left: Duration) -> &mut ExpiryTimer {
        let deadline = now + left;
        // A new leader restarts a TTL from its last logged time, so a long one has to be logged as it runs.
        if ttl > self.checkpoint_interval {
            self.next_checkpoint.get_or_insert(now + self.checkpoint_interval);
            if matches!(expiring, Expiring::Key(..)) {
                self.long_keys_until = self.long_keys_until.max(deadline);
            } else {
                self.long_leases_until = self.long_leases_until.max(deadline);
            }
        }
        let timer = self.timers.entry(expiring).or_insert_with_key(|expiring| {
            self.checks.insert((deadline, expiring.clone()));
            ExpiryTimer { deadline, is_proposed: false, is_checkpointed: false, renewal_index: 0 }
        });
        (timer.deadline, timer.is_proposed) = (deadline, false);
        timer
    }

    /// The remaining TTL of a key or lease. `None` if its expiry has been proposed.
    pub fn remaining(&self, now: Time, records: &Records, expiring: &Expiring) -> Option<Duration> {
        match self.timers.get(expiring) {
            Some(timer) if timer.is_proposed => None,
            Some(timer) => Some(timer.deadline.since(now)),
            // A new leader starts its timers in slices, and may not have reached this one.
            None => logged_times(records, expiring).map(|(ttl, left)| left.unwrap_or(ttl)),
        }
    }

    /// A lower bound of the time since a key was written with this version and a TTL.
    pub fn key_age_ms(&self, now: Time, version: Index) -> u64 {
        self.key_starts.age_ms(now, version)
    }

    /// Whether the next renewal of this lease has to be logged. Otherwise a new leader would resume from the shorter remaining
    /// time in the log, and end the lease early (invariant 2).
    pub fn is_checkpointed(&self, lease: &Expiring) -> bool {
        self.timers.get(lease).is_some_and(|timer| timer.is_checkpointed)
    }

    /// Records that the entry at the log index `index` says that this lease was renewed.
    pub fn on_renewal_proposed(&mut self, lease: &Expiring, index: Index) {
        if let Some(timer) = self.timers.get_mut(lease) {
            (timer.is_checkpointed, timer.renewal_index) = (false, index);
        }
    }

    /// The log index that must be applied before a renewal of this lease is acknowledged.
    pub fn renewal_index(&self, lease: &Expiring) -> Index {
        self.timers.get(lease).map_or(0, |timer| timer.renewal_index)
    }

    /// Samples a collection's revision, unless the last sample is recent.
    pub fn sample_revision(&mut self, now: Time, name: &Key, revision: Index, retention: Duration) {
        let samples = self.revision_samples.entry(name.clone()).or_default();
        if samples.back().is_none_or(|(at, _)| now.since(*at) >= retention / SAMPLES_PER_RETENTION) {
            samples.push_back((now, revision));
        }
    }

    /// Schedules another purge of a collection's history before revision `first`.
    pub fn schedule_purge(&mut self, now: Time, name: &Key, first: Index) {
        self.purges.entry(name.clone()).or_insert((now + PURGE_INTERVAL, first));
    }

    /// When the next compaction is due.
    pub fn next_compaction(&self, retention: Duration) -> Option<Time> {
        let samples = self.revision_samples.values().filter_map(|a| a.front()).map(|(at, _)| *at + retention);
        samples.chain(self.purges.values().map(|(at, _)| *at)).min()
    }

    /// When the next expiry or checkpoint may be due.
    pub fn next_deadline(&self) -> Option<Time> {
        self.checks.first().map(|check| check.0).into_iter().chain(self.next_checkpoint).min()
    }

    /// The number of timers that have to be checked, as far as one round goes.
    pub fn due_checks(&self, now: Time) -> usize {
        self.checks.iter().take(SKIPPED_CHECKS_MAX).take_while(|check| check.0 <= now).count()
    }

    /// Whether an expiry or a checkpoint is due.
    pub fn is_due(&mut self, now: Time, records: &Records) -> bool {
        self.has_expired(now, records, &mut 0) || self.next_checkpoint.is_some_and(|at| at <= now)
    }

    /// Skips the checks of timers that were renewed or are obsolete. Returns whether the next one has expired.
    fn has_expired(&mut self, now: Time, records: &Records, skipped: &mut usize) -> bool {
        while *skipped < SKIPPED_CHECKS_MAX
            && let Some((_, expiring)) = self.checks.first().filter(|check| check.0 <= now)
        {
            let deadline = match self.timers.get(expiring) {
                Some(timer) if still_exists(records, expiring) => Some(timer.deadline),
                Some(_) | None => None,
            };
            if deadline.is_some_and(|deadline| deadline <= now) {
                return true;
            }
            *skipped += 1;
            match (self.checks.pop_first(), deadline) {
                // The timer was renewed, which does not move its check.
                (Some((_, expiring)), Some(deadline)) => _ = self.checks.insert((deadline, expiring)),
                // What the timer was for has been overwritten or has ended.
                (Some((_, expiring)), None) => _ = self.timers.remove(&expiring),
                (None, _) => {}
            }
        }
        false
    }

    /// The commands that expire what was due at `at`, until they reach `bytes_max`. The rest stays due.
    pub fn expiries(&mut self, at: Time, records: &Records, bytes_max: usize) -> Vec<Command> {
        let (mut keys, mut due, mut bytes, mut skipped) = (Vec::new(), Vec::new(), 0, 0);
        while bytes < bytes_max
            && self.has_expired(at, records, &mut skipped)
            && let Some((_, expiring)) = self.checks.pop_first()
            && let Some(timer) = self.timers.get_mut(&expiring)
        {
            // The proposal can be lost, so the timer stays and fires again.
            (timer.is_proposed, timer.deadline) = (true, at + RETRY_INTERVAL);
            self.checks.insert((timer.deadline, expiring.clone()));
            let command = match expiring {
                Expiring::Key(key, version) => {
                    bytes += expired_key_bytes(&key);
                    keys.push((key, version));
                    continue;
                }
                Expiring::Lease(collection, lease, granted) => {
                    Command::ExpireLease { collection, lease, granted }
                }
                Expiring::Restore(collection, restore) => Command::ExpireRestore { collection, restore },
            };
            bytes += command.size_bytes() + records.work_bytes(&command) / WORK_PER_ROUND_BYTE;
            due.push(command);
        }
        if !keys.is_empty() {
            due.push(Command::Expire { keys });
        }
        due
    }

    /// Whether the periodic checkpoint was due at `at`. If so, the next one is scheduled while there are long TTLs.
    pub fn take_checkpoint_due(&mut self, at: Time, records: &Records) -> bool {
        if self.next_checkpoint.take_if(|due| *due <= at).is_none() {
            return false;
        }
        let has_long = self.has_long_keys(at, records)
            || self.long_leases_until > at && records.collections().leases_after(None).next().is_some();
        self.next_checkpoint = if has_long { Some(at + self.checkpoint_interval) } else { None };
        true
    }

    fn has_long_keys(&self, at: Time, records: &Records) -> bool {
        self.long_keys_until > at && !records.expiring().is_empty()
    }

    /// The commands that log the remaining times as of `at`: of all TTLs, or `only_long` ones. The caller proposes them, and
    /// then those of [`ExpiryTimers::more_checkpoints`].
    pub fn checkpoints(
        &mut self,
        at: Time,
        records: &Records,
        only_long: bool,
        bytes_max: usize,
    ) -> Vec<Command> {
        let mut commands = Vec::new();
        if self.has_long_keys(at, records) || !only_long && !records.expiring().is_empty() {
            let ages = self.key_starts.ages(at, bytes_max / KeyAge::BYTES);
            if !ages.is_empty() {
                commands.push(Command::CheckpointKeyAges { ages });
            }
        }
        // A pass that is still running continues from its position, and covers short TTLs if either request wants them.
        let pass = self.lease_pass.get_or_insert(LeasePass { at, only_long, after: None });
        (pass.at, pass.only_long) = (at, only_long && pass.only_long);
        commands.extend(self.more_checkpoints(records, bytes_max));
        commands
    }

    /// Whether the last checkpoint has leases left.
    pub fn is_checkpointing(&self) -> bool {
        self.lease_pass.is_some()
    }

    /// The next round of that checkpoint, of at most about `bytes_max`.
    pub fn more_checkpoints(&mut self, records: &Records, bytes_max: usize) -> Vec<Command> {
        let Some(LeasePass { at, only_long, mut after }) = self.lease_pass.take() else { return Vec::new() };
        let mut leases = records.collections().leases_after(after.take());
        let mut round = BTreeMap::<&Key, Vec<LeaseCheckpoint>>::new();
        for (name, id, lease) in leases.by_ref().take(bytes_max.div_ceil(LeaseCheckpoint::BYTES).max(1)) {
            after = Some((name.clone(), id));
            let ttl = Duration::from_secs(lease.ttl_s);
            if only_long && ttl <= self.checkpoint_interval {
                continue;
            }
            let Some(timer) = self.timers.get_mut(&Expiring::Lease(name.clone(), id, lease.granted)) else {
                continue;
            };
            let left = if timer.is_proposed { Duration::ZERO } else { timer.deadline.since(at) };
            // A lease with its full TTL left needs no checkpoint.
            if left < ttl {
                timer.is_checkpointed = true;
                // Rounding up keeps the lease from expiring early (invariant 1).
                let remaining_ms = Some(u64::try_from(left.as_micros().div_ceil(1000)).unwrap_or(u64::MAX));
                round.entry(name).or_default().push(LeaseCheckpoint {
                    lease: id,
                    granted: lease.granted,
                    remaining_ms,
                });
            }
        }
        self.lease_pass = leases.next().map(|_| LeasePass { at, only_long, after });
        round
            .into_iter()
            .map(|(name, leases)| Command::CheckpointLeases { collection: name.clone(), leases })
            .collect()
    }

    /// The compactions to propose now.
    pub fn compactions(&mut self, now: Time, records: &Records, retention: Duration) -> Vec<Command> {
        let mut due = Vec::new();
        for (name, samples) in &mut self.revision_samples {
            let mut first = None;
            while let Some((_, revision)) = samples.pop_front_if(|(at, _)| *at + retention <= now) {
                first = Some(revision);
            }
            if let Some(first) = first {
                let last = records.collections().get(name).revision();
                // The later revisions need a sample too, or they would never be compacted if the collection stays idle.
                if samples.is_empty() && first < last {
                    samples.push_back((now, last));
                }
                // Compacting past the latest revision lets an empty collection be dropped.
                let first = if first == last { first + 1 } else { first };
                due.push(Command::Compact { collection: name.clone(), first });
            }
        }
        self.revision_samples.retain(|_, samples| !samples.is_empty());
        let purges = self.purges.extract_if(.., |_, (at, _)| *at <= now);
        due.extend(purges.map(|(collection, (_, first))| Command::Compact { collection, first }));
        due
    }
}

/// The commands that log these checkpoints of one collection, with about `bytes_max` of them in each.
pub fn lease_checkpoints(collection: &Key, leases: &[LeaseCheckpoint], bytes_max: usize) -> Vec<Command> {
    let batches = leases.chunks(bytes_max.div_ceil(LeaseCheckpoint::BYTES).max(1));
    batches
        .map(|batch| Command::CheckpointLeases { collection: collection.clone(), leases: batch.to_vec() })
        .collect()
}

/// Whether this very key, lease or restore exists, and not only a later one with its name.
fn still_exists(records: &Records, expiring: &Expiring) -> bool {
    match expiring {
        Expiring::Key(key, version) => records.expiring().get(key).is_some_and(|(v, _)| v == version),
        Expiring::Lease(name, id, granted) => {
            records.collections().get(name).lease(*id).is_some_and(|l| l.granted == *granted)
        }
        Expiring::Restore(name, restore) => records.collections().is_staged(name, *restore),
    }
}
