//! A consumer of whole transactions. It runs the node's assembler, and resumes from its position now and
//! then. Until the ring is upgraded, it is an ordinary consumer, whose position it then continues.
//!
//! Its events pass the checks of any consumer. A copy that is marked as consistent passes these too:
//! 1. No later event belongs to a transaction of which it has an event.
//! 2. Of the writes that a client has made in one transaction, it has all or none.
//! 3. If it has them, it also has what that transaction has read.

use super::Consumer;
use super::applied::AppliedStates;
use crate::rng::SimRng;
use crate::transactions::RecordedTx;
use crate::transactions::values::{is_deletable, is_item, read_of};
use core::time::Duration;
use dht::assembler::{Assembler, AssemblyLimits};
use messages::Request;
use messages::history::HistoryRead;
use messages::key_watch::{Assembly, EventKind, KeyChanges, WatchEvent, has_prefix};
use messages::scan::Scan;
use messages::sweep::Swept;
use paxos::Index;
use ring::PartitionId;
use std::collections::{BTreeMap, BTreeSet};
use store::history::Cause;
use store::{Key, TxId};

/// The version of the last change of each key that a copy has had.
type Versions = BTreeMap<Key, Index>;

/// What a consumer of whole transactions has besides any other.
#[derive(Debug)]
pub(super) struct Whole {
    draw: SimRng,
    limits: AssemblyLimits,
    watch: Option<Assembling>,
    /// The copies that were marked.
    marked: Vec<Versions>,
    /// The version of each write that an event has shown, by its key and id.
    seen: BTreeMap<(Key, u64), Index>,
    /// What check 1 has found.
    problem: Option<String>,
}

/// One watch, from its start until its position is lost or given up.
#[derive(Debug)]
struct Assembling {
    assembler: Assembler,
    /// The ends of the logs that were read so far, by partition. It is empty before the sweep.
    ends: Vec<Option<Index>>,
    /// The events that were delivered ahead of the position. The other checks get them when it has passed
    /// them.
    ahead: Vec<(PartitionId, WatchEvent)>,
    /// The entry of each key's last event.
    last_entries: BTreeMap<Key, Index>,
    versions: Versions,
    /// The transactions with an event since the last mark, and those with an earlier one.
    unmarked: BTreeSet<TxId>,
    marked: BTreeSet<TxId>,
}

impl Consumer {
    /// Makes it a consumer of whole transactions, with limits that the run may reach.
    pub(crate) fn of_whole_transactions(mut self, mut draw: SimRng) -> Consumer {
        let mut limits = AssemblyLimits::of(usize::MAX);
        if draw.chance(400) {
            limits.event_bytes = 1500;
            (limits.entry_bytes, limits.transaction_events) =
                draw.pick(&[(8000, 3), (limits.entry_bytes, 1)]).unwrap_or_default();
        }
        let (marked, seen) = Default::default();
        self.whole = Some(Box::new(Whole { draw, limits, watch: None, marked, seen, problem: None }));
        self
    }

    pub(crate) fn is_of_whole_transactions(&self) -> bool {
        self.whole.is_some()
    }

    /// Prepares its next request for a node, and returns whether that node would serve it.
    pub(crate) fn prepare_for(&mut self, has_whole_transactions: bool) -> bool {
        let Some(whole) = &mut self.whole else { return true };
        if has_whole_transactions
            && whole.watch.is_none()
            && let Some(position) = &self.watch.position
        {
            let keys = self.copy.values().flatten();
            whole.watch = Some(Assembling {
                assembler: Assembler::new(position.clone(), Assembly::default(), whole.limits),
                ends: Vec::new(),
                ahead: Vec::new(),
                last_entries: BTreeMap::new(),
                versions: keys.filter_map(|(key, items)| Some((key.clone(), items.get(&None)?.0))).collect(),
                unmarked: BTreeSet::new(),
                marked: BTreeSet::new(),
            });
        }
        has_whole_transactions || whole.watch.is_none()
    }

    fn assembling(&self) -> Option<&Assembling> {
        self.whole.as_ref()?.watch.as_ref()
    }

    pub(super) fn is_assembling(&self) -> bool {
        self.assembling().is_some()
    }

    pub(super) fn stop_assembling(&mut self) {
        if let Some(whole) = &mut self.whole {
            whole.watch = None;
        }
    }

    /// Whether it is a consumer of whole transactions whose copy has yet to be marked.
    pub(super) fn lacks_mark(&self) -> bool {
        self.assembling().is_some_and(|watch| !watch.assembler.is_consistent())
    }

    /// Its next request, once it assembles.
    pub(super) fn whole_request(&self) -> Option<Request> {
        let Assembling { assembler, ends, .. } = self.assembling()?;
        if !assembler.needs_ends() {
            return Some(Request::WatchKeys(Box::new(assembler.request(&self.watch))));
        }
        Some(match self.partitions.all().zip(ends).find(|(_, end)| end.is_none()) {
            Some((partition, _)) => Request::History(Box::new(HistoryRead::End(partition))),
            None => Request::ScanKeys(Box::new(Scan::of_ends())),
        })
    }

    pub(super) fn on_swept(&mut self, swept: &Swept) {
        let Some(watch) = self.whole.as_mut().and_then(|whole| whole.watch.as_mut()) else { return };
        watch.ends = swept.ends();
        watch.set_ends_if_complete();
    }

    /// Takes the end of the first partition that the sweep has left out.
    pub(super) fn on_end(&mut self, end: Index) {
        let Some(watch) = self.whole.as_mut().and_then(|whole| whole.watch.as_mut()) else { return };
        if let Some(slot) = watch.ends.iter_mut().find(|slot| slot.is_none()) {
            *slot = Some(end);
            watch.set_ends_if_complete();
        }
    }

