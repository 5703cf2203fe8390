mod model;

use super::purge::PURGE_BATCH_MAX;
use super::write::Unobserved;
use super::*;
use crate::command::{Action, Command, CommandResult, SessionSeq};
use crate::records::Records;
use crate::snapshot::IncomingSnapshot;
use crate::value::Value;
use proptest::collection::vec;
use proptest::prelude::*;

fn key(text: &str) -> Key {
    Key::new(text.as_bytes())
}

fn put(k: &str, v: &str) -> Op {
    put_with(k, v, LeaseId::NONE)
}

fn put_with(k: &str, v: &str, lease: LeaseId) -> Op {
    Op::Put(Put { key: key(k), value: Some(Value::string(v)), lease: Some(lease), include_previous: true })
}

fn delete(span: KeyRange) -> Op {
    Op::Delete { span, include_previous: true }
}

fn range(span: KeyRange) -> Op {
    Op::Range(RangeQuery::of(span))
}

fn edit(c: &mut Collection, index: Index, edit: &CollectionEdit) -> Result<EditResult, StoreError> {
    c.edit(index, edit, &mut Unobserved)
}

fn do_ops(c: &mut Collection, index: Index, ops: Vec<Op>) -> Result<EditResult, StoreError> {
    edit(c, index, &CollectionEdit::Txn(Txn { success: ops, ..Txn::default() }))
}

fn contents_at(c: &Collection, revision: Index) -> Result<Vec<(String, String)>, StoreError> {
    let all = PageBudget { keys_max: u64::MAX, bytes_max: u64::MAX };
    let page = c.page(&RangeQuery { revision, ..RangeQuery::of(KeyRange::all()) }, all)?;
    let text = |i: &CollectionItem| {
        let value = i.value.as_ref().and_then(|v| v.as_str()).unwrap_or_default().to_owned();
        (String::from_utf8_lossy(i.key.as_bytes()).into_owned(), value)
    };
    Ok(page.items.iter().map(text).collect())
}

fn pairs(items: &[(&str, &str)]) -> Vec<(String, String)> {
    items.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect()
}

#[test]
fn many_ranges_over_a_transactions_own_writes_are_too_much() {
    let puts = (0..1000).map(|i| put(&format!("own/{i}"), &"v".repeat(500))).collect();
    let writes = Op::Txn(Box::new(Txn { failure: puts, ..Txn::default() }));
    for (prefix, count, is_refused) in
        [("own/", 20, false), ("own/", 400, true), ("own/99", 400, false), ("a", 400, false)]
    {
        let success =
            [vec![writes.clone()], vec![range(KeyRange::prefix(prefix.as_bytes())); count]].concat();
        assert_eq!(
            Txn { success, ..Txn::default() }.reads_back_too_much(),
            is_refused,
            "{count} of {prefix}"
        );
    }
}

#[test]
fn a_revision_is_readable_until_it_is_compacted() {
    let mut c = Collection::default();
    do_ops(&mut c, 5, vec![put("a", "1"), put("b", "1")]).expect("done");
    do_ops(&mut c, 7, vec![put("a", "2")]).expect("done");
    do_ops(&mut c, 9, vec![delete(KeyRange::one(key("b")))]).expect("done");
    assert_eq!(contents_at(&c, 5), Ok(pairs(&[("a", "1"), ("b", "1")])));
    assert_eq!(contents_at(&c, 8), Ok(pairs(&[("a", "2"), ("b", "1")])));
    assert_eq!(contents_at(&c, 0), Ok(pairs(&[("a", "2")])));
    assert_eq!(contents_at(&c, 10), Err(StoreError::FutureRevision(9)));
    assert_eq!(
        edit(&mut c, 11, &CollectionEdit::Compact { revision: 10 }),
        Err(StoreError::FutureRevision(9))
    );
    edit(&mut c, 11, &CollectionEdit::Compact { revision: 7 }).expect("done");
    c.purge(&mut Unobserved);
    assert_eq!(edit(&mut c, 12, &CollectionEdit::Compact { revision: 7 }), Err(StoreError::Compacted(7)));
    assert_eq!(contents_at(&c, 5), Err(StoreError::Compacted(7)));
    assert_eq!(contents_at(&c, 7), Ok(pairs(&[("a", "2"), ("b", "1")])));
    assert_eq!(c.changes(5, true, 1000), Err(StoreError::Compacted(7)));
    let later: Vec<Index> = c.changes(6, true, 1000).expect("known").iter().map(|r| r.revision).collect();
    assert_eq!(later, [7, 9]);
}

