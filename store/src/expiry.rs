//! Expiry timers of a partition: for leases, keys with a TTL, and the history of collections.
//!
//! Only the leader has timers. When one fires, it proposes the expiry as a log entry. A new leader restarts
//! every timer, so nothing expires early after a failover or a stall. The exception is a forward jump of the
//! leader's clock that is too short to detect (under a second), which counts as running time.
//!
//! Invariants:
//! 1. Nothing expires before its TTL has passed since it was created or its last renewal was acknowledged.

use crate::{Command, Index, Key, LeaseId, Records};
use core::time::Duration;
use ring::Time;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// A proposed expiry that has not been applied is proposed again after this interval.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// The pause between two entries that purge compacted history, which lets other work run.
const PURGE_INTERVAL: Duration = Duration::from_millis(1);
/// How many times a collection's revision is sampled per history retention period.
const SAMPLES_PER_RETENTION: u32 = 8;

/// A key or lease that expires. The index distinguishes it from later ones with the same name.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Expiring {
    /// A plain key and the version that expires.
    Key(Key, Index),
    /// A collection's name, a lease, and the index of the entry that granted it.
    Lease(Key, LeaseId, Index),
}

#[derive(Clone, Copy, Debug)]
struct ExpiryTimer {
    deadline: Time,
    is_proposed: bool,
}

/// The expiry timers of one partition at its leader.
#[derive(Debug, Default)]
pub struct ExpiryTimers {
    timers: BTreeMap<Expiring, ExpiryTimer>,
    /// When to check each timer. A renewal does not update this queue, so the deadline may be later.
    checks: BTreeSet<(Time, Expiring)>,
    /// Samples of each collection's revision over time, for time-based compaction.
    revision_samples: BTreeMap<Key, VecDeque<(Time, Index)>>,
    /// Collections with compacted history still to purge: when to continue, and the compaction revision.
    purges: BTreeMap<Key, (Time, Index)>,
}

impl ExpiryTimers {
    /// Starts a timer with the full TTL for everything in `records`.
    pub fn start(now: Time, records: &Records) -> ExpiryTimers {
        let mut timers = ExpiryTimers::default();
        for (key, (version, ttl_ms)) in records.expiring() {
            timers.schedule(now, Expiring::Key(key.clone(), *version), Duration::from_millis(*ttl_ms));
        }
        for (name, collection) in records.collections().iter() {
            for (id, lease) in collection.leases() {
                let expiring = Expiring::Lease(name.clone(), id, lease.granted);
                timers.schedule(now, expiring, Duration::from_secs(lease.ttl_s));
            }
            timers.sample_revision(now, name, collection.revision(), Duration::ZERO);
            if collection.needs_purge() {
                timers.schedule_purge(now, name, collection.compacted());
            }
        }
        timers
    }

    /// Whether no timer is running.
    pub fn is_empty(&self) -> bool {
        self.checks.is_empty() && self.revision_samples.is_empty() && self.purges.is_empty()
    }

    /// Starts or renews a timer.
    pub fn schedule(&mut self, now: Time, expiring: Expiring, ttl: Duration) {
        let at = now + ttl;
        let timer = ExpiryTimer { deadline: at, is_proposed: false };
        if self.timers.insert(expiring.clone(), timer).is_none() {
            self.checks.insert((at, expiring));
        }
    }

