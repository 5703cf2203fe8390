//! The messages of version 10 that carry the places of transactions, and the polls for them.

use crate::version_4::{attempt, reply};
use messages::Message;
use messages::history::{HistoryAnswer, HistoryOp, HistoryRead};
use messages::key_watch::{
    Awaited, ChangePoll, EventKind, HistoryPoll, TransactionPoll, WatchEvent, WatchReply, WatchReport,
};
use messages::message::{AttemptResult, PartitionOp};
use messages::options::Options;
use ring::PartitionId;
use std::sync::Arc;
use store::history::{Cause, PlacedEntry, Scope};
use store::transaction::access::{Evaluated, Evaluation};
use store::transaction::commit_id::ReadPoint;
use store::transaction::places::{Place, Places, Role};
use store::{CommandResult, Key, TxId};

pub(crate) fn all() -> Vec<(String, Message)> {
    let (partition, options) = (PartitionId(2), Options(()));
    let tx = TxId { partition, session: 3, seq: 4 };
    let places: Places = [Role::Reads, Role::Writes, Role::Locks]
        .into_iter()
        .map(|role| Place { partition, role, index: 5 })
        .collect();
    let point = ReadPoint { recovery_id: 0, version: 6 };
    let evaluated = Evaluated { point, clock_us: 7, evaluation: Evaluation::Complete, reads: Vec::new() };

    let poll = ChangePoll {
        id: 1,
        prefixes: Vec::new(),
        led: vec![(partition, 3)],
        sought: Vec::new(),
        waits: true,
    };
    let poll =
        HistoryPoll { poll, scope: Scope::Keys, rule: Key::new(b"a"), progress: [].into(), events_max: 6 };
    let awaited = vec![(partition, Awaited { read: Some(8), unlocked: Some(9) })];
    let poll = TransactionPoll { poll, events_max: vec![(partition, 7)], awaited };

    let placed = Some(Arc::new(PlacedEntry { tx, places: places.clone(), watermark: 3, events: 2 }));
    let kind = EventKind::Applied(Cause::Transaction(Some(tx)));
    let event =
        |name: &[u8]| WatchEvent { placed: placed.clone(), ..WatchEvent::new(4, kind, Key::new(name), 6) };
    let report = WatchReport {
        partition,
        is_leader: true,
        after: 3,
        up_to: 5,
        events: vec![event(b"a"), event(b"b")],
        progress: None,
        lag_ms: 0,
        loss: None,
        watermark: 5,
    };
    let reports = WatchReply { id: 1, reports: vec![report], is_complete: true };
    let samples = [
        ("finish", attempt(PartitionOp::FinishPlaced(options, tx, places.clone()))),
        ("committed", reply(AttemptResult::CommittedAt(options, places))),
        ("evaluated", reply(AttemptResult::Applied(CommandResult::EvaluatedAt(Box::new(evaluated), 8)))),
        ("end", attempt(PartitionOp::History(Box::new(HistoryOp::Read(HistoryRead::End(partition)))))),
        ("end-reply", reply(AttemptResult::History(Box::new(HistoryAnswer::End(9))))),
        ("poll", Message::TransactionPoll(options, Box::new(poll))),
        ("poll-reply", Message::TransactionPollReply(options, Box::new(reports.into()))),
    ];
    samples.into_iter().map(|(label, message)| (label.to_owned(), message)).collect()
}
