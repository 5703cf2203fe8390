use crate::restore::{RestoreId, RestoreState, RestoreStep, stage_id};
use crate::standby::StandbyStep;
use crate::testing::{TestLog, conclude, key, prepare, put, put_op, tx, txn};
use crate::transaction::access::Access;
use crate::{Action, Change, Command, CommandResult, Condition, Value};

const RESET: RestoreStep = RestoreStep::Standby(StandbyStep::Reset { first_version: 100 });

fn step(log: &mut TestLog, stage: u64, step: RestoreStep) -> bool {
    let result = log.execute(Action::Restore { id: stage_id(stage), step });
    assert_eq!(log.records.violation(), None);
    matches!(result, CommandResult::Done { .. })
}

fn write() -> Access {
    Access::Update(Change::Put { value: Value::int(2), condition: Condition::Always })
}

#[test]
fn a_demoted_partition_commits_nothing_new_and_keeps_its_place_in_the_chain() {
    let (mut log, opened) = (TestLog::new(), RestoreId { backup: 0, run: u64::MAX });
    for step in [RestoreStep::Begin { first_version: 50 }, RestoreStep::Finish] {
        log.execute(Action::Restore { id: opened, step });
    }
    log.execute(prepare(1, "decided", write()));
    let before = log.records.progress(log.index);
    assert!(step(&mut log, 1, RestoreStep::Demote) && step(&mut log, 1, RestoreStep::Demote));
    let refused = [
        put("k", Value::int(1)),
        txn(vec![put_op("k", Value::int(1))]),
        prepare(2, "k", write()),
        conclude(None, None, "k", write()),
    ];
    refused.into_iter().for_each(|action| assert_eq!(log.execute(action), CommandResult::Closed));
    assert_eq!(log.apply(&Command::Expire { keys: Vec::new() }), CommandResult::Aborted);
    let after = log.records.progress(log.index);
    assert_eq!((after.restore, after.changed), (RestoreState::Finished(opened), before.changed));

    log.apply(&Command::FinishTx { tx: tx(1), commits: true });
    assert!(log.records.lookup(&key("decided")).record.is_some());
}

#[test]
fn a_step_that_arrives_after_a_later_one_changes_nothing() {
    let mut log = TestLog::new();
    log.execute(put("k", Value::int(1)));
    assert!(step(&mut log, 3, RestoreStep::Reopen) && !step(&mut log, 3, RestoreStep::Demote));
    assert!(!step(&mut log, 4, RESET) && step(&mut log, 4, RestoreStep::Demote));
    assert!(!step(&mut log, 3, RestoreStep::Reopen) && !step(&mut log, 4, RESET));
    assert!(log.records.is_demoted() && log.records.len() == 1);
    assert!(step(&mut log, 5, RESET) && !step(&mut log, 4, RestoreStep::Reopen));
    assert!(log.records.is_restoring() && !step(&mut log, 6, RestoreStep::Demote));
}

#[test]
fn a_transaction_from_before_the_demotion_writes_nothing_into_the_standby() {
    let mut log = TestLog::new();
    log.execute(prepare(1, "k", write()));
    assert!(!log.records.has_no_locks());
    assert!(step(&mut log, 1, RestoreStep::Demote) && step(&mut log, 2, RESET));
    log.apply(&Command::FinishTx { tx: tx(1), commits: true });
    assert!(log.records.has_no_locks() && log.records.lookup(&key("k")).record.is_none());
}
