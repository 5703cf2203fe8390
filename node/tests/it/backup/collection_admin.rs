//! `kvnode collection`, and what quotas mean for the other commands.

use super::{TIMEOUT, connect, done, endpoint, noise, path, refused};
use crate::common::folder::{Folder, on_terminal, run};
use crate::common::launch::{self, Requests, wait_for};
use crate::data_commands::error_code;
use client::{Span, Value};
use harness::address::address;
use serde_json::json;
use tokio::time::timeout;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs script"]
async fn a_quota_limits_one_collection_and_goes_with_it() {
    let node = launch::node();
    let kv = connect(&node).await;
    let (jobs, other) = (kv.collection("jobs"), kv.collection("other"));
    assert_eq!(refused(&node, &["collection", "quota", "jobs", "none"]), "KV-COL-009");
    assert_eq!(refused(&node, &["collection", "quota", "jobs", "0"]), "KV-CFG-001");
    assert_eq!(done(&node, &["collection", "quota", "jobs", "1KiB"])["created"], true);
    jobs.put("a", &noise(1, 2000)).await.unwrap();
    assert_eq!(refused(&node, &["put", "b", "1", "--collection", "jobs"]), "KV-COL-008");
    other.put("a", &noise(1, 2000)).await.unwrap();

    let listed = done(&node, &["collection", "list"]);
    let (full, free) = (&listed["collections"][0], &listed["collections"][1]);
    assert!(
        full["quota_bytes"] == 1024 && full["is_at_quota"] == true && free["quota_bytes"].is_null(),
        "{listed}"
    );
    assert_eq!(full["leader"]["address"], format!("{}:14195", node.ip()));
    assert_eq!(done(&node, &["ls"])["collections"][0].as_object().unwrap().len(), 5, "as released");

    // A script's unset variable must not remove the quota.
    let post = |body: serde_json::Value| {
        node.http("POST", "/kvnode/v1/collections/set_quota", &[], &body.to_string()).body
    };
    assert!(post(json!({ "collection": "jobs", "quota_bytes": null })).contains("no quota was given"));
    assert!(post(json!({ "collection": "jobs", "none": true, "quota_keys": 1 })).contains("two quotas"));
    assert_eq!(post(json!({ "collection": "jobs", "none": true })).trim(), "{}");
    let revision = jobs.put("b", &Value::int(1)).await.unwrap();
    done(&node, &["collection", "quota", "jobs", "1MiB"]);

    let mut watch = jobs.watch(Span::all(), None).await.unwrap();
    assert_eq!(refused(&node, &["collection", "delete", "jobs"]), "KV-CFG-006");
    let (delete, ring) =
        (format!("collection delete jobs {}", endpoint(&node)), kv.status().await.unwrap().ring);
    let (exit, text) = on_terminal(&delete, "no\n");
    assert!(
        exit == Some(2) && ["\"jobs\"", &ring, "2 keys", "quota"].iter().all(|part| text.contains(part)),
        "{text}"
    );
    assert!(jobs.get("a").await.unwrap().is_some());
    assert_eq!(on_terminal(&delete, "yes\n").0, Some(0));
    let ended = timeout(TIMEOUT, watch.next()).await.unwrap().unwrap_err();
    assert_eq!(ended.detail().unwrap().code, "KV-COL-001");
    assert_eq!(refused(&node, &["collection", "delete", "jobs", "--yes"]), "KV-COL-009");
    assert!(other.get("a").await.unwrap().is_some());
    assert!(jobs.put("a", &Value::int(1)).await.unwrap() > revision);
    assert_eq!(kv.describe_collection("jobs").await.unwrap().quota_bytes, None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn copy_carries_quotas_and_bulk_writes_stop_at_one() {
    let (folder, source, target) = (Folder::new("collection-copy"), launch::node(), launch::node());
    let (old, new) = (connect(&source).await, connect(&target).await);
    for n in 0..4 {
        old.collection("jobs").put(&format!("k{n}"), &noise(n, 400 << 10)).await.unwrap();
    }
    old.set_quota("jobs", Some(1 << 20)).await.unwrap();
    let (file, from, to) = (path(&folder, "jobs.jsonl"), source.endpoint(), target.endpoint());
    done(&source, &["export", &file, "--collection", "jobs"]);
    let copy = ["copy", "--from", &from, "--to", &to];
    new.set_quota("jobs", Some(1000)).await.unwrap();
    assert_eq!(error_code(&copy), "KV-COL-008");
    assert_eq!(refused(&target, &["import", &file]), "KV-COL-008");

    new.delete_collection("jobs").await.unwrap();
    done(&target, &copy);
    let copied = new.describe_collection("jobs").await.unwrap();
    assert_eq!((copied.keys, copied.quota_bytes), (4, Some(1 << 20)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copy_from_etcd_changes_only_the_key_space_of_its_listener() {
    let (source, target) = (launch::node(), launch::node_with(&["--etcd-listen", "{ip}:2381=green"]));
    let (old, new) = (connect(&source).await, connect(&target).await);
    for n in 0..3 {
        old.collection("etcd").put(&format!("k{n}"), &noise(n, 400 << 10)).await.unwrap();
    }
    let revision = new.collection("etcd").put("neighbour", &Value::int(1)).await.unwrap();
    let (from, default, bound) =
        (format!("etcd://{}", source.endpoint()), target.endpoint(), format!("{}:2381", target.ip()));
    let copy = ["copy", "--overwrite", "--from", &from, "--to"];
    assert_eq!(error_code(&[&copy[..], &[&default, "--to-collection", "green"]].concat()), "KV-CFG-001");
    new.set_quota("green", Some(100 << 10)).await.unwrap();
    assert_eq!(error_code(&[&copy[..], &[&bound]].concat()), "KV-COL-008");
    let (_, again) = run(launch::kvnode().args(copy).arg(&bound));
    assert!(again.contains("kvnode collection quota"), "{again}");
    new.set_quota("green", None).await.unwrap();
    let copied = done(&target, &[&copy[..], &[&bound]].concat());
    assert!(copied["collection"] == "green" && copied["verified"] == 3, "{copied}");
    let neighbour = new.describe_collection("etcd").await.unwrap();
    assert_eq!((neighbour.keys, neighbour.leases, neighbour.revision), (1, 0, revision));
}

#[test]
fn an_administrator_of_one_collection_can_operate_on_no_other() {
    let (folder, ip) = (Folder::new("collection-users"), address());
    let root = folder.user(&["add", "root", "--write", "", "--administer"]);
    let keeper = folder.user(&["add", "keeper", "--collection", "jobs", "--write", "", "--administer"]);
    let tenant = folder.user(&["add", "tenant", "--collection", "jobs", "--write", ""]);
    let node = folder.spawn(ip, ip, None, &["--users", "users.toml"]);
    let run_as = |token: &str, line: &str| {
        run(folder.kvnode().args([&endpoint(&node), "--token", token, "--timeout=30s"]).args(line.split(' ')))
    };
    for name in ["jobs", "other"] {
        wait_for("it serves", || match run_as(&root, &format!("put k v --collection {name}")) {
            (Some(0), _) => Ok(()),
            (_, output) => Err(output),
        });
    }
    for line in [
        "backup saved --collection NAME",
        "collection quota NAME 1MiB",
        "restore saved --as NAME --overwrite",
        "collection delete NAME --yes",
    ] {
        for (token, name, expected) in [(&tenant, "jobs", 7), (&keeper, "other", 7), (&keeper, "jobs", 0)] {
            let (exit, output) = run_as(token, &line.replace("NAME", name));
            assert_eq!(exit, Some(expected), "{line} with {name}: {output}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_quota_or_node_is_a_finding_until_keys_are_deleted() {
    let node = launch::node_with(&["--max-memory", "32MiB"]);
    let kv = connect(&node).await;
    let expect = |finding: &str, is_shown: bool| {
        wait_for(finding, || {
            let status = super::run(&["status", &endpoint(&node)]).1.to_string();
            if status.contains(finding) == is_shown { Ok(()) } else { Err(status) }
        });
    };
    done(&node, &["collection", "quota", "jobs", "1KiB"]);
    kv.collection("jobs").put("a", &noise(1, 2000)).await.unwrap();
    expect(r#"the quota is reached in \"jobs\""#, true);
    done(&node, &["del", "a", "--collection", "jobs"]);
    expect("the quota is reached", false);

    let (value, mut keys) = (noise(1, 400_000), 0);
    while kv.put(&format!("k{keys}"), value.clone()).await.is_ok() {
        keys += 1;
    }
    expect(&format!("memory is full at {}", node.ip()), true);
    let metrics = node.http("GET", "/metrics", &[], "").body;
    let metric =
        |name: &str| metrics.lines().find_map(|l| l.strip_prefix(name)?.trim().parse::<u64>().ok()).unwrap();
    assert!(metric("kvnode_memory_data_free_bytes") < 1 << 20);
    assert!(metric(r#"kvnode_memory_class_bytes{class="data"}"#) >= keys * 400_000);
    for number in 0..10 {
        kv.delete(&format!("k{number}")).await.unwrap();
    }
    expect("memory is full", false);
}
