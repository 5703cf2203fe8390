//! A transaction that lists plain keys notices every change of its range, and takes effect at one instant.

use super::txn_support::{
    change, delete, edit_of, get, is_committed, is_conflict, name, once, one_call, part, put, put_item,
};
use core::time::Duration;
use dht::Config;
use messages::api::backup::{BackupReply, BackupRequest};
use messages::api::{Denial, TxOutcome, TxRequest};
use messages::commit::PointRequest;
use messages::counters::Totals;
use messages::cut::{ClientSnapshotReply, ClientSnapshotRequest, ClientSnapshotTerms};
use messages::message::PartitionOp;
use messages::scan::{At, Scan, Shows};
use messages::tx::{Step, TxLog};
use messages::{Failure, Message, Reply, Request, RequestId};
use sim::Machine;
use sim::cluster::HoldId;
use sim::hosts::{Hosts, PARTITIONS, durable_config};
use sim::listings::serial::{Observed, Seen, SerialOrder, Stored, search};
use sim::listings::{Listed, Lister, id_of, seen_in, value_of};
use sim::mutation::find;
use sim::release::Release;
use std::assert_matches;
use store::collection::KeyRange;
use store::transaction::once::{CollectionDenial, CollectionPart, Guard};
use store::{Action, Change, CollectionEdit, Condition, LeaseId};

const MEMBERS: [u16; 3] = [1, 2, 3];
/// It stores nothing, so all that its transactions do passes the network.
const GATEWAY: u16 = 4;

fn config(shares_logs: bool) -> Config {
    Config { partitions: PARTITIONS, shares_logs, ..Config::default() }
}

fn with_gateway<M: Machine>(h: Hosts<M>) -> Hosts<M> {
    let mut h = h.formed(3);
    h.start_gateway(GATEWAY, &[1]);
    h.until("the gateway serves", |h| h.cluster.serving().len() == 4);
    h.advance_ms(1000);
    h
}

/// A ring with shared logs, and one without.
fn rings() -> impl Iterator<Item = Hosts> {
    [true, false].into_iter().map(|shares_logs| with_gateway(Hosts::with(1, config(shares_logs))))
}

fn transact(request: TxRequest) -> Request {
    Request::Transact(Box::new(request))
}

fn total<M: Machine>(h: &mut Hosts<M>, counter: fn(&Totals) -> u64) -> u64 {
    (1..=GATEWAY).map(|host| counter(&h.stats(host).totals)).sum()
}

fn set(key: &str) -> Step {
    put(key, value_of(1))
}

#[track_caller]
fn write<M: Machine>(h: &mut Hosts<M>, steps: Vec<Step>) {
    let reply = h.call(1, transact(one_call(steps)));
    assert!(is_committed(&reply), "{reply:?}");
}

fn all() -> Scan {
    Lister::scan_of(KeyRange::prefix(b"r/"), 100)
}

fn counting() -> Scan {
    Scan { shows: Shows::Count, ..all() }
}

/// Begins a run that reads a range. `call` sends each of its requests.
fn list_with(scan: Scan, conflicts: u32, mut call: impl FnMut(Request) -> Reply) -> (TxLog, Seen) {
    let mut first = TxRequest { listed_prefixes: vec![name("r/")], conflicts, ..TxRequest::default() };
    first.reserve(|_| true);
    let reply = call(transact(first));
    let Reply::Transacted(mut done) = reply else { panic!("{reply:?}") };
    let mut lister = Lister::new(scan, done.turn);
    loop {
        let reply = call(lister.request());
        match lister.on_reply(Some(reply.clone())) {
            Listed::Unfinished => {}
            Listed::Page { seen, guard, .. } => {
                done.log.record_range(guard);
                return (done.log, seen);
            }
            Listed::Failed => panic!("{reply:?}"),
        }
    }
}

fn list<M: Machine>(h: &mut Hosts<M>, scan: Scan) -> TxLog {
    list_with(scan, 0, |request| h.call(GATEWAY, request)).0
}

