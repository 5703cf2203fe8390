//! Pins the commands of feature level 6, their results, and the state that they add to a snapshot.

use super::line;
use crate::collection::{Compare, CompareOperand, KeyRange, Relation, Txn};
use crate::testing::{TestLog, blob, conclude_once, edit, key, part, put_op, range_op, ticket};
use crate::transaction::access::Access;
use crate::transaction::once::{CollectionPart, Guard};
use crate::{Action, CollectionEdit, IncomingSnapshot, Intent, LeaseId, Value};

#[test]
fn the_commands_and_snapshots_of_level_6_keep_their_bytes() {
    let (mut log, mut text) = (TestLog::new(), String::new());
    let tickets = [1, 2, 3, 4, 5, 6, 7].map(|seq| ticket(&log, seq));
    let commit =
        |n: usize, part| conclude_once(tickets[n], "k", Access::Write(Intent::Put(Value::int(1))), part);
    let write = || part(vec![put_op("item", blob(2))]);
    let (span, guards) = (KeyRange::one(key("item")), vec![Guard::Lease(LeaseId(7))]);
    let absent =
        Compare { span: span.clone(), relation: Relation::Equal, target: CompareOperand::Version(0) };
    let failing = Txn { compares: vec![absent], success: Vec::new(), failure: vec![range_op(span)] };
    let lost = vec![Guard::Lock { key: key("lock"), token: 9 }];
    for (label, action) in [
        ("grant", edit(CollectionEdit::GrantForKeys { lease: LeaseId(7), ttl_s: 60 })),
        ("plain", commit(0, None)),
        ("mixed", commit(1, Some(CollectionPart { guards, reads: vec![(key("item"), 0)], ..write() }))),
        ("repeated", commit(1, None)),
        ("guard-lost", commit(2, Some(CollectionPart { guards: lost, edit: None, ..write() }))),
        ("changed", commit(3, Some(CollectionPart { reads: vec![(key("item"), 0)], ..write() }))),
        (
            "condition",
            commit(4, Some(CollectionPart { edit: Some(CollectionEdit::Txn(failing)), ..write() })),
        ),
        ("fence", Action::FenceOnce(tickets[5])),
    ] {
        let command = log.command(action);
        text += &line(label, &(&command, log.apply(&command)));
    }
    log.records.begin_bounded_snapshot(1, 1 << 20);
    let chunk = log.records.next_chunk(1, usize::MAX).unwrap();
    text += &line("snapshot", &chunk);
    text += &line("digest", &log.records.digest(None, usize::MAX).unwrap().hash);
    assert!(text == include_str!("level-6.txt"), "these differ from their golden bytes:\n{text}");

    let copy = IncomingSnapshot::default().receive(chunk).expect("it is complete");
    assert!(copy.collections().get(&key("c")).lease(LeaseId(7)).is_some_and(|lease| lease.ends_with_keys));
    assert_eq!((&copy.tx_state, copy.commit_ids_len()), (&log.records.tx_state, 6));
}
