//! The keys of a backup keep their times of expiry.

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
