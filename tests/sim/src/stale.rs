//! Checks each stale answer against what clients had seen before its stated age.
//!
//! The checker sees only requests and replies. A stale read's *bound* is the time of its request minus its
//! age.
//!
//! Checks:
//! 1. No client had seen a later version of the key, or a later revision of the collection, before the bound.
//! 2. "Not found": if a client had seen the key before the bound, some request may have deleted that version.
//! 3. A version has the same value as in other replies, and the age is within the caller's limit.
//!
//! An age is measured on one node's clock, so the bound allows for drift, and for the time during which a
//! clock was frozen.

#![allow(clippy::wildcard_enum_match_arm, reason = "few requests and replies concern keys")]

use crate::invariants::{Violation, violated};
use core::time::Duration;
use messages::api::{TxOutcome, TxRequest};
use messages::stale::StaleTarget;
use messages::{Failure, Reply, Request, RequestId};
use ring::Time;
use std::collections::{BTreeMap, BTreeSet};
use store::{Change, Key, Value};

/// What clients have seen of one key.
#[derive(Debug, Default)]
struct KeyHistory {
    /// When each version was first seen, and its value if the reply or the request had it.
    versions: BTreeMap<u64, (Time, Option<Value>)>,
    /// The versions that were acknowledged as deletions.
    deleted_at: BTreeSet<u64>,
    /// The requests that may delete it and whose outcome is not known.
    open_deletes: BTreeSet<RequestId>,
}

/// How many stale answers were checked.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StaleCounts {
    /// All answers.
    pub answers: u64,
    /// Those that a client knew to be outdated when they were requested.
    pub outdated: u64,
    /// Those that said "not found".
    pub not_found: u64,
}

/// The observations of all clients of a cluster.
#[derive(Debug, Default)]
pub struct StaleChecker {
    drift_per_mille: u64,
    /// The start and length of each freeze of a clock.
    freezes: Vec<(Time, Duration)>,
    open: BTreeMap<RequestId, (Time, Request)>,
    keys: BTreeMap<Key, KeyHistory>,
    /// When each revision of each collection was first seen.
    revisions: BTreeMap<Key, BTreeMap<u64, Time>>,
    /// The key or collection of the latest write, and whether it is a collection.
    last_written: Option<(Key, bool)>,
    /// What was checked so far.
    pub counts: StaleCounts,
}

fn may_delete(change: &Change) -> bool {
    matches!(change, Change::Delete { .. } | Change::PutFor { .. })
}

fn deleted_keys(tx: &TxRequest) -> impl Iterator<Item = &Key> {
    let logged = tx.log.entries.iter().filter(|(_, entry)| entry.write == Some(None)).map(|(key, _)| key);
    tx.steps.iter().filter(|s| s.change.as_ref().is_some_and(may_delete)).map(|s| &s.key).chain(logged)
}

impl StaleChecker {
    /// A checker for clocks that drift by at most this much.
    pub fn new(drift_per_mille: u64) -> StaleChecker {
        StaleChecker { drift_per_mille, ..StaleChecker::default() }
    }

    /// The key or collection of the latest write, and whether it is a collection.
    pub fn last_written(&self) -> Option<(Key, bool)> {
        self.last_written.clone()
    }

    /// Records that some clock stands still for `length` from now.
    pub fn on_freeze(&mut self, now: Time, length: Duration) {
        self.freezes.push((now, self.real_time(length)));
    }

    /// Records a request.
    pub fn on_request(&mut self, id: RequestId, now: Time, request: &Request) {
        let mut deleted = Vec::new();
        match request {
            Request::Change { key, change } => {
                self.last_written = Some((key.clone(), false));
                deleted.extend(may_delete(change).then_some(key));
            }
            Request::Transact(tx) => {
                let written = tx.steps.iter().rfind(|step| step.change.is_some());
                self.last_written =
                    written.map(|step| (step.key.clone(), false)).or(self.last_written.take());
                deleted.extend(deleted_keys(tx));
            }
            Request::Edit { collection, .. } => self.last_written = Some((collection.clone(), true)),
            Request::Get { .. } | Request::Query { .. } | Request::ReadStale { .. } => {}
            _ => return,
        }
        for key in deleted {
            self.keys.entry(key.clone()).or_default().open_deletes.insert(id);
        }
        self.open.insert(id, (now, request.clone()));
    }

    /// Records a reply, and checks it if it answers a stale read.
    pub fn on_reply(&mut self, id: RequestId, now: Time, reply: &Reply) -> Result<(), Violation> {
        let Some((sent, request)) = self.open.remove(&id) else { return Ok(()) };
        match (&request, reply) {
            (Request::ReadStale { target, staleness }, Reply::Stale { age, read }) => {
                let result = match staleness.age_max {
                    Some(max) if age.is_none_or(|age| age > max) => Err(format!("the limit was {max:?}")),
                    _ => self.check(target, read, sent, age.map_or(Time(0), |age| self.bound(sent, age))),
                };
                let text =
                    |why| format!("{target:?} at {sent} was answered {read:?} of age {age:?}, but {why}");
                return result.or_else(|why| violated("stale reads", text(why)));
            }
            (Request::ReadStale { .. }, Reply::Failed(_)) => {}
            (Request::ReadStale { .. }, _) => {
                return violated("stale reads", format!("{reply:?} has no age"));
            }
            (Request::Get { key }, Reply::Value { value: value @ Some(_), version }) => {
                self.saw(key, *version, now, value.clone());
            }
            (Request::Change { key, change }, _) => self.on_change(id, now, key, change, reply),
            (Request::Transact(tx), Reply::Transacted(done)) => {
                self.on_transaction(id, now, tx, &done.outcome)
            }
            (Request::Edit { collection, .. }, Reply::Edited(edited)) => {
                edited.iter().for_each(|edited| self.saw_revision(collection, edited.revision, now));
            }
            (Request::Query { collection, .. }, Reply::Queried(queried)) => {
                queried.iter().for_each(|queried| self.saw_revision(collection, queried.revision, now));
            }
            _ => {}
        }
        Ok(())
    }

