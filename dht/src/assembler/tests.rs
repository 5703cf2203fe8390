//! Runs an assembler on seeded logs of two-phase commits, joint entries and single writes. The feed is slow
//! and uneven, the limits are small, and the watch resumes again and again.

use super::*;
use messages::key_watch::{EventKind, Progress};
use rand_chacha::ChaCha8Rng;
use rand_core::{Rng, SeedableRng};
use ring::RingId;
use std::sync::Arc;
use store::Key;
use store::history::{Cause, PlacedEntry, Scope};
use store::transaction::places::{Place, Places, Role};

const PARTITIONS: usize = 5;
/// Every fourth key is not watched.
const KEYS: usize = 16;
const GENEROUS: AssemblyLimits = AssemblyLimits {
    event_bytes: 1 << 30,
    entry_bytes: 1 << 30,
    transaction_events: 99,
    transaction_bytes: 1 << 30,
};

struct Dice(ChaCha8Rng);

impl Dice {
    fn below(&mut self, end: usize) -> usize {
        usize::try_from(self.0.next_u32()).unwrap() % end
    }

    fn one_in(&mut self, count: usize) -> bool {
        self.below(count) == 0
    }
}

fn id(partition: usize) -> PartitionId {
    PartitionId(u32::try_from(partition).unwrap())
}

/// A transaction that has not ended.
struct Running {
    number: u64,
    /// Each key, and whether it may be written.
    keys: BTreeMap<usize, bool>,
    /// The partitions that it has yet to lock. Its other ones take part in the deciding entry.
    unlocked: Vec<usize>,
    locked: Vec<Place>,
    /// Set once it has committed.
    places: Option<Places>,
}

/// The logs, and what a checker knows of their transactions. An event has its transaction's number as its
/// version.
#[derive(Default)]
struct Ring {
    /// For each entry, its watched events and the watermark after it.
    logs: [Vec<(Vec<WatchEvent>, Index)>; PARTITIONS],
    /// For each locked key, its holders, with the index of an exclusive lock.
    locks: BTreeMap<usize, BTreeMap<u64, Option<Index>>>,
    running: Vec<Running>,
    started: u64,
    last_writer: BTreeMap<usize, u64>,
    /// The transactions whose watched writes a transaction has read or overwritten.
    sources: BTreeMap<u64, BTreeSet<u64>>,
    /// The number of each transaction's watched events, once it has ended.
    sizes: BTreeMap<u64, usize>,
    omits_places: bool,
}

impl Ring {
    fn head(&self, partition: usize) -> Index {
        ring::to_u64(self.logs[partition].len())
    }

    fn heads(&self) -> Vec<Index> {
        (0..PARTITIONS).map(|partition| self.head(partition)).collect()
    }

    /// Appends an entry in which a transaction writes these keys.
    fn log(
        &mut self,
        partition: usize,
        number: u64,
        written: &[usize],
        places: Option<&Places>,
        cause: Cause,
    ) {
        let index = self.head(partition) + 1;
        let locks = self.locks.iter().filter(|(key, _)| *key % PARTITIONS == partition);
        let oldest = locks.flat_map(|(_, holders)| holders.values().flatten()).min();
        let watermark = oldest.map_or(index, |oldest| oldest - 1);
        let placed = places.map(|places| {
            Arc::new(PlacedEntry { tx: tx(number), places: places.clone(), watermark, events: 1 })
        });
        let mut events = Vec::new();
        for key in written.iter().filter(|key| !key.is_multiple_of(4)) {
            self.last_writer.insert(*key, number);
            let event =
                WatchEvent::new(index, EventKind::Applied(cause), Key::new(&key.to_be_bytes()), number);
            events.push(WatchEvent { placed: placed.clone(), ..event });
        }
        self.logs[partition].push((events, watermark));
    }

    /// Whether a transaction can have its keys in a partition. If so, it has read them.
    fn enter(&mut self, running: &Running, partition: usize) -> bool {
        let keys = || running.keys.iter().filter(|(key, _)| *key % PARTITIONS == partition);
        let is_free = |(key, writes): (&usize, &bool)| {
            self.locks.get(key).is_none_or(|holders| holders.values().all(|lock| lock.is_none() && !*writes))
        };
        if !keys().all(is_free) {
            return false;
        }
        let sources = self.sources.entry(running.number).or_default();
        sources.extend(keys().filter_map(|(key, _)| self.last_writer.get(key)));
        true
    }