#[test]
fn compacted_history_is_purged_in_bounded_batches() {
    let mut c = Collection::default();
    for index in 1..=20 {
        let put = |n: usize| put(&format!("{index}/{n}"), "v");
        do_ops(&mut c, index, (0..PURGE_BATCH_MAX / 4).map(put).collect()).expect("done");
    }
    c.compact(20);
    let mut left = Vec::new();
    while c.needs_purge() {
        c.purge(&mut Unobserved);
        c.settle(&mut (2 * PURGE_BATCH_MAX), &mut Unobserved);
        left.push(c.changes.revision_count());
    }
    assert_eq!(left, [16, 12, 8, 4, 1]);
    assert_eq!(c.len(), 5 * PURGE_BATCH_MAX, "live keys survive compaction");
}

#[test]
fn versions_that_are_compacted_during_a_snapshot_transfer_do_not_stay_at_the_receiver() {
    let (mut records, mut receiver) = (Records::default(), IncomingSnapshot::default());
    records.apply(1, &Command::OpenSession { gateway: ring::NodeId(1), nonce: 1 });
    for (index, name) in (2..).zip(["a", "a", "a", "b"]) {
        let action = Action::Edit {
            collection: key("c"),
            edit: CollectionEdit::Txn(Txn::unconditional(put(name, "value"))),
        };
        records.apply(
            index,
            &Command::Execute { seq: SessionSeq { session: 1, seq: index, acked_up_to: 0 }, action },
        );
    }
    records.begin_snapshot(1);
    assert!(receiver.receive(records.next_chunk(1, 1).expect("the first key")).is_none());
    records.apply(6, &Command::Compact { collection: key("c"), first: 5 });
    let receiver_state =
        receiver.receive(records.next_chunk(1, usize::MAX).expect("the rest")).expect("complete");
    assert_eq!(receiver_state.collections(), records.collections());
}

#[test]
fn a_transaction_compares_first_and_reads_its_own_writes() {
    let mut c = Collection::default();
    let is_new = |k: &str| Compare {
        span: KeyRange::one(key(k)),
        relation: Relation::Equal,
        target: CompareOperand::CreateRevision(0),
    };
    let txn = Txn {
        compares: vec![is_new("a")],
        success: vec![range(KeyRange::all()), put("a", "1"), range(KeyRange::all())],
        failure: vec![range(KeyRange::one(key("a")))],
    };
    let done = edit(&mut c, 4, &CollectionEdit::Txn(txn.clone())).expect("done");
    let txn_done = done.txn.expect("a transaction");
    assert!(txn_done.succeeded && done.revision == 4);
    let counts: Vec<(u64, Index)> = txn_done
        .results
        .iter()
        .filter_map(|r| if let TxnOpResult::Range(r) = r { Some((r.count, r.revision)) } else { None })
        .collect();
    assert_eq!(counts, [(0, 1), (1, 4)]);
    let again = edit(&mut c, 6, &CollectionEdit::Txn(txn)).expect("done");
    assert!(!again.txn.expect("a transaction").succeeded);
    assert_eq!(again.revision, 4, "nothing was changed");
}

#[test]
fn a_failing_transaction_changes_nothing() {
    let mut c = Collection::default();
    assert_eq!(
        do_ops(&mut c, 2, vec![put("a", "1"), put_with("b", "1", LeaseId(7))]),
        Err(StoreError::LeaseNotFound)
    );
    let keeps =
        Op::Put(Put { key: key("b"), value: None, lease: Some(LeaseId::NONE), include_previous: false });
    assert_eq!(do_ops(&mut c, 3, vec![put("a", "1"), keeps]), Err(StoreError::KeyNotFound));
    assert_eq!((c.len(), c.revision()), (0, 1));
}