fn commit(log: TxLog, steps: Vec<Step>) -> Request {
    transact(TxRequest { log, ..one_call(steps) })
}

#[test]
fn changes_that_leave_the_count_and_the_newest_version_as_they_were_conflict() {
    let expiring =
        || change("r/ttl", Change::PutFor { value: value_of(1), condition: Condition::Always, ttl_ms: 300 });
    for mut h in rings() {
        write(&mut h, vec![set("r/a"), set("r/z")]);
        for (before, meanwhile) in [
            // A key comes and goes, as one does that moves between partitions while they are checked.
            (Vec::new(), vec![vec![set("r/b")], vec![delete("r/b")]]),
            (Vec::new(), vec![vec![delete("r/a"), set("r/c")]]),
            (Vec::new(), vec![vec![delete("r/c")]]),
            (vec![expiring()], Vec::new()),
        ] {
            write(&mut h, before);
            let (writer, reader) = (list(&mut h, counting()), list(&mut h, all()));
            meanwhile.into_iter().for_each(|steps| write(&mut h, steps));
            h.advance_ms(1000);
            assert!(is_conflict(&h.call(GATEWAY, commit(writer, vec![set("out")]))));
            assert!(
                is_conflict(&h.call(GATEWAY, commit(reader, Vec::new()))),
                "a run that only reads is checked"
            );
        }
        assert!(!h.has(1, "out"));
        assert_eq!(total(&mut h, |totals| totals.range_gaps), 0);
    }
}

#[test]
fn only_the_keys_that_a_listing_has_passed_conflict() {
    for mut h in rings() {
        write(&mut h, ["r/b", "r/d", "r/f", "r/h"].map(set).into());
        for (is_reversed, key, commits) in [
            (false, "r/g", true),
            (false, "s/a", true),
            (false, "r/a", false),
            (true, "r/c", true),
            (true, "r/i", false),
        ] {
            let log = list(&mut h, Scan { is_reversed, ..Lister::scan_of(KeyRange::prefix(b"r/"), 2) });
            write(&mut h, vec![set(key)]);
            let reply = h.call(GATEWAY, commit(log, vec![set("r/b"), get("r/h"), set("r/h")]));
            assert_eq!((is_committed(&reply), is_conflict(&reply)), (commits, !commits), "{key}: {reply:?}");
        }
    }
}

#[test]
fn of_bookings_that_have_counted_together_exactly_one_commits_and_none_is_a_joint_entry() {
    for mut h in rings() {
        for round in 0..5 {
            let logs: Vec<TxLog> = (0..4).map(|_| list(&mut h, counting())).collect();
            let book = |(host, log)| {
                h.submit(
                    host,
                    commit(log, vec![set(&format!("r/{round}/{host}")), set(&format!("by/{host}"))]),
                )
            };
            let ids: Vec<RequestId> = (1..).zip(logs).map(book).collect();
            let replies: Vec<Reply> = ids.into_iter().filter_map(|id| h.reply(id)).collect();
            let count = |is: fn(&Reply) -> bool| replies.iter().filter(|reply| is(reply)).count();
            assert_eq!((count(is_committed), count(is_conflict)), (1, 3), "{replies:?}");
        }
        assert_eq!(total(&mut h, |totals| totals.joint_entries), 0);
    }
}

fn is_conclusion(message: &Message) -> bool {
    matches!(
        message,
        Message::Attempt { op: PartitionOp::Execute(_, Action::Conclude(_) | Action::ConcludeOnce(_)), .. }
    )
}

/// The keys that a stalled transaction writes. The first is in its decision partition.
const WRITTEN: [&str; 2] = ["out/a", "out/b"];

/// A transaction that has found its range empty and has checked that, but whose conclusion is held back.
/// Another client has then written `r/new`, so it comes later in any serial order.
struct Stalled {
    commit: RequestId,
    hold: HoldId,
    history: Vec<Observed>,
}

fn observed(at: (u64, u64), reads: Vec<Seen>, written: &[&str]) -> Observed {
    let writes = written.iter().map(|key| (name(key), Some(Stored { id: 1, has_ttl: false }))).collect();
    Observed { invoked: at.0, completed: Some(at.1), reads, writes }
}

