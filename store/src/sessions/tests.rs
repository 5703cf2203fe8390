use super::*;
use crate::collection::KeyRange;
use crate::patch::Patch;
use crate::testing::{SESSION, TestLog, blob, change, key, put, put_op, range_op, txn};
use crate::{Action, Change, Command, Condition, Data, IncomingSnapshot, Intent, ObservedState, Value};
use std::assert_matches;

/// A log whose gateway acknowledges nothing, like one that an earlier release may have written.
fn unacknowledged() -> TestLog {
    TestLog { acks: false, ..TestLog::new() }
}

fn cached(log: &TestLog) -> usize {
    log.records.sessions().iter().map(|(_, session)| session.wire_bytes()).sum()
}

#[test]
fn refusals_carry_the_value_but_keep_no_large_one_alive() {
    let document = Value::encode(&Data::Object([("text".to_owned(), blob(1 << 20).decode())].into()));
    let refused = [
        Change::Patch { patch: Patch::Operations(Value::int(1)), condition: Condition::Always },
        Change::TestAndSet { old: Value::int(1), new: Value::int(2) },
        Change::Put { value: Value::int(1), condition: Condition::Absent },
        Change::Delete { condition: Condition::Version(1) },
        Change::AddOnNumber { by: Value::int(1) },
        Change::AddDelOnList { add: Value::int(1), remove: Value::int(1) },
    ];
    let mut log = unacknowledged();
    log.execute(put("k", document.clone()));
    for action in refused.map(|refused| change("k", refused)) {
        let command = log.command(action.clone());
        let first = log.apply(&command);
        assert_matches!(&first, CommandResult::Refused { value: Some(v), .. } if *v == document);
        assert!(!first.is_truncated(&action));
        assert!(log.apply(&command).is_truncated(&action));
    }
    assert_eq!(cached(&log), 0);
}

#[test]
fn a_retry_gets_a_small_result_whole() {
    let mut log = unacknowledged();
    log.execute(put("k", blob(2000)));
    for name in ["k", "missing"] {
        let action = change(name, Change::TestAndSet { old: Value::int(1), new: Value::int(2) });
        let command = log.command(action.clone());
        let first = log.apply(&command);
        assert!(!first.is_truncated(&action));
        assert_eq!(log.apply(&command), first);
    }
}

#[test]
fn every_kind_of_result_is_counted_and_bounded_until_it_is_acknowledged() {
    let long = |n: u8| crate::Key::new(&[n; 60_000]);
    let stale = (0..16).map(|n| (long(n), ObservedState::Version(1), Intent::Keep)).collect();
    let kinds = [
        txn(vec![range_op(KeyRange::all())]),
        txn(vec![put_op("k", blob(1 << 20))]),
        Action::Commit { keys: stale, op: None },
        change("sum", Change::AddOnNumber { by: Value::int(0) }),
        change("small", Change::Delete { condition: Condition::Absent }),
    ];
    for action in kinds {
        let mut log = TestLog::new();
        log.execute(txn(vec![put_op("k", blob(1 << 20))]));
        log.execute(put("sum", Value::encode(&Data::Int(num_bigint::BigInt::from(1) << 500_000))));
        log.execute(put("small", blob(4000)));
        log.acks = false;
        let mut returned = 0;
        while returned < RESULTS_BYTES_MAX + (2 << 20) {
            let result = log.execute(action.clone());
            assert!(!result.is_truncated(&action), "the first reply is always whole");
            returned += result.wire_bytes();
        }
        assert!((RESULTS_BYTES_MAX * 9 / 10..=RESULTS_BYTES_MAX).contains(&cached(&log)));
        let uncounted = log.records.bytes() - log.records.collections().bytes();
        assert!(uncounted >= cached(&log));
        let last = log.command(action.clone());
        log.apply(&last);
        let data = log.records.collections().clone();
        assert!(log.apply(&last).is_truncated(&action));
        assert_eq!(*log.records.collections(), data, "a retry is not applied again");

        log.acks = true;
        log.execute(Action::Commit { keys: Vec::new(), op: None });
        assert_eq!(log.records.sessions().results_bytes(), SLOT_BYTES);
        log.apply(&Command::CloseSession { session: SESSION });
        assert_eq!((log.records.sessions().results_bytes(), log.records.violation()), (0, None));
    }
}