#[test]
fn keys_expire_with_their_latest_lease_in_one_revision() {
    let mut c = Collection::default();
    let (one, two) = (LeaseId(1), LeaseId(2));
    edit(&mut c, 2, &CollectionEdit::Grant { lease: one, ttl_s: 5 }).expect("done");
    edit(&mut c, 3, &CollectionEdit::Grant { lease: two, ttl_s: 5 }).expect("done");
    assert_eq!(
        edit(&mut c, 3, &CollectionEdit::Grant { lease: two, ttl_s: 5 }),
        Err(StoreError::LeaseExists)
    );
    do_ops(&mut c, 4, vec![put_with("b", "1", one), put_with("a", "1", one), put_with("c", "1", one)])
        .expect("done");
    do_ops(&mut c, 5, vec![put_with("c", "2", two)]).expect("done");
    c.expire(6, one, 99, &mut Unobserved);
    assert_eq!(c.len(), 3, "the expiry was for another lease with that ID");
    c.expire(7, one, 2, &mut Unobserved);
    assert_eq!(contents_at(&c, 0), Ok(pairs(&[("c", "2")])));
    let last = c.changes(6, true, 1000).expect("known");
    let gone: Vec<&[u8]> = last.iter().flat_map(|r| &r.events).map(|e| e.current.key.as_bytes()).collect();
    assert_eq!((last.len(), gone), (1, vec![&b"a"[..], b"b"]));
    assert_eq!(edit(&mut c, 8, &CollectionEdit::Revoke { lease: one }), Err(StoreError::LeaseNotFound));
}

#[test]
fn a_dropped_collection_reports_its_last_change_as_compacted() {
    let c = Collection::new(9);
    assert_eq!((c.revision(), contents_at(&c, 9), contents_at(&c, 0)), (9, Ok(Vec::new()), Ok(Vec::new())));
    assert_eq!(c.changes(8, false, 1000), Err(StoreError::Compacted(10)), "revision 9 had a deletion");
    assert_eq!(c.changes(9, false, 1000), Ok(Vec::new()));
}

#[test]
fn a_branch_may_not_change_a_key_twice() {
    let txn = |success| Txn { success, ..Txn::default() };
    let nested = |success, failure| Op::Txn(Box::new(Txn { compares: Vec::new(), success, failure }));
    assert!(!txn(vec![put("a", "1"), put("a", "2")]).has_disjoint_writes());
    assert!(!txn(vec![put("ab", "1"), delete(KeyRange::prefix(b"a"))]).has_disjoint_writes());
    assert!(!txn(vec![put("a", "1"), nested(vec![put("a", "2")], Vec::new())]).has_disjoint_writes());
    assert!(txn(vec![nested(vec![put("a", "1")], vec![put("a", "2")])]).has_disjoint_writes());
    assert!(txn(vec![delete(KeyRange::all()), delete(KeyRange::prefix(b"a"))]).has_disjoint_writes());
}

#[test]
fn pages_concatenate_to_the_full_range() {
    let mut c = Collection::default();
    for i in 0..100 {
        do_ops(&mut c, 2 + i, vec![put(&format!("{:02}", 99 - i), "x")]).expect("done");
    }
    let mut range = RangeQuery {
        limit: 30,
        order: RangeOrder { by: OrderBy::CreateRevision, is_descending: false },
        ..RangeQuery::of(KeyRange::all())
    };
    let complete = range.clone();
    let mut all = RangePage::default();
    loop {
        let page = c.page(&range, PageBudget { keys_max: 7, bytes_max: 1 << 20 }).expect("known");
        all.revision = page.revision;
        all.append(page);
        let Some(next) = all.next.clone() else { break };
        range.span.from = next;
        range.revision = all.revision;
    }
    let ranged = complete.sort_and_limit(all);
    assert_eq!((ranged.count, ranged.items.len(), ranged.has_more), (100, 30, true));
    assert_eq!(ranged.items.first().map(|i| i.key.as_bytes()), Some(&b"99"[..]));
}

