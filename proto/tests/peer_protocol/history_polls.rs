//! The messages of version 9 with which a gateway follows a history.

use messages::Message;
use messages::compat::Protocol;
use messages::key_watch::{
    ChangePoll, EventKind, HistoryPoll, PositionLoss, Progress, Unfinished, WatchEvent, WatchReply,
    WatchReport,
};
use ring::PartitionId;
use store::history::{Cause, Loss, Scope};
use store::{Key, Value};

fn progress() -> Progress {
    let unfinished =
        Unfinished { collection: Key::new(b"c"), revision: 9, sub_revision: Some(1), from: Key::new(b"k") };
    Progress {
        passed: 2,
        unlisted_from: Some(Key::new(b"d")),
        unfinished: Some(unfinished),
        relisted: [(Key::new(b"b"), 8)].into(),
    }
}

fn poll() -> Message {
    let (led, sought) = (vec![(PartitionId(2), 3)], vec![(PartitionId(4), 5)]);
    Message::HistoryPoll(Box::new(HistoryPoll {
        poll: ChangePoll { id: 1, prefixes: vec![Key::new(b"ab")], led, sought, waits: true },
        scope: Scope::Collections,
        rule: Key::new(b"a"),
        progress: [(PartitionId(2), progress())].into(),
        events_max: 6,
    }))
}

fn reply() -> Message {
    let kinds = [
        EventKind::Named,
        EventKind::Applied(Cause::Expiry),
        EventKind::Revised { is_partial: true },
        EventKind::Listed,
        EventKind::Gap,
        EventKind::Restored,
        EventKind::Deleted,
    ];
    let losses = [
        PositionLoss::OtherRing,
        PositionLoss::Forgotten,
        PositionLoss::Ahead,
        PositionLoss::Salvaged,
        PositionLoss::NoRule,
        PositionLoss::History(Loss::Memory),
        PositionLoss::TooManyGaps,
    ];
    let report = |(kind, loss)| {
        let (item, value) = (Some(Key::new(b"k")), Some(Value::int(7)));
        WatchReport {
            partition: PartitionId(2),
            is_leader: true,
            after: 3,
            up_to: 5,
            events: vec![WatchEvent {
                item,
                value,
                ttl_ms: Some(8),
                ..WatchEvent::new(4, kind, Key::new(b"n"), 6)
            }],
            progress: (kind == EventKind::Listed).then(|| Box::new(progress())),
            lag_ms: 9,
            loss: Some(loss),
            watermark: 0,
        }
    };
    let reports = kinds.into_iter().zip(losses).map(report).collect();
    Message::HistoryPollReply(Box::new(WatchReply { id: 1, reports, is_complete: false }))
}

#[test]
fn the_polls_of_a_history_keep_their_bytes_and_need_version_9() {
    let samples = [("poll".to_owned(), poll()), ("reply".to_owned(), reply())];
    assert!(samples.iter().all(|(_, message)| message.protocol_min() == Protocol::V9));
    crate::assert_frames("history-polls", &samples);
}
