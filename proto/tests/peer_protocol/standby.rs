//! Samples of the messages of version 9 for a standby. The store pins the bytes of each step.

use messages::Message;
use messages::backup::{BackupOp, BackupOpResult};
use messages::compat::Protocol;
use messages::message::{AttemptResult, PartitionOp};
use ring::PartitionId;
use store::backup::BackupPosition;
use store::restore::{RestoreState, RestoreStep, stage_id};
use store::standby::{StagePhase, StandbyState, StandbyStep};
use store::{Action, Key, SessionSeq};

#[test]
fn they_keep_their_bytes_and_need_version_9() {
    let (partition, operation, attempt) = (PartitionId(1), 2, 3);
    let of =
        |op| Message::Attempt { partition, operation, attempt, waits_for_locks: true, promise_count: 4, op };
    let apply = Action::Restore { id: stage_id(7), step: RestoreStep::Standby(StandbyStep::Apply) };
    let page = BackupOp::StandbyPage(Some(BackupPosition::Key(Key::new(b"k"))));
    let state = StandbyState { point: 6, stage: 7, phase: StagePhase::Committed, recovery_id: 8 };
    let inspected = BackupOpResult::Inspected { is_in_use: false, restore: RestoreState::Standby(state) };
    let samples = [
        ("step", of(PartitionOp::Execute(SessionSeq { session: 5, seq: 6, acked_up_to: 4 }, apply))),
        ("page", of(PartitionOp::Backup(Box::new(page)))),
        (
            "state",
            Message::AttemptReply { operation, attempt, result: AttemptResult::Backup(Box::new(inspected)) },
        ),
    ];
    let samples = samples.map(|(label, message)| (label.to_owned(), message));
    assert!(samples.iter().all(|(_, message)| message.protocol_min() == Protocol::V9));
    crate::assert_frames("standby", &samples);
}
