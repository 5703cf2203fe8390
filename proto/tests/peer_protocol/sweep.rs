//! Samples of the sweeps and cuts of version 6, and of the scans of version 10.

use crate::samples::key;
use crate::version_4::{self, attempt};
use core::time::Duration;
use filter::FilterSource;
use messages::Message;
use messages::collections::Query;
use messages::cut::{
    ClientSnapshotId, ClientSnapshotTerms, CutConfirmation, CutMessage, CutObstacle, CutPins,
};
use messages::find::Found;
use messages::message::{AttemptResult, PartitionOp};
use messages::options::Options;
use messages::partition_set::PartitionSet;
use messages::previous_scans::{SweepPage, SweepQuery, SweepReply, SweepRequest, SweepTarget};
use messages::scan::{At, Folders, Order, Scan, ScanPage, ScanPlan, ScanSpace, Shows};
use messages::stale::{StaleAnswer, StaleData, StaleTarget};
use messages::sweep::{ScanReply, ScanRequest};
use messages::tx::Turn;
use messages::tx::listed::{ListedRange, RangeCheck, RangeReservation, ReadPoints, ScanRole};
use ring::PartitionId;
use store::collection::{KeyRange, PageBudget};
use store::transaction::commit_id::ReadPoint;
use store::usage::Usage;
use store::{TxId, Value};

const SNAPSHOT: ClientSnapshotId = ClientSnapshotId { cut: 1, reader: 2 };
const TIME: Duration = Duration::from_secs(3);
const TERMS: ClientSnapshotTerms = ClientSnapshotTerms { ttl: TIME, user: Some(9) };

pub(crate) fn all() -> Vec<(&'static str, Message)> {
    let cut = |message| Message::Cut(Box::new(message));
    let tx = |seq| vec![TxId { partition: PartitionId(4), session: 5, seq }];
    let filter = Some(FilterSource { expression: "a == 1".to_owned(), parameters: Vec::new() }.into());
    let pins = CutPins { nonce: 2, partitions: partitions(), locked_by: tx(6), commits: tx(7) };
    let confirmation =
        CutConfirmation { nonce: 2, promise_count: 3, committed: tx(6), readers: vec![(7, TERMS)] };
    vec![
        ("sweep-listing", sweep(SweepTarget::Listing { prefix: key("p"), after: Some(key("a")) })),
        ("sweep-range", sweep(SweepTarget::Range { span: KeyRange::all(), filter, include_values: true })),
        ("sweep-keys", sweep(SweepTarget::Keys(vec![key("k")]))),
        ("sweep-collections", sweep(SweepTarget::Collections(key("c")))),
        ("sweep-reply", reply()),
        ("cut-open", cut(CutMessage::Open(2, TERMS))),
        ("cut-opened", cut(CutMessage::Opened(SNAPSHOT))),
        ("cut-pause", cut(CutMessage::Waiting(2, CutObstacle::Pause))),
        ("cut-restoring", cut(CutMessage::Waiting(2, CutObstacle::Restoring))),
        ("cut-no-leader", cut(CutMessage::Waiting(2, CutObstacle::NoLeader))),
        ("cut-changed", cut(CutMessage::Waiting(2, CutObstacle::Changed))),
        ("cut-share-used", cut(CutMessage::Waiting(2, CutObstacle::ShareUsed))),
        ("cut-pin", cut(CutMessage::Pin(1, TIME))),
        ("cut-pinned", cut(CutMessage::Pinned(1, pins))),
        ("cut-refused", cut(CutMessage::Refused(1, CutObstacle::TooMany, TIME))),
        ("cut-confirm", cut(CutMessage::Confirm(1, confirmation))),
        ("cut-confirmed", cut(CutMessage::Confirmed(1, partitions(), TIME))),
        ("cut-abort", cut(CutMessage::Abort(1))),
        ("cut-release", cut(CutMessage::Release(SNAPSHOT))),
    ]
}

