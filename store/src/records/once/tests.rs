use crate::collection::{Compare, CompareOperand, GrantingTxn, KeyRange, Op, Put, Relation, Txn};
use crate::recovery::RECOVERY_ID_SHIFT;
use crate::restore::{RestoreId, RestoreStep};
use crate::testing::{TestLog, conclude, conclude_once, edit, key, part, put, put_op, ticket, txn};
use crate::transaction::access::Access;
use crate::transaction::commit_id::CommitTicket;
use crate::transaction::once::{CollectionDenial, CollectionPart, Guard, ONCE_IDS_MAX, OnceTicket};
use crate::{
    Action, Change, CollectionEdit, Command, CommandResult, LeaseId, ObservedState, StoreError, Value,
};
use std::assert_matches;

const DENIED: CommandResult = CommandResult::Conflict(Vec::new());
const FORGET: Command = Command::ForgetCommits { up_to: u64::MAX };

/// Adds 1 to the plain key "n".
fn add(ticket: OnceTicket, collection: Option<CollectionPart>) -> Action {
    conclude_once(ticket, "n", Access::Update(Change::AddOnNumber { by: Value::int(1) }), collection)
}

fn number(log: &TestLog) -> Option<Value> {
    log.records.record(&key("n"))?.to_value()
}

fn denial(result: CommandResult) -> Option<CollectionDenial> {
    let CommandResult::Concluded(concluded) = result else { panic!("{result:?}") };
    concluded.collection.err()
}

fn grant_for_keys(log: &mut TestLog, id: i64) {
    log.execute(edit(CollectionEdit::GrantForKeys { lease: LeaseId(id), ttl_s: 60 }));
}

fn leased(name: &str, lease: i64) -> Op {
    let (value, lease) = (Some(Value::int(1)), Some(LeaseId(lease)));
    Op::Put(Put { key: key(name), value, lease, include_previous: false })
}

fn leases(log: &TestLog) -> Vec<i64> {
    log.records.collections().get(&key("c")).leases().map(|(id, _)| id.0).collect()
}

#[test]
fn a_commit_is_applied_once_however_late_it_is_repeated() {
    let mut log = TestLog::new();
    let first = ticket(&log, 1);
    assert!(log.execute(add(first, None)).evaluated().is_some());
    assert_eq!(log.execute(add(first, None)), CommandResult::Committed);
    assert_eq!(log.execute(Action::FenceOnce(first)), CommandResult::Committed);
    log.apply(&FORGET);
    assert_eq!(log.execute(add(first, None)), CommandResult::Forgotten);
    assert_eq!(log.execute(Action::FenceOnce(first)), CommandResult::Forgotten);
    assert_eq!((number(&log), log.records.commit_ids_len()), (Some(Value::int(1)), 0));
    assert!(log.execute(add(ticket(&log, 2), None)).evaluated().is_some());
}

#[test]
fn a_denied_commit_is_never_applied() {
    let mut log = TestLog::new();
    let fenced = ticket(&log, 1);
    assert_eq!(log.execute(Action::FenceOnce(fenced)), DENIED);
    assert_eq!(log.execute(add(fenced, None)), DENIED);
    log.apply(&FORGET);
    assert_eq!(log.execute(add(fenced, None)), CommandResult::Forgotten);
    assert_eq!(number(&log), None);
}

#[test]
fn a_point_of_another_history_proves_nothing() {
    let restore = |step| Action::Restore { id: RestoreId { backup: 1, run: 1 }, step };
    let mut log = TestLog::new();
    let mut ahead = ticket(&log, 1);
    ahead.point.version += 1;
    assert_eq!(log.execute(add(ahead, None)), CommandResult::Forgotten);
    let (before_restore, fenced) = (ticket(&log, 2), ticket(&log, 3));
    log.execute(Action::FenceOnce(fenced));
    log.execute(restore(RestoreStep::Begin { first_version: 100 }));
    log.execute(restore(RestoreStep::Finish));
    assert_eq!(log.execute(add(before_restore, None)), CommandResult::Forgotten);
    let before_salvage = ticket(&log, 4);
    log.index += 1 << RECOVERY_ID_SHIFT;
    assert_eq!(log.execute(add(before_salvage, None)), CommandResult::Forgotten);
    assert_eq!(number(&log), None);
}