#[test]
fn the_results_in_a_snapshot_of_an_earlier_release_are_bounded_on_arrival() {
    let refusal = CommandResult::Refused {
        refusal: crate::ChangeRefusal::Exists,
        version: 2,
        value: Some(blob(1 << 20)),
    };
    let results = vec![(1, refusal), (2, CommandResult::Conflict(vec![key("k")]))];
    let mut log = TestLog::new();
    log.records.sessions.open.get_mut(&SESSION).unwrap().results = results;
    log.records.begin_snapshot(1);
    let chunk = log.records.next_chunk(1, usize::MAX).unwrap();
    let records = IncomingSnapshot::default().receive(chunk).unwrap();
    assert_eq!(records.sessions().get(SESSION).unwrap().wire_bytes(), 5);
}

mod named {
    use crate::sessions::named::CLOSED_GATEWAYS_MAX;
    use crate::testing::{TestLog, put};
    use crate::{Command, CommandResult, IncomingSnapshot, SessionName, SessionSeq, Value};
    use ring::{NodeId, to_u64};

    fn id(gateway: u64, nonce: u64) -> u64 {
        gateway << 40 | nonce
    }

    /// Applies an opening. The error is the floor of a refusal.
    fn open(log: &mut TestLog, gateway: u64, nonce: u64, generation: u64) -> Result<(), u64> {
        let name = SessionName { session: id(gateway, nonce), nonce, generation };
        let command = Command::OpenNamedSession { gateway: NodeId(gateway), name };
        let result = log.apply(&command);
        if let CommandResult::NameSpent { generation_floor } = result {
            return Err(generation_floor);
        }
        assert_eq!(result, CommandResult::Done { version: name.session, value: None });
        Ok(())
    }

    fn first_write(log: &mut TestLog, session: u64) -> CommandResult {
        let seq = SessionSeq { session, seq: 1, acked_up_to: 0 };
        log.apply(&Command::Execute { seq, action: put("k", Value::int(1)) })
    }

    fn replace_with_snapshot(log: &mut TestLog) {
        log.records.begin_bounded_snapshot(1, 1 << 20);
        let chunk = log.records.next_chunk(1, usize::MAX).unwrap();
        let copy = IncomingSnapshot::default().receive(chunk).expect("it is complete");
        assert_eq!(copy.digest(None, usize::MAX), log.records.digest(None, usize::MAX));
        log.records = copy;
    }

    #[test]
    fn a_first_write_is_applied_once_whenever_its_copies_arrive() {
        let mut log = TestLog::new();
        assert_eq!(first_write(&mut log, id(7, 5)), CommandResult::Closed);
        assert_eq!(open(&mut log, 7, 5, 1), Ok(()));
        let applied = first_write(&mut log, id(7, 5));
        assert_eq!(applied, CommandResult::Done { version: log.index, value: None });
        assert_eq!((open(&mut log, 7, 5, 1), first_write(&mut log, id(7, 5))), (Ok(()), applied));
        log.apply(&Command::CloseSession { session: id(7, 5) });
        replace_with_snapshot(&mut log);
        assert_eq!((open(&mut log, 7, 6, 1), open(&mut log, 8, 5, 1)), (Ok(()), Ok(())));
        assert_eq!(
            (open(&mut log, 7, 5, 1), first_write(&mut log, id(7, 5))),
            (Err(0), CommandResult::Closed)
        );
    }

    #[test]
    fn a_name_stays_spent_after_its_gateway_is_forgotten() {
        let (mut log, gateways) = (TestLog::new(), 10..10 + 5 * to_u64(CLOSED_GATEWAYS_MAX));
        assert_eq!(open(&mut log, 2, 1, 1), Ok(()));
        let (mut generation, mut used) = (1, Vec::new());
        for gateway in gateways {
            if let Err(floor) = open(&mut log, gateway, 1, generation) {
                generation = floor + 1;
                assert_eq!(open(&mut log, gateway, 1, generation), Ok(()));
            }
            log.apply(&Command::CloseSession { session: id(gateway, 1) });
            used.push((gateway, generation));
        }
        replace_with_snapshot(&mut log);
        assert_eq!(generation, 5);
        assert!(
            used.into_iter().all(|(gateway, generation)| open(&mut log, gateway, 1, generation).is_err())
        );
        assert_eq!(open(&mut log, 2, 1, 1), Ok(()), "an open session is still found");
        assert!(log.records.sessions.spent_names.unwrap().wire_bytes() <= 20 * (CLOSED_GATEWAYS_MAX + 2));
    }
}