pub(crate) fn scans() -> Vec<(String, Message)> {
    let scan = |space, shows, at| Scan {
        is_reversed: true,
        filter: Some(FilterSource::new("a == 1").into()),
        folders: Some(Folders { prefix: key("p"), delimiter: key("/") }),
        shows,
        at,
        ..Scan::new(space, KeyRange::prefix(b"p"), PageBudget { keys_max: 6, bytes_max: 7 })
    };
    let of_all = |scan| {
        let request = ScanRequest { sweep: 3, part: 4, promise_count: 5, partitions: partitions(), scan };
        Message::Scan(Options(()), Box::new(request))
    };
    let (found, next) = (vec![Found::unresolved(key("k"))], Some(key("n")));
    let (order, loose) = ("a.b".parse().ok().map(Order::new), Usage { keys: 10, bytes: 11 });
    let (folders, unsearched) = (vec![(key("p/"), loose)], Some(key("u")));
    let page =
        ScanPage { found, next, count: 8, folders, loose, unsearched, revision: 9, ..ScanPage::default() };
    let (partitions, age, result) = (partitions(), Some(TIME), Box::new(Ok(page.clone())));
    let swept = ScanReply { sweep: 3, part: 4, partitions, page, is_unfinished: true, age };
    let collection = ScanSpace::Collection { name: key("c"), revision: 2, hides_records: true };
    let stale = scan(ScanSpace::Partition(PartitionId(1)), Shows::Keys, At::Stale(age));
    let (partition, target) = (PartitionId(1), Box::new(StaleTarget::Scan(Box::new(stale))));
    let answer = StaleAnswer::Data(StaleData::Scanned(result.clone()), age);
    let revisions = Query::Revisions(
        Box::new((KeyRange::all(), (7, 1, key("k")))),
        PageBudget { keys_max: 6, bytes_max: 7 },
    );
    let with_role =
        |role| of_all(Scan { role: Some(role), ..scan(ScanSpace::Plain, Shows::Count, At::Current) });
    let (span, turn) = (KeyRange::prefix(b"p"), Turn { started_us: 1, clock_us: 2, duration_ms: 3 });
    let read_points = vec![(PartitionId(0), ReadPoint { recovery_id: 0, version: 6 })];
    let points = ReadPoints::earliest(read_points.clone());
    let ranges = vec![ListedRange { asked: KeyRange::all(), passed: span.clone(), points }];
    let check = RangeCheck {
        ranges,
        tx: Some(TxId { partition: PartitionId(4), session: 1, seq: 7 }),
        started_us: 8,
    };
    let listed = ScanReply { page: ScanPage { read_points, ..ScanPage::default() }, ..ScanReply::default() };
    let ends = ScanPage { ends: vec![(PartitionId(2), 9)], ..ScanPage::default() };
    let ends = ScanReply { page: ends, ..ScanReply::default() };
    let samples = [
        ("ends", with_role(ScanRole::Ends)),
        ("ends-reply", Message::ScanReply(Options(()), Box::new(ends))),
        ("listing", with_role(ScanRole::Listing(Some(RangeReservation { span, turn }.into())))),
        ("check", with_role(ScanRole::Check(check.into()))),
        ("read-points", Message::ScanReply(Options(()), Box::new(listed))),
        ("revisions", attempt(PartitionOp::Query(key("c"), revisions))),
        ("plain", of_all(scan(ScanSpace::Plain, Shows::Count, At::Current))),
        ("usage", of_all(scan(ScanSpace::Plain, Shows::Usage, At::Current))),
        ("ordered", of_all(Scan { order, ..scan(ScanSpace::Plain, Shows::Keys, At::Current) })),
        ("named", of_all(scan(ScanSpace::Named(vec![key("k")]), Shows::Values, At::Snapshot(SNAPSHOT)))),
        ("collections", of_all(scan(ScanSpace::Collections, Shows::Keys, At::Snapshot(SNAPSHOT)))),
        ("reply", Message::ScanReply(Options(()), Box::new(swept))),
        (
            "collection",
            attempt(PartitionOp::Scan(Options(()), Box::new(scan(collection, Shows::Values, At::Current)))),
        ),
        ("scanned", version_4::reply(AttemptResult::Scanned(Options(()), result))),
        ("stale", Message::StaleRead { read: 2, partition, age_max: age, target }),
        ("stale-reply", Message::StaleReadReply { read: 2, answer }),
    ];
    samples.map(|(label, message)| (label.to_owned(), message)).into()
}

fn partitions() -> PartitionSet {
    [0, 10].map(PartitionId).into_iter().collect()
}

fn sweep(target: SweepTarget) -> Message {
    let query =
        SweepQuery { snapshot: Some(SNAPSHOT), target, budget: PageBudget { keys_max: 6, bytes_max: 7 } };
    let (partitions, end) = (partitions(), Some(key("e")));
    Message::Sweep(Box::new(SweepRequest { sweep: 3, part: 4, promise_count: 5, partitions, query, end }))
}

fn reply() -> Message {
    let item = Found::plain_item(key("k"), 1, Some(Value::int(2)));
    let found = vec![Found { item, value_bytes: 9, ttl: Some(TIME), is_unresolved: false }];
    let plan = ScanPlan { keys_read: 5, indexed_reads: 6, scans: 7, indexes: vec!["a".to_owned()] };
    let (partitions, page) = (partitions(), SweepPage { found, next: Some(key("n")), plan });
    Message::SweepReply(Box::new(SweepReply { sweep: 3, part: 4, partitions, page, is_unfinished: true }))
}
