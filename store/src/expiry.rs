//! Expiry timers of a partition: for leases, keys with a TTL, abandoned restores, and the history of
//! collections.
//!
//! The partition's leader owns an [`ExpiryTimers`], asks it what is due, and proposes the commands that it
//! returns:
//!
//! - [`ExpiryTimers::expiries`] deletes plain keys, ends leases, and discards the staged copy of a collection
//!   whose restore has stalled.
//! - [`ExpiryTimers::checkpoints`] logs the remaining times, in entries called *checkpoints*. The periodic
//!   ones cover only the *long* TTLs, those above the interval between checkpoints.
//! - [`ExpiryTimers::compactions`] compacts history that is older than the retention period, and purges it
//!   batch by batch. Revisions have no timestamps, so the leader *samples* each collection's revision as time
//!   passes.
//!
//! A *round* is one bounded batch of expiries or checkpoints.
//!
//! Only the leader has timers. When one fires, it proposes the expiry as a log entry. A new leader restarts
//! the timer of a lease from its last logged remaining time, or in full if there is none. It continues those
//! of plain keys and TTL leases from what its replica knows (`starts`). So nothing expires early after a
//! failover or a stall. The exception is a forward jump of a clock that is too short to detect (under a
//! second), which counts as running time.
//!
//! Each timer has a *check* in a queue that is ordered by time. A renewal moves only the timer's deadline, so
//! that it is cheap. For example, a lease of 10 s that is granted at 0 s and renewed at 7 s keeps its check
//! at 10 s. That check finds the deadline of 17 s, and is queued again for then. A check whose key or lease
//! is gone removes its timer.
//!
//! Invariants:
//! 1. Nothing expires before its TTL has passed since it was created or its last renewal was acknowledged.
//! 2. If the remaining time of a lease was proposed, its next renewal is acknowledged only once that is
//!    logged too.
//! 3. Every command is bounded in bytes, and so is one round of expiries.

pub mod starts;
#[cfg(test)]
mod tests;
mod upkeep;

use crate::command::expired_key_bytes;
use crate::key_ages::KeyStarts;
use crate::ttl::{KeyAge, LeaseCheckpoint};
use crate::{Command, Index, Key, LeaseId, Records};
use core::time::Duration;
use ring::Time;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use upkeep::{StartProgress, known_times};

/// A proposed expiry that has not been applied is proposed again after this interval.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// The pause between two entries that purge compacted history, which lets other work run.
const PURGE_INTERVAL: Duration = Duration::from_millis(1);
/// How many times a collection's revision is sampled per history retention period.
const SAMPLES_PER_RETENTION: u32 = 8;
/// The timers of overwritten keys and revoked leases are obsolete. `upkeep` removes them early once there are
/// more of them than a quarter of the live keys and leases with a TTL, plus this number.
const STALE_TIMERS_MAX: usize = 64;
/// How many timers an election or a write starts or examines at once. [`ExpiryTimers::settle`] does the rest
/// in later calls, because a node may win a thousand elections together.
const IMMEDIATE_STEPS: usize = 16;
/// The most checks of renewed or obsolete timers that one call skips, which bounds its time.
const SKIPPED_CHECKS_MAX: usize = 2048;
/// Ending a lease is a small command that may delete many keys. So each `WORK_PER_ROUND_BYTE` of its
/// estimated work (`Records::work_bytes`) count as one more byte towards the size of its round.
const WORK_PER_ROUND_BYTE: usize = 32;

/// The deadline of a timer that starts without any time left.
const OVERDUE: Time = Time(0);

/// The staged copy of a restore is discarded after this long without a step.
pub const RESTORE_IDLE_MAX: Duration = Duration::from_mins(1);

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
    /// The log index of the last renewal that was proposed, or 0.
    renewal_index: Index,
}

/// When to look at a timer. Checks are ordered by their time.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Check {
    at: Time,
    expiring: Expiring,
}