#[derive(Clone, Debug)]
enum Step {
    Put(u8, i64),
    Delete(u8, u8),
    Grant(i64),
    Revoke(i64),
    Compact(u64),
    SendChunk,
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        6 => (0..12u8, 0..3i64).prop_map(|(k, l)| Step::Put(k, l)),
        2 => (0..12u8, 0..12u8).prop_map(|(a, b)| Step::Delete(a, b)),
        1 => (1..3i64).prop_map(Step::Grant),
        1 => (1..3i64).prop_map(Step::Revoke),
        1 => (0..40u64).prop_map(Step::Compact),
        3 => Just(Step::SendChunk),
    ]
}

proptest! {
    #[test]
    fn a_snapshot_includes_changes_made_during_the_transfer(steps in vec(step(), 1..60), size in 1..300usize) {
        let mut records = Records::default();
        let mut incoming = IncomingSnapshot::default();
        let mut receiver_state = None;
        let names = [key("one"), key("two")];
        records.begin_snapshot(1);
        let mut send_chunk = |records: &mut Records, receiver_state: &mut Option<Records>| {
            if receiver_state.is_none() && let Some(chunk) = records.next_chunk(1, size) {
                *receiver_state = incoming.receive(chunk);
                if let Some(complete) = receiver_state {
                    // From here on, both replicas apply the same entries.
                    assert_eq!(complete.collections().iter().count(), records.collections().iter().count());
                }
            }
        };
        for (i, step) in steps.into_iter().enumerate() {
            let index = 10 + u64::try_from(i).expect("small");
            let name = names.get(i % 2).expect("two").clone();
            let at = |k: u8| Key::new(&[b'a' + k]);
            let edit = match step {
                Step::Put(k, l) => CollectionEdit::Txn(Txn::unconditional(Op::Put(Put {
                    key: at(k), value: Some(Value::int(i64::from(k))), lease: Some(LeaseId(l)), include_previous: false,
                }))),
                Step::Delete(a, b) => {
                    let span = KeyRange { from: at(a), until: RangeEnd::Before(at(b)) };
                    CollectionEdit::Txn(Txn::unconditional(Op::Delete { span, include_previous: false }))
                }
                Step::Grant(l) => CollectionEdit::Grant { lease: LeaseId(l), ttl_s: 1 },
                Step::Revoke(l) => CollectionEdit::Revoke { lease: LeaseId(l) },
                Step::Compact(r) => CollectionEdit::Compact { revision: r },
                Step::SendChunk => {
                    send_chunk(&mut records, &mut receiver_state);
                    continue;
                }
            };
            let command = Command::Execute { seq: SessionSeq::default(), action: Action::Edit { collection: name, edit } };
            let open = Command::OpenSession { gateway: ring::NodeId(1), nonce: index };
            for records in core::iter::once(&mut records).chain(&mut receiver_state) {
                let CommandResult::Done { version: session, .. } = records.apply(index, &open) else { panic!("a session opens") };
                let Command::Execute { action, .. } = &command else { panic!("as made above") };
                let seq = SessionSeq { session, seq: 1, acked_up_to: 0 };
                records.apply(index, &Command::Execute { seq, action: action.clone() });
            }
        }
        while receiver_state.is_none() {
            send_chunk(&mut records, &mut receiver_state);
        }
        let mut received = receiver_state.expect("the transfer is complete");
        records.settle_fully();
        received.settle_fully();
        for name in &names {
            let (from, to) = (records.collections().get(name), received.collections().get(name));
            prop_assert_eq!(from.revision(), to.revision());
            prop_assert_eq!(from.compacted(), to.compacted());
            prop_assert_eq!(from.leases().collect::<Vec<_>>(), to.leases().collect::<Vec<_>>());
            prop_assert_eq!(from.changes(from.compacted(), true, usize::MAX), to.changes(to.compacted(), true, usize::MAX));
            for revision in from.compacted().max(1)..=from.revision() {
                prop_assert_eq!(contents_at(&from, revision), contents_at(&to, revision));
            }
        }
    }
}