    /// Passes a reply to the assembler, and checks the batches that it yields.
    pub(super) fn assemble(&mut self, changes: KeyChanges, states: &AppliedStates) -> Result<(), String> {
        let Some(mut whole) = self.whole.take() else { return Ok(()) };
        let checked = self.take_batches(&mut whole, changes, states);
        self.whole = Some(whole);
        checked
    }

    fn take_batches(
        &mut self,
        whole: &mut Whole,
        changes: KeyChanges,
        states: &AppliedStates,
    ) -> Result<(), String> {
        let Whole { draw, limits, watch: slot, marked, seen, problem } = whole;
        let Some(watch) = slot.as_mut() else { return Ok(()) };
        watch.assembler.accept(changes);
        loop {
            let batch = watch.assembler.take(self.watch.events_max);
            let ((position, assembly), has_events) = (watch.assembler.position(), !batch.events.is_empty());
            for (_, event) in &batch.events {
                if let Some(tx) = watch.note(event)? {
                    problem.get_or_insert(format!(
                        "a marked copy has had only a part of {tx}: {event:?} follows"
                    ));
                }
                if let Some(write) = read_of(&event.name, event.value.as_ref(), event.version).write {
                    seen.entry((event.name.clone(), write)).or_insert(event.version);
                }
            }
            if assembly.is_consistent {
                watch.marked.append(&mut watch.unmarked);
                if marked.last() != Some(&watch.versions) {
                    marked.push(watch.versions.clone());
                }
            }
            let name = if assembly.is_consistent { "marked batches" } else { "unmarked batches" };
            self.count(name.to_owned(), u64::from(has_events));
            self.count("partial batches".to_owned(), u64::from(batch.is_partial && has_events));
            self.count("batches ahead".to_owned(), u64::from(!assembly.ahead.is_empty()));

            watch.ahead.extend(batch.events);
            let is_passed = |(partition, event): &mut (PartitionId, WatchEvent)| {
                !assembly.ahead.contains(&(*partition, event.index))
            };
            let mut events: Vec<_> = watch.ahead.extract_if(.., is_passed).collect();
            events.sort_by_key(|(_, event)| event.index);
            let before = self.watch.position.take().ok_or("it assembles without a position")?;
            let (unreachable, lag, watermarks) = (Vec::new(), Duration::ZERO, Vec::new());
            self.follow(
                &before,
                KeyChanges { events, position: position.clone(), unreachable, lag, watermarks },
                states,
            )?;
            if !has_events {
                return Ok(());
            } else if draw.chance(15) {
                (*slot, self.watch.position, self.following_since) = (None, None, None);
                return Ok(());
            } else if draw.chance(60) {
                self.count("resumed ahead".to_owned(), u64::from(!assembly.ahead.is_empty()));
                watch.assembler = Assembler::new(position, assembly, *limits);
            }
        }
    }

    /// Checks the marked copies. `txns` are the transactions of the clients, unless the ring's data was
    /// replaced.
    pub(crate) fn check_marks(&self, txns: &[RecordedTx]) -> Result<(), String> {
        let Some(whole) = &self.whole else { return Ok(()) };
        if let Some(problem) = &whole.problem {
            return Err(problem.clone());
        }
        let is_watched = |key: &Key| !is_item(key) && has_prefix(key, &self.watch.prefixes);
        for txn in txns {
            let writes = txn.writes.iter().filter(|write| is_watched(&write.key) && !write.is_overwritten);
            let writes: Vec<(&Key, Index)> = writes
                .filter_map(|write| {
                    let seen = whole.seen.get(&(write.key.clone(), write.write)).copied();
                    Some((&write.key, seen.or(write.version)?))
                })
                .collect();
            let reads = txn.reads.iter().filter(|read| is_watched(&read.key) && read.write.is_some());
            let needed: Vec<(&Key, Index)> =
                writes.iter().copied().chain(reads.map(|read| (&read.key, read.version))).collect();
            for copy in &whole.marked {
                if writes.iter().any(|(key, version)| has_version(copy, key, *version) == Some(true))
                    && let Some(missing) =
                        needed.iter().find(|(key, version)| has_version(copy, key, *version) == Some(false))
                {
                    return Err(format!(
                        "a marked copy has a write of\n{txn}\nbut lacks {missing:?}: {copy:?}"
                    ));
                }
            }
        }
        Ok(())
    }
}

/// Whether a copy has had this version of a key. That is unknown if the key may have been deleted before the
/// copy began.
fn has_version(copy: &Versions, key: &Key, version: Index) -> Option<bool> {
    match copy.get(key) {
        Some(last) => Some(*last >= version),
        None if is_deletable(key) => None,
        None => Some(false),
    }
}

impl Assembling {
    fn set_ends_if_complete(&mut self) {
        if let Some(ends) = self.ends.iter().copied().collect::<Option<Vec<Index>>>() {
            self.assembler.set_ends(&ends);
            self.ends.clear();
        }
    }

    /// Notes a delivered event. Returns its transaction if a marked copy has had another event of that.
    fn note(&mut self, event: &WatchEvent) -> Result<Option<TxId>, String> {
        if self.last_entries.insert(event.name.clone(), event.index).is_some_and(|last| last > event.index) {
            return Err(format!("{event:?} is delivered after a later change of its key"));
        }
        self.versions.insert(event.name.clone(), event.version);
        let EventKind::Applied(Cause::Transaction(Some(tx))) = event.kind else { return Ok(None) };
        self.unmarked.insert(tx);
        Ok(self.marked.contains(&tx).then_some(tx))
    }
}