impl Stalled {
    fn begin<M: Machine>(h: &mut Hosts<M>) -> Stalled {
        let log = list(h, all());
        let hold = h.hold(&[GATEWAY], &MEMBERS, is_conclusion);
        let commit = h.submit(GATEWAY, commit(log, WRITTEN.map(set).into()));
        h.advance_ms(50);
        assert_eq!(total(h, |totals| totals.ranges_unchanged), 1);
        write(h, vec![set("r/new")]);
        Stalled { commit, hold, history: vec![observed((2, 3), Vec::new(), &["r/new"])] }
    }

    /// Lets the conclusion through. Returns whether the transaction has committed.
    fn release<M: Machine>(&mut self, h: &mut Hosts<M>) -> bool {
        h.cluster.release(self.hold);
        let reply = h.reply(self.commit).expect("the gateway runs");
        if is_committed(&reply) {
            self.history.push(observed((1, 9), vec![Seen::Count(KeyRange::prefix(b"r/"), 0)], &WRITTEN));
        }
        is_committed(&reply)
    }

    /// Whether there is a serial order with a reader that began after the write of `r/new`.
    fn has_order_with(mut self, seen: Seen) -> bool {
        self.history.push(observed((4, 8), vec![seen], &[]));
        search(&self.history) == SerialOrder::Found
    }
}

fn reader_is_serial<M: Machine>(mut h: Hosts<M>, key: &str) -> bool {
    let mut stalled = Stalled::begin(&mut h);
    let read = h.submit(2, sim::hosts::get(key));
    h.advance_ms(100);
    assert!(stalled.release(&mut h));
    let Some(Reply::Value { value, .. }) = h.reply(read) else { panic!("{key} was not read") };
    let keys = value.iter().map(|value| (name(key), id_of(value))).collect();
    stalled.has_order_with(Seen::Keys(KeyRange::one(name(key)), keys))
}

fn mutant(rule: &str) -> Hosts<sim::mutant::MutantNode> {
    with_gateway(Hosts::with_mutation(1, config(true), find(rule).expect("the mutation exists")))
}

#[test]
fn a_reader_waits_for_a_transaction_that_has_checked_its_ranges_also_in_its_decision_partition() {
    for key in WRITTEN {
        rings().for_each(|h| assert!(reader_is_serial(h, key), "{key}"));
    }
    assert!(!reader_is_serial(mutant("listing-locks-flagged"), WRITTEN[1]));
    assert!(!reader_is_serial(mutant("listing-cuts-abort"), WRITTEN[0]));
}

fn read_snapshot<M: Machine>(h: &mut Hosts<M>) -> Seen {
    let terms = ClientSnapshotTerms { ttl: Duration::from_mins(1), user: None };
    let reply = h.call(2, Request::ClientSnapshot(ClientSnapshotRequest::Open(terms)));
    let Reply::ClientSnapshot(ClientSnapshotReply::Opened(id)) = reply else { panic!("{reply:?}") };
    let scan = Scan { at: At::Snapshot(id), ..Lister::scan_of(KeyRange::all(), 100) };
    let reply = h.call(2, Request::ScanKeys(Box::new(scan.clone())));
    let Reply::Swept(swept) = reply else { panic!("{reply:?}") };
    seen_in(&scan, &swept.page).0
}

fn read_backup<M: Machine>(h: &mut Hosts<M>) -> Seen {
    let mut step = |request| {
        let reply = h.call(2, Request::Backup(Box::new(request)));
        let Reply::Backup(result) = reply else { panic!("{reply:?}") };
        (*result).expect("the backup succeeds")
    };
    let BackupReply::Begun { backup, .. } = step(BackupRequest::Begin) else { panic!("it has not begun") };
    let mut keys = std::collections::BTreeMap::new();
    loop {
        let BackupReply::Entries { entries, is_last, .. } = step(BackupRequest::Next { backup }) else {
            panic!("it has no entries")
        };
        for entry in entries {
            if let store::backup::BackupEntry::Key { key, value, .. } = entry {
                keys.insert(key, id_of(&value));
            }
        }
        if is_last {
            return Seen::Keys(KeyRange::all(), keys);
        }
    }
}

