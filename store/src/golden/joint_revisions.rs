//! Pins the edit of feature level 7 that marks its revision as joint, and that mark in a snapshot.

use super::line;
use crate::collection::{KeyRange, Op};
use crate::testing::{TestLog, blob, conclude_once, key, part, put_op, ticket};
use crate::transaction::access::Access;
use crate::{IncomingSnapshot, Intent, StoreError, Value};
use std::assert_matches;

#[test]
fn a_joint_revision_keeps_its_bytes_and_its_mark_survives_a_snapshot() {
    let (mut log, mut text, mut revisions) = (TestLog::new(), String::new(), Vec::new());
    let puts = |count| Vec::from_iter((0..count).map(|n| put_op(&format!("{n:02}"), blob(1))));
    // It has too many keys to store all tombstones at once.
    let delete = vec![Op::Delete { span: KeyRange::all(), include_previous: false }];
    for (seq, (ops, is_joint)) in (1..).zip([(puts(2), true), (puts(10), false), (delete, true)]) {
        let mut part = part(ops);
        if is_joint && let Some(edit) = &mut part.edit {
            edit.mark_joint();
        }
        let write = Access::Write(Intent::Put(Value::int(1)));
        let command = log.command(conclude_once(ticket(&log, seq), "k", write, Some(part)));
        text += &line(&format!("commit-{seq}"), &(&command, log.apply(&command)));
        revisions.push(log.index);
    }
    let joint = Ok(vec![revisions[0], revisions[2]]);
    assert_eq!(log.records.collections().get(&key("c")).joint_revisions(&revisions), joint);

    log.records.settle_fully();
    log.records.begin_bounded_snapshot(1, 1 << 20);
    let chunk = log.records.next_chunk(1, usize::MAX).unwrap();
    text += &line("snapshot", &chunk);
    let mut copy = IncomingSnapshot::default().receive(chunk).expect("it is complete");
    assert_eq!(copy.collections().get(&key("c")).joint_revisions(&revisions), joint);
    assert_eq!(copy.collections().get(&key("c")).changes(0, false, usize::MAX).map(|all| all.len()), Ok(3));
    assert_eq!(copy.violation(), None);
    copy.raise_revision(log.index + 1, &key("c"), 0);
    assert_matches!(
        copy.collections().get(&key("c")).joint_revisions(&revisions),
        Err(StoreError::Compacted(_))
    );
    assert!(text == include_str!("joint-revisions.txt"), "these differ from their golden bytes:\n{text}");
}
