use crate::backup::{BackupEntry, BackupPosition};
use crate::collection::CollectionItem;
use crate::recovery::RECOVERY_EPOCH_SHIFT;
use crate::restore::{RestoreId, RestoreStep, stage_id};
use crate::standby::{EXPIRY_MARK, StagedChange, StandbyStep};
use crate::testing::{TestLog, key, put};
use crate::{Action, CommandResult, IncomingSnapshot, LeaseId, Records, Value};
use proptest::prelude::*;
use std::collections::BTreeMap;

type Point = BTreeMap<BackupPosition, BackupEntry>;

fn step(log: &mut TestLog, stage: u64, step: StandbyStep) -> CommandResult {
    let result = log.execute(Action::Restore { id: stage_id(stage), step: RestoreStep::Standby(step) });
    assert_eq!(log.records.violation(), None);
    result
}

fn is_done(result: &CommandResult) -> bool {
    matches!(result, CommandResult::Done { .. })
}

fn apply(log: &mut TestLog, stage: u64) {
    let mut result = CommandResult::Committed;
    while result == CommandResult::Committed {
        result = step(log, stage, StandbyStep::Apply);
    }
    assert!(is_done(&result), "{result:?}");
}

fn plain(name: &str, value: i64, expires_at_ms: Option<u64>) -> BackupEntry {
    BackupEntry::Key { key: key(name), value: Value::int(value), version: 50, ttl_ms: expires_at_ms }
}

fn item(name: &str, item_key: &str, revision: u64, lease: i64) -> BackupEntry {
    let item = CollectionItem {
        key: key(item_key),
        value: Some(Value::string(item_key)),
        create_revision: revision,
        mod_revision: revision,
        version: 1,
        lease: LeaseId(lease),
    };
    BackupEntry::Item { collection: key(name), item }
}

fn lease(name: &str, id: i64) -> BackupEntry {
    BackupEntry::Lease { collection: key(name), lease: LeaseId(id), ttl_s: 9 }
}

fn puts(entries: impl IntoIterator<Item = BackupEntry>) -> StandbyStep {
    StandbyStep::Stage(entries.into_iter().map(StagedChange::Put).collect())
}

/// A standby whose point 1 has these entries.
fn standby(entries: impl IntoIterator<Item = BackupEntry>) -> TestLog {
    let mut log = TestLog::new();
    assert!(is_done(&step(&mut log, 1, StandbyStep::Reset { first_version: 100 })));
    assert!(is_done(&step(&mut log, 1, puts(entries))));
    apply(&mut log, 1);
    log
}

fn begin(point: u64) -> StandbyStep {
    StandbyStep::Begin { point, first_version: 100 }
}

const PROMOTE: StandbyStep = StandbyStep::Promote { first_version: 5000, now_ms: 70_000 };

fn content(records: &mut Records, index: u64) -> Point {
    let (mut point, mut after) = (Point::new(), None);
    loop {
        let page = records.standby_page(index, after.as_ref(), 100).unwrap();
        point.extend(page.entries.into_iter().map(|entry| (entry.position(), entry)));
        after = page.next;
        if after.is_none() {
            return point;
        }
    }
}

fn point() -> impl Strategy<Value = Point> {
    let entry = (0..4u8, 0..6u8, 0..3i64, 0..2u8).prop_map(|(kind, name, value, collection)| {
        let (name, collection) = (format!("k{name}"), format!("c{collection}"));
        match kind {
            0 => vec![plain(&name, value, (value == 2).then_some(90_000))],
            1 => vec![item(&collection, &name, 10 + value.cast_unsigned(), 0)],
            2 => vec![item(&collection, &name, 20, value + 1), lease(&collection, value + 1)],
            _ => {
                vec![BackupEntry::Quota { collection: key(&collection), quota_bytes: value.cast_unsigned() }]
            }
        }
    });
    proptest::collection::vec(entry, 0..20)
        .prop_map(|entries| entries.into_iter().flatten().map(|entry| (entry.position(), entry)).collect())
}