/// Also returns the number of aborts by cuts.
fn cut_is_serial<M: Machine>(mut h: Hosts<M>, read_cut: fn(&mut Hosts<M>) -> Seen) -> (bool, u64) {
    let mut stalled = Stalled::begin(&mut h);
    let began = h.cluster.now();
    let seen = read_cut(&mut h);
    assert!(h.cluster.now().since(began) < Duration::from_millis(500), "the cut has waited");
    stalled.release(&mut h);
    (stalled.has_order_with(seen), total(&mut h, |totals| totals.cut_aborts))
}

#[test]
fn a_snapshot_and_a_backup_abort_a_transaction_that_has_checked_its_ranges() {
    rings().for_each(|h| assert_eq!(cut_is_serial(h, read_snapshot), (true, 1)));
    rings().for_each(|h| assert_eq!(cut_is_serial(h, read_backup), (true, 1)));
    assert_eq!(cut_is_serial(mutant("listing-cuts-abort"), read_snapshot), (false, 0));
    assert_eq!(cut_is_serial(mutant("listing-cuts-abort"), read_backup), (false, 0));
}

#[test]
fn a_listing_and_a_reader_outlast_the_coordinator_whose_intents_they_meet() {
    for mut h in rings() {
        Stalled::begin(&mut h);
        h.crash(GATEWAY);
        let read = h.submit(3, sim::hosts::get(WRITTEN[0]));
        let (log, seen) =
            list_with(Lister::scan_of(KeyRange::prefix(b"out/"), 100), 0, |request| h.call(2, request));
        assert_matches!(seen, Seen::Keys(_, keys) if keys.is_empty());
        assert_matches!(h.reply(read), Some(Reply::Value { value: None, .. }));
        assert!(is_committed(&h.call(2, commit(log, vec![set(WRITTEN[0])]))));
    }
}

#[test]
fn a_change_that_the_change_log_has_forgotten_conflicts() {
    let mut h =
        with_gateway(Hosts::with(1, Config { memory_bytes_max: 256 << 10, partitions: 1, ..config(true) }));
    let log = list(&mut h, all());
    h.write(1, "r/forgotten");
    (0..300).for_each(|_| h.write(1, "other"));
    assert!(is_conflict(&h.call(GATEWAY, commit(log, vec![set("out")]))));
    assert_eq!(total(&mut h, |totals| totals.range_gaps), 1);
}

/// Clients in a closed loop that write the range: singly, and in transactions over several partitions.
#[derive(Default)]
struct Writers {
    open: [Option<RequestId>; 6],
    sent: usize,
}

impl Writers {
    fn step(&mut self, h: &mut Hosts) {
        for (client, (open, host)) in self.open.iter_mut().zip(MEMBERS.into_iter().cycle()).enumerate() {
            if let Some(id) = *open {
                let Some(reply) = h.take(id) else { continue };
                let is_done = |reply: &Reply| is_committed(reply) || matches!(reply, Reply::Changed { .. });
                assert!(reply.as_ref().is_some_and(is_done), "{reply:?}");
            }
            self.sent += 1;
            let key = |offset| format!("r/{}", (self.sent + offset) % 20);
            let request = if client < 3 {
                sim::hosts::put(&key(0))
            } else {
                transact(one_call(vec![set(&key(0)), set(&key(7))]))
            };
            *open = Some(h.submit(host, request));
        }
        h.step();
    }

    /// Answers a request while the writers run. Its client then takes some milliseconds.
    fn beside(&mut self, h: &mut Hosts, request: Request) -> Reply {
        let id = h.submit(GATEWAY, request);
        let reply = loop {
            match h.take(id) {
                Some(reply) => break reply.expect("the gateway runs"),
                None => self.step(h),
            }
        };
        let end = h.cluster.now() + Duration::from_millis(5);
        while h.cluster.now() < end {
            self.step(h);
        }
        reply
    }
}

