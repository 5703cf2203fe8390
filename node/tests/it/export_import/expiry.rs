//! The keys of a backup or an export keep their times of expiry.

use super::HOUR;
use super::site::Site;
use crate::common::launch::wait;
use client::{Condition, Ttl, Value};
use std::time::Duration;

const BRIEF: Duration = Duration::from_secs(4);

async fn left(site: &Site, key: &str) -> Duration {
    let ttl = site.kv.keys(None).describe(key).await.unwrap().unwrap().ttl;
    let Ttl::Remaining(left) = ttl else { panic!("{key} has {ttl:?}") };
    left
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow, but in the gate"]
async fn a_key_that_has_expired_since_its_backup_stays_gone_and_the_others_keep_their_time() {
    let source = Site::new().await;
    source.kv.put_for("long", Value::int(1), Condition::Always, HOUR).await.unwrap();
    source.kv.put_for("brief", Value::int(1), Condition::Always, BRIEF).await.unwrap();
    assert_eq!(source.json("backup @ring.backup", 0)["keys"], 2);
    let file = source.folder.path("ring.backup").display().to_string();
    wait("the key has expired", || source.run("get brief").code == 3);
    // The time of expiry in a backup is late by as long as its page took to arrive.
    wait("the backup knows that", || source.json("import @ring.backup --dry-run", 0)["expired"] == 1);

    for command in ["restore", "import"] {
        let target = Site::new().await;
        target.expect(&format!("{command} {file}"), 0, "left out 1 key whose TTL has ended");
        assert_eq!(target.run("get brief").code, 3, "{command}");
        assert!((HOUR / 2..HOUR - BRIEF / 2).contains(&left(&target, "long").await), "{command}");

        let reader = Site::new().await;
        let done = reader.json(&format!("{command} {file} --restart-ttls"), 0);
        let loaded = if command == "restore" { &done["keys"] } else { &done["created"] };
        assert!(done["expired"].is_null() && *loaded == 2, "{done}");
    }

    source.kv.put("brief", Value::int(1)).await.unwrap();
    assert_eq!(source.json("import @ring.backup --overwrite --delete --yes", 0)["deleted"], 1);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow, but in the gate"]
async fn the_expired_keys_of_collections_and_exports_stay_gone() {
    let source = Site::new().await;
    for space in ["", "--collection c"] {
        source.expect(&format!("put long 1 --ttl 1h {space}"), 0, "");
        source.expect(&format!("put brief 1 --ttl {}s {space}", BRIEF.as_secs()), 0, "");
    }
    for line in ["backup @ring.backup", "export @all.jsonl", "export @all.csv"] {
        source.json(line, 0);
    }
    wait("the keys have expired", || source.json("import @all.csv --dry-run", 0)["expired"] == 2);
    // Each file has measured the times again.
    tokio::time::sleep(Duration::from_secs(1)).await;

    for (command, file, flags, expired) in [
        ("restore", "ring.backup", "", 2),
        ("restore", "ring.backup", "--collection c", 1),
        ("import", "all.jsonl", "", 2),
        ("import", "all.csv", "", 2),
    ] {
        let line = format!("{command} {} {flags}", source.folder.path(file).display());
        let target = Site::new().await;
        assert_eq!(target.json(&line, 0)["expired"], expired, "{line}");
        assert_eq!(target.state(Some("c")).await.into_keys().collect::<Vec<_>>(), ["long"], "{line}");
        assert_eq!(target.run("get brief").code, 3, "{line}");
        let again = target.run("export --collection c").out;
        let left_ms = again.parse::<serde_json::Value>().unwrap()["ttl_ms"].as_u64().unwrap();
        assert!((HOUR / 2..HOUR - BRIEF / 2).contains(&Duration::from_millis(left_ms)), "{line}: {again}");

        let reader = Site::new().await;
        assert!(reader.json(&format!("{line} --restart-ttls"), 0)["expired"].is_null(), "{line}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow, but in the gate"]
async fn a_copy_gives_both_kinds_of_keys_only_the_time_that_they_have_left() {
    let (source, target) = (Site::new().await, Site::new().await);
    for space in ["", "--collection c"] {
        source.expect(&format!("put long 1 --ttl 1h {space}"), 0, "");
    }
    let copy = format!("copy --from {} --to {}", source.node.endpoint(), target.node.endpoint());
    // The second run finds the lease at the destination, and must not renew it.
    for passed in [Duration::from_secs(4), Duration::from_secs(8)] {
        tokio::time::sleep(Duration::from_secs(4)).await;
        source.json(&copy, 0);
        let exported = target.run("export --collection c").out;
        let item_ms = exported.parse::<serde_json::Value>().unwrap()["ttl_ms"].as_u64().unwrap();
        for time in [left(&target, "long").await, Duration::from_millis(item_ms)] {
            assert!((HOUR / 2..HOUR - passed + Duration::from_secs(3)).contains(&time), "{time:?}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_expired_key_without_a_ttl_cannot_restart_it() {
    let site = Site::new().await;
    let record = r#"{"key":"old","value":1,"expires_at":"2020-01-01T00:00:00Z"}"#;
    std::fs::write(site.folder.path("old.jsonl"), record).unwrap();
    assert_eq!(site.json("import @old.jsonl --restart-ttls", 0)["expired"], 1);
}
