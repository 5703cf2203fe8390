//! Finds in the order of a field, and the sizes of folders.

use super::{document, expect_at};
use crate::common::folder::Folder;
use crate::common::launch::{self, Requests, eventually};
use crate::common::rooted::ROOT_TOKEN;
use client::{Client, Condition, Filter, Keys, Listing, Operation, Value, v1};
use harness::process::Node;
use proptest::prelude::*;
use proptest::sample::select;
use proptest::strategy::ValueTree;
use proptest::test_runner::TestRunner;
use serde_json::{Value as Json, json};
use std::cmp::Ordering;
use std::collections::BTreeMap;

const SPACES: [Option<&str>; 2] = [None, Some("shop")];

/// `None` stands for a value that is no document.
type Model = BTreeMap<String, Option<Json>>;

/// An expression, and what it means.
type Expression = (&'static str, fn(&Json) -> bool);

const FILTERS: [Expression; 4] = [
    ("", |_| true),
    (r#"who == "ann""#, |d| d["who"] == "ann"),
    (r#"who == "bo" and at >= 1"#, |d| d["who"] == "bo" && d["at"].as_f64().is_some_and(|at| at >= 1.0)),
    (r#"who != "ann""#, |d| d["who"] != "ann"),
];

fn value_of(entry: Option<&Json>) -> Value {
    // The text begins like a document.
    entry.map_or_else(|| Value::string(r#"{"who": "ann", "at": 1"#), |json| document(json.clone()))
}

fn writes() -> impl Strategy<Value = Model> {
    let times = json!([null, true, -1, 1, 1.0, 2.5, 1_u64 << 60, (1_u64 << 60) + 1, "", "a", "ab", [1], {}]);
    let at = prop::option::weighted(0.9, select(times.as_array().unwrap().clone()));
    let json = (select(&["ann", "bo"][..]), at)
        .prop_map(|(who, at)| at.map_or_else(|| json!({ "who": who }), |at| json!({ "who": who, "at": at })));
    prop::collection::btree_map("o/([abc]/){0,2}[0-7]", prop::option::weighted(0.9, json), 20..30)
}

/// The order that the manual describes.
fn compare(a: Option<&Json>, b: Option<&Json>) -> Ordering {
    let class = |field: Option<&Json>| match field {
        Some(Json::Null) => 0,
        Some(Json::Bool(_)) => 1,
        Some(Json::Number(_)) => 2,
        Some(Json::String(_)) => 3,
        Some(Json::Array(_) | Json::Object(_)) => 4,
        None => 5,
    };
    class(a).cmp(&class(b)).then_with(|| match (a, b) {
        (Some(Json::Number(a)), Some(Json::Number(b))) => match a.as_u64().zip(b.as_u64()) {
            Some((a, b)) => a.cmp(&b),
            None => a.as_f64().unwrap().total_cmp(&b.as_f64().unwrap()),
        },
        (Some(Json::String(a)), Some(Json::String(b))) => a.cmp(b),
        _ => Ordering::Equal,
    })
}

async fn write(keys: &Keys, entries: &Model) {
    let put = |(key, entry): (&String, &Option<Json>)| {
        Operation::put(key, &value_of(entry.as_ref()), Condition::Always)
    };
    while keys.commit(&Vec::from_iter(entries.iter().map(put))).await.unwrap().is_none() {}
}

/// Compares an ordered find and the usage with the model. Returns whether the find used only indexes.
async fn check(keys: &Keys, model: &Model, listing: Listing<'_>, (expression, holds): Expression) -> bool {
    let (filter, mut listing) = (Filter::new(expression), listing);
    listing.filter = if expression.is_empty() { None } else { Some(&filter) };
    let with_prefix = || model.iter().filter(|(key, _)| key.starts_with(listing.prefix));

    let mut expected: Vec<_> = with_prefix()
        .filter_map(|(key, entry)| Some((key.as_str(), entry.as_ref().filter(|d| holds(d))?)))
        .collect();
    expected.sort_by(|(_, a), (_, b)| compare(a.get("at"), b.get("at")));
    if listing.is_reversed {
        expected.reverse();
    }
    let (mut ordered, mut found, mut token, mut is_indexed) = (listing, Vec::new(), None::<Vec<u8>>, true);
    (ordered.order_by, ordered.has_values) = ("at", true);
    loop {
        let page = keys.page(ordered, token.as_deref()).await.unwrap();
        found.extend(page.keys.iter().map(|listed| (listed.key().to_owned(), listed.value().cloned())));
        (token, is_indexed) = (page.next_token, is_indexed && page.plan.scans == 0);
        if token.is_none() {
            break;
        }
    }
    let expected =
        Vec::from_iter(expected.into_iter().map(|(key, json)| (key.to_owned(), Some(value_of(Some(json))))));
    assert_eq!(found, expected, "{ordered:?}");

    let mut sizes = BTreeMap::<String, (u64, u64)>::new();
    for (key, entry) in
        with_prefix().filter(|(_, entry)| expression.is_empty() || entry.as_ref().is_some_and(holds))
    {
        let bytes = u64::try_from(148 + key.len() + value_of(entry.as_ref()).as_bytes().len()).unwrap();
        let folder = key[listing.prefix.len()..].find('/').map(|slash| &key[..=listing.prefix.len() + slash]);
        for name in folder.into_iter().chain(["total"]) {
            let size = sizes.entry(name.to_owned()).or_default();
            *size = (size.0 + 1, size.1 + bytes);
        }
    }
    let mut measured = listing;
    (measured.delimiter, measured.is_reversed, measured.limit) =
        ("/", false, listing.limit.map(|limit| limit / 4));
    let usage = keys.usage(measured).await.unwrap();
    let all = usage
        .folders
        .into_iter()
        .chain([("total".to_owned(), usage.total)])
        .filter(|(_, size)| size.keys > 0);
    assert_eq!(
        BTreeMap::from_iter(all.map(|(name, size)| (name, (size.keys, size.bytes)))),
        sizes,
        "{measured:?}"
    );
    measured.delimiter = "";
    assert_eq!(keys.usage(measured).await.unwrap().total, usage.total, "{measured:?}");
    is_indexed
}

#[tokio::test(flavor = "multi_thread")]
async fn orders_and_sizes_equal_those_of_a_model_beside_transactions_and_in_snapshots() {
    let nodes = launch::ring::<3>();
    let kv = Client::connect(nodes.iter().map(Node::endpoint)).await.unwrap();
    let mut runner = TestRunner::deterministic();
    let options = (select(&["o/", "o/a/"][..]), any::<bool>(), 4..12_u64, 0..FILTERS.len());
    for collection in SPACES {
        let (keys, mut model, mut indexed) = (kv.keys(collection), Model::new(), 0);
        for field in ["at", "who, at"] {
            let collection = collection.unwrap_or_default().into();
            kv.add_index(&v1::Index { collection, prefix: "o/".into(), field: field.into() }).await.unwrap();
        }
        for _ in 0..6 {
            let (before, snapshot) = (model.clone(), kv.snapshot().await.unwrap());
            let written = writes().new_tree(&mut runner).unwrap().current();
            write(&keys, &written).await;
            model.extend(written.clone());
            let deleted = model.pop_first().unwrap().0;
            keys.delete(&deleted, Condition::Always).await.unwrap();
            let unchanged = Model::from_iter(written.into_iter().filter(|(key, _)| *key != deleted));
            for is_of_snapshot in [false, true] {
                let (prefix, is_reversed, limit, filter) = options.new_tree(&mut runner).unwrap().current();
                let mut listing = Listing::prefix(prefix);
                (listing.is_reversed, listing.limit) = (is_reversed, Some(limit));
                listing.snapshot = is_of_snapshot.then_some(&snapshot);
                let state = if is_of_snapshot { &before } else { &model };
                // The transactions lock keys, and write the values that those have already.
                let locking = async {
                    for _ in 0..3 {
                        write(&keys, &unchanged).await;
                    }
                };
                indexed +=
                    usize::from(tokio::join!(check(&keys, state, listing, FILTERS[filter]), locking).0);
            }
            snapshot.release().await;
        }
        assert!(indexed > 0, "no find in {collection:?} used the indexes");
        let mut stale = Listing::prefix("o/");
        (stale.is_stale, stale.order_by) = (true, "at");
        let documents = model.values().flatten().count();
        eventually("a stale read has all", async || {
            keys.page(stale, None).await.unwrap().keys.len() == documents
        })
        .await;
    }
}

#[test]
fn the_commands_order_page_and_measure_both_kinds_of_keys() {
    let node = launch::node();
    for space in [&[][..], &["--collection", "shop"]] {
        let run = |args: &[&str], code, part: &str| expect_at(&node, &[args, space].concat(), code, part);
        let json = |args: &[&str]| {
            serde_json::from_str::<Json>(&run(&[args, &["-o", "json"]].concat(), 0, "")).unwrap()
        };
        for (key, customer, created) in
            [("a/1", "ann", 30), ("a/2", "bo", 20), ("b/3", "ann", 4), ("4", "ann", 10)]
        {
            let text = format!(r#"{{"customer":"{customer}","created":{created}}}"#);
            run(&["put", &format!("order/{key}"), &text], 0, "");
        }
        let newest =
            ["find", "order/", "--where", r#"customer == "ann""#, "--order-by", "created", "--reverse"];
        let refused = run(&newest, 2, "KV-FIND-004");
        let command = refused.lines().find_map(|line| line.split_once("kvnode index add ")).unwrap().1;
        assert_eq!(command, [&["customer", "created", "--prefix", "order/"][..], space].concat().join(" "));
        run(
            &["index", "add", "customer", "created", "--prefix", "order/"],
            0,
            "added the index of customer, created",
        );
        assert_eq!(run(&newest, 0, ""), "order/a/1\norder/4\norder/b/3\n");
        let first = json(&[&newest[..], &["--limit", "2"]].concat());
        let rest = [&newest[..], &["--page", first["next_page"].as_str().unwrap()]].concat();
        assert_eq!((run(&rest, 0, "").as_str(), &first["next_after"]), ("order/b/3\n", &Json::Null));
        run(&[&newest[..], &["--after", "order/4"]].concat(), 2, "--after");
        run(&["find", "order/", "--order-by", "created"], 2, "kvnode index add created --prefix order/");

        let usage = json(&["usage", "order/", "--delimiter", "/"]);
        let folders =
            Vec::from_iter(usage["folders"].as_array().unwrap().iter().map(|f| (&f["folder"], &f["keys"])));
        assert_eq!(json!([folders, usage["keys"]]), json!([[["order/a/", 2], ["order/b/", 1]], 4]));
        assert_eq!(run(&["usage"], 0, ""), format!("order/\t4\t{0}\ntotal\t4\t{0}\n", usage["bytes"]));
        if !space.is_empty() {
            let listed = expect_at(&node, &["collection", "list", "-o", "json"], 0, "");
            assert!(listed.contains(&format!("\"data_bytes\":{}", usage["bytes"])), "{usage} and {listed}");
        }
    }
    let page = |body: Json| node.http("POST", "/kvnode/v1/documents/page", &[], &body.to_string());
    let filter = json!({ "expression": r#"customer == "ann""# });
    for (name, value) in [("delimiter", json!("/")), ("before", json!("order/5")), ("usage", json!(true))] {
        let refused =
            page(json!({ "prefix": "order/", "filter": filter, "order_by": "created", name: value }));
        assert!(
            refused.status == 400 && refused.body.contains("order of a field"),
            "{name}: {}",
            refused.body
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_user_orders_and_measures_only_what_it_may_read_and_status_names_only_that() {
    let folder = Folder::new("largest");
    let node = folder
        .rooted_nodes(&[harness::address::address()])
        .flags(&["--max-memory", "32MiB"])
        .start_node()
        .unwrap();
    let root = Client::builder([node.endpoint()]).token(ROOT_TOKEN).connect().await.unwrap();
    let token = folder.root(&node, "user add minnow --write t/minnow/ --monitor").ok();
    folder.root(&node, "index add at --prefix t/").ok();
    for (at, key) in
        ["t/minnow/b", "t/secret/1", "t/minnow/a", "t/secret/2", "t/minnow/c"].into_iter().enumerate()
    {
        root.put(key, document(json!({ "at": at }))).await.unwrap();
    }
    let run = |line: &str| folder.run_as(&token, &node, line);
    run("find t/ --order-by at").fails(7, "KV-ACC");
    assert_eq!(run("find t/minnow/ --order-by at").ok(), "t/minnow/b\nt/minnow/a\nt/minnow/c");
    let user = Client::builder([node.endpoint()]).token(&token).connect().await.unwrap();
    let mut listing = Listing::prefix("t/minnow/");
    (listing.order_by, listing.limit) = ("at", Some(1));
    let next = user.keys(None).page(listing, None).await.unwrap().next_token.unwrap();
    assert!(!String::from_utf8_lossy(&next).contains("secret"));
    let usage = run("usage t/").ok();
    assert!(usage.starts_with("t/minnow/\t3\t") && usage.contains("\ntotal\t3\t"), "{usage}");

    assert!(!folder.root(&node, "status").out.contains("the largest"));
    for n in 0.. {
        if root.put(&format!("t/whale/{n}"), Value::bytes(&vec![0; 200_000])).await.is_err() {
            break;
        }
    }
    launch::wait("status names the folder", || folder.root(&node, "status").out.contains("\"t/whale/\""));
    let status = run("status -o json");
    assert!(status.code == Some(8) && !status.out.contains("whale"), "{status:?}");
}
