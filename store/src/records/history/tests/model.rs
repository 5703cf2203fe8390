//! Random logs: a consumer that applies the events has the state, and a replica from a snapshot has the same
//! events.

use super::{administer, put_for, set_rules};
use crate::admin::AdminStep;
use crate::collection::{KeyRange, Op};
use crate::history::{Cause, Event, HistoryStep, Loss, Rule, Rules, Scope, Trim};
use crate::testing::{TestLog, blob, change, conclude, key, prepare, put, put_op, rule, tx, txn};
use crate::transaction::access::Access;
use crate::{Change, Command, Condition, IncomingSnapshot, Index, Intent, Key, Records, Value};
use proptest::prelude::*;
use std::collections::BTreeMap;

const KEYS: [&str; 5] = ["a/1", "a/2", "b/1", "b/2", "x"];
const KINDS: u8 = 20;

/// Each plain key with its version, value and TTL.
type State = BTreeMap<Key, (Index, Option<Value>, Option<u64>)>;

fn state(records: &Records) -> State {
    let ttl_ms = |key: &Key| records.expiring().get(key).map(|(_, ttl_ms)| *ttl_ms);
    records
        .iter()
        .map(|(key, record)| (key.clone(), (record.version, record.to_value(), ttl_ms(key))))
        .collect()
}

fn rules(revision: Index, b_created: Option<Index>) -> Rules {
    let b = b_created.map(|created| Rule { created, bytes_max: 1000, ..rule(Scope::Keys, "b/") });
    let all = [Some(rule(Scope::Keys, "a/")), b, Some(rule(Scope::Collections, ""))];
    Rules { revision, all: all.into_iter().flatten().collect() }
}

fn command(log: &TestLog, kind: u8, name: &str, n: u8) -> Command {
    let (seq, value, always) = (u64::from(n % 3), Value::int(n.into()), Condition::Always);
    let intents = [
        Intent::Put(value.clone()),
        Intent::PutKeepingTtl(value.clone()),
        Intent::PutFor(value.clone(), 7),
        Intent::Delete,
    ];
    let write = Access::Write(intents[usize::from(n / 3) % 4].clone());
    let action = match kind {
        0 | 1 => put(name, value),
        2 | 3 => put_for(name, n.into()),
        4 => change(name, Change::Delete { condition: always }),
        5 => change(name, Change::SetTtl { ttl_ms: (seq > 0).then_some(seq), condition: always }),
        6 => change(name, Change::Increment { by: value, ttl_ms: Some(5) }),
        7 => prepare(seq, name, write),
        8 => prepare(seq + 3, name, Access::Read),
        9 => conclude((n > 99).then(|| tx(seq)), None, name, write),
        10 | 11 => return Command::FinishTx { tx: tx(u64::from(n % 6)), commits: n > 99 },
        12 | 13 => {
            let all = log.records.expiring().iter().map(|(key, (version, _))| (key.clone(), *version));
            return Command::Expire { keys: all.collect() };
        }
        14 => txn((0..n % 20).map(|i| put_op(&i.to_string(), blob(1))).collect()),
        15 => txn(vec![Op::Delete { span: KeyRange::all(), include_previous: false }]),
        16 if n > 99 => administer(AdminStep::Delete),
        16 => return Command::Compact { collection: key("c"), first: log.index + 1 },
        17 | 18 => {
            let queues = log.records.history().queues();
            let (queue, up_to) =
                (queues[usize::from(n) % queues.len()].id(), log.index.saturating_sub(u64::from(n % 16)));
            let hot_keys = if kind == 17 { vec![key(name)] } else { Vec::new() };
            return Command::History(HistoryStep::Trim(Trim { queue, up_to, loss: Loss::Memory, hot_keys }));
        }
        _ => return Command::History(HistoryStep::SetRules(rules(log.index, (seq > 0).then_some(seq)))),
    };
    log.command(action)
}

