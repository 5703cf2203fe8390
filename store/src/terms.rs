//! What ends in a partition by itself: leases, keys with a time to live, and the history of collections.
//!
//! Times are the leader's, and never leave it: it proposes the end when it has lived through them. The next leader begins all of
//! them anew, so nothing ends early, whoever leads and however long it stood still. Only a jump of its clock that is too short to be
//! noticed, under a second, counts as lived.
//!
//! Keeps: nothing ends before its time has passed since it was made, or since its last renewal was answered.

use crate::{Command, Index, Key, LeaseId, Records};
use core::time::Duration;
use ring::Time;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// An end that was proposed and did not come is proposed again after this.
const AGAIN_AFTER: Duration = Duration::from_secs(1);
/// Between two entries that forget what is left of a history others have their turn.
const FORGET_PAUSE: Duration = Duration::from_millis(1);
/// A collection's revision is noted so often within the time for which it is remembered.
const AGES: u32 = 8;

/// Something that ends. The index tells it from later ones of the same name.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Mortal {
    /// A key, by the version that ends.
    Key(Key, Index),
    /// A lease of a collection, by the revision that granted it.
    Lease(Key, LeaseId, Index),
}

#[derive(Clone, Copy, Debug)]
struct Term {
    at: Time,
    is_ending: bool,
}

/// The times of one partition at its leader.
#[derive(Debug, Default)]
pub struct Terms {
    all: BTreeMap<Mortal, Term>,
    /// When to look at each; it may have been renewed since.
    looks: BTreeSet<(Time, Mortal)>,
    /// Revisions that collections had, and when.
    ages: BTreeMap<Key, VecDeque<(Time, Index)>>,
    /// Collections of which more is to be forgotten: when, and what was before which revision.
    leftovers: BTreeMap<Key, (Time, Index)>,
}

impl Terms {
    /// Everything that is there lasts as long as at first.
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

    /// Whether nothing is to end.
    pub fn is_empty(&self) -> bool {
        self.looks.is_empty() && self.ages.is_empty() && self.leftovers.is_empty()
    }

    /// Something lasts so long from now on.
    pub fn expect(&mut self, now: Time, mortal: Mortal, ttl: Duration) {
        let at = now + ttl;
        let term = Term { at, is_ending: false };
        if self.all.insert(mortal.clone(), term).is_none() {
            self.looks.insert((at, mortal));
        }
    }

    /// How long something still lasts; none if it is ending already.
    pub fn left(&self, now: Time, mortal: &Mortal) -> Option<Duration> {
        self.all.get(mortal).filter(|t| !t.is_ending).map(|t| t.at.since(now))
    }

    /// A collection has this revision; it is noted once in a while.
    pub fn note_age(&mut self, now: Time, name: &Key, revision: Index, history: Duration) {
        let ages = self.ages.entry(name.clone()).or_default();
        if ages.back().is_none_or(|(at, _)| now.since(*at) >= history / AGES) {
            ages.push_back((now, revision));
        }
    }

    /// Something before the revision `first` of a collection is still to be forgotten.
    pub fn note_leftovers(&mut self, now: Time, name: &Key, first: Index) {
        self.leftovers.entry(name.clone()).or_insert((now + FORGET_PAUSE, first));
    }

    /// When to look next.
    pub fn next(&self, history: Duration) -> Option<Time> {
        let ages = self.ages.values().filter_map(|a| a.front()).map(|(at, _)| *at + history);
        let leftovers = self.leftovers.values().map(|(at, _)| *at);
        ages.chain(leftovers).chain(self.looks.first().map(|l| l.0)).min()
    }

    /// What is to be proposed now.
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
                // Of one in which nothing is left the last revision goes, too.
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
