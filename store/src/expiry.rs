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
const AGAIN_AFTER: Duration = Duration::from_secs(1);
/// The pause between two entries that purge compacted history, which lets other work run.
const FORGET_PAUSE: Duration = Duration::from_millis(1);
/// How many times a collection's revision is sampled per history retention period.
const AGES: u32 = 8;

/// A key or lease that expires. The index distinguishes it from later ones with the same name.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Mortal {
    /// A plain key and the version that expires.
    Key(Key, Index),
    /// A collection's name, a lease, and the index of the entry that granted it.
    Lease(Key, LeaseId, Index),
}

#[derive(Clone, Copy, Debug)]
struct Term {
    at: Time,
    is_ending: bool,
}

/// The expiry timers of one partition at its leader.
#[derive(Debug, Default)]
pub struct Terms {
    all: BTreeMap<Mortal, Term>,
    /// When to check each timer. A renewal does not update this queue, so the deadline may be later.
    looks: BTreeSet<(Time, Mortal)>,
    /// Samples of each collection's revision over time, for time-based compaction.
    ages: BTreeMap<Key, VecDeque<(Time, Index)>>,
    /// Collections with compacted history still to purge: when to continue, and the compaction revision.
    leftovers: BTreeMap<Key, (Time, Index)>,
}

impl Terms {
    /// Starts a timer with the full TTL for everything in `records`.
    pub fn begin(now: Time, records: &Records) -> Terms {
        let mut terms = Terms::default();
        for (key, (version, ttl_ms)) in records.mortal() {
            terms.expect(now, Mortal::Key(key.clone(), *version), Duration::from_millis(*ttl_ms));
        }
        for (name, collection) in records.collections().iter() {
            for (id, lease) in collection.leases() {
                let mortal = Mortal::Lease(name.clone(), id, lease.granted);
                terms.expect(now, mortal, Duration::from_secs(lease.ttl_s));
            }
            terms.note_age(now, name, collection.revision(), Duration::ZERO);
            if collection.has_leftovers() {
                terms.note_leftovers(now, name, collection.compacted());
            }
        }
        terms
    }

    /// Whether no timer is running.
    pub fn is_empty(&self) -> bool {
        self.looks.is_empty() && self.ages.is_empty() && self.leftovers.is_empty()
    }

    /// Starts or renews a timer.
    pub fn expect(&mut self, now: Time, mortal: Mortal, ttl: Duration) {
        let at = now + ttl;
        let term = Term { at, is_ending: false };
        if self.all.insert(mortal.clone(), term).is_none() {
            self.looks.insert((at, mortal));
        }
    }

    /// The remaining TTL. `None` if there is no timer, or the expiry has been proposed.
    pub fn left(&self, now: Time, mortal: &Mortal) -> Option<Duration> {
        self.all.get(mortal).filter(|t| !t.is_ending).map(|t| t.at.since(now))
    }

    /// Samples a collection's revision, unless the last sample is recent.
    pub fn note_age(&mut self, now: Time, name: &Key, revision: Index, history: Duration) {
        let ages = self.ages.entry(name.clone()).or_default();
        if ages.back().is_none_or(|(at, _)| now.since(*at) >= history / AGES) {
            ages.push_back((now, revision));
        }
    }

    /// Schedules another purge of a collection's history before revision `first`.
    pub fn note_leftovers(&mut self, now: Time, name: &Key, first: Index) {
        self.leftovers.entry(name.clone()).or_insert((now + FORGET_PAUSE, first));
    }

    /// When the next timer is due.
    pub fn next(&self, history: Duration) -> Option<Time> {
        let ages = self.ages.values().filter_map(|a| a.front()).map(|(at, _)| *at + history);
        let leftovers = self.leftovers.values().map(|(at, _)| *at);
        ages.chain(leftovers).chain(self.looks.first().map(|l| l.0)).min()
    }