    /// Applies the writes in one partition, of which some change nothing.
    fn apply(&mut self, dice: &mut Dice, running: &Running, partition: usize) {
        let keys = running.keys.iter().filter(|(key, writes)| *key % PARTITIONS == partition && **writes);
        let written: Vec<usize> = keys.filter_map(|(key, _)| (!dice.one_in(6)).then_some(*key)).collect();
        let is_alone = running.keys.keys().all(|key| key % PARTITIONS == partition);
        let has_places = !(is_alone || self.omits_places && dice.one_in(15));
        let cause = Cause::Transaction((!is_alone).then_some(tx(running.number)));
        self.log(
            partition,
            running.number,
            &written,
            if has_places { running.places.as_ref() } else { None },
            cause,
        );
    }

    fn begin(&mut self, dice: &mut Dice) {
        self.started += 1;
        let count = [1, 2, 2, 2, 3, 6][dice.below(6)];
        let keys: BTreeMap<usize, bool> = (0..count).map(|_| (dice.below(KEYS), !dice.one_in(4))).collect();
        let mut unlocked = Vec::from_iter(keys.keys().map(|key| key % PARTITIONS).collect::<BTreeSet<_>>());
        unlocked.swap_remove(dice.below(unlocked.len()));
        if dice.one_in(4) {
            // It is a joint entry.
            unlocked.clear();
        }
        self.running.push(Running { number: self.started, keys, unlocked, locked: Vec::new(), places: None });
    }

    /// Lets one transaction take its next step.
    fn step(&mut self, dice: &mut Dice) {
        let mut running = self.running.swap_remove(dice.below(self.running.len()));
        let writes_in = |running: &Running, partition| {
            running.keys.iter().any(|(key, writes)| key % PARTITIONS == partition && *writes)
        };
        let mut is_aborted = false;
        if let Some(partition) = running.unlocked.pop() {
            is_aborted = !self.enter(&running, partition);
            if !is_aborted {
                let index = self.head(partition) + 1;
                for (key, writes) in running.keys.iter().filter(|(key, _)| *key % PARTITIONS == partition) {
                    self.locks.entry(*key).or_default().insert(running.number, writes.then_some(index));
                }
                let role = if writes_in(&running, partition) { Role::Locks } else { Role::Reads };
                running.locked.push(Place { partition: id(partition), role, index });
                self.log(partition, 0, &[], None, Cause::Write);
            }
        } else if running.places.is_none() {
            let mut deciding: BTreeSet<usize> = running.keys.keys().map(|key| key % PARTITIONS).collect();
            deciding.retain(|partition| running.locked.iter().all(|place| place.partition != id(*partition)));
            is_aborted = !deciding.iter().all(|partition| self.enter(&running, *partition));
            if !is_aborted {
                let place = |partition: &usize| {
                    let role = if writes_in(&running, *partition) { Role::Writes } else { Role::Reads };
                    Place { partition: id(*partition), role, index: self.head(*partition) + 1 }
                };
                running.places =
                    Some(running.locked.iter().copied().chain(deciding.iter().map(place)).collect());
                for partition in deciding.into_iter().filter(|partition| writes_in(&running, *partition)) {
                    self.apply(dice, &running, partition);
                }
            }
        } else if dice.one_in(3)
            && let Some(place) = running.locked.pop()
        {
            self.unlock(running.number, place.partition.index());
            self.apply(dice, &running, place.partition.index());
        }
        if is_aborted {
            for place in running.locked {
                self.unlock(running.number, place.partition.index());
                self.log(place.partition.index(), 0, &[], None, Cause::Write);
            }
        } else if running.places.is_some() && running.locked.is_empty() {
            let size = self.events().filter(|(_, event)| event.version == running.number).count();
            self.sizes.insert(running.number, size);
        } else {
            self.running.push(running);
        }
    }

    fn unlock(&mut self, number: u64, partition: usize) {
        for (_, holders) in self.locks.iter_mut().filter(|(key, _)| *key % PARTITIONS == partition) {
            holders.remove(&number);
        }
    }

    fn events(&self) -> impl Iterator<Item = (usize, &WatchEvent)> {
        let logs = self.logs.iter().enumerate();
        logs.flat_map(|(partition, log)| {
            log.iter().flat_map(|(events, _)| events).map(move |event| (partition, event))
        })
    }