proptest! {
    /// Every name of the former point is deleted after the puts, as the follower may do. Earlier steps arrive
    /// again at random.
    #[test]
    fn a_standby_and_its_snapshots_hold_exactly_each_point_whichever_steps_arrive_late(
        points in proptest::collection::vec(point(), 2..5),
        mut noise in proptest::collection::vec(any::<prop::sample::Index>(), 60),
    ) {
        let mut log = standby(points[0].values().cloned());
        let mut sent = vec![(1, StandbyStep::Reset { first_version: 100 }), (1, puts(points[0].values().cloned()))];
        let (mut held, mut incoming) = (1, IncomingSnapshot::default());
        log.records.begin_bounded_snapshot(1, 1 << 20);
        for (number, pair) in (1..).zip(points.windows(2)) {
            let (abandoned, stage) = (2 * number, 2 * number + 1);
            let deletes = StandbyStep::Stage(pair[0].keys().cloned().map(StagedChange::Delete).collect());
            let staging = [
                (abandoned, begin(held)),
                (abandoned, puts([plain("abandoned", 1, None), item("c0", "abandoned", 5, 0)])),
                (stage, begin(held)),
                (stage, puts(pair[1].values().cloned())),
                (stage, deletes),
            ];
            for (stage, next) in staging {
                prop_assert!(is_done(&step(&mut log, stage, next.clone())));
                sent.push((stage, next));
                prop_assert_eq!(&content(&mut log.records, log.index), &pair[0]);
            }
            let mut result = CommandResult::Committed;
            while result == CommandResult::Committed {
                result = step(&mut log, stage, StandbyStep::Apply);
                if let Some((late, again)) = noise.pop().map(|index| index.get(&sent).clone()) {
                    step(&mut log, late, again);
                }
                if let Some(mut copy) = incoming.receive(log.records.next_chunk(1, 60).unwrap()) {
                    copy.settle_fully();
                    prop_assert_eq!(copy.violation(), None);
                    prop_assert_eq!(copy.digest(None, 1 << 20), log.records.digest(None, 1 << 20));
                    incoming = IncomingSnapshot::default();
                    log.records.begin_bounded_snapshot(1, 1 << 20);
                }
            }
            sent.push((stage, StandbyStep::Apply));
            held = stage;
            prop_assert_eq!(&content(&mut log.records, log.index), &pair[1]);
        }
        let fresh = standby(points[points.len() - 1].values().cloned());
        let sizes = |records: &Records| {
            Vec::from_iter(records.collections().iter().map(|(name, c)| (name.clone(), c.len(), c.bytes())))
        };
        prop_assert_eq!(sizes(&log.records), sizes(&fresh.records));
        prop_assert_eq!(log.records.collections().staged().count(), 0);
    }
}

#[test]
fn a_promotion_discards_a_stage_that_is_not_committed_and_refuses_one_that_is_half_applied() {
    let many = || puts((0..10).map(|n| plain(&format!("new{n}"), n, None)));
    let mut log = standby([plain("old", 1, None)]);
    step(&mut log, 2, begin(1));
    step(&mut log, 2, many());
    assert_eq!(step(&mut log, 2, PROMOTE), CommandResult::Aborted);
    assert!(is_done(&step(&mut log, 1, PROMOTE)));
    assert_eq!((log.records.len(), log.records.collections().staged().count()), (1, 0));
    for late in [StandbyStep::Reset { first_version: 1 }, begin(1), many(), StandbyStep::Apply] {
        assert_eq!(step(&mut log, 3, late), CommandResult::Aborted);
    }

    let mut log = standby([plain("old", 1, None)]);
    step(&mut log, 2, begin(1));
    step(&mut log, 2, many());
    assert_eq!(step(&mut log, 2, StandbyStep::Apply), CommandResult::Committed);
    for (stage, early) in [(1, PROMOTE), (2, PROMOTE), (3, begin(1)), (2, many())] {
        assert_eq!(step(&mut log, stage, early), CommandResult::Aborted);
    }
    apply(&mut log, 2);
    assert!(is_done(&step(&mut log, 2, PROMOTE)));
    assert_eq!(log.records.len(), 11);
}

#[test]
fn a_stage_that_a_forced_recovery_has_interrupted_is_not_applied() {
    let mut log = standby([plain("old", 1, None)]);
    step(&mut log, 2, begin(1));
    log.index = 1 << RECOVERY_EPOCH_SHIFT;
    log.records.continue_at(log.index, 1000);
    assert_eq!(step(&mut log, 2, StandbyStep::Apply), CommandResult::Aborted);
    assert!(is_done(&step(&mut log, 1, PROMOTE)));
}