#[test]
fn leases_do_not_count_towards_the_history_limit() {
    let (mut c, max) = (Collection::default(), HistoryLimits { revisions: 100, bytes: 2000 });
    for id in 1..=100_i64 {
        edit(&mut c, id.unsigned_abs() + 1, &CollectionEdit::Grant { lease: LeaseId(id), ttl_s: 60 })
            .unwrap();
    }
    let mut overwrite = |index| {
        do_ops(&mut c, index, vec![put("k", "v")]).unwrap();
        c.retention_compaction_point(max)
    };
    assert_eq!((200..204).find_map(&mut overwrite), None);
    assert!((204..280).find_map(&mut overwrite).is_some());
}

#[test]
fn deleted_keys_count_only_towards_the_limit_of_the_released_transaction() {
    let mut c = Collection::default();
    do_ops(&mut c, 1, (0..1000).map(|n| put(&format!("live/{n:03}"), "")).collect()).unwrap();
    for (index, half) in [(2, "old/a"), (4, "old/b")] {
        do_ops(&mut c, index, (0..600).map(|n| put(&format!("{half}{n:03}"), "")).collect()).unwrap();
        do_ops(&mut c, index + 1, vec![delete(KeyRange::prefix(half.as_bytes()))]).unwrap();
    }
    // Counting the live keys leaves room for 1000 more, which is enough for one half of the deleted ones.
    let count = RangeQuery { projection: Projection::Count, ..RangeQuery::of(KeyRange::prefix(b"live/")) };
    let counts = (1..KEYS_MAX / 1000).map(|_| Op::Range(count.clone()));
    let read = Txn { success: counts.chain([range(KeyRange::prefix(b"old/"))]).collect(), ..Txn::default() };
    assert_eq!(edit(&mut c, 6, &CollectionEdit::Txn(read.clone())), Err(StoreError::TooLarge));
    assert!(edit(&mut c, 7, &CollectionEdit::LiveTxn(read.clone())).is_ok());
    c.compact(4);
    c.purge(&mut Unobserved);
    assert!(!c.is_settled());
    assert!(
        edit(&mut c, 8, &CollectionEdit::Txn(read)).is_ok(),
        "purged keys do not count, even before they are freed"
    );
}

#[test]
fn a_page_with_its_count_takes_few_visits_in_either_order_and_at_an_earlier_revision() {
    let mut c = Collection::default();
    do_ops(&mut c, 2, (0..30_000).map(|n| put(&format!("{n:05}"), "")).collect()).unwrap();
    do_ops(&mut c, 3, vec![delete(KeyRange::prefix(b"0"))]).unwrap();
    do_ops(&mut c, 4, vec![delete(KeyRange::one(key("20000")))]).unwrap();
    c.settle(&mut 30_000, &mut Unobserved);
    for (is_descending, first) in [(false, "10000"), (true, "29999")] {
        for (revision, count) in [(0, 19_999), (3, 20_000)] {
            let order = RangeOrder { by: OrderBy::Key, is_descending };
            let range = RangeQuery { limit: 10, order, revision, ..RangeQuery::of(KeyRange::all()) };
            let page = c.page(&range, PageBudget { keys_max: 400, bytes_max: 1 << 20 }).unwrap();
            assert_eq!((page.count, page.items.len(), &page.next), (count, 10, &None));
            assert_eq!(range.sort_and_limit(page).items[0].key, key(first));
        }
    }
}

#[test]
fn a_check_that_a_range_is_unmodified_visits_only_the_neighbours_of_modified_keys() {
    let mut c = Collection::default();
    do_ops(&mut c, 2, (0..30_000).map(|n| put(&format!("{n:05}"), "")).collect()).unwrap();
    do_ops(&mut c, 3, vec![put("20000", "new")]).unwrap();
    assert!(c.modified_since(&KeyRange::all(), 3).count() < 100);
    for (prefix, bound, expected) in
        [("", 4, true), ("", 3, false), ("1", 3, true), ("1", 2, false), ("1", -1, false)]
    {
        let (span, target) = (KeyRange::prefix(prefix.as_bytes()), CompareOperand::ModRevision(bound));
        let txn =
            Txn { compares: vec![Compare { span, relation: Relation::Less, target }], ..Txn::default() };
        let done = c.txn(PendingRevision::new(4, &mut Unobserved), &txn, txn::ScanLimit::LiveKeys).unwrap();
        assert_eq!(done.succeeded, expected, "{prefix:?} below {bound}");
    }
}