    /// Answers a request as a feed may. Unless `is_prompt`, it leaves partitions out. Returns `None` if a
    /// feed would wait.
    fn answer(&self, dice: &mut Dice, request: &KeyWatch, is_prompt: bool) -> Option<KeyChanges> {
        let is_whole = matches!(request.source, WatchSource::Transactions(_));
        let (mut position, mut events) = (request.position.clone().unwrap(), Vec::new());
        let (mut watermarks, mut is_met) = (vec![0; PARTITIONS], false);
        for (partition, log) in self.logs.iter().enumerate() {
            let index = &mut position.indexes[partition];
            let mut room = if is_whole { request.demand.events_max(id(partition)) } else { 3 };
            if !is_prompt && dice.one_in(2) {
                room = 0;
            }
            for (of_entry, _) in &log[usize::try_from(*index).unwrap()..] {
                if room == 0 {
                    break;
                }
                *index += 1;
                room = room.saturating_sub(u32::try_from(of_entry.len()).unwrap());
                events.extend(of_entry.iter().map(|event| (id(partition), event.clone())));
            }
            if *index == self.head(partition) {
                watermarks[partition] = log.last().map_or(0, |(_, watermark)| *watermark);
            }
            let awaited = request.demand.awaited.get(&id(partition));
            is_met |= awaited.is_some_and(|awaited| awaited.is_met(*index, watermarks[partition]));
        }
        let has_news = is_met || !events.is_empty();
        has_news.then_some(KeyChanges {
            events,
            position,
            unreachable: Vec::new(),
            lag: core::time::Duration::ZERO,
            watermarks,
        })
    }
}

fn tx(number: u64) -> TxId {
    TxId { partition: PartitionId(0), session: 1, seq: number }
}

fn position_at(indexes: Vec<Index>) -> WatchPosition {
    WatchPosition { ring: RingId(1), indexes, progress: BTreeMap::new() }
}

fn plain_watch() -> KeyWatch {
    KeyWatch::new(WatchSource::History(Scope::Keys, Key::new(b"")), Arc::from([Key::new(b"")]))
}

/// What a consumer has got, and how often it has met each case.
#[derive(Default)]
struct Consumer {
    has: BTreeSet<(Key, Index)>,
    /// The number of events of each transaction.
    counts: BTreeMap<u64, usize>,
    /// The counts after each batch that was marked. They are checked when all transactions have ended.
    marked: Vec<BTreeMap<u64, usize>>,
    met: BTreeMap<&'static str, usize>,
}

impl Consumer {
    fn add(&mut self, event: &WatchEvent) {
        let later =
            self.has.range((event.name.clone(), event.index)..=(event.name.clone(), Index::MAX)).next();
        assert_eq!(later, None, "{event:?} is repeated or out of order");
        self.has.insert((event.name.clone(), event.index));
        *self.counts.entry(event.version).or_default() += 1;
    }

    fn meet(&mut self, case: &'static str, is_met: bool) {
        *self.met.entry(case).or_default() += usize::from(is_met);
    }

    /// Takes a batch. Returns whether it had events.
    fn take(&mut self, assembler: &mut Assembler, events_max: usize) -> bool {
        let batch = assembler.take(events_max);
        batch.events.iter().for_each(|(_, event)| self.add(event));
        if assembler.is_consistent() {
            self.marked.push(self.counts.clone());
        }
        self.meet("marked", assembler.is_consistent() && !batch.events.is_empty());
        self.meet("partial", batch.is_partial);
        self.meet("ahead", !assembler.position().1.ahead.is_empty());
        self.meet("read again", !assembler.due.is_empty());
        self.meet("passing", matches!(assembler.mode, Mode::Passing(_)));
        !batch.events.is_empty()
    }

    fn check_marks(&self, ring: &Ring, seed: u64) {
        for counts in &self.marked {
            for (number, count) in counts {
                assert_eq!(ring.sizes[number], *count, "seed {seed}: a copy has a part of {number}");
                let missing = ring.sources[number].iter().find(|source| !counts.contains_key(*source));
                assert_eq!(missing, None, "seed {seed}: a copy has {number} without what it has read");
            }
        }
    }
}

