use super::*;
use crate::testing::{TestLog, change, edit, key};
use crate::{Change, CollectionEdit, Condition, Value};
use proptest::collection::vec;
use proptest::prelude::*;
use std::assert_matches;

const INTERVAL: Duration = Duration::from_mins(5);
const ROUND_BYTES: usize = 64 << 10;

fn at(ms: u64) -> Time {
    Time::from_millis(ms)
}

fn put_for(log: &mut TestLog, name: &str, ttl_ms: u64) -> Expiring {
    log.execute(change(name, Change::PutFor { value: Value::int(1), condition: Condition::Always, ttl_ms }));
    Expiring::Key(key(name), log.index)
}

fn grant(log: &mut TestLog, id: i64, ttl_s: u64) -> Expiring {
    log.execute(edit(CollectionEdit::Grant { lease: LeaseId(id), ttl_s }));
    Expiring::Lease(key("c"), LeaseId(id), log.index)
}

fn start(now_ms: u64, log: &TestLog) -> ExpiryTimers {
    let mut timers = ExpiryTimers::start(at(now_ms), &log.records, log.index, INTERVAL);
    while !timers.is_settled(&log.records) {
        timers.settle(at(now_ms), &log.records, &mut 100);
    }
    timers
}

fn apply(log: &mut TestLog, commands: Vec<Command>) {
    commands.iter().for_each(|command| drop(log.apply(command)));
    assert_eq!(log.records.violation(), None);
}

#[test]
fn nothing_expires_early_and_a_renewal_extends_the_deadline() {
    let mut log = TestLog::new();
    let expiring = put_for(&mut log, "k", 1000);
    let (mut timers, records) = (start(0, &log), &log.records);
    assert_eq!(timers.expiries(at(999), records, ROUND_BYTES), []);
    timers.schedule(at(999), records, expiring, Duration::from_secs(1));
    assert_eq!(timers.expiries(at(1000), records, ROUND_BYTES), []);
    assert_eq!(timers.next_deadline(), Some(at(1999)));
    assert_eq!(
        timers.expiries(at(1999), records, ROUND_BYTES),
        [Command::Expire { keys: vec![(key("k"), 2)] }]
    );
}

#[test]
fn compacted_history_is_purged_incrementally() {
    let (records, name, retention) = (Records::default(), key("c"), Duration::MAX / 4);
    let mut timers = ExpiryTimers::new(INTERVAL);
    for ms in [0, 1, 2] {
        timers.schedule_purge(at(ms), &name, 7);
        timers.schedule_purge(at(ms), &name, 7);
        assert_eq!(timers.compactions(at(ms), &records, retention), []);
        assert_eq!(timers.next_compaction(retention), Some(at(ms + 1)));
        let compact = Command::Compact { collection: name.clone(), first: 7 };
        assert_eq!(timers.compactions(at(ms + 1), &records, retention), [compact]);
    }
    assert!(timers.is_empty());
}

#[test]
fn a_mass_expiry_takes_rounds_of_bounded_size() {
    let mut log = TestLog::new();
    for n in 0..2000 {
        put_for(&mut log, &format!("{n:01000}"), 1000);
        grant(&mut log, n + 1, 1);
    }
    let mut timers = start(0, &log);
    while timers.is_due(at(1000), &log.records) {
        let round = timers.expiries(at(1000), &log.records, ROUND_BYTES);
        assert!(round.iter().map(Command::wire_bytes).sum::<usize>() < ROUND_BYTES + 1200);
        apply(&mut log, round);
    }
    assert_eq!((log.records.len(), log.records.collections().lease_count()), (0, 0));
}

#[test]
fn the_timers_of_overwritten_keys_do_not_pile_up() {
    let (mut log, mut timers) = (TestLog::new(), ExpiryTimers::new(INTERVAL));
    for ms in 0..10_000 {
        let expiring = put_for(&mut log, "k", 3_600_000);
        timers.schedule(at(ms), &log.records, expiring, Duration::from_hours(1));
    }
    assert!(timers.timers.len() + timers.checks.len() < 3 * STALE_TIMERS_MAX);
}

#[test]
fn only_long_ttls_are_logged_periodically_and_a_new_leader_continues_from_there() {
    let mut log = TestLog::new();
    let (short, long) = (grant(&mut log, 1, 300), grant(&mut log, 2, 1000));
    let long_key = put_for(&mut log, "k", 1_000_000);
    let mut timers = start(0, &log);
    timers.schedule(at(200_000), &log.records, short.clone(), INTERVAL);
    assert!(
        !timers.is_due(at(299_999), &log.records) && timers.take_checkpoint_due(at(300_000), &log.records)
    );
    let commands = timers.checkpoints(at(300_000), &log.records, true, ROUND_BYTES);
    apply(&mut log, commands);
    assert!(timers.is_checkpointed(&long) && !timers.is_checkpointed(&short));

    let next = start(5, &log);
    let left = [&short, &long, &long_key]
        .map(|expiring| next.remaining(at(5), &log.records, expiring).map(|d| d.as_secs()));
    assert_eq!(left, [Some(300), Some(700), Some(700)]);
    assert!(next.is_checkpointed(&long) && !next.is_checkpointed(&short));
}

