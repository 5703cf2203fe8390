//! Checks that the clients' observations of a collection are consistent with a single history.
//!
//! Checks:
//! 1. All watchers receive the same revisions, exactly once, in order and without gaps.
//! 2. An acknowledged write appears at its revision, a rejected write never, and no write twice.
//! 3. A range read equals the result of replaying the events up to its revision.
//! 4. Revisions never decrease in real time.
//! 5. A lease does not expire before its TTL has elapsed since the last renewal.
//!
//! If early revisions were compacted before any watcher read them, only the later ones are checked.

use core::time::Duration;
use ring::Time;
use std::collections::{BTreeMap, BTreeSet};
use store::collection::{CollectionItem, RevisionEvents};
use store::{Data, Key, LeaseId, Value};

/// A write that was acknowledged.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AckedWrite {
    /// Its revision.
    pub revision: u64,
    /// The unique ids of the values that it wrote.
    pub numbers: Vec<u64>,
}

/// One response to a watch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WatchObservation {
    /// The revision after which the watch started.
    pub after: u64,
    /// The response is complete up to this revision.
    pub up_to: u64,
    /// The revisions.
    pub revisions: Vec<RevisionEvents>,
}

/// A read of all keys at one revision.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Range {
    /// The revision.
    pub revision: u64,
    /// The keys.
    pub items: Vec<CollectionItem>,
}

/// An acknowledged lease grant or renewal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Renewal {
    /// The lease.
    pub lease: LeaseId,
    /// When the request was sent.
    pub sent_at: Time,
    /// The minimum lifetime of the lease from then on.
    pub ttl: Duration,
}

/// The clients' observations of one collection.
#[derive(Clone, Debug, Default)]
pub struct CollectionHistory {
    /// Acknowledged writes.
    pub writes: Vec<AckedWrite>,
    /// Ids of values whose write was reported as not applied.
    pub not_applied: BTreeSet<u64>,
    /// Watch responses.
    pub watches: Vec<WatchObservation>,
    /// Range reads.
    pub ranges: Vec<Range>,
    /// Lease grants and renewals.
    pub renewals: Vec<Renewal>,
    /// (invocation sequence number, completion sequence number, revision, completion time) per response.
    observed_revisions: Vec<(u64, u64, u64, Time)>,
}

impl CollectionHistory {
    /// Whether the latest range read still had a key attached to a lease.
    pub fn has_lease(&self) -> bool {
        let last = self.ranges.iter().max_by_key(|r| r.revision);
        last.is_some_and(|r| r.items.iter().any(|i| i.lease != LeaseId::NONE))
    }

    /// The revisions at which watches have seen each key deleted.
    pub fn deletions(&self) -> BTreeMap<&Key, BTreeSet<u64>> {
        let mut deletions: BTreeMap<&Key, BTreeSet<u64>> = BTreeMap::new();
        for revision in self.watches.iter().flat_map(|watch| &watch.revisions) {
            for event in revision.events.iter().filter(|event| event.current.value.is_none()) {
                deletions.entry(&event.current.key).or_default().insert(revision.revision);
            }
        }
        deletions
    }

    /// The revision after which the watch responses have no gaps.
    pub fn known_after(&self) -> u64 {
        let mut spans: Vec<(u64, u64)> = self.watches.iter().map(|t| (t.after, t.up_to)).collect();
        spans.sort_unstable();
        let (mut from, mut end) = (0, 0);
        for (after, up_to) in spans {
            if after > end {
                from = after;
            }
            end = end.max(up_to);
        }
        from
    }

    /// Records that a response carried this revision.
    pub fn note_revision(&mut self, invoked: u64, completed: u64, revision: u64, at: Time) {
        self.observed_revisions.push((invoked, completed, revision, at));
    }
}

/// Returns the first anomaly. The lease check allows for clock drift of `drift_per_mille` and for an
/// undetected clock jump of up to `jump`.
pub fn check(seen: &CollectionHistory, drift_per_mille: u64, jump: Duration) -> Result<(), String> {
    let mut history = merge_watches(seen)?;
    let known_after = seen.known_after();
    let history = history.split_off(&(known_after + 1));
    check_writes(seen, &history, known_after)?;
    check_ranges(seen, &history, known_after)?;
    check_monotonic_revisions(seen)?;
    check_leases(seen, &history, drift_per_mille, jump)
}

type History = BTreeMap<u64, RevisionEvents>;

fn merge_watches(seen: &CollectionHistory) -> Result<History, String> {
    let mut all = History::new();
    for watch in &seen.watches {
        let mut last = watch.after;
        for revision in &watch.revisions {
            if revision.revision <= last || revision.revision > watch.up_to {
                return Err(format!(
                    "revision {} came after {last}, up to {}",
                    revision.revision, watch.up_to
                ));
            }
            last = revision.revision;
            let known = all.entry(last).or_insert_with(|| revision.clone());
            if known != revision {
                return Err(format!("watchers disagree on revision {last}: {known:?} and {revision:?}"));
            }
        }
    }
    for watch in &seen.watches {
        let in_range =
            all.range(watch.after + 1..=watch.up_to.max(watch.after + 1)).filter(|(r, _)| **r <= watch.up_to);
        let expected: Vec<u64> = in_range.map(|(r, _)| *r).collect();
        let got: Vec<u64> = watch.revisions.iter().map(|r| r.revision).collect();
        if expected != got {
            return Err(format!(
                "after {} up to {} {got:?} was delivered, expected {expected:?}",
                watch.after, watch.up_to
            ));
        }
    }
    Ok(all)
}