#[test]
fn a_standby_refuses_clients_and_restores_and_never_takes_over_a_partition_in_use() {
    let mut log = standby([]);
    assert_eq!(log.execute(put("k", Value::int(1))), CommandResult::Closed);
    for step in [RestoreStep::Begin { first_version: 1 }, RestoreStep::Finish, RestoreStep::Cancel] {
        for id in [stage_id(1), RestoreId { backup: 2, run: 3 }] {
            assert_eq!(log.execute(Action::Restore { id, step: step.clone() }), CommandResult::Aborted);
        }
    }
    let mut used = TestLog::new();
    used.execute(put("k", Value::int(1)));
    assert_eq!(step(&mut used, 1, StandbyStep::Reset { first_version: 1 }), CommandResult::Aborted);
}

#[test]
fn a_promotion_outdates_the_revisions_tokens_and_leases_of_the_source_and_counts_ttls_from_their_times() {
    let mut log = standby([
        plain("expired", 1, Some(70_000)),
        plain("expiring", 1, Some(72_500)),
        item("c", "job/8", 30, 8),
        item("c", "job/7", 40, 7),
        item("c", "other", 20, 7),
        lease("c", 7),
        lease("c", 8),
    ]);
    let result = step(&mut log, 1, PROMOTE);
    assert_eq!(result, CommandResult::Done { version: 5002, value: None });
    assert_eq!((log.records.iter().count(), log.records.logged_ttl_ms(&key("expiring"))), (1, Some(2500)));
    let collection = log.records.collections().get(&key("c")).into_owned();
    let tokens =
        ["job/8", "job/7", "other"].map(|name| collection.live_version(&key(name)).unwrap().create_revision);
    assert_eq!(tokens, [5000, 5001, 20]);
    assert!(collection.leases().all(|(_, lease)| lease.is_revived() && lease.ttl_s == 9));
    assert_eq!((collection.revision(), collection.compacted()), (5002, 5002));
    assert!(log.records.collections().get(&key("absent")).compacted() >= 5002);
    assert_eq!(log.records.lookup(&key("absent")).removed, 5002);

    assert!(is_done(&step(&mut log, 1, PROMOTE)));
    assert_eq!(log.records.logged_ttl_ms(&key("expiring")), Some(2500), "a repetition changes nothing");
}

#[test]
fn a_promotion_ends_the_ttl_leases_whose_time_has_passed() {
    let timed = |id, at_ms| BackupEntry::Lease {
        collection: key("c"),
        lease: LeaseId(id),
        ttl_s: EXPIRY_MARK | at_ms,
    };
    let mut log = standby([
        item("c", "expired", 20, 1),
        item("c", "expiring", 21, 2),
        item("c", "held", 22, 3),
        timed(1, 70_000),
        timed(2, 72_500),
        lease("c", 3),
    ]);
    assert!(is_done(&step(&mut log, 1, PROMOTE)));
    let collection = log.records.collections().get(&key("c")).into_owned();
    let ttls: Vec<_> = collection.leases().map(|(id, lease)| (id.0, lease.ttl_s)).collect();
    assert_eq!(ttls, [(2, 3), (3, 9)]);
    assert_eq!((collection.len(), collection.value(&key("expired"))), (2, None));
}

#[test]
fn a_promotion_converts_many_ttl_leases_in_slices_and_opens_with_the_last() {
    let timed = |id: i64| BackupEntry::Lease {
        collection: key("c"),
        lease: LeaseId(id),
        ttl_s: EXPIRY_MARK | if id % 2 == 0 { 75_000 } else { 1 },
    };
    let of_first = (0..9).map(|i| item("c", &format!("many/{i}"), 20, 1));
    let of_others = (2..10).map(|id| item("c", &format!("one/{id}"), 20, id));
    let mut log = standby(of_first.chain(of_others).chain((1..10).map(timed)));
    let mut steps = 0;
    while step(&mut log, 1, PROMOTE) == CommandResult::Committed {
        assert!(log.records.standby_state().is_some());
        steps += 1;
        // A replica that has begun with a snapshot does not know where the last step has stopped.
        if steps == 3 {
            log.records.leases_started_until = None;
        }
    }
    assert_eq!((steps, log.records.standby_state()), (5, None));
    let collection = log.records.collections().get(&key("c")).into_owned();
    let ttls: Vec<_> = collection.leases().map(|(id, lease)| (id.0, lease.ttl_s)).collect();
    assert_eq!((collection.len(), ttls), (4, vec![(2, 5), (4, 5), (6, 5), (8, 5)]));
}
