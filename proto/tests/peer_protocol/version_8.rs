//! Samples of the messages that version 8 adds. `store::golden` has further forms of its commands.

use core::time::Duration;
use messages::Message;
use messages::commit::{ItemReservation, PointRead};
use messages::message::{AttemptResult, PartitionOp};
use messages::tx::Turn;
use ring::PartitionId;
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
        participants: vec![partition],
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
    samples.map(|(label, message)| (label.to_owned(), message)).into()
}