fn run(seed: u64, limits: AssemblyLimits, omits_places: bool) -> Consumer {
    let mut dice = Dice(ChaCha8Rng::seed_from_u64(seed));
    let (mut ring, mut consumer) = (Ring { omits_places, ..Ring::default() }, Consumer::default());
    let advance = |ring: &mut Ring, dice: &mut Dice, steps: usize| {
        for _ in 0..steps {
            if ring.running.len() < 5 && ring.started < 150 {
                ring.begin(dice);
            } else if !ring.running.is_empty() {
                ring.step(dice);
            }
        }
    };
    // The watch starts between the parts of transactions, and some steps behind.
    advance(&mut ring, &mut dice, 40);
    ring.events().for_each(|(_, event)| consumer.add(event));
    let mut assembler = Assembler::new(position_at(ring.heads()), Assembly::default(), limits);
    loop {
        let steps = [0, 1, 2, 5, 60][dice.below(5)];
        advance(&mut ring, &mut dice, steps);
        let has_ended = ring.started == 150 && ring.running.is_empty();
        let events_max = [1, 4, 1000][dice.below(3)];
        if consumer.take(&mut assembler, events_max) {
            if !has_ended && dice.one_in(12) {
                let (position, assembly) = assembler.position();
                assembler = Assembler::new(position, assembly, limits);
            }
            continue;
        }
        if assembler.needs_ends() && (has_ended || dice.one_in(2)) {
            assembler.set_ends(&ring.heads());
            continue;
        }
        match ring.answer(&mut dice, &assembler.request(&plain_watch()), has_ended) {
            Some(changes) => assembler.accept(changes),
            // A feed answers without news too, after a while. Only the passing of events may depend on that.
            None if has_ended && matches!(assembler.mode, Mode::Passing(_)) => {
                assembler.passed = Some((Vec::new(), position_at(ring.heads())));
            }
            None if has_ended => break,
            None => {}
        }
        let buffer = &assembler.buffer;
        assert!(buffer.entry_bytes <= limits.entry_bytes, "seed {seed}");
        // One entry or transaction may exceed each of the two allowances.
        assert!(
            buffer.event_bytes <= 2 * limits.event_bytes + 12 * 300,
            "seed {seed}: {}",
            buffer.event_bytes
        );
    }
    assert_eq!(consumer.has.len(), ring.events().count(), "seed {seed}: it waits for ever: {assembler:?}");
    assert!(assembler.is_consistent(), "seed {seed}: {assembler:?}");
    assert_eq!((assembler.buffer.event_bytes, assembler.buffer.entry_bytes), (0, 0), "seed {seed}");
    consumer.check_marks(&ring, seed);
    consumer
}

/// Runs seeds, and checks that they have met these cases.
fn run_seeds(seeds: u64, limits: AssemblyLimits, omits_places: bool, expected: &[&str]) {
    let mut met = BTreeMap::<&str, usize>::new();
    for seed in 0..seeds {
        for (case, count) in run(seed, limits, omits_places).met {
            *met.entry(case).or_default() += count;
        }
    }
    assert!(expected.iter().all(|case| met[case] > 0), "{met:?}");
}

fn run_all_kinds(seeds: u64) {
    run_seeds(seeds, GENEROUS, false, &["marked", "ahead"]);
    run_seeds(seeds, GENEROUS, true, &["marked", "ahead"]);
    let small = AssemblyLimits { event_bytes: 600, transaction_events: 2, ..GENEROUS };
    run_seeds(seeds, small, false, &["marked", "read again", "partial"]);
    run_seeds(seeds, AssemblyLimits { entry_bytes: 4000, ..small }, true, &["marked", "passing"]);
}

#[test]
fn each_event_comes_once_and_a_marked_copy_is_the_result_of_whole_transactions() {
    run_all_kinds(12);
}

#[test]
#[ignore = "slow"]
fn that_holds_for_many_seeds() {
    run_all_kinds(1000);
}

#[test]
fn an_entry_that_fits_no_message_is_passed_on_without_the_mark() {
    let assembly = Assembly { is_consistent: true, ..Assembly::default() };
    let mut assembler = Assembler::new(position_at(vec![4, 4]), assembly, GENEROUS);
    let piece = |name: &[u8], is_last: bool| {
        let event = WatchEvent::new(7, EventKind::Applied(Cause::Transaction(None)), Key::new(name), 7);
        let mut position = position_at(vec![4, if is_last { 7 } else { 4 }]);
        position.progress.extend((!is_last).then(|| (id(1), Progress { passed: 1, ..Progress::default() })));
        let (unreachable, lag, watermarks) = Default::default();
        KeyChanges { events: vec![(id(1), event)], position, unreachable, lag, watermarks }
    };
    assembler.accept(piece(b"a", false));
    assert_eq!((assembler.take(9).events.len(), assembler.is_consistent()), (0, false));
    assert_eq!(assembler.request(&plain_watch()).position, Some(position_at(vec![4, 4])));
    for (name, is_last) in [(b"a", false), (b"b", true)] {
        assert!(!assembler.needs_ends());
        assembler.accept(piece(name, is_last));
        assert_eq!((assembler.take(9).events.len(), assembler.is_consistent()), (1, false));
    }
    assert!(assembler.needs_ends());
}