#[test]
fn a_retry_commits_beside_steady_writers_of_its_range() {
    for mut h in rings() {
        let mut writers = Writers::default();
        for steps in [vec![set("r/own")], vec![set("out")], Vec::new()] {
            let conflicts = (0..3).find(|conflicts| {
                let (log, _) = list_with(counting(), *conflicts, |request| writers.beside(&mut h, request));
                is_committed(&writers.beside(&mut h, commit(log, steps.clone())))
            });
            assert_matches!(conflicts, Some(1 | 2));
        }
    }
}

#[test]
fn an_abandoned_reservation_delays_the_writes_of_its_range_briefly_and_no_others() {
    for mut h in rings() {
        list_with(all(), 1, |request| h.call(GATEWAY, request));
        let mut time_of = |key| {
            let began = h.cluster.now();
            h.write(2, key);
            h.cluster.now().since(began).as_millis()
        };
        let (outside, inside, later) = (time_of("s/a"), time_of("r/a"), time_of("r/b"));
        assert!(outside < 50 && (100..1000).contains(&inside) && later < 50, "{outside} {inside} {later}");
    }
}

#[test]
fn a_transaction_that_lists_can_hold_a_lease_but_use_no_key_of_its_collection() {
    const LEASE: LeaseId = LeaseId(7);
    for mut h in rings() {
        let edit = |h: &mut Hosts, edit| {
            let reply = h.call(1, Request::Edit { collection: name("control"), edit });
            assert_matches!(&reply, Reply::Edited(result) if result.is_ok());
        };
        edit(&mut h, CollectionEdit::Grant { lease: LEASE, ttl_s: 600 });
        edit(&mut h, edit_of(vec![put_item("lock", value_of(1), LEASE)]));
        let point = super::txn_support::point(&mut h, PointRequest::new(name("control"), true));
        let book = |h: &mut Hosts, id, part| {
            let log = list(h, counting());
            h.call(
                GATEWAY,
                transact(TxRequest { log, ..once(id, point, vec![set(&format!("r/{id}"))], Some(part)) }),
            )
        };
        let holding = || CollectionPart { guards: vec![Guard::Lease(LEASE)], ..part(Vec::new()) };
        assert!(is_committed(&book(&mut h, 1, holding())));
        let reading = CollectionPart { reads: vec![(name("absent"), 0)], ..holding() };
        for with_items in [reading, part(vec![put_item("item", value_of(1), LeaseId::NONE)])] {
            assert_eq!(book(&mut h, 2, with_items), Reply::Failed(Failure::ListingWithItems));
        }
        edit(&mut h, CollectionEdit::Revoke { lease: LEASE });
        let lost = TxOutcome::Denied(Denial::Collection(CollectionDenial::GuardLost(Guard::Lease(LEASE))));
        assert_matches!(book(&mut h, 3, holding()), Reply::Transacted(done) if done.outcome == lost);
        assert_eq!([h.has(1, "r/1"), h.has(1, "r/2"), h.has(1, "r/3")], [true, false, false]);
    }
}

#[test]
fn listings_are_refused_until_the_upgrade_is_finished() {
    let mut h = Hosts::with(1, durable_config());
    h.install(&MEMBERS, Release::Previous);
    let mut h = h.formed_durable(3);
    h.install(&MEMBERS, Release::Current);
    h.restart(&MEMBERS);
    h.until("the ring is back", |h| h.is_fully_replicated(3));
    let first = TxRequest { listed_prefixes: vec![name("r/")], ..TxRequest::default() };
    for request in [transact(first), Lister::new(all(), None).request()] {
        assert_eq!(h.call(1, request), Reply::Failed(Failure::UpgradeNotFinished));
    }
    h.finish_upgrade(1, false);
    h.advance_ms(1000);
    let (log, _) = list_with(all(), 0, |request| h.call(2, request));
    assert!(is_committed(&h.call(3, commit(log, vec![set("r/a")]))));
}
