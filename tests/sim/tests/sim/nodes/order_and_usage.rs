//! Ordered scans and sums of folders equal a model: beside locks, at old revisions, and while the index comes
//! and goes.

use super::finds::{Documents, Writes, edit, ring, transact};
use filter::selector::Selector;
use filter::terms::split_rank;
use filter::{Filter, FilterSource};
use messages::find::IndexDefinition;
use messages::scan::{Folders, Order, Scan, ScanPage, ScanSpace, Shows};
use messages::{Reply, Request};
use proptest::prelude::*;
use proptest::sample::select;
use proptest::test_runner::{TestRng, TestRunner};
use sim::hosts::Hosts;
use std::cell::RefCell;
use std::collections::BTreeMap;
use store::collection::{KeyRange, PageBudget};
use store::key::in_order;
use store::usage::Usage;
use store::{Key, Value};

fn key(text: &str) -> Key {
    Key::new(text.as_bytes())
}

fn writes() -> impl Strategy<Value = Writes> {
    let field = select(&["1", "2", "2.0", "3.5", r#""x""#, "null", "[1]", "1 1"][..]);
    let text = (field, 0..2, 0..300_usize)
        .prop_map(|(a, b, padding)| format!(r#"{{"a": {a}, "b": {b}{:padding$}}}"#, ""));
    let value = prop_oneof![8 => text, 1 => Just("{}".to_owned()), 1 => Just("text".to_owned())];
    let value = prop::option::weighted(0.85, value.prop_map(|text| Value::string(&text)));
    prop::collection::btree_map("d/([pqrs]/)?[0-9]".prop_map(|name| key(&name)), value, 1..8)
}

/// The prefix, the expression, whether it is reversed, and the limit.
type Options = (&'static str, &'static str, bool, u64);

fn options() -> impl Strategy<Value = Options> {
    let expression =
        select(&["", "b == 1", "b == 0 and a >= 2", "a == 1 or a == `x`", "a < 2 and a > 3"][..]);
    (select(&["d/", "d/", "d/q/"][..]), expression, any::<bool>(), 1..8_u64)
}

fn scan_of(space: &ScanSpace, (prefix, expression, _, keys_max): Options) -> Scan {
    let budget = PageBudget { keys_max, bytes_max: 1 << 20 };
    let filter = (!expression.is_empty()).then(|| FilterSource::new(expression).into());
    Scan { filter, ..Scan::new(space.clone(), KeyRange::prefix(prefix.as_bytes()), budget) }
}

fn read(h: &mut Hosts, scan: &Scan) -> ScanPage {
    for _ in 0..50 {
        match h.call(2, Request::ScanKeys(Box::new(scan.clone()))) {
            Reply::Found(page) => return page.expect("the revision is kept"),
            Reply::Swept(swept) if swept.missing.is_empty() => return swept.page,
            // A sweep leaves a partition to its caller while its leader changes.
            Reply::Swept(_) => h.advance_ms(20),
            other => panic!("a scan was answered {other:?}"),
        }
    }
    panic!("a partition has been missing for a second")
}

fn matches(scan: &Scan, value: &Value) -> bool {
    scan.filter.as_ref().is_none_or(|source| Filter::compile(source).expect("valid").matches(value))
}

/// What the checks have reached.
#[derive(Debug, Default)]
struct Reached {
    indexed_reads: u32,
    scans: u32,
    unresolved: usize,
}

/// Reads all pages, and resolves their locked keys as a gateway does.
fn check_order(h: &mut Hosts, mut scan: Scan, documents: &Documents, reached: &mut Reached) {
    let field: Selector = "a".parse().expect("a field");
    let selected = documents.iter().filter(|(key, value)| {
        scan.span.contains(key) && matches(&scan, value) && filter::is_document(*value)
    });
    let ranked: BTreeMap<_, _> =
        selected.map(|(key, value)| (field.rank(key, value).expect("a document"), value.clone())).collect();
    (scan.order, scan.shows) = (Some(Order::new(field)), Shows::Values);
    let (first, mut found) = (scan.clone(), Vec::new());
    loop {
        let page = read(h, &scan);
        assert_eq!(page.unsearched, None);
        reached.indexed_reads += page.plan.indexed_reads;
        reached.scans += page.plan.scans;
        for entry in page.found {
            reached.unresolved += usize::from(entry.is_unresolved);
            let value =
                if entry.is_unresolved { ranked.get(&entry.item.key).cloned() } else { entry.item.value };
            found.extend(value.map(|value| (entry.item.key, value)));
        }
        let Some(next) = page.next else { break };
        assert!(scan.span.contains(&Key::new(split_rank(next.as_bytes()).1)), "{next:?} in {scan:?}");
        scan.advance_to(&next);
    }
    assert_eq!(found, Vec::from_iter(in_order(ranked.into_iter(), first.is_reversed)), "{first:?}");
}

/// Reads all pages, and repeats those whose partitions have stopped at different bounds, as a gateway does.
fn check_usage(h: &mut Hosts, mut scan: Scan, documents: &Documents, reached: &mut Reached) {
    scan.folders = Some(Folders { prefix: scan.span.from.clone(), delimiter: key("/") });
    scan.shows = Shows::Usage;
    let first = scan.clone();
    let add = |sums: &mut BTreeMap<Key, Usage>, key: &Key| {
        let Some(value) = documents.get(key).filter(|value| matches(&first, value)) else { return };
        let folder = Key::new(first.folder_of(key).unwrap_or_default());
        sums.entry(folder).or_default().add(Usage::of_key(key, ring::to_u64(value.as_bytes().len())));
    };
    let (mut expected, mut found, mut end) = (BTreeMap::new(), BTreeMap::new(), None);
    documents.keys().filter(|key| first.span.contains(key)).for_each(|key| add(&mut expected, key));
    loop {
        let mut round = scan.clone();
        end.iter().for_each(|end| round.end_at(end));
        let page = read(h, &round);
        if let Some(bound) = page.bound_for_exact_usage(&round) {
            end = Some(bound);
            continue;
        }
        reached.unresolved += page.found.len();
        page.found.iter().for_each(|entry| add(&mut found, &entry.item.key));
        for (folder, usage) in page.folders.into_iter().chain([(key(""), page.loose)]) {
            found.entry(folder).or_default().add(usage);
        }
        let Some(next) = page.next.or(end.take()) else { break };
        scan.advance_to(&next);
    }
    found.retain(|_, usage| usage.keys > 0);
    assert_eq!(found, expected, "{first:?}");
}

fn define_indexes(h: &mut Hosts, collection: Option<&Key>, all: &[&str]) {
    let define = |fields: &&str| IndexDefinition {
        collection: collection.cloned(),
        prefix: key("d/"),
        fields: fields.parse().expect("fields"),
    };
    (1..=3).for_each(|host| _ = h.submit(host, Request::SetIndexes(all.iter().map(define).collect())));
}

fn check_rounds(
    seed: u64,
    collection: Option<&Key>,
    rounds: &[(Writes, Options, bool)],
    reached: &mut Reached,
) {
    let (mut h, mut documents) = (ring(seed, collection), Documents::new());
    let mut earlier = (0, Documents::new());
    for (round, (writes, options, is_earlier)) in rounds.iter().cloned().enumerate() {
        match round % 10 {
            3 => define_indexes(&mut h, collection, &["a", "b, a"]),
            8 => define_indexes(&mut h, collection, &[]),
            _ => {}
        }
        let (space, state) = if let Some(name) = collection {
            edit(&mut h, name, &mut documents, writes);
            let at = |revision| ScanSpace::Collection { name: name.clone(), revision, hides_records: false };
            if is_earlier && earlier.0 > 0 {
                (at(earlier.0), &earlier.1)
            } else {
                earlier = (read(&mut h, &scan_of(&at(0), options)).revision, documents.clone());
                (at(0), &documents)
            }
        } else {
            transact(&mut h, &mut documents, writes);
            (ScanSpace::Plain, &documents)
        };
        let scan = scan_of(&space, options);
        // Only the first scan after a transaction meets its locks.
        if round % 3 == 0 {
            check_usage(&mut h, scan.clone(), state, reached);
        }
        check_order(&mut h, Scan { is_reversed: options.2, ..scan.clone() }, state, reached);
        check_usage(&mut h, scan, state, reached);
    }
}

#[test]
fn ordered_pages_and_sums_equal_a_model() {
    for collection in [None, Some(&key("c"))] {
        let config = ProptestConfig { failure_persistence: None, ..ProptestConfig::with_cases(12) };
        let random = TestRng::deterministic_rng(config.rng_algorithm);
        let cases = (0..1000_u64, prop::collection::vec((writes(), options(), any::<bool>()), 30));
        let reached = RefCell::new(Reached::default());
        let result = TestRunner::new_with_rng(config, random).run(&cases, |(seed, rounds)| {
            check_rounds(seed, collection, &rounds, &mut reached.borrow_mut());
            Ok(())
        });
        result.expect("every case equals the model");
        // Whether a scan meets locks depends on where a case's ring has its leaders.
        let reached = reached.into_inner();
        let has_met_locks = collection.is_some() || reached.unresolved > 0;
        assert!(reached.indexed_reads > 0 && reached.scans > 0 && has_met_locks, "{reached:?}");
    }
}