fn check_writes(seen: &CollectionHistory, history: &History, known_after: u64) -> Result<(), String> {
    let mut written: BTreeMap<u64, u64> = BTreeMap::new();
    for (revision, changes) in history {
        for value in changes.events.iter().filter_map(|e| e.current.value.as_ref()) {
            if let Some(before) = written.insert(number(value), *revision) {
                return Err(format!("{} was written by {before} and by {revision}", number(value)));
            }
        }
    }
    if let Some(n) = seen.not_applied.iter().find(|n| written.contains_key(n)) {
        return Err(format!("{n} was rejected, but appears in the history"));
    }
    for write in seen.writes.iter().filter(|w| w.revision > known_after) {
        if let Some(n) = write.numbers.iter().find(|n| written.get(n) != Some(&write.revision)) {
            return Err(format!("{n} was written by {}, and is in {:?}", write.revision, written.get(n)));
        }
    }
    Ok(())
}

fn check_ranges(seen: &CollectionHistory, history: &History, known_after: u64) -> Result<(), String> {
    let mut ranges: Vec<&Range> = seen.ranges.iter().filter(|r| r.revision >= known_after).collect();
    ranges.sort_by_key(|r| r.revision);
    let mut state: BTreeMap<Key, CollectionItem> = BTreeMap::new();
    let mut later = history.iter().peekable();
    if let (1.., Some(first)) = (known_after, ranges.first()) {
        state = first.items.iter().map(|i| (i.key.clone(), i.clone())).collect();
        while later.next_if(|(r, _)| **r <= first.revision).is_some() {}
    }
    for range in ranges {
        while let Some((_, revision)) = later.next_if(|(r, _)| **r <= range.revision) {
            for event in &revision.events {
                let before = state.remove(&event.current.key);
                if event.current.value.is_some() {
                    let (created, puts) =
                        before.map_or((revision.revision, 1), |b| (b.create_revision, b.version + 1));
                    if (event.current.create_revision, event.current.version) != (created, puts) {
                        return Err(format!("{:?}: expected created {created}, {puts} puts", event.current));
                    }
                    state.insert(event.current.key.clone(), event.current.clone());
                }
            }
        }
        if !range.items.iter().eq(state.values()) {
            return Err(format!("revision {} is {:?}, not {state:?}", range.revision, range.items));
        }
    }
    Ok(())
}

fn check_monotonic_revisions(seen: &CollectionHistory) -> Result<(), String> {
    let mut by_completion = seen.observed_revisions.clone();
    by_completion.sort_by_key(|s| s.1);
    let mut by_invocation = seen.observed_revisions.clone();
    by_invocation.sort_by_key(|s| s.0);
    let (mut highest, mut answers) = (0, by_completion.iter().peekable());
    for (invoked, _, revision, _) in by_invocation {
        while let Some((_, _, before, _)) = answers.next_if(|a| a.1 < invoked) {
            highest = highest.max(*before);
        }
        if revision < highest {
            return Err(format!("revision {revision} was observed after {highest}"));
        }
    }
    Ok(())
}

fn check_leases(
    seen: &CollectionHistory,
    history: &History,
    drift_per_mille: u64,
    jump: Duration,
) -> Result<(), String> {
    // The earliest time at which a client observed each revision.
    let mut known: BTreeMap<u64, Time> = BTreeMap::new();
    for (_, _, revision, at) in &seen.observed_revisions {
        let first = known.entry(*revision).or_insert(*at);
        *first = (*first).min(*at);
    }
    let mut bound: BTreeMap<Key, LeaseId> = BTreeMap::new();
    for (revision, changes) in history {
        for event in &changes.events {
            let before = bound.remove(&event.current.key);
            if event.current.value.is_some() {
                if event.current.lease != LeaseId::NONE {
                    bound.insert(event.current.key.clone(), event.current.lease);
                }
                continue;
            }
            let (Some(lease), Some(gone)) = (before, known.range(revision..).map(|(_, at)| *at).min()) else {
                continue;
            };
            let last = seen.renewals.iter().filter(|r| r.lease == lease).map(|r| {
                let ttl = r.ttl.as_micros() * u128::from(1000 - drift_per_mille.min(1000)) / 1000;
                let ttl = Duration::from_micros(u64::try_from(ttl).unwrap_or(0));
                r.sent_at + ttl.saturating_sub(jump)
            });
            if let Some(last) = last.max().filter(|last| gone < *last) {
                return Err(format!(
                    "lease {} ended before {gone:?}, and was to last until {last:?}",
                    lease.0
                ));
            }
        }
    }
    Ok(())
}

/// The unique id that a value is, or that it begins with.
fn number(value: &Value) -> u64 {
    let data = value.decode();
    let first = if let Data::List(items) = &data { items.first() } else { Some(&data) };
    if let Some(Data::Int(i)) = first { u64::try_from(i).unwrap_or(0) } else { 0 }
}
