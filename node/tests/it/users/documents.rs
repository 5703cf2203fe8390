//! Finds, watches, histories and undo stay within a user's permissions.

use super::NodeWithUsers;
use client::{Filter, Find, Start, Value};

#[tokio::test(flavor = "multi_thread")]
async fn a_find_and_a_watch_see_only_what_ls_does() {
    let ring = NodeWithUsers::start();
    let (root, shop) = (ring.connect(&ring.root).await, ring.connect(&ring.shop).await);
    let mut mirror = shop.mirror("", None).await.unwrap();
    for key in ["hidden", "r/1", "s/hidden", "w/1"] {
        root.put(key, Value::string("{}")).await.unwrap();
    }
    while mirror.entries().len() < 2 {
        mirror.changed().await.unwrap();
    }
    assert!(mirror.entries().keys().eq(["r/1", "w/1"]));
    let (mut next, mut keys, mut keys_read) =
        (Some(Find::prefix("").filter(Filter::new("a is empty"))), Vec::new(), 0);
    while let Some(find) = next {
        let page = shop.find(&find).await.unwrap();
        keys.extend(page.documents.into_iter().map(|document| document.key));
        (next, keys_read) = (page.next, keys_read + page.plan.keys_read);
    }
    assert_eq!((keys, keys_read), (vec!["r/1".to_owned(), "w/1".to_owned()], 2));

    let position = root.watch_keys("", None, Start::Now).await.unwrap().position().to_vec();
    assert!(shop.watch_keys("", None, Start::Position(position)).await.is_err());
    for denied in
        [&["watch", "s/"][..], &["find", "s/", "--where", "a == 1"], &["index", "add", "a", "--prefix", "w/"]]
    {
        assert_eq!(ring.client(&ring.shop, denied).0, Some(7), "{denied:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_of_every_change_has_only_the_keys_that_its_user_may_read() {
    let ring = NodeWithUsers::start();
    let (root, shop) = (ring.connect(&ring.root).await, ring.connect(&ring.shop).await);
    for rule in
        [&["keep-history", "", "--for", "1h"][..], &["keep-history", "--collections", "r/", "--for", "1h"]]
    {
        assert_eq!(ring.client(&ring.root, rule).0, Some(0));
    }
    root.put("hidden", Value::int(1)).await.unwrap();
    let mut watch = shop.watch_changes("").with_values().start().await.unwrap();
    for key in ["s/hidden", "r/1", "w/1"] {
        root.put(key, Value::int(1)).await.unwrap();
    }
    let (mut keys, mut is_listing) = (Vec::new(), true);
    while keys.len() < 2 || is_listing {
        let batch = watch.next().await.unwrap();
        is_listing = batch.is_listing;
        keys.extend(batch.events.into_iter().map(|event| event.key));
    }
    keys.sort();
    assert_eq!(keys, ["r/1", "w/1"]);
    let position = root.watch_changes("").start().await.unwrap().position().to_vec();
    assert!(shop.watch_changes("").resume([position]).start().await.is_err());
    // Of a transaction, it gets the keys that it may read, together.
    let mut watch = shop.watch_changes("").whole_transactions().start().await.unwrap();
    let add = |key| client::Operation::add_on_number(key, &Value::int(1));
    root.commit(&["r/1", "s/hidden", "w/1"].map(add)).await.unwrap();
    let batch = loop {
        let batch = watch.next().await.unwrap();
        if !batch.events.is_empty() {
            break batch;
        }
    };
    let mut keys = Vec::from_iter(batch.events.into_iter().map(|event| event.key));
    keys.sort();
    assert_eq!(keys, ["r/1", "w/1"]);
    // A prefix of plain keys grants no collection.
    for denied in [["watch", "s/", "--every-change"], ["watch", "r/", "--collections"]] {
        assert_eq!(ring.client(&ring.shop, &denied).0, Some(7), "{denied:?}");
    }
}

#[test]
fn updates_history_and_undo_need_permission_for_each_key() {
    let ring = NodeWithUsers::start();
    let app = ring.add_user(&["app", "--collection", "jobs", "--write", "app/"]);
    let run = |token: &str, args: &[&str]| ring.client(token, &[args, &["--collection", "jobs"]].concat());
    assert_eq!(run(&app, &["incr", "app/n"]).0, Some(0));
    assert_eq!(run(&ring.root, &["incr", "hidden"]).0, Some(0));
    assert_eq!(run(&ring.root, &["del", "--prefix", "", "--yes"]).0, Some(0));
    let (_, history) = run(&app, &["history", "app/n"]);
    let undo = ["undo", history.split('\t').next().unwrap(), "--dry-run"];
    for denied in [&["incr", "other"][..], &["history", "other"], &["find", "--where", "a == 1"], &undo] {
        let (code, printed) = run(&app, denied);
        assert!(code == Some(7) && !printed.contains("hidden"), "{denied:?}: {printed}");
    }
    let since = format!("{}..", undo[1]);
    let (first, _) = history.lines().rev().find_map(|line| line.split_once('\t')).unwrap();
    let all = format!("{first}..{}", undo[1]);
    for denied in [&["history"][..], &["undo", &since, "--yes"], &["undo", &all, "--yes"]] {
        let (code, printed) = run(&app, denied);
        assert!(code == Some(7) && !printed.contains("hidden"), "{denied:?}: {printed}");
    }
    // A prefix that some key has must get the same answer as one that none has.
    for prefix in ["hi", "ho"] {
        let (code, printed) = run(&app, &["undo", &all, "--prefix", prefix, "--dry-run"]);
        assert_eq!(code, Some(7), "{prefix}: {printed}");
    }
    for allowed in [&["history", "--prefix", "app/"][..], &["undo", &since, "--prefix", "app/", "--yes"]] {
        let (code, printed) = run(&app, allowed);
        assert!(code == Some(0) && printed.contains("app/n") && !printed.contains("hidden"), "{printed}");
    }
    assert!(run(&app, &["del", "--prefix", "app/"]).1.contains("to undo it"));
}

#[test]
fn only_an_administrator_sees_the_rules_and_a_key_s_history_needs_permission_to_read_it() {
    let ring = NodeWithUsers::start();
    for args in [&["keep-history", ""][..], &["put", "r/1", "shown"], &["put", "s/1", "hidden"]] {
        assert_eq!(ring.client(&ring.root, args).0, Some(0), "{args:?}");
    }
    assert!(ring.client(&ring.shop, &["history", "r/1"]).1.contains("put\tshown"));
    for denied in [
        &["keep-history"][..],
        &["keep-history", "w/"],
        &["keep-history", "", "--remove"],
        &["history", "s/1"],
    ] {
        let (code, printed) = ring.client(&ring.shop, denied);
        assert!(code == Some(7) && !printed.contains("hidden"), "{denied:?}: {printed}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_needs_and_enforces_the_ordinary_read_permissions() {
    let ring = NodeWithUsers::start();
    let (root, shop) = (ring.connect(&ring.root).await, ring.connect(&ring.shop).await);
    for key in ["hidden", "r/1", "s/hidden", "w/1"] {
        root.put(key, Value::int(1)).await.unwrap();
    }
    assert_eq!(ring.client(&ring.shop, &["ls", "", "--snapshot"]), ring.client(&ring.shop, &["ls", ""]));
    let snapshot = shop.snapshot().await.unwrap();
    assert!(snapshot.get_many(["r/1", "w/1"]).await.unwrap().iter().all(Option::is_some));
    let refusals = [
        snapshot.get_many(["r/1", "hidden"]).await.unwrap_err(),
        snapshot.list_keys("s/", None, 0).await.unwrap_err(),
        snapshot.find(&Find::prefix("s/")).await.unwrap_err(),
    ];
    assert!(refusals.iter().all(|e| e.detail().unwrap().status == tonic::Code::PermissionDenied));
    root.collection("hidden").put("r/2", &Value::int(1)).await.unwrap();
    let (code, exported) = ring.client(&ring.shop, &["export", "--snapshot", "--prefix", "r/"]);
    assert!(code == Some(0) && exported.contains("exported 1") && !exported.contains("hidden"), "{exported}");
}

#[tokio::test(flavor = "multi_thread")]
async fn pages_counts_ranges_and_moves_stay_within_the_permissions() {
    let ring = NodeWithUsers::start();
    let root = ring.connect(&ring.root).await;
    for key in ["app/a/1", "hidden/1", "r/1", "s/hidden", "w/1"] {
        root.put(key, Value::int(1)).await.unwrap();
        root.collection("jobs").put(key, &Value::int(1)).await.unwrap();
    }
    for (args, printed) in [
        (&["--delimiter", "/"][..], "r/\nw/"),
        (&["--delimiter=/", "--reverse"], "w/\nr/"),
        (&["--count"], "2"),
    ] {
        assert_eq!(ring.client(&ring.shop, &[&["ls", ""], args].concat()), (Some(0), printed.to_owned()));
    }
    let app = ring.add_user(&["app", "--collection", "jobs", "--write", "app/", "--read", "r/"]);
    let run =
        |line: &str| ring.client(&app, &Vec::from_iter(line.split(' ').chain(["--collection", "jobs"])));
    for denied in [
        "ls --count",
        "ls --delimiter /",
        "ls h --delimiter / --reverse",
        "mv --prefix hidden/ app/b/",
        "mv --prefix r/ app/b/",
        "mv --prefix app/a/ hidden/",
    ] {
        let (code, printed) = run(denied);
        assert!(code == Some(7) && !printed.contains("hidden/1"), "{denied}: {printed}");
    }
    assert_eq!(run("mv --prefix app/a/ app/b/").0, Some(0));
    assert_eq!([run("ls app/ --count").1, run("ls app/ --count --after z").1], ["1", "0"]);
    assert_eq!(ring.client(&app, &["collection", "quota", "jobs", "--keys", "9"]).0, Some(7));

    let app = ring.connect(&app).await;
    for (prefix, expected) in [("r/", Some(1)), ("", None)] {
        let counted = app.transaction(|tx| async move {
            let jobs = tx.collection("jobs");
            let count = jobs.count(prefix).await?;
            jobs.put("app/count", &Value::int(1)).await?;
            Ok(count)
        });
        assert_eq!(counted.await.ok(), expected, "{prefix}");
    }
}