    fn on_change(&mut self, id: RequestId, now: Time, key: &Key, change: &Change, reply: &Reply) {
        let is_unknown = matches!(reply, Reply::Failed(Failure::Unknown { .. }));
        if !is_unknown && matches!(change, Change::Delete { .. }) {
            self.keys.entry(key.clone()).or_default().open_deletes.remove(&id);
        }
        let Reply::Changed { version, value } = reply else { return };
        let value = match change {
            Change::Put { value, .. } | Change::TestAndSet { new: value, .. } => Some(value.clone()),
            _ => value.clone(),
        };
        self.saw(key, *version, now, value);
        if matches!(change, Change::Delete { .. }) {
            self.keys.entry(key.clone()).or_default().deleted_at.insert(*version);
        }
    }

    fn on_transaction(&mut self, id: RequestId, now: Time, tx: &TxRequest, outcome: &TxOutcome) {
        let versions = if let TxOutcome::Committed(versions) = outcome { versions.as_slice() } else { &[] };
        versions.iter().for_each(|(key, version)| self.saw(key, *version, now, None));
        // A retried commit does not report its versions, but the first request then stays open.
        for key in deleted_keys(tx) {
            let history = self.keys.entry(key.clone()).or_default();
            let version = versions.iter().find(|(written, _)| written == key).map(|(_, version)| *version);
            history.deleted_at.extend(version);
            if version.is_some() || !matches!(outcome, TxOutcome::Committed(_)) {
                history.open_deletes.remove(&id);
            }
        }
    }

    fn saw(&mut self, key: &Key, version: u64, now: Time, value: Option<Value>) {
        let (_, known) =
            self.keys.entry(key.clone()).or_default().versions.entry(version).or_insert((now, None));
        *known = known.take().or(value);
    }

    fn saw_revision(&mut self, collection: &Key, revision: u64, now: Time) {
        self.revisions.entry(collection.clone()).or_default().entry(revision).or_insert(now);
    }

    /// The most simulated time that passes while a running clock advances by `local`, including its rounding.
    fn real_time(&self, local: Duration) -> Duration {
        let rate = u32::try_from(1000 - self.drift_per_mille).unwrap_or(1000);
        (local + Duration::from_micros(1)) * 1000 / rate + Duration::from_micros(1)
    }

    /// The earliest time that an answer of this age may reflect.
    fn bound(&self, sent: Time, age: Duration) -> Time {
        let before = |length: Duration| {
            Time(sent.0.saturating_sub(u64::try_from(length.as_micros()).unwrap_or(u64::MAX)))
        };
        let mut bound = sent;
        loop {
            let frozen = self.freezes.iter().filter(|(start, length)| *start + *length >= bound);
            let earlier = before(self.real_time(age) + frozen.map(|(_, length)| *length).sum::<Duration>());
            if core::mem::replace(&mut bound, earlier) == earlier {
                return bound;
            }
        }
    }

    fn check(&mut self, target: &StaleTarget, read: &Reply, sent: Time, bound: Time) -> Result<(), String> {
        self.counts.answers += 1;
        self.counts.outdated += u64::from(self.check_at(target.name(), read, sent).is_err());
        self.counts.not_found += u64::from(matches!(read, Reply::Value { value: None, .. }));
        self.check_at(target.name(), read, bound)
    }

    /// Checks that an answer is no older than what was seen before `bound`.
    fn check_at(&self, name: &Key, read: &Reply, bound: Time) -> Result<(), String> {
        if let Reply::Queried(result) = read {
            let Ok(result) = &**result else { return Ok(()) };
            let mut later =
                self.revisions.get(name).into_iter().flat_map(|all| all.range(result.revision + 1..));
            let seen = later.find(|(_, at)| **at < bound);
            return seen
                .map_or(Ok(()), |(revision, at)| Err(format!("revision {revision} was seen at {at}")));
        }
        let Reply::Value { value, version } = read else { return Err("that is no read".to_owned()) };
        let Some(history) = self.keys.get(name) else { return Ok(()) };
        if let Some((_, known @ Some(_))) = history.versions.get(version)
            && known != value
        {
            return Err(format!("that version has the value {known:?}"));
        }
        let Some((newest, (at, _))) = history.versions.iter().rfind(|(_, (at, _))| *at < bound) else {
            return Ok(());
        };
        let is_valid = match value {
            Some(_) => version >= newest,
            None => {
                !history.open_deletes.is_empty() || history.deleted_at.last().is_some_and(|v| v >= newest)
            }
        };
        if is_valid { Ok(()) } else { Err(format!("version {newest} was seen at {at}")) }
    }
}
