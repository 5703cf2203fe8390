//! Samples of the messages that version 8 adds. `store::golden` has further forms of its commands.

use core::time::Duration;
use messages::Message;
use messages::backup::{BackupOp, BackupOpResult};
use messages::chain::{ChainCut, ChainPins, ChangesPage, ChangesRequest, DeltaSource, chain_link_pin};
use messages::commit::{ItemReservation, PointRead};
use messages::cut::CutMessage;
use messages::message::{AttemptResult, PartitionOp};
use messages::tx::Turn;
use ring::{NodeId, NodeRef, PartitionId};
use store::backup::{BackupEntry, BackupPosition};
use store::chain::{DeltaCursor, PartitionMark, PartitionProgress};
use store::delta::{BackupChange, ListedScope};
use store::restore::RestoreState;
use store::transaction::access::{Accesses, Evaluated, Evaluation};
use store::transaction::commit_id::ReadPoint;
use store::transaction::once::{
    CollectionDenial, CollectionPart, Concluded, Guard, OnceConclusion, OnceTicket,
};
use store::{
    Action, CollectionEdit, CommandResult, CommitId, CommitSessionId, Key, LeaseId, SessionSeq, StoreError,
};

pub(crate) fn all() -> Vec<(String, Message)> {
    let (key, point) = (|| Key::new(b"k"), ReadPoint { recovery_id: 7, version: 8 });
    let (partition, operation, attempt) = (PartitionId(1), 2, 3);
    let of =
        |op| Message::Attempt { partition, operation, attempt, waits_for_locks: true, promise_count: 4, op };
    let execute =
        |action| of(PartitionOp::Execute(SessionSeq { session: 5, seq: 6, acked_up_to: 4 }, action));
    let reply = |result| Message::AttemptReply { operation, attempt, result };

    let turn = Turn { started_us: 6, clock_us: 7, duration_ms: 8 };
    let reservation = Some(ItemReservation { collection: Key::new(b"c"), keys: vec![key()], turn });
    let ticket = OnceTicket { id: CommitId { session: CommitSessionId(9), seq: 10 }, point };
    let guards = vec![Guard::Lock { key: key(), token: 11 }, Guard::Lease(LeaseId(12))];
    let conclusion = OnceConclusion {
        ticket,
        tx: None,
        participants: vec![partition].into(),
        accesses: Accesses { keys: Vec::new(), started_us: 13, clock_us: 14, value_bytes_max: 15 },
        collection: Some(CollectionPart {
            name: Key::new(b"c"),
            guards,
            reads: vec![(key(), 16)],
            edit: None,
        }),
    };
    let concluded = Concluded {
        evaluated: Evaluated { point, clock_us: 9, evaluation: Evaluation::Complete, reads: Vec::new() },
        collection: Err(CollectionDenial::Refused(StoreError::LeaseNotFound)),
    };
    let grant = CollectionEdit::GrantForKeys { lease: LeaseId(7), ttl_s: 8 };
    let samples = [
        (
            "point",
            of(PartitionOp::Point(Box::new(PointRead {
                extra_retention: Duration::from_secs(5),
                reservation,
            }))),
        ),
        ("point-reply", reply(AttemptResult::Point(point))),
        ("conclude-once", execute(Action::ConcludeOnce(Box::new(conclusion)))),
        ("fence-once", execute(Action::FenceOnce(ticket))),
        ("concluded", reply(AttemptResult::Applied(CommandResult::Concluded(Box::new(concluded))))),
        ("grant-for-keys", execute(Action::Edit { collection: Key::new(b"c"), edit: grant })),
    ];
    samples.into_iter().chain(of_chains()).map(|(label, message)| (label.to_owned(), message)).collect()
}

fn of_chains() -> Vec<(&'static str, Message)> {
    let (key, name, time) = (|| Key::new(b"k"), || Key::new(b"c"), Duration::from_millis(80));
    let (partition, operation, attempt, pin) = (PartitionId(1), 2, 3, chain_link_pin(!9));
    let of = |op| {
        let op = PartitionOp::Backup(Box::new(op));
        Message::Attempt { partition, operation, attempt, waits_for_locks: true, promise_count: 4, op }
    };
    let reply = |result| Message::AttemptReply {
        operation,
        attempt,
        result: AttemptResult::Backup(Box::new(result)),
    };
    let cut = |message| Message::Cut(Box::new(message));

    let mark = PartitionMark { index: 5, version: 7, watermark: 6 };
    let progress = PartitionProgress { mark, changed: 4, entries: 8, restore: RestoreState::None };
    let pins = ChainPins { partitions: vec![(partition, progress)], repair: Some(10) };
    let node = NodeRef { id: NodeId(11), addr: ([10, 0, 0, 1], 14195).into() };
    let sources = vec![DeltaSource { partition, index: 12, since: mark }];
    let request = |cursor| of(BackupOp::Changes(ChangesRequest { pin, sources: sources.clone(), cursor }));
    let changes = vec![
        BackupChange::Put(BackupEntry::Quota { collection: name(), quota_bytes: 13 }),
        BackupChange::Delete(BackupPosition::Key(key())),
        BackupChange::Keep(BackupPosition::Item(name(), key())),
        BackupChange::KeepCollection(name()),
        BackupChange::List(ListedScope::Keys(1)),
        BackupChange::List(ListedScope::Collections(1)),
        BackupChange::List(ListedScope::Items(name())),
        BackupChange::List(ListedScope::Leases(name())),
    ];
    vec![
        ("open-link", cut(CutMessage::OpenChainLink(1))),
        (
            "link-opened",
            cut(CutMessage::ChainLinkOpened(1, ChainCut { pin, nodes: vec![(node, pins.clone())] })),
        ),
        ("pin-link", cut(CutMessage::PinChainLink(1, time, true))),
        ("link-confirmed", cut(CutMessage::ChainLinkConfirmed(1, pins, time))),
        ("progress", of(BackupOp::Progress)),
        ("progress-reply", reply(BackupOpResult::Progress { progress, repair: Some(10) })),
        ("changes-from-start", request(DeltaCursor::Start)),
        ("changes-after-key", request(DeltaCursor::Key(key()))),
        ("changes-after-lease", request(DeltaCursor::Lease(name(), LeaseId(14)))),
        (
            "changes-after-item",
            request(DeltaCursor::Item { collection: name(), key: key(), is_listed: true }),
        ),
        ("changes-after-collection", request(DeltaCursor::Collection(name()))),
        (
            "changes-reply",
            reply(BackupOpResult::Changes(ChangesPage { changes, completed: 1, cursor: DeltaCursor::End })),
        ),
    ]
}