#[test]
fn an_overwritten_key_denies_a_commit_without_an_entry_only_with_proof() {
    let mut log = TestLog::new();
    log.execute(put("n", Value::int(0)));
    let mut action = add(ticket(&log, 1), None);
    let Action::ConcludeOnce(conclusion) = &mut action else { unreachable!() };
    conclusion.accesses.keys[0].seen = ObservedState::Version(log.index);
    let mut other = action.clone();
    let Action::ConcludeOnce(conclusion) = &mut other else { unreachable!() };
    conclusion.ticket.id.seq = 2;
    log.execute(action.clone());
    assert_eq!(log.records.overwritten_keys(&other, log.index), [key("n")]);
    let salvaged = log.index + (1 << RECOVERY_ID_SHIFT);
    assert_eq!(log.records.overwritten_keys(&other, salvaged), [], "the lost entries may have applied it");
    assert_eq!(log.records.overwritten_keys(&action, log.index), []);
    log.apply(&FORGET);
    assert_eq!(log.records.overwritten_keys(&action, log.index), []);
}

#[test]
fn ids_beyond_the_limit_displace_the_oldest_with_a_horizon() {
    let mut log = TestLog::new();
    let oldest = ticket(&log, 0);
    log.execute(add(oldest, None));
    for seq in 1..=ONCE_IDS_MAX {
        assert_eq!(log.execute(add(oldest, None)), CommandResult::Committed);
        log.execute(Action::FenceOnce(ticket(&log, ring::to_u64(seq))));
    }
    assert_eq!(log.records.commit_ids_len(), ONCE_IDS_MAX);
    assert_eq!(log.execute(add(oldest, None)), CommandResult::Forgotten);
}

#[test]
fn ids_are_forgotten_in_slices() {
    let mut log = TestLog::new();
    (0..25).for_each(|seq| _ = log.execute(Action::FenceOnce(ticket(&log, seq))));
    let (mut after, mut left) = (0, Vec::new());
    while let Some(up_to) = log.records.next_slice_of_commits(after, 9) {
        log.apply(&Command::ForgetCommits { up_to });
        after = up_to;
        left.push(log.records.commit_ids_len());
    }
    assert_eq!(left, [15, 5]);
}

#[test]
fn forgetting_does_not_abort_a_slow_transaction_without_a_point() {
    let mut log = TestLog::new();
    let OnceTicket { id, point } = ticket(&log, 1);
    log.execute(add(ticket(&log, 2), None));
    log.execute(Action::FenceOnce(ticket(&log, 3)));
    log.apply(&FORGET);
    let slow = CommitTicket { id, read: Some(point), is_repeated: false };
    assert!(log.execute(conclude(None, Some(slow), "n", Access::Read)).evaluated().is_some());
}

#[test]
fn both_halves_commit_in_one_entry_or_neither_does() {
    let mut log = TestLog::new();
    log.execute(edit(CollectionEdit::Grant { lease: LeaseId(7), ttl_s: 60 }));
    log.execute(txn(vec![leased("lock", 7)]));
    let (token, write) = (log.index, || part(vec![put_op("item", Value::int(1))]));
    let lock = |token| Guard::Lock { key: key("lock"), token };
    let absent = Compare {
        span: KeyRange::one(key("lock")),
        relation: Relation::Equal,
        target: CompareOperand::Version(0),
    };
    let conditional = Txn { compares: vec![absent], ..Txn::unconditional(put_op("item", Value::int(1))) };
    let denied = [
        CollectionPart { guards: vec![lock(token - 1)], ..write() },
        CollectionPart { guards: vec![Guard::Lease(LeaseId(8))], ..write() },
        CollectionPart { reads: vec![(key("lock"), 0)], ..write() },
        CollectionPart { edit: Some(CollectionEdit::Txn(conditional)), ..write() },
        part(vec![put_op("item", Value::int(1)), leased("claim", 8)]),
    ];
    let mut reasons = Vec::new();
    for (seq, part) in (1..).zip(denied) {
        let ticket = ticket(&log, seq);
        reasons.extend(denial(log.execute(add(ticket, Some(part)))));
        assert_eq!(log.execute(add(ticket, Some(write()))), DENIED, "a denial lasts");
    }
    use CollectionDenial::{Changed, ConditionFailed, GuardLost, Refused};
    assert_matches!(
        reasons[..],
        [GuardLost(_), GuardLost(_), Changed(_), ConditionFailed(_), Refused(StoreError::LeaseNotFound)]
    );
    let refused = Access::Update(Change::TestAndSet { old: Value::int(5), new: Value::int(6) });
    log.execute(conclude_once(ticket(&log, 8), "n", refused, Some(write())));
    assert_eq!((number(&log), log.records.collections().get(&key("c")).revision()), (None, token));

    let guards = vec![lock(token), Guard::Lease(LeaseId(7))];
    let held = CollectionPart { guards, reads: vec![(key("lock"), token), (key("item"), 0)], ..write() };
    let commit = add(ticket(&log, 9), Some(held));
    assert_eq!(denial(log.execute(commit.clone())), None);
    assert_eq!(
        (number(&log), log.records.collections().get(&key("c")).revision()),
        (Some(Value::int(1)), log.index)
    );
    log.execute(edit(CollectionEdit::Revoke { lease: LeaseId(7) }));
    assert_eq!(log.execute(commit), CommandResult::Committed, "a known id is answered before the guards");
}

