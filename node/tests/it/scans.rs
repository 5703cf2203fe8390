//! Compares every combination of the options of a scan, through every call, with a sorted map.
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

mod calls;
mod model;

use crate::common::faulty::FaultyNode;
use crate::common::folder::Folder;
use crate::common::launch::{self, eventually, wait};
use crate::common::report_skip;
use crate::common::rooted::ROOT_TOKEN;
use crate::routing::count;
use calls::{COLLECTION, Subject, number};
use client::{Client, Condition, Filter, Listing, Operation, v1};
use harness::address::addresses;
use harness::process::Node;
use harness::release::previous_program;
use model::{At, Case, Documents, READABLE, cases};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use serde_json::json;
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::Path;

fn put(key: &str, number: u64) -> Operation {
    Operation::put(key, &crate::documents::document(json!({ "n": number })), Condition::Always)
}

/// Writes the same keys as plain keys and into the collection, opens a snapshot, and changes half of them.
async fn fill(addr: SocketAddr, tokens: [String; 2]) -> (Client, Subject) {
    let builder = Client::builder([addr.to_string()]).deadline(launch::TIMEOUT);
    let kv = if tokens[0].is_empty() { builder } else { builder.token(&tokens[0]) }.connect().await.unwrap();
    let rng = &mut SmallRng::seed_from_u64(1);
    let mut draw =
        |keys| Documents::from_iter((0..keys).map(|_| (model::name(rng, 6), rng.random_range(0..4))));
    let (earlier, mut current) = (draw(150), draw(50));
    current.extend(earlier.clone().into_iter().skip(1).step_by(2));
    let write = async |documents: &Documents, before: &Documents| {
        let puts = documents.iter().filter(|(key, number)| before.get(*key) != Some(*number));
        let gone = before.keys().filter(|key| !documents.contains_key(*key));
        let deletes = gone.map(|key| Operation::delete(key, Condition::Always));
        let changes = Vec::from_iter(puts.map(|(key, number)| put(key, *number)).chain(deletes));
        for collection in [None, Some(COLLECTION)] {
            kv.keys(collection).commit(&changes).await.unwrap();
        }
    };
    write(&earlier, &Documents::new()).await;
    let (snapshot, lost) = (String::new(), BTreeSet::new());
    let mut subject = Subject { addr, tokens, snapshot, revision: 0, earlier, current, lost };
    let opened = subject.call(false, "snapshots/open", &json!({ "ttl_seconds": 600 })).await;
    subject.snapshot = opened["snapshot"].as_str().unwrap().to_owned();
    subject.revision = number(
        &subject.call(false, "documents/page", &json!({ "collection": COLLECTION })).await["revision"],
    );
    write(&subject.current, &subject.earlier).await;
    // A stale read may lag behind, but the model does not.
    for collection in ["", COLLECTION] {
        let stale = json!({ "collection": collection, "stale": {} });
        eventually("the replicas have the changes", async || {
            let (_, page) = subject.try_call(false, "documents/page", &stale).await;
            let documents = page["documents"].as_array().into_iter().flatten();
            let entries =
                documents.map(|found| (found["key"].as_str().unwrap(), number(&found["value"]["n"])));
            entries.eq(subject.current.iter().map(|(key, number)| (key.as_str(), *number)))
        })
        .await;
    }
    (kv, subject)
}

/// Keeps plain keys locked without changing the model. One kind of transaction writes the values that the
/// keys have. The other would create, change and delete keys, but its last condition fails.
async fn keep_locking(kv: &Client, documents: &Documents) {
    let rng = &mut SmallRng::seed_from_u64(2);
    loop {
        let some = Vec::from_iter(documents.iter().skip(rng.random_range(0..6)).step_by(6));
        let same = Vec::from_iter(some.iter().map(|(key, number)| put(key, **number)));
        kv.commit(&same).await.unwrap();
        let mut doomed =
            Vec::from_iter(some.iter().enumerate().map(|(place, (key, number))| match place % 3 {
                0 => put(&format!("{key}/new"), 1),
                1 => put(key, (**number + 1) % 4),
                _ => Operation::delete(key, Condition::Always),
            }));
        doomed.push(Operation::delete("never written", Condition::Version(1)));
        kv.commit(&doomed).await.unwrap_err();
    }
}

async fn check_all(subject: &Subject, cases: impl IntoIterator<Item = &Case>) -> BTreeSet<&'static str> {
    let mut reached = BTreeSet::new();
    for case in cases {
        reached.extend(subject.check(case).await);
    }
    reached
}