    /// The remaining TTL. `None` if there is no timer, or the expiry has been proposed.
    pub fn remaining(&self, now: Time, expiring: &Expiring) -> Option<Duration> {
        self.timers.get(expiring).filter(|t| !t.is_proposed).map(|t| t.deadline.since(now))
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

    /// When the next timer is due.
    pub fn next_deadline(&self, retention: Duration) -> Option<Time> {
        let samples = self.revision_samples.values().filter_map(|a| a.front()).map(|(at, _)| *at + retention);
        let purges = self.purges.values().map(|(at, _)| *at);
        samples.chain(purges).chain(self.checks.first().map(|l| l.0)).min()
    }

    /// The commands to propose now.
    pub fn due(&mut self, now: Time, records: &Records, retention: Duration) -> Vec<Command> {
        let (mut keys, mut due) = (Vec::new(), Vec::new());
        while self.checks.first().is_some_and(|l| l.0 <= now)
            && let Some((_, expiring)) = self.checks.pop_first()
        {
            let Some(timer) = self.timers.get_mut(&expiring) else { continue };
            if !still_exists(records, &expiring) {
                self.timers.remove(&expiring);
                continue;
            }
            if timer.deadline <= now {
                (timer.is_proposed, timer.deadline) = (true, now + RETRY_INTERVAL);
                match expiring.clone() {
                    Expiring::Key(key, version) => keys.push((key, version)),
                    Expiring::Lease(collection, lease, granted) => {
                        due.push(Command::ExpireLease { collection, lease, granted });
                    }
                }
            }
            self.checks.insert((timer.deadline, expiring));
        }
        if !keys.is_empty() {
            due.push(Command::Expire { keys });
        }
        for (name, samples) in &mut self.revision_samples {
            let mut first = None;
            while let Some((_, revision)) = samples.pop_front_if(|(at, _)| *at + retention <= now) {
                first = Some(revision);
            }
            if let Some(first) = first {
                let last = records.collections().get(name).revision();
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

fn still_exists(records: &Records, expiring: &Expiring) -> bool {
    match expiring {
        Expiring::Key(key, version) => records.expiring().get(key).is_some_and(|(v, _)| v == version),
        Expiring::Lease(name, id, granted) => {
            records.collections().get(name).lease(*id).is_some_and(|l| l.granted == *granted)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Action, Change, Condition, SessionSeq, Value};

    fn at(ms: u64) -> Time {
        Time::from_micros(ms * 1000)
    }

    fn with_key() -> (Records, Expiring) {
        let mut records = Records::default();
        records.apply(1, &Command::OpenSession { gateway: ring::NodeId(1), nonce: 1 });
        let (key, condition) = (Key::new(b"k"), Condition::Always);
        let change = Change::PutFor { value: Value::int(1), condition, ttl_ms: 1000 };
        let action = Action::Change { key: key.clone(), change, value_bytes_max: 100 };
        records
            .apply(2, &Command::Execute { seq: SessionSeq { session: 1, seq: 1, acked_up_to: 0 }, action });
        (records, Expiring::Key(key, 2))
    }

    #[test]
    fn nothing_expires_early_and_a_renewal_extends_the_deadline() {
        let (records, expiring) = with_key();
        let mut timers = ExpiryTimers::start(at(0), &records);
        assert_eq!(timers.due(at(999), &records, Duration::MAX / 4), []);
        timers.schedule(at(999), expiring, Duration::from_secs(1));
        assert_eq!(timers.due(at(1000), &records, Duration::MAX / 4), []);
        assert_eq!(timers.next_deadline(Duration::MAX / 4), Some(at(1999)));
        let expire = Command::Expire { keys: vec![(Key::new(b"k"), 2)] };
        assert_eq!(timers.due(at(1999), &records, Duration::MAX / 4), [expire]);
    }

    #[test]
    fn compacted_history_is_purged_incrementally() {
        let (records, name, retention) = (Records::default(), Key::new(b"c"), Duration::MAX / 4);
        let mut timers = ExpiryTimers::default();
        for ms in [0, 1, 2] {
            timers.schedule_purge(at(ms), &name, 7);
            timers.schedule_purge(at(ms), &name, 7);
            assert_eq!(timers.due(at(ms), &records, retention), []);
            assert_eq!(timers.next_deadline(retention), Some(at(ms + 1)));
            let compact = Command::Compact { collection: name.clone(), first: 7 };
            assert_eq!(timers.due(at(ms + 1), &records, retention), [compact]);
        }
        assert!(timers.is_empty());
    }
}
