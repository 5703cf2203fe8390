//! Which files `backup --keep` deletes.

use super::{GOLDEN, connect, done, path};
use crate::common::folder::Folder;
use crate::common::launch;
use client::Value;
use harness::process::Node;
use serde_json::json;
use std::fs;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn keep_spares_other_rings_and_empty_backups_replace_no_full_ones() {
    let folder = Folder::new("backup-retention");
    let (ours, theirs) = (launch::node(), launch::node());
    let kv = connect(&ours).await;
    kv.put("k", Value::string("ours")).await.unwrap();
    connect(&theirs).await.put("k", Value::string("theirs")).await.unwrap();
    let unreadable = "kvnode-20000101T000000Z.backup";
    fs::write(folder.path(unreadable), "not a backup").unwrap();

    // These follow each other within a second, and still get a file each.
    let save = |node: &Node, deleted: &[&str]| {
        let saved = done(node, &["backup", &path(&folder, ""), "--keep", "2"]);
        assert_eq!(saved["deleted"], json!(deleted), "{saved}");
        assert_eq!(saved["foreign"][0], unreadable, "{saved}");
        saved["file"].as_str().unwrap().rsplit('/').next().unwrap().to_owned()
    };
    let foreign = save(&theirs, &[]);
    let (first, second) = (save(&ours, &[]), save(&ours, &[]));
    let third = save(&ours, &[&first]);

    kv.delete("k").await.unwrap();
    let (first_empty, second_empty) = (save(&ours, &[]), save(&ours, &[]));
    let third_empty = save(&ours, &[&first_empty]);

    kv.put("k", Value::string("again")).await.unwrap();
    let last = save(&ours, &[&second, &second_empty]);
    let names = [unreadable, &foreign, &third, &third_empty, &last];
    assert_eq!(fs::read_dir(folder.path("")).unwrap().count(), names.len());
    assert!(names.iter().all(|name| folder.path(name).exists()), "{names:?}");
}

#[test]
fn a_partial_backup_in_a_directory_is_not_counted_deleted_or_restored() {
    let (folder, node) = (Folder::new("backup-partial"), launch::node());
    let partial = "kvnode-29990101T000000Z.backup";
    fs::copy(format!("{GOLDEN}/format-3.backup"), folder.path(partial)).unwrap();
    let refused = folder.run_as("", &node, "restore .");
    assert!(refused.code != Some(0) && refused.err.contains("partial"), "{refused:?}");
    let saved = done(&node, &["backup", &path(&folder, ""), "--keep", "1"]);
    assert_eq!((&saved["deleted"], &saved["foreign"]), (&json!([]), &json!([partial])), "{saved}");
}
