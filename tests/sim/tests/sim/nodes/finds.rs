//! An index never changes the answer of a find: beside transactions, between pages, at old revisions, and
//! while it is being built.

use core::time::Duration;
use dht::Config;
use filter::{Filter, FilterSource};
use messages::api::{TxOutcome, TxRequest};
use messages::find::IndexDefinition;
use messages::scan::{Scan, ScanPage, ScanSpace, Shows};
use messages::tx::Step;
use messages::{Reply, Request};
use proptest::prelude::*;
use proptest::sample::select;
use ring::PartitionId;
use sim::hosts::Hosts;
use std::assert_matches;
use std::collections::BTreeMap;
use store::collection::{KeyRange, Op, PageBudget, Put, Txn};
use store::key::in_order;
use store::{Change, CollectionEdit, Condition, Key, LeaseId, Value};

const PARTITIONS: u32 = 2;

pub(super) type Documents = BTreeMap<Key, Value>;
/// Keys with their new values.
pub(super) type Writes = BTreeMap<Key, Option<Value>>;

fn writes() -> impl Strategy<Value = Writes> {
    let field =
        select(&["1", "2", "2.0", "3.5", r#""1""#, r#""x""#, "null", r#"[1, "x"]"#, "[]", r#"{"x": 1}"#][..]);
    let text = prop_oneof![8 => field.prop_map(|f| format!(r#"{{"a": {f}}}"#)), 1 => Just("{}".to_owned()), 1 => Just("text".to_owned())];
    let key = (0..24).prop_map(|n| Key::new(format!("d/{n}").as_bytes()));
    prop::collection::btree_map(
        key,
        prop::option::weighted(0.8, text.prop_map(|text| Value::string(&text))),
        1..6,
    )
}

fn expression() -> impl Strategy<Value = &'static str> {
    select(
        &[
            "a == 1",
            "a == 2",
            r#"a == "1""#,
            "a >= 2",
            "a < 3 and a > 1",
            "a == 1 or a == `x`",
            "`x` in a",
            "1 in a",
            "a == null",
        ][..],
    )
}

/// A ring whose nodes work in very short slices, so that finds and index builds overlap with writes.
pub(super) fn ring(seed: u64, collection: Option<&Key>) -> Hosts {
    // Scans of plain keys are to meet locks, which a joint entry does not take.
    let shares_logs = collection.is_some();
    let config =
        Config { partitions: PARTITIONS, slice_work_bytes: 8 << 10, shares_logs, ..Config::default() };
    let mut h = Hosts::with(seed, config).formed(3);
    // The messages that release a transaction's locks take longer than those of a find.
    h.delay(&[1, 2], Duration::from_millis(8));
    h.delay(&[1, 3], Duration::from_millis(8));
    let fields = "a".parse().expect("a field");
    let definition = IndexDefinition { collection: collection.cloned(), prefix: Key::new(b"d/"), fields };
    (1..=3).for_each(|host| _ = h.submit(host, Request::SetIndexes(vec![definition.clone()])));
    h
}

fn apply(documents: &mut Documents, writes: Writes) {
    for (key, value) in writes {
        match value {
            Some(value) => documents.insert(key, value),
            None => documents.remove(&key),
        };
    }
}

pub(super) fn transact(h: &mut Hosts, documents: &mut Documents, mut writes: Writes) {
    writes.retain(|key, value| value.is_some() || documents.contains_key(key));
    let condition = Condition::Always;
    let change = |value: &Option<Value>| {
        value.clone().map_or(Change::Delete { condition }, |value| Change::Put { value, condition })
    };
    let steps =
        writes.iter().map(|(key, value)| Step { key: key.clone(), change: Some(change(value)) }).collect();
    let reply =
        h.call(1, Request::Transact(Box::new(TxRequest { steps, commit: true, ..TxRequest::default() })));
    assert_matches!(&reply, Reply::Transacted(done) if matches!(done.outcome, TxOutcome::Committed(_)));
    apply(documents, writes);
}

pub(super) fn edit(h: &mut Hosts, name: &Key, documents: &mut Documents, writes: Writes) {
    for (key, value) in writes.clone() {
        let op = match value {
            Some(_) => Op::Put(Put { key, value, lease: Some(LeaseId::NONE), include_previous: false }),
            None => Op::Delete { span: KeyRange::one(key), include_previous: false },
        };
        let reply = h.call(
            1,
            Request::Edit { collection: name.clone(), edit: CollectionEdit::Txn(Txn::unconditional(op)) },
        );
        assert_matches!(&reply, Reply::Edited(result) if result.is_ok());
    }
    apply(documents, writes);
}

/// Asks for the first two documents that match.
fn scan_of(space: ScanSpace, expression: &str, is_reversed: bool) -> Scan {
    let all = Scan::new(space, KeyRange::prefix(b"d/"), PageBudget { keys_max: 2, bytes_max: 1 << 20 });
    Scan { filter: Some(FilterSource::new(expression).into()), shows: Shows::Values, is_reversed, ..all }
}

fn page(h: &mut Hosts, scan: &Scan) -> ScanPage {
    match h.call(2, Request::ScanKeys(Box::new(scan.clone()))) {
        Reply::Found(page) => page.expect("the revision is kept"),
        other => panic!("a find was answered {other:?}"),
    }
}

/// Checks a page against the documents, among which a scan would look. It resolves locked keys as a gateway
/// does.
fn check(page: &ScanPage, scan: &Scan, documents: &Documents) {
    let filter = Filter::compile(scan.filter.as_ref().expect("it has one")).expect("valid");
    let value = |found: &messages::find::Found| match found.is_unresolved {
        true => documents.get(&found.item.key).filter(|value| filter.matches(*value)).cloned(),
        false => found.item.value.clone(),
    };
    let found: Vec<_> =
        page.found.iter().filter_map(|found| Some((found.item.key.clone(), value(found)?))).collect();
    let mut searched = scan.clone();
    page.next.iter().for_each(|next| searched.end_at(next));
    let matches =
        documents.iter().filter(|(key, value)| searched.span.contains(key) && filter.matches(*value));
    let scanned: Vec<_> = in_order(matches, scan.is_reversed).map(|(k, v)| (k.clone(), v.clone())).collect();
    assert_eq!(found, scanned, "{scan:?}: {page:?}");
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn a_find_of_plain_keys_equals_a_scan(seed in 0..1000_u64, rounds in prop::collection::vec((writes(), expression()), 30)) {
        let (mut h, mut documents, mut indexed) = (ring(seed, None), Documents::new(), 0);
        let partitions = ring::Partitions::new(ring::Space::new(3).unwrap(), PARTITIONS).unwrap();
        let mut starts = [None, None];
        for (writes, expression) in rounds {
            transact(&mut h, &mut documents, writes);
            for (partition, from) in (0..).map(PartitionId).zip(&mut starts) {
                let mut own = documents.clone();
                own.retain(|key, _| partitions.locate(key.as_bytes()).0 == partition);
                let mut scan = scan_of(ScanSpace::Partition(partition), expression, seed % 2 == 1);
                from.iter().for_each(|from| scan.advance_to(from));
                let page = page(&mut h, &scan);
                check(&page, &scan, &own);
                indexed += usize::from(page.plan.indexed_reads > 0);
                *from = page.next;
            }
        }
        prop_assert!(indexed > 20, "{indexed}");
    }

    #[test]
    fn the_pages_of_a_find_in_a_collection_show_one_revision(seed in 0..1000_u64, rounds in prop::collection::vec((writes(), expression()), 30)) {
        let name = Key::new(b"c");
        let (mut h, mut documents, mut indexed) = (ring(seed, Some(&name)), Documents::new(), 0);
        let mut open = None;
        for (writes, next_expression) in rounds {
            edit(&mut h, &name, &mut documents, writes);
            let at = |revision| ScanSpace::Collection { name: name.clone(), revision, hides_records: false };
            let (mut scan, then) = open.take().unwrap_or_else(|| (scan_of(at(0), next_expression, seed % 2 == 1), documents.clone()));
            let page = page(&mut h, &scan);
            check(&page, &scan, &then);
            indexed += usize::from(page.plan.indexed_reads > 0);
            scan.space = at(page.revision);
            open = page.next.map(|next| {
                scan.advance_to(&next);
                (scan, then)
            });
        }
        prop_assert!(indexed > 10, "{indexed}");
    }
}

#[test]
fn a_scan_pauses_only_beside_other_operations() {
    let mut h =
        Hosts::with(1, Config { partitions: PARTITIONS, slice_work_bytes: 8 << 10, ..Config::default() })
            .formed(1);
    (0..100).for_each(|number| h.write(1, &format!("d/{number}")));
    let scan = |h: &mut Hosts| {
        let scan = scan_of(ScanSpace::Partition(PartitionId(0)), "a == 1", false);
        let id = h.submit(1, Request::ScanKeys(Box::new(scan)));
        h.advance_ms(2);
        let is_done = h.take(id).is_some();
        h.advance_ms(100);
        assert!(is_done || matches!(h.take(id), Some(Some(Reply::Found(_)))));
        is_done
    };
    assert!(!scan(&mut h), "it follows a write");
    assert!(scan(&mut h));
}