#[test]
fn a_lease_for_keys_ends_with_its_last_key() {
    let delete = |span| Op::Delete { span, include_previous: false };
    let mut log = TestLog::new();
    log.execute(edit(CollectionEdit::Grant { lease: LeaseId(1), ttl_s: 60 }));
    (2..=4).for_each(|id| grant_for_keys(&mut log, id));
    log.execute(txn(vec![leased("a", 1), leased("b", 2), leased("c", 2), leased("d", 3)]));
    log.execute(txn(vec![leased("a", 0), leased("b", 0), leased("d", 3)]));
    assert_eq!(leases(&log), [1, 2, 3, 4]);
    log.execute(txn(vec![delete(KeyRange::one(key("c"))), leased("d", 4), leased("e", 3)]));
    assert_eq!(leases(&log), [1, 3, 4]);
    log.execute(txn(vec![delete(KeyRange::all())]));
    assert_eq!((leases(&log), log.records.violation()), (vec![1], None));
}

#[test]
fn a_transaction_grants_only_the_leases_of_the_puts_that_it_applies() {
    let granting = |success, failure, ids: &[i64]| {
        let (txn, leases) = (
            Txn { compares: Vec::new(), success, failure },
            ids.iter().map(|id| (LeaseId(*id), 60)).collect(),
        );
        CollectionEdit::GrantingTxn(Box::new(GrantingTxn { txn, leases, is_joint: false }))
    };
    let mut log = TestLog::new();
    log.execute(edit(granting(vec![leased("a", 1), leased("b", 1)], vec![leased("c", 2)], &[1, 2])));
    assert_eq!(leases(&log), [1]);
    // The first has an ID that is in use, and the second a put with a lease that does not exist.
    log.execute(edit(granting(vec![leased("c", 3), leased("d", 1)], Vec::new(), &[3, 1])));
    log.execute(edit(granting(vec![leased("c", 3), leased("d", 4)], Vec::new(), &[3])));
    assert_eq!((leases(&log), log.records.collections().get(&key("c")).len()), (vec![1], 2));
    log.execute(edit(granting(vec![leased("a", 5), leased("b", 5)], Vec::new(), &[5])));
    assert_eq!((leases(&log), log.records.violation()), (vec![5], None));

    let put = Op::Put(Put { key: key("a"), value: None, lease: Some(LeaseId(5)), include_previous: false });
    let bytes = postcard::to_vec(&granting(vec![put], Vec::new(), &[5])).unwrap();
    assert_eq!(bytes, [7, 0, 1, 1, 1, b'a', 0, 1, 10, 0, 0, 1, 10, 60, 0], "logs store it like this");
}

#[test]
fn the_end_of_such_a_lease_does_not_depend_on_deferred_deletions() {
    for is_settled in [false, true] {
        let mut log = TestLog::new();
        grant_for_keys(&mut log, 1);
        log.execute(txn((0..30).map(|n| leased(&format!("k{n}"), 1)).chain([leased("last", 1)]).collect()));
        log.execute(txn(vec![Op::Delete { span: KeyRange::prefix(b"k"), include_previous: false }]));
        if is_settled {
            log.records.settle_fully();
        }
        assert_eq!(leases(&log), [1]);
        log.execute(txn(vec![leased("last", 0)]));
        log.records.settle_fully();
        assert_eq!((leases(&log), log.records.violation()), (vec![], None));
    }
}