/// Checks the events of the last entry against what it has changed, and returns them.
fn checked_events(log: &TestLog, mut copy: State) -> Vec<Event> {
    let history = log.records.history();
    let of_entry = history.queues().iter().flat_map(|queue| queue.after(log.index - 1).into_iter().flatten());
    let events: Vec<Event> = of_entry.cloned().collect();
    let (of_collection, of_keys): (Vec<&Event>, Vec<&Event>) =
        events.iter().partition(|event| event.key == key("c"));
    for event in of_keys {
        let new = (event.version, event.value.clone(), event.ttl_ms);
        let former = if event.value.is_some() {
            copy.insert(event.key.clone(), new.clone())
        } else {
            copy.remove(&event.key)
        };
        assert!(
            former != Some(new) && (former.is_some() || event.value.is_some()),
            "{event:?} changes nothing"
        );
        assert!(former.is_none_or(|(version, ..)| version < event.version), "{event:?} goes back");
    }
    let mut current = state(&log.records);
    for all in [&mut copy, &mut current] {
        all.retain(|key, _| history.queue(Scope::Keys, key).is_some());
    }
    assert_eq!(copy, current, "{events:?}");
    // A collection that is missing or emptied can have this revision from a deletion.
    let collection = log.records.collections().get(&key("c"));
    let has_changed = collection.revision() == log.index && collection.compacted() <= log.index;
    let changed = of_collection.iter().filter(|event| event.cause == Cause::CollectionChanged);
    assert_eq!(
        changed.map(|event| event.version).collect::<Vec<_>>(),
        Vec::from_iter(has_changed.then_some(log.index))
    );
    events
}

/// Checks that each queue has exactly the recorded events of each key after that key's floor, and refuses
/// earlier positions.
fn check_queues(records: &Records, recorded: &[Event]) {
    for queue in records.history().queues() {
        let scope = |event: &Event| if event.key == key("c") { Scope::Collections } else { Scope::Keys };
        let covered = || recorded.iter().filter(|e| queue.rule().covers(scope(e), &e.key));
        let floor = queue.floor().index;
        assert!(queue.after(floor).unwrap().eq(covered().filter(|e| e.index > floor)));
        for name in KEYS.into_iter().chain(["c"]).map(key) {
            let (floor, prefixes) = (queue.floor_of(&name).index, [name.clone()]);
            let kept = queue.after_for(floor, &prefixes).unwrap().filter(|e| e.key == name);
            assert!(kept.eq(covered().filter(|e| e.key == name && e.index > floor)), "{name:?}");
            assert!(queue.after_for(floor - 1, &prefixes).is_err());
        }
        assert_eq!(queue.bytes(), queue.back_from(Index::MAX).map(Event::memory_bytes).sum::<usize>());
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]

    #[test]
    #[ignore = "slow, but in the gate"]
    fn the_events_are_exactly_the_changes_at_every_replica(
        steps in proptest::collection::vec((0..KINDS, 0..KEYS.len(), any::<u8>()), 1..200)
    ) {
        let mut log = TestLog::new();
        set_rules(&mut log, 1, rules(1, Some(1)).all);
        let (mut recorded, mut incoming, mut replica) = (Vec::new(), IncomingSnapshot::default(), None::<Records>);
        log.records.begin_bounded_snapshot(1, 4000);
        for (kind, name, n) in steps {
            let command = command(&log, kind, KEYS[name], n);
            let before = state(&log.records);
            log.apply(&command);
            recorded.extend(checked_events(&log, before));
            check_queues(&log.records, &recorded);
            if let Some(replica) = &mut replica {
                replica.apply(log.index, &command);
                replica.settle_fully();
                check_queues(replica, &recorded);
                prop_assert_eq!(replica.history().outline(), log.records.history().outline());
            }
            // The chunks lag behind the writes, so trims and changes of the rules overtake the cursor.
            if n % 2 == 0 {
                let chunk = log.records.next_chunk(1, 900).expect("the snapshot is open");
                let chunk = postcard::from_bytes(&postcard::to_vec(&chunk).unwrap()).unwrap();
                if let Some(copy) = incoming.receive(chunk) {
                    prop_assert_eq!((copy.digest(None, usize::MAX), copy.violation()), (log.records.digest(None, usize::MAX), None));
                    prop_assert_eq!(copy.history().bytes(), log.records.history().bytes());
                    (replica, incoming) = (Some(copy), IncomingSnapshot::default());
                    log.records.begin_bounded_snapshot(1, 4000);
                }
            }
        }
        prop_assert_eq!(log.records.violation(), None);
    }
}
