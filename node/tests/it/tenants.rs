//! A collection for each tenant: ranges in transactions, quotas in keys, and moves of a prefix.
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use crate::common::folder::Folder;
use crate::common::launch::{self, Requests};
use crate::data_commands::{error_code, run};
use client::{Client, Collection, Condition, Edit, Error, Operation, Span, Ttl, Value};
use futures_util::future::{join_all, try_join_all};
use harness::process::Node;
use serde_json::{Value as Json, json};
use std::assert_matches;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

const HOUR: Duration = Duration::from_hours(1);

async fn connect(node: &Node) -> Client {
    Client::builder([node.endpoint()]).deadline(Duration::from_mins(1)).connect().await.unwrap()
}

async fn fill(kv: &Client, names: impl IntoIterator<Item = impl AsRef<str>>) {
    let put = |name: &str| Operation::put(name, &Value::string(name), Condition::Always);
    let puts = Vec::from_iter(names.into_iter().map(|name| put(name.as_ref())));
    for part in puts.chunks(500) {
        kv.keys(Some("acme")).commit(part).await.unwrap();
    }
}

async fn names(acme: &Collection) -> Vec<String> {
    acme.list(Span::all()).await.unwrap().items.into_iter().map(|item| item.key).collect()
}

fn code(error: &Error) -> &str {
    &error.detail().unwrap().code
}