    /// The commands to propose now.
    pub fn due(&mut self, now: Time, records: &Records, history: Duration) -> Vec<Command> {
        let (mut keys, mut due) = (Vec::new(), Vec::new());
        while self.looks.first().is_some_and(|l| l.0 <= now)
            && let Some((_, mortal)) = self.looks.pop_first()
        {
            let Some(term) = self.all.get_mut(&mortal) else { continue };
            if !is_there(records, &mortal) {
                self.all.remove(&mortal);
                continue;
            }
            if term.at <= now {
                (term.is_ending, term.at) = (true, now + AGAIN_AFTER);
                match mortal.clone() {
                    Mortal::Key(key, version) => keys.push((key, version)),
                    Mortal::Lease(collection, lease, granted) => {
                        due.push(Command::EndLease { collection, lease, granted });
                    }
                }
            }
            self.looks.insert((term.at, mortal));
        }
        if !keys.is_empty() {
            due.push(Command::Expire { keys });
        }
        for (name, ages) in &mut self.ages {
            let mut first = None;
            while let Some((_, revision)) = ages.pop_front_if(|(at, _)| *at + history <= now) {
                first = Some(revision);
            }
            if let Some(first) = first {
                let last = records.collections().get(name).revision();
                if ages.is_empty() && first < last {
                    ages.push_back((now, last));
                }
                // Compacting past the latest revision lets an empty collection be dropped.
                let first = if first == last { first + 1 } else { first };
                due.push(Command::Tidy { collection: name.clone(), first });
            }
        }
        self.ages.retain(|_, ages| !ages.is_empty());
        let leftovers = self.leftovers.extract_if(.., |_, (at, _)| *at <= now);
        due.extend(leftovers.map(|(collection, (_, first))| Command::Tidy { collection, first }));
        due
    }
}

fn is_there(records: &Records, mortal: &Mortal) -> bool {
    match mortal {
        Mortal::Key(key, version) => records.mortal().get(key).is_some_and(|(v, _)| v == version),
        Mortal::Lease(name, id, granted) => {
            records.collections().get(name).lease(*id).is_some_and(|l| l.granted == *granted)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Action, Change, Condition, Ticket, Value};

    fn at(ms: u64) -> Time {
        Time::from_micros(ms * 1000)
    }

    fn with_key() -> (Records, Mortal) {
        let mut records = Records::default();
        records.apply(1, &Command::Open { gateway: ring::NodeId(1), nonce: 1 });
        let (key, condition) = (Key::new(b"k"), Condition::Always);
        let change = Change::PutFor { value: Value::int(1), condition, ttl_ms: 1000 };
        let action = Action::Change { key: key.clone(), change, value_bytes_max: 100 };
        records.apply(2, &Command::Do { ticket: Ticket { table: 1, number: 1, low: 0 }, action });
        (records, Mortal::Key(key, 2))
    }

    #[test]
    fn nothing_ends_early_and_what_was_renewed_lasts_longer() {
        let (records, mortal) = with_key();
        let mut terms = Terms::begin(at(0), &records);
        assert_eq!(terms.due(at(999), &records, Duration::MAX / 4), []);
        terms.expect(at(999), mortal, Duration::from_secs(1));
        assert_eq!(terms.due(at(1000), &records, Duration::MAX / 4), []);
        assert_eq!(terms.next(Duration::MAX / 4), Some(at(1999)));
        let expire = Command::Expire { keys: vec![(Key::new(b"k"), 2)] };
        assert_eq!(terms.due(at(1999), &records, Duration::MAX / 4), [expire]);
    }

    #[test]
    fn what_is_left_of_a_history_is_forgotten_bit_by_bit() {
        let (records, name, history) = (Records::default(), Key::new(b"c"), Duration::MAX / 4);
        let mut terms = Terms::default();
        for ms in [0, 1, 2] {
            terms.note_leftovers(at(ms), &name, 7);
            terms.note_leftovers(at(ms), &name, 7);
            assert_eq!(terms.due(at(ms), &records, history), []);
            assert_eq!(terms.next(history), Some(at(ms + 1)));
            let tidy = Command::Tidy { collection: name.clone(), first: 7 };
            assert_eq!(terms.due(at(ms + 1), &records, history), [tidy]);
        }
        assert!(terms.is_empty());
    }
}