/// Checks the Rust client's pager.
async fn check_pager(kv: &Client, subject: &Subject, case: &Case) {
    let (mut listing, filter) =
        (Listing::prefix(&case.prefix), case.expression().map(|text| Filter::new(&text)));
    (listing.after, listing.before, listing.delimiter) = (&case.after, &case.before, case.delimiter);
    (listing.filter, listing.is_reversed, listing.has_values) =
        (filter.as_ref(), case.is_reversed, case.has_values);
    (listing.is_stale, listing.is_partial) = (case.is_stale(), case.is_partial());
    listing.revision = if case.is_at_revision() { subject.revision } else { 0 };
    let keys = kv.keys(case.is_in_collection.then_some(COLLECTION));
    let (mut pages, mut found) = (keys.pages(listing), Vec::new());
    while let Some(page) = pages.next().await.unwrap() {
        assert!(page.iter().all(|listed| listed.value().is_some() == case.has_values), "{case:?}");
        let names = page.iter().map(|listed| listed.key().to_owned()).chain(pages.folders.clone());
        found.extend(case.in_order(names.map(|name| (name, None)).collect()));
    }
    assert!(
        found.iter().map(|(name, _)| name).eq(subject.expected(case).iter().map(|(name, _)| name)),
        "{case:?}"
    );
    assert_eq!(keys.pages(listing).count().await.unwrap(), ring::to_u64(found.len()), "{case:?}");
    assert_eq!(pages.missing_partitions.is_empty(), subject.lost.is_empty(), "{case:?}");
}

async fn set_indexes(kv: &Client, is_wanted: bool) {
    for collection in ["", COLLECTION] {
        let index =
            v1::Index { collection: collection.to_owned(), field: "n".to_owned(), ..Default::default() };
        if is_wanted { kv.add_index(&index).await } else { kv.remove_index(&index).await }.unwrap();
    }
}