#[test]
fn a_key_that_is_written_again_does_not_inherit_a_logged_age() {
    let mut log = TestLog::new();
    put_for(&mut log, "k", 1000);
    put_for(&mut log, "other", 1000);
    let commands = start(0, &log).checkpoints(at(900), &log.records, false, ROUND_BYTES);
    apply(&mut log, commands);
    put_for(&mut log, "k", 1000);
    assert_eq!(["k", "other"].map(|name| log.records.logged_ttl_ms(&key(name))), [Some(1000), Some(100)]);
}

#[test]
fn a_counter_keeps_its_timer_and_its_logged_age() {
    let add = || change("k", Change::AddOnNumberFor { by: Value::int(1), ttl_ms: 5000 });
    let mut log = TestLog::new();
    put_for(&mut log, "k", 1000);
    let mut timers = start(0, &log);
    let commands = timers.checkpoints(at(900), &log.records, false, ROUND_BYTES);
    apply(&mut log, commands);
    log.execute(add());
    log.records.check_snapshot();
    assert!(log.records.is_expiring(&key("k"), log.index));
    assert_eq!(start(0, &log).next_deadline(), Some(at(100)), "a new leader continues the TTL");

    let commands = timers.expiries(at(1000), &log.records, ROUND_BYTES);
    apply(&mut log, commands.clone());
    assert!(log.records.is_empty());
    log.execute(add());
    apply(&mut log, commands);
    assert_eq!(log.records.logged_ttl_ms(&key("k")), Some(5000), "a repeated expiry spares the next counter");
}

#[test]
fn the_checkpoint_of_very_many_keys_is_small() {
    let (mut log, mut timers) = (TestLog::new(), ExpiryTimers::new(INTERVAL));
    for n in 0..20_000 {
        let expiring = put_for(&mut log, &n.to_string(), 1 << 40);
        timers.schedule(at(n * 100_000), &log.records, expiring, Duration::from_millis(1 << 40));
    }
    for (bytes_max, expected_max) in [(ROUND_BYTES, 10_000), (1000, 1100)] {
        let commands = timers.checkpoints(at(2_000_000_000), &log.records, true, bytes_max);
        assert_matches!(&commands[..], [one] if one.wire_bytes() < expected_max);
    }
}

#[test]
fn many_leases_are_checkpointed_started_and_swept_in_slices() {
    let mut log = TestLog::new();
    let leases: Vec<_> = (1..=500).map(|id| grant(&mut log, id, 1000)).collect();
    let (mut timers, round_bytes) = (start(0, &log), 100 * LeaseCheckpoint::BYTES);
    let mut rounds = vec![timers.checkpoints(at(400_000), &log.records, true, round_bytes)];
    while timers.is_checkpointing() {
        rounds.push(timers.more_checkpoints(&log.records, round_bytes));
    }
    assert_eq!(rounds.len(), 5);
    apply(&mut log, rounds.concat());

    let mut next = ExpiryTimers::start(at(0), &log.records, log.index, INTERVAL);
    assert!(next.timers.len() <= IMMEDIATE_STEPS);
    assert!(
        leases
            .iter()
            .all(|lease| next.remaining(at(0), &log.records, lease) == Some(Duration::from_mins(10)))
    );
    let renewed = &leases[499];
    next.resume(at(0), &log.records, renewed);
    assert!(next.is_checkpointed(renewed), "a renewal before the lease's turn has to be logged too");
    next.schedule(at(0), &log.records, renewed.clone(), Duration::from_secs(1000));
    next.settle(at(0), &log.records, &mut 2000);
    assert_eq!(next.expiries(at(599_999), &log.records, ROUND_BYTES), []);
    let expired = next.expiries(at(600_000), &log.records, ROUND_BYTES);
    assert_eq!(expired.len(), 499);

    apply(&mut log, expired);
    assert!(!next.is_settled(&log.records));
    next.settle(at(600_000), &log.records, &mut 2000);
    assert!(next.is_settled(&log.records) && next.timers.contains_key(renewed));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// Each step lets time pass, and then writes a key or hands over to a leader with another clock.
    #[test]
    fn logged_ages_are_never_too_high_and_little_too_low(steps in vec((0..20_000u64, 0..10u8), 1..300)) {
        const TTL_MS: u64 = 1 << 40;
        let (mut log, mut timers) = (TestLog::new(), ExpiryTimers::new(INTERVAL));
        let (mut real_ms, mut clock_ms, mut written) = (0, 0, Vec::new());
        for (n, (pause_ms, kind)) in steps.into_iter().enumerate() {
            (real_ms, clock_ms) = (real_ms + pause_ms, clock_ms + pause_ms);
            if kind > 0 {
                let expiring = put_for(&mut log, &n.to_string(), TTL_MS);
                timers.schedule(at(clock_ms), &log.records, expiring, Duration::from_millis(TTL_MS));
                written.push((key(&n.to_string()), real_ms));
                continue;
            }
            let commands = timers.checkpoints(at(clock_ms), &log.records, false, ROUND_BYTES);
            apply(&mut log, commands);
            for (key, written_ms) in &written {
                let (age_ms, logged_ms) = (real_ms - written_ms, TTL_MS - log.records.logged_ttl_ms(key).unwrap());
                prop_assert!(logged_ms <= age_ms && logged_ms + 100 >= age_ms - age_ms / 32, "{logged_ms} for {age_ms}");
            }
            clock_ms = pause_ms;
            timers = start(clock_ms, &log);
        }
    }
}