/// The revision that a collection had at some time.
#[derive(Clone, Copy, Debug)]
struct RevisionSample {
    at: Time,
    revision: Index,
}

/// A compaction that is proposed again, because each of its entries purges one batch of history.
#[derive(Debug)]
struct ScheduledPurge {
    at: Time,
    /// The compaction revision.
    first: Index,
}

/// A checkpoint of the leases that is being logged in rounds.
#[derive(Debug)]
struct LeasePass {
    /// The time from which the remaining times are counted.
    at: Time,
    /// Whether it leaves out the leases whose TTL is not long.
    only_long: bool,
    /// The collection and the ID of the last lease that was visited.
    after: Option<(Key, LeaseId)>,
}

/// The revisions that a node has sampled in its earlier terms as the leader.
#[derive(Debug, Default)]
pub struct EarlierSamples(BTreeMap<Key, VecDeque<RevisionSample>>);

/// The expiry timers of one partition at its leader.
#[derive(Debug)]
pub struct ExpiryTimers {
    /// The timer of each key, lease and restore.
    timers: BTreeMap<Expiring, ExpiryTimer>,
    /// When to check each timer. A renewal does not update this queue, so the deadline may be later.
    checks: BTreeSet<Check>,
    /// Set while some keys or leases may lack their timers.
    starting: Option<StartProgress>,
    /// The last check that the search for obsolete timers has examined.
    swept_up_to: Option<Check>,
    /// Set while a checkpoint of the leases needs further rounds.
    lease_pass: Option<LeasePass>,
    /// When the TTLs of plain keys began, by version. Checkpoints log this instead of a time for each key.
    key_starts: KeyStarts,
    /// The remaining times of longer TTLs are logged at this interval.
    checkpoint_interval: Duration,
    /// When the next periodic checkpoint is due. `None` while no long TTL needs one.
    next_checkpoint: Option<Time>,
    /// The last deadline of a key with a long TTL.
    long_keys_until: Time,
    /// The last deadline of a lease with a long TTL.
    long_leases_until: Time,
    /// Samples of each collection's revision over time, for time-based compaction.
    revision_samples: BTreeMap<Key, VecDeque<RevisionSample>>,
    /// Collections with compacted history still to purge.
    purges: BTreeMap<Key, ScheduledPurge>,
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

    /// The timers of a new leader. `applied` is the version of the last entry in `records`. Only the first
    /// few timers of keys and leases are started here, and [`ExpiryTimers::settle`] starts the others.
    pub fn start(
        now: Time,
        records: &Records,
        applied: Index,
        checkpoint_interval: Duration,
    ) -> ExpiryTimers {
        let mut timers = ExpiryTimers::new(checkpoint_interval);
        if !records.expiring().is_empty() {
            timers.key_starts = KeyStarts::resume(now, &records.key_ages_at(now), applied);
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
            timers.set_timer(
                now,
                Expiring::Restore(name, staged.revision()),
                RESTORE_IDLE_MAX,
                RESTORE_IDLE_MAX,
            );
        }
        timers
    }

    /// Takes over the samples from this node's earlier terms as the leader, for the collections that still
    /// exist. Otherwise history would never become old enough to be compacted while terms are shorter than
    /// the retention.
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

    /// Whether something may have expired before this node became the leader, and its expiry is not proposed
    /// yet.
    pub fn may_have_overdue(&self) -> bool {
        self.starting.is_some() || self.checks.first().is_some_and(|check| check.at == OVERDUE)
    }

    /// Starts the timer of a key or lease that the last entry has written, or restarts that of a lease or a
    /// restore.
    pub fn schedule(&mut self, now: Time, records: &Records, expiring: Expiring, ttl: Duration) {
        if let Expiring::Key(_, version) = expiring {
            self.key_starts.record(now, version);
        }
        self.set_timer(now, expiring, ttl, ttl);
        let mut steps = IMMEDIATE_STEPS;
        self.sweep(records, &mut steps);
    }