/// Three nodes with one replica of each partition, so that transactions lock keys, stale reads ask other
/// nodes, and the loss of a node loses partitions.
async fn spread_ring(folder: &Folder) -> (Vec<Node>, Client, Subject) {
    let nodes = folder.durable_nodes(&addresses::<3>()).env(&[("KVNODE_ROOT_TOKEN", ROOT_TOKEN)]);
    let nodes =
        nodes.flags(&["--replication-factor", "1", "--operation-deadline", "3s"]).spawn_nodes().unwrap();
    folder.wait_healthy(ROOT_TOKEN, &nodes);
    let reads = READABLE.map(|prefix| format!("--read {prefix}")).join(" ");
    let restricted = folder.root(&nodes[0], &format!("user add few {reads}")).ok();
    folder.root(&nodes[0], &format!("user grant few --collection {COLLECTION} --read {}", READABLE[0])).ok();
    let (kv, subject) = fill(nodes[0].client_addr(), [ROOT_TOKEN.to_owned(), restricted]).await;
    (nodes, kv, subject)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn every_combination_equals_a_sorted_map_beside_locks_and_while_an_index_comes_and_goes() {
    let folder = Folder::new("scans");
    let (_nodes, kv, subject) = spread_ring(&folder).await;
    let checks = async {
        let mut reached = BTreeSet::new();
        // The index is added and dropped without waiting, so some cases meet it in only some partitions.
        for (part, cases) in cases(3).chunks(160).enumerate() {
            set_indexes(&kv, part % 2 == 0).await;
            for case in cases.iter().step_by(3) {
                if part % 2 == 0 {
                    subject.check_order(case).await;
                }
                subject.check_usage(case).await;
            }
            reached.extend(check_all(&subject, cases).await);
            for case in cases.iter().filter(|case| case.at != At::Snapshot && !case.is_restricted).take(20) {
                check_pager(&kv, &subject, case).await;
            }
        }
        reached
    };
    let reached = tokio::select! {
        reached = checks => reached,
        () = keep_locking(&kv, &subject.current) => BTreeSet::new(),
    };
    assert_eq!(reached.len(), 6, "an index and five further calls: {reached:?}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn only_a_partial_scan_leaves_out_a_missing_partition() {
    let folder = Folder::new("scans-missing");
    let (mut nodes, kv, mut subject) = spread_ring(&folder).await;
    let victim = nodes.pop().unwrap();
    set_indexes(&kv, true).await;
    for key in subject.current.keys() {
        let place = folder.root(&nodes[0], &format!("locate {key} -o json")).ok();
        let holder =
            serde_json::from_str::<serde_json::Value>(&place).unwrap()["replicas"][0]["overlay_address"]
                .take();
        subject.lost.extend((holder == format!("{}:14195", victim.ip())).then(|| key.clone()));
    }
    assert!(!subject.lost.is_empty() && subject.lost.len() < subject.current.len());
    drop(victim);
    let all = cases(4);
    let of_plain_keys = || all.iter().filter(|case| !case.is_in_collection && !case.is_restricted);
    // A scan whose bounds leave no key asks no partition.
    let is_useful = |case: &&Case| !case.expected(&subject.current).is_empty();
    for at in [At::Current, At::Stale] {
        let case = of_plain_keys().filter(is_useful).find(|case| case.at == at).unwrap();
        let (_, refusal) = subject.try_call(false, "documents/page", &subject.request(case)).await;
        assert!(refusal.to_string().contains(errors::NO_QUORUM.code), "{case:?}: {refusal}");
    }
    // Each stale call waits once for the lost node, so several run at a time.
    let partial = Vec::from_iter(of_plain_keys().filter(|case| case.is_partial()).filter(is_useful));
    let (kv, subject) = (&kv, &subject);
    let checks = partial.chunks(partial.len().div_ceil(4)).map(|cases| async move {
        for case in cases {
            subject.check(case).await;
            subject.check_order(case).await;
            subject.check_usage(case).await;
            check_pager(kv, subject, case).await;
        }
    });
    futures_util::future::join_all(checks).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn some_combinations_equal_a_sorted_map_at_one_node() {
    let node = launch::node();
    let (_, subject) = fill(node.client_addr(), Default::default()).await;
    check_all(&subject, cases(5).iter().filter(|case| !case.is_restricted).take(40)).await;
}

/// Checks a node whose ring has not finished its upgrade.
async fn check_before_the_finish(subject: &Subject, cases_max: usize) {
    for case in cases(6).iter().filter(|case| !case.is_restricted).take(cases_max) {
        if case.at != At::Snapshot || !case.is_reversed || case.is_in_collection {
            subject.check(case).await;
        } else if !subject.expected(case).is_empty() {
            let (_, refusal) = subject.try_call(false, "documents/page", &subject.request(case)).await;
            assert!(refusal.to_string().contains(errors::UPGRADE_UNFINISHED.code), "{case:?}: {refusal}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow, but in the gate"]
async fn only_an_order_usage_and_a_reversed_snapshot_wait_for_the_end_of_an_upgrade() {
    let node = FaultyNode::at_oldest_level().await;
    let (kv, subject) = fill(node.addr, Default::default()).await;
    check_before_the_finish(&subject, 200).await;
    set_indexes(&kv, true).await;
    for (collection, (option, value)) in ["", COLLECTION]
        .into_iter()
        .flat_map(|name| [(name, ("order_by", json!("n"))), (name, ("usage", json!(true)))])
    {
        let request = json!({ "collection": collection, option: value });
        let (_, refusal) = subject.try_call(false, "documents/page", &request).await;
        assert!(refusal.to_string().contains(errors::UPGRADE_UNFINISHED.code), "{request}: {refusal}");
    }
    let revisions = kv.collection(COLLECTION).revisions("a", None, 1).await.unwrap();
    assert!(revisions.is_more && revisions.revisions[0].deletes > 0, "{revisions:?}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn both_releases_answer_alike_in_a_mixed_ring() {
    let Ok(old) = previous_program().inspect_err(|reason| report_skip(reason)) else { return };
    let (folder, ips) = (Folder::new("scans-mixed"), addresses::<2>());
    let start = |place: usize, program: &Path| {
        let node = folder.with_program(launch::nodes_at(&[ips[place]]), program);
        let node = node.flags(&["--replication-factor", "1"]).env(&[("WIRE_TEST_PARTITIONS", "1024")]);
        launch::ready(node.spawn_joining(0, &ips[..place]).unwrap())
    };
    let nodes = [start(0, &old), start(1, Path::new(env!("CARGO_BIN_EXE_kvnode")))];
    wait("each node has its share", || {
        let is_settled = |node| count(node, "kvnode_partitions_misplaced", "") == 0;
        nodes.iter().all(|node| is_settled(node) && count(node, "kvnode_partitions_led", "") > 0)
    });
    let (kv, at_new) = fill(nodes[1].client_addr(), Default::default()).await;
    // The old release keeps an index of several fields, and builds nothing that could change its answers.
    let index = v1::Index { field: "n, other".to_owned(), ..Default::default() };
    kv.add_index(&index).await.unwrap();
    assert_eq!(Client::connect([nodes[0].endpoint()]).await.unwrap().indexes().await.unwrap(), [index]);
    check_before_the_finish(&at_new, 60).await;

    let at_old = Subject { addr: nodes[0].client_addr(), ..at_new.clone() };
    let is_released = |case: &&Case| {
        let is_simple = !case.is_restricted && case.before.is_empty() && case.delimiter.is_empty();
        is_simple && case.at == At::Current && !(case.is_reversed && case.filter.is_some())
    };
    for case in cases(7).iter().filter(is_released) {
        at_old.check(case).await;
        // Each release continues the tokens of the other.
        let (mut request, mut found) = (at_new.request(case), 0);
        for subject in [&at_old, &at_new].into_iter().cycle() {
            let page = subject.call(false, "documents/page", &request).await;
            found += page["documents"].as_array().unwrap().len();
            request["page"] = page["next_page"].clone();
            if request["page"] == "" {
                break;
            }
        }
        assert_eq!(found, at_new.expected(case).len(), "{case:?}");
    }
}