fn command(node: &Node, line: &str) -> (i32, Json) {
    run(&Vec::from_iter(line.split(' ').chain(["--endpoint", &node.endpoint()])))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_transaction_lists_and_counts_its_own_writes() {
    let node = launch::node();
    let kv = connect(&node).await;
    fill(&kv, ["d", "d/1", "d/2", "d/3", "d/4", "d0"]).await;
    let seen = kv.transaction(|tx| async move {
        let (acme, new) = (tx.collection("acme"), Value::string("new"));
        acme.delete("d/1").await?;
        acme.delete("d/2").await?;
        for key in ["d/3", "d/35", "d/9", "e"] {
            acme.put(key, &new).await?;
        }
        let mut pages = Vec::new();
        for (after, limit) in [(None, None), (None, Some(1)), (Some("d/3"), Some(2)), (Some("e"), None)] {
            let listed = acme.ls("d/", after, limit).await?;
            pages.push(Vec::from_iter(
                listed.iter().map(|(key, entry)| format!("{key}={}", entry.value.as_str().unwrap())),
            ));
        }
        Ok((pages, [acme.count("d/").await?, acme.count("").await?, acme.count("x").await?]))
    });
    let (pages, counts) = seen.await.unwrap();
    let all = ["d/3=new", "d/35=new", "d/4=d/4", "d/9=new"];
    assert_eq!(pages, [&all[..], &all[..1], &all[1..3], &all[..0]]);
    assert_eq!(counts, [4, 7, 0]);
    assert_eq!(names(&kv.collection("acme")).await, ["d", "d/3", "d/35", "d/4", "d/9", "d0", "e"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_listing_in_a_transaction_spans_pages() {
    let node = launch::node();
    let kv = connect(&node).await;
    fill(&kv, (0..2100).map(|n| format!("d/{n:04}{}", "x".repeat(600)))).await;
    let listed = kv.transaction(|tx| async move {
        let keys = tx.collection("acme").ls_keys("d/", None, None).await?;
        tx.put("size", &Value::int(keys.len().try_into().unwrap())).await?;
        Ok(keys)
    });
    assert_eq!(
        listed.await.unwrap(),
        Vec::from_iter((0..2100).map(|n| format!("d/{n:04}{}", "x".repeat(600))))
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_range_conflicts_with_exactly_the_writes_that_change_its_result() {
    let node = launch::node();
    let kv = &connect(&node).await;
    let put = |key: &str| Edit::new().put(key, &Value::int(1));
    let delete = |key: &str| Edit::new().delete(Span::key(key));
    // Whether the write conflicts with a count, with a listing, and with the listing of the first key.
    let cases = [
        (put("d/0"), [true, true, true]),
        (put("d/1"), [false, true, true]),
        (put("d/2"), [false, true, false]),
        (put("d/3"), [true, true, false]),
        (delete("d/1"), [true, true, true]),
        (delete("d/2"), [true, true, false]),
        (delete("d/2").put("d/3", &Value::int(1)), [false, true, false]),
        (put("d0"), [false, false, false]),
    ];
    for (case, (write, conflicts)) in cases.iter().enumerate() {
        for (read, is_conflict) in conflicts.iter().enumerate() {
            kv.collection("acme").delete(Span::all()).await.unwrap();
            fill(kv, ["d/1", "d/2"]).await;
            let attempts = &AtomicUsize::new(0);
            let done = kv.transaction(|tx| async move {
                let acme = tx.collection("acme");
                match read {
                    0 => _ = acme.count("d/").await?,
                    _ => _ = acme.ls("d/", None, (read == 2).then_some(1)).await?,
                }
                if attempts.fetch_add(1, Ordering::Relaxed) == 0 {
                    kv.collection("acme").edit(write.clone()).await?;
                }
                tx.put("summary", &Value::int(1)).await?;
                Ok(())
            });
            done.await.unwrap();
            assert_eq!(
                attempts.load(Ordering::Relaxed),
                1 + usize::from(*is_conflict),
                "case {case}, read {read}"
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow, but in the gate"]
async fn a_crowd_exceeds_neither_a_counted_limit_nor_a_quota_in_keys() {
    let nodes = launch::ring::<3>();
    let clients = join_all(nodes.iter().map(connect)).await;
    let guests = || (0..120).zip(clients.iter().cycle());
    let booked = guests().map(|(guest, kv)| {
        kv.transaction(move |tx| async move {
            let acme = tx.collection("acme");
            if acme.count("seat/").await? >= 40 {
                return Ok(false);
            }
            acme.put(&format!("seat/{guest}"), &Value::int(1)).await?;
            Ok(true)
        })
    });
    let booked = try_join_all(booked).await.unwrap().into_iter().filter(|is_booked| *is_booked).count();
    assert_eq!((booked, names(&clients[0].collection("acme")).await.len()), (40, 40));

    clients[0].set_key_quota("acme", Some(70)).await.unwrap();
    let puts = guests().map(|(guest, kv)| async move {
        kv.collection("acme").put(&format!("x/{guest}"), &Value::int(1)).await
    });
    let refusals = Vec::from_iter(join_all(puts).await.into_iter().filter_map(Result::err));
    assert!(refusals.len() == 90 && refusals.iter().all(|error| code(error) == "KV-COL-008"), "{refusals:?}");
    assert_eq!(names(&clients[1].collection("acme")).await.len(), 70);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_quota_in_keys_refuses_only_growth() {
    let node = launch::node();
    let kv = connect(&node).await;
    let (acme, one) = (kv.collection("acme"), Value::int(1));
    assert_eq!(command(&node, "collection quota acme --keys 2").1["created"], true);
    fill(&kv, ["a/1", "a/2"]).await;
    let (exit, refused) = command(&node, "put b 1 --collection acme");
    assert!(exit != 0 && refused["error"]["code"] == "KV-COL-008", "{refused}");
    assert_eq!(code(&acme.add_on_number("n", &one).await.unwrap_err()), "KV-COL-008");
    // Neither half of a transaction is applied, and a refused TTL leaves no lease.
    let both = kv.transaction(|tx| async move {
        tx.put("plain", &Value::int(1)).await?;
        tx.collection("acme").put("b", &Value::int(1)).await?;
        Ok(())
    });
    assert_eq!(code(&both.await.unwrap_err()), "KV-COL-008");
    let expiring = kv.keys(Some("acme")).put("b", one.clone(), Condition::Always, Some(HOUR)).await;
    assert_eq!(code(&expiring.unwrap_err()), "KV-COL-008");
    assert_eq!(
        (kv.get("plain").await.unwrap(), kv.describe_collection("acme").await.unwrap().leases),
        (None, 0)
    );

    // Above a lowered quota, keys can still be replaced and moved.
    kv.set_key_quota("acme", Some(1)).await.unwrap();
    acme.put("a/1", &one).await.unwrap();
    assert_eq!(acme.move_prefix("a/", "b/").await.unwrap().moved, 2);
    let deletion = acme.edit(Edit::new().delete(Span::all())).await.unwrap().revision;
    assert_eq!(code(&acme.preview_undo(deletion).await.unwrap_err()), "KV-COL-008");

    let (_, both) = command(&node, "collection quota acme 1MiB");
    assert_eq!((&both["quota_bytes"], &both["quota_keys"]), (&json!(1 << 20), &json!(1)));
    assert_eq!(command(&node, "collection list").1["collections"][0]["quota_keys"], 1);
    let metrics = node.http("GET", "/metrics", &[], "").body;
    assert!(metrics.contains("kvnode_collection_quota_keys{collection=\"acme\"} 1\n"), "{metrics}");
    assert!(metrics.contains("kvnode_failures_total{reason=\"quota\"} 4\n"), "{metrics}");
    assert_eq!(command(&node, "collection quota acme --keys none").1["quota_bytes"], 1 << 20);
    assert_eq!(acme.undo(deletion).await.unwrap().restored, 2);
    for (line, exit) in
        [("acme", 2), ("acme --keys 0", 2), ("consul --keys 5", 2), ("kvnode/registry --keys 5", 2)]
    {
        assert_eq!(command(&node, &format!("collection quota {line}")).0, exit, "{line}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow, but in the gate"]
async fn backups_restores_and_copies_keep_a_quota_in_keys() {
    let (folder, [source, restored, copied]) = (Folder::new("key-quota"), [(); 3].map(|()| launch::node()));
    let kv = connect(&source).await;
    fill(&kv, ["a", "b"]).await;
    kv.set_key_quota("acme", Some(1)).await.unwrap();
    kv.set_key_quota("empty", Some(7)).await.unwrap();
    kv.set_quota("empty", Some(9000)).await.unwrap();
    folder.run_as("", &source, "backup ring.backup").ok();
    folder.run_as("", &restored, "restore ring.backup").ok();
    let (exit, output) = run(&["copy", "--from", &source.endpoint(), "--to", &copied.endpoint()]);
    assert_eq!(exit, 0, "{output}");
    folder.run_as("", &source, "restore ring.backup --collection acme --as twin").ok();
    assert_eq!(kv.describe_collection("twin").await.unwrap().quota_keys, Some(1));
    for node in [&restored, &copied] {
        let listed = connect(node).await.list_collections().await.unwrap().collections;
        let quotas =
            Vec::from_iter(listed.iter().map(|c| (c.name.as_str(), c.keys, c.quota_keys, c.quota_bytes)));
        assert_eq!(quotas, [("acme", 2, Some(1), None), ("empty", 0, Some(7), Some(9000))]);
        assert_eq!(
            error_code(&["put", "c", "1", "--collection=acme", "--endpoint", &node.endpoint()]),
            "KV-COL-008"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_move_keeps_values_and_leases_and_overwrites_nothing() {
    let node = launch::node();
    let kv = connect(&node).await;
    let (acme, keys) = (kv.collection("acme"), kv.keys(Some("acme")));
    fill(&kv, ["old", "old/", "old/a", "old0", "used/a"]).await;
    keys.put("old/ttl", Value::int(1), Condition::Always, Some(HOUR)).await.unwrap();
    let lock = acme.lock("locked/l", HOUR).await.unwrap();
    let before = names(&acme).await;
    for (from, to, expected) in [
        ("old/", "used/", "KV-CON-001"),
        ("old/", "old/new/", "KV-REQ-001"),
        ("old/", "", "KV-REQ-001"),
        ("locked/", "new/", "KV-REQ-001"),
    ] {
        assert_eq!(code(&acme.move_prefix(from, to).await.unwrap_err()), expected, "{from} to {to}");
    }
    assert_eq!(code(&kv.collection("consul").move_prefix("a", "b").await.unwrap_err()), "KV-REQ-001");
    assert_eq!(names(&acme).await, before);
    lock.unlock().await.unwrap();

    let (exit, moved) = command(&node, "mv --prefix old/ new/ --collection acme");
    assert_eq!((exit, &moved["moved"]), (0, &json!(3)), "{moved}");
    assert_eq!(names(&acme).await, ["new/", "new/a", "new/ttl", "old", "old0", "used/a"]);
    let item = acme.get("new/a").await.unwrap().unwrap();
    assert_eq!((item.value, json!(item.changed)), (Some(Value::string("old/a")), moved["revision"].clone()));
    assert_matches!(keys.ttl("new/ttl").await.unwrap(), Some(Ttl::Remaining(left)) if left > HOUR / 2);
    assert_eq!(acme.move_prefix("old/", "new/").await.unwrap().moved, 0, "it can be repeated");
    assert_eq!(command(&node, "mv --prefix old/ new/ --collection acme").1["error"]["code"], "KV-KEY-001");
    assert_eq!([command(&node, "mv --prefix a b").0, command(&node, "mv a b --collection acme").0], [2, 2]);
    acme.undo(item.changed).await.unwrap();
    assert_eq!(names(&acme).await, ["old", "old/", "old/a", "old/ttl", "old0", "used/a"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_move_in_parts_passes_other_keys_and_stops_at_one_that_it_would_overwrite() {
    let node = launch::node();
    let kv = connect(&node).await;
    let acme = kv.collection("acme");
    fill(&kv, ["old/", "old/a", "old/c", "old/d", "old/e", "old0", "new/b", "new/d"]).await;
    let line = "mv --prefix old/ new/ --collection acme --in-parts";
    let (exit, stopped) = command(&node, line);
    assert!(exit == 5 && stopped["error"]["cause"].to_string().contains("new/d"), "{stopped}");
    assert_eq!(names(&acme).await, ["new/", "new/a", "new/b", "new/c", "new/d", "old/d", "old/e", "old0"]);
    assert_eq!(command(&node, line).1["error"]["code"], "KV-CON-001");
    kv.keys(Some("acme")).delete("new/d", Condition::Always).await.unwrap();
    assert_eq!(command(&node, line).1["moved"], 2);
    assert_eq!(names(&acme).await, ["new/", "new/a", "new/b", "new/c", "new/d", "new/e", "old0"]);
    assert_eq!(acme.get("new/d").await.unwrap().unwrap().value, Some(Value::string("old/d")));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow, but in the gate"]
async fn a_large_move_is_refused_within_the_memory_limit_and_can_be_made_in_parts() {
    let node = launch::node_with(&["--max-memory", "128MiB"]);
    let kv = connect(&node).await;
    let acme = kv.collection("acme");
    fill(&kv, (0..20_001).map(|n| format!("old/{n}"))).await;
    assert_eq!(code(&acme.move_prefix("old/", "new/").await.unwrap_err()), "KV-COL-005");
    let (exit, report) = command(&node, "mv --prefix old/ new/ --collection acme");
    let text = report.to_string();
    assert!(exit == 2 && text.contains("more than 20000 keys") && text.contains("--in-parts"), "{text}");

    // The new names would take over a gigabyte.
    let refused = acme.move_prefix("old/", &"n".repeat(60_000)).await.unwrap_err();
    assert!(["KV-COL-005", "KV-REQ-007"].contains(&code(&refused)), "{refused}");
    assert!(node.peak_resident_mib().unwrap() < 256);

    let before = acme.get("old/0").await.unwrap().unwrap();
    let first = acme.move_prefix_part("old/", "new/").await.unwrap();
    assert!(first.moved == 2000 && first.has_more, "{first:?}");
    assert_eq!(command(&node, "mv --prefix old/ new/ --collection acme --in-parts").1["moved"], 18_001);
    let moved = names(&acme).await;
    assert!(moved.len() == 20_001 && moved.iter().all(|name| name.starts_with("new/")));
    assert_eq!(acme.get("new/0").await.unwrap().unwrap().value, before.value);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow, but in the gate"]
async fn a_move_beside_writers_loses_no_write() {
    let node = launch::node();
    let kv = connect(&node).await;
    fill(&kv, (0..1500).map(|n| format!("old/{n}"))).await;
    let (acme, is_moved) = (&kv.collection("acme"), &AtomicBool::new(false));
    let writer = |key: &'static str| async move {
        let mut added = 0;
        while added < 5 || !is_moved.load(Ordering::Relaxed) {
            acme.add_on_number(key, &Value::int(1)).await.unwrap();
            added += 1;
        }
        added
    };
    let mover = async {
        while acme.get("old/y").await.unwrap().is_none() {}
        let moved = acme.move_prefix("old/", "new/").await;
        is_moved.store(true, Ordering::Relaxed);
        moved.unwrap().moved
    };
    let (x, y, moved) = tokio::join!(writer("old/x"), writer("old/y"), mover);
    assert!(moved > 1500, "{moved}");
    let mut sum = 0;
    for key in ["old/x", "old/y", "new/x", "new/y"] {
        let value = acme.get(key).await.unwrap().and_then(|item| item.value);
        sum += (0..=x + y).find(|number| value == Some(Value::int(*number))).unwrap_or(0);
    }
    assert_eq!(sum, x + y);
}
