//! Pins the request for a joint entry and its parts, of feature level 8, with their results and their
//! effects.

use super::line;
use crate::testing::{SESSION, TestLog, key, ticket};
use crate::transaction::access::{Access, Accesses, Evaluated, Evaluation, KeyAccess};
use crate::transaction::commit_id::CommitTicket;
use crate::transaction::joint::{
    JointCommit, JointOutcome, JointPart, JointResult, JointTicket, JointVerdict, RecordedId,
};
use crate::{Action, Command, Intent, ObservedState, Record, TxId, Value};
use ring::PartitionId;
use std::sync::Arc;

#[test]
fn joint_entries_keep_their_bytes() {
    let (mut log, mut text) = (TestLog { acks: false, ..TestLog::new() }, String::new());
    let once = ticket(&log, 2);
    let keys = vec![KeyAccess {
        key: key("a"),
        seen: ObservedState::Version(3),
        access: Access::Read,
        wants_value: true,
    }];
    let participants =
        vec![(PartitionId(4), Accesses { keys, started_us: 5, clock_us: 6, value_bytes_max: 7 })];
    let without_point = CommitTicket { id: once.id, read: Some(once.point), is_repeated: false };
    for ticket in [JointTicket::WithPoint(once), JointTicket::WithoutPoint(without_point)] {
        let commit = JointCommit { ticket: Some(ticket), participants: participants.clone() };
        let command = log.command(Action::ConcludeJointly(Arc::new(commit)));
        text += &line("declined", &(&command, log.apply(&command)));
    }
    let reads = vec![Record { version: 8, value: Some(Value::int(9)) }];
    let evaluated = Evaluated { point: once.point, clock_us: 10, evaluation: Evaluation::Complete, reads };
    let committed = JointOutcome::Evaluated(Arc::new(JointResult { evaluated, versions: vec![11, 12] }));
    let verdict = |id, outcome| Some(JointVerdict { acked_up_to: 3, id: Some(id), outcome });
    let (written, deleted) = ((key("a"), Intent::PutFor(Value::int(13), 14)), (key("b"), Intent::Delete));
    for (label, seq, writes, verdict) in [
        ("writes", 15, vec![written, deleted], None),
        ("committed", 16, Vec::new(), verdict(RecordedId::WithoutPoint(once.id), committed)),
        (
            "denied",
            17,
            Vec::new(),
            verdict(RecordedId::WithPoint(once.id), JointOutcome::Conflict(vec![key("c")])),
        ),
    ] {
        let tx = TxId { partition: PartitionId(4), session: SESSION, seq };
        let command = Command::Joint(Box::new(JointPart { tx, writes, verdict, places: None }));
        text += &line(label, &(&command, log.apply(&command)));
    }
    log.records.begin_bounded_snapshot(1, 1 << 20);
    text += &line("snapshot", &log.records.next_chunk(1, usize::MAX).unwrap());
    assert!(text == include_str!("joint-entries.txt"), "these differ from their golden bytes:\n{text}");
}