    /// Starts or restarts a timer that has `left` of its `ttl` to run.
    fn set_timer(
        &mut self,
        now: Time,
        expiring: Expiring,
        ttl: Duration,
        left: Duration,
    ) -> &mut ExpiryTimer {
        let deadline = if left.is_zero() { OVERDUE } else { now + left };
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
            self.checks.insert(Check { at: deadline, expiring: expiring.clone() });
            ExpiryTimer { deadline, is_proposed: false, is_checkpointed: false, renewal_index: 0 }
        });
        timer.deadline = deadline;
        timer.is_proposed = false;
        timer
    }

    /// The remaining TTL of a key or lease. `None` if its expiry has been proposed.
    pub fn remaining(&self, now: Time, records: &Records, expiring: &Expiring) -> Option<Duration> {
        match self.timers.get(expiring) {
            Some(timer) if timer.is_proposed => None,
            Some(timer) => Some(timer.deadline.since(now)),
            // A new leader starts its timers a few at a time, and may not have reached this one.
            None => known_times(now, records, expiring).map(|known| known.remaining),
        }
    }

    /// A lower bound of the time since a key was written with this version and a TTL.
    pub fn key_age_ms(&self, now: Time, version: Index) -> u64 {
        self.key_starts.age_ms(now, version)
    }

    /// Whether the next renewal of this lease has to be logged. Otherwise a new leader would resume from the
    /// shorter remaining time in the log, and end the lease early (invariant 2).
    pub fn is_checkpointed(&self, lease: &Expiring) -> bool {
        self.timers.get(lease).is_some_and(|timer| timer.is_checkpointed)
    }

    /// Records that the entry at the log index `index` says that this lease was renewed.
    pub fn on_renewal_proposed(&mut self, lease: &Expiring, index: Index) {
        if let Some(timer) = self.timers.get_mut(lease) {
            timer.is_checkpointed = false;
            timer.renewal_index = index;
        }
    }

    /// The log index that must be applied before a renewal of this lease is acknowledged.
    pub fn renewal_index(&self, lease: &Expiring) -> Index {
        self.timers.get(lease).map_or(0, |timer| timer.renewal_index)
    }

    /// Samples a collection's revision, unless the last sample is recent.
    pub fn sample_revision(&mut self, now: Time, name: &Key, revision: Index, retention: Duration) {
        let samples = self.revision_samples.entry(name.clone()).or_default();
        if samples.back().is_none_or(|last| now.since(last.at) >= retention / SAMPLES_PER_RETENTION) {
            samples.push_back(RevisionSample { at: now, revision });
        }
    }

    /// Schedules another purge of a collection's history before revision `first`.
    pub fn schedule_purge(&mut self, now: Time, name: &Key, first: Index) {
        self.purges.entry(name.clone()).or_insert(ScheduledPurge { at: now + PURGE_INTERVAL, first });
    }

    /// When the next compaction is due.
    pub fn next_compaction(&self, retention: Duration) -> Option<Time> {
        let oldest_samples = self.revision_samples.values().filter_map(VecDeque::front);
        let compactions = oldest_samples.map(|sample| sample.at + retention);
        let purges = self.purges.values().map(|purge| purge.at);
        compactions.chain(purges).min()
    }

    /// When the next expiry or checkpoint may be due.
    pub fn next_deadline(&self) -> Option<Time> {
        let next_check = self.checks.first().map(|check| check.at);
        next_check.into_iter().chain(self.next_checkpoint).min()
    }

    /// The number of checks that are due, counted up to `SKIPPED_CHECKS_MAX`. The caller uses it to limit its
    /// work.
    pub fn due_checks(&self, now: Time) -> usize {
        self.checks.iter().take(SKIPPED_CHECKS_MAX).take_while(|check| check.at <= now).count()
    }

    /// Whether an expiry or a checkpoint is due.
    pub fn is_due(&mut self, now: Time, records: &Records) -> bool {
        let mut skipped = 0;
        self.has_expired(now, records, &mut skipped) || self.next_checkpoint.is_some_and(|at| at <= now)
    }

    /// Skips the checks of timers that were renewed or are obsolete, and counts them in `skipped`. Returns
    /// whether the timer of the next check has expired, or false once `SKIPPED_CHECKS_MAX` are skipped.
    fn has_expired(&mut self, now: Time, records: &Records, skipped: &mut usize) -> bool {
        while *skipped < SKIPPED_CHECKS_MAX
            && let Some(check) = self.checks.first()
            && check.at <= now
        {
            let deadline = match self.timers.get(&check.expiring) {
                Some(timer) if still_exists(records, &check.expiring) => Some(timer.deadline),
                Some(_) | None => None,
            };
            if deadline.is_some_and(|deadline| deadline <= now) {
                return true;
            }
            *skipped += 1;
            let Some(Check { expiring, .. }) = self.checks.pop_first() else { break };
            if let Some(deadline) = deadline {
                // The timer was renewed, which has not moved its check.
                self.checks.insert(Check { at: deadline, expiring });
            } else {
                // Its key was overwritten, or its lease or restore has ended.
                self.timers.remove(&expiring);
            }
        }
        false
    }

    /// The commands that expire what was due at `at`, until they reach `bytes_max`. The rest stays due.
    pub fn expiries(&mut self, at: Time, records: &Records, bytes_max: usize) -> Vec<Command> {
        let mut commands = Vec::new();
        // All plain keys share one command.
        let mut keys = Vec::new();
        let mut bytes = 0;
        let mut skipped = 0;
        while bytes < bytes_max
            && self.has_expired(at, records, &mut skipped)
            && let Some(Check { expiring, .. }) = self.checks.pop_first()
            && let Some(timer) = self.timers.get_mut(&expiring)
        {
            // The proposal can be lost, so the timer stays and fires again.
            timer.is_proposed = true;
            timer.deadline = at + RETRY_INTERVAL;
            self.checks.insert(Check { at: timer.deadline, expiring: expiring.clone() });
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
            bytes += command.wire_bytes() + records.work_bytes(&command) / WORK_PER_ROUND_BYTE;
            commands.push(command);
        }
        if !keys.is_empty() {
            commands.push(Command::Expire { keys });
        }
        commands
    }

    /// Whether the periodic checkpoint was due at `at`. If so, the next one is scheduled while there are long
    /// TTLs.
    pub fn take_checkpoint_due(&mut self, at: Time, records: &Records) -> bool {
        if self.next_checkpoint.take_if(|due| *due <= at).is_none() {
            return false;
        }
        let has_long = self.has_long_keys(at, records) || self.has_long_leases(at, records);
        self.next_checkpoint = if has_long { Some(at + self.checkpoint_interval) } else { None };
        true
    }

    fn has_long_keys(&self, at: Time, records: &Records) -> bool {
        self.long_keys_until > at && !records.expiring().is_empty()
    }

    fn has_long_leases(&self, at: Time, records: &Records) -> bool {
        self.long_leases_until > at && records.collections().leases_after(None).next().is_some()
    }

    /// The commands that log the remaining times as of `at`: of all TTLs, or `only_long` ones. The caller
    /// proposes them, and then those of [`ExpiryTimers::more_checkpoints`].
    pub fn checkpoints(
        &mut self,
        at: Time,
        records: &Records,
        only_long: bool,
        bytes_max: usize,
    ) -> Vec<Command> {
        let mut commands = Vec::new();
        let has_keys_to_log =
            if only_long { self.has_long_keys(at, records) } else { !records.expiring().is_empty() };
        if has_keys_to_log {
            let ages = self.key_starts.ages(at, bytes_max / KeyAge::BYTES);
            if !ages.is_empty() {
                commands.push(Command::CheckpointKeyAges { ages });
            }
        }
        // A pass that is still running continues from its position, and covers short TTLs if either request
        // wants them.
        let pass = self.lease_pass.get_or_insert(LeasePass { at, only_long, after: None });
        pass.at = at;
        pass.only_long = only_long && pass.only_long;
        commands.extend(self.more_checkpoints(records, bytes_max));
        commands
    }

    /// Whether the last checkpoint still has leases to log, for which [`ExpiryTimers::more_checkpoints`] has
    /// to be called.
    pub fn is_checkpointing(&self) -> bool {
        self.lease_pass.is_some()
    }

    /// The next round of that checkpoint, of at most about `bytes_max`.
    pub fn more_checkpoints(&mut self, records: &Records, bytes_max: usize) -> Vec<Command> {
        let Some(LeasePass { at, only_long, mut after }) = self.lease_pass.take() else { return Vec::new() };
        let mut leases = records.collections().leases_after(after.take());
        let mut round = BTreeMap::<&Key, Vec<LeaseCheckpoint>>::new();
        for (name, id, lease) in leases.by_ref().take(checkpoints_in(bytes_max)) {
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
        if leases.next().is_some() {
            self.lease_pass = Some(LeasePass { at, only_long, after });
        }
        round
            .into_iter()
            .map(|(name, leases)| Command::CheckpointLeases { collection: name.clone(), leases })
            .collect()
    }

    /// The compactions to propose now.
    pub fn compactions(&mut self, now: Time, records: &Records, retention: Duration) -> Vec<Command> {
        let mut due = Vec::new();
        for (name, samples) in &mut self.revision_samples {
            // The newest sample that is older than the retention.
            let mut outdated = None;
            while let Some(sample) = samples.pop_front_if(|sample| sample.at + retention <= now) {
                outdated = Some(sample.revision);
            }
            let Some(outdated) = outdated else { continue };
            let latest = records.collections().get(name).revision();
            // The later revisions need a sample too, or they would never be compacted if the collection stays
            // idle.
            if samples.is_empty() && outdated < latest {
                samples.push_back(RevisionSample { at: now, revision: latest });
            }
            // Compacting past the latest revision lets an empty collection be dropped.
            let first = if outdated == latest { latest + 1 } else { outdated };
            due.push(Command::Compact { collection: name.clone(), first });
        }
        self.revision_samples.retain(|_, samples| !samples.is_empty());
        let purges = self.purges.extract_if(.., |_, purge| purge.at <= now);
        due.extend(purges.map(|(collection, purge)| Command::Compact { collection, first: purge.first }));
        due
    }
}

/// The commands that log these checkpoints of one collection, with about `bytes_max` of them in each.
pub fn lease_checkpoints(collection: &Key, leases: &[LeaseCheckpoint], bytes_max: usize) -> Vec<Command> {
    let batches = leases.chunks(checkpoints_in(bytes_max));
    batches
        .map(|batch| Command::CheckpointLeases { collection: collection.clone(), leases: batch.to_vec() })
        .collect()
}

/// The number of lease checkpoints that take about this many bytes, and at least one.
fn checkpoints_in(bytes: usize) -> usize {
    bytes.div_ceil(LeaseCheckpoint::BYTES).max(1)
}

/// Whether this very key, lease or restore exists, and not only a later one with its name.
fn still_exists(records: &Records, expiring: &Expiring) -> bool {
    match expiring {
        Expiring::Key(key, version) => {
            records.expiring().get(key).is_some_and(|(started, _)| started == version)
        }
        Expiring::Lease(name, id, granted) => {
            records.collections().get(name).lease(*id).is_some_and(|lease| lease.granted == *granted)
        }
        Expiring::Restore(name, restore) => records.collections().is_staged(name, *restore),
    }
}
