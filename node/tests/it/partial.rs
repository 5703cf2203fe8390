//! `ls`, `export` and `backup` with `--partial`, in a ring that has lost some partitions.
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use crate::common::folder::Folder;
use crate::common::launch::{self, wait};
use crate::routing::count;
use harness::address::addresses;
use serde_json::Value as Json;
use std::collections::BTreeSet;
use std::fs;

#[test]
fn a_whole_ring_gives_whole_results() {
    let (folder, node) = (Folder::new("partial-whole"), launch::node());
    let run = |line: &str| folder.run_as("", &node, line);
    run("put k v").ok();
    assert_eq!(run("ls '' --partial").ok(), "k");
    run("export all.jsonl --partial").ok();
    run("backup all.backup --partial").ok();
    run("backup verify all.backup").ok();
    for line in ["export all.jsonl", "backup all.backup", "backup .", "backup s3://bucket/ring"] {
        run(&format!("{line} --partial")).fails(2, "--partial needs a new file");
    }
}

#[test]
#[ignore = "slow"]
fn what_is_left_is_delivered_and_never_taken_for_the_whole() {
    let folder = Folder::new("partial");
    let flags = ["--replication-factor", "1", "--operation-deadline", "1s"];
    let mut nodes = folder.durable_nodes(&addresses::<3>()).flags(&flags).spawn_nodes().unwrap();
    launch::wait_fully_replicated(&nodes);
    wait("each node has its share", || {
        let is_settled = |node| count(node, "kvnode_partitions_misplaced", "") == 0;
        nodes.iter().all(|node| is_settled(node) && count(node, "kvnode_partitions_led", "") > 0)
    });
    let (lost, first) = (nodes.pop().unwrap(), &nodes[0]);
    let run = |line: &str| folder.run_as("", first, line);
    let json = |text: &str| serde_json::from_str::<Json>(text).expect(text);
    let keys = Vec::from_iter((0..40).map(|n| format!("k/{n:02}")));
    for key in &keys {
        wait("it is written", || run(&format!("put {key} v")).code == Some(0));
        run(&format!("put item v --collection {key}")).ok();
    }
    let place = |key: &String| json(&run(&format!("locate {key} -o json")).ok());
    let is_lost =
        |key: &&String| place(key)["replicas"][0]["overlay_address"] == format!("{}:14195", lost.ip());
    let (gone, left): (Vec<_>, Vec<_>) = keys.iter().partition(is_lost);
    let partitions = BTreeSet::from_iter(gone.iter().map(|key| place(key)["partition"].as_u64().unwrap()));
    assert!(!gone.is_empty() && !left.is_empty());
    let left = Vec::from_iter(left.into_iter().map(String::as_str)).join("\n");
    drop(lost);

    for line in ["ls k/", "export all.jsonl", "backup all.backup"] {
        run(&format!("{line} --timeout 3s")).fails(5, "--partial");
    }
    let listed = run("ls k/ --partial");
    listed.fails(8, "without a quorum");
    assert_eq!(listed.out, left);
    assert!(run("ls k/ --partial --reverse").out.lines().rev().eq(left.lines()));
    for line in ["ls k/", "export left.jsonl", "backup left.backup"] {
        let ran = run(&format!("{line} --partial -o json"));
        let missing = json(&ran.out)["missing"].take();
        let named =
            BTreeSet::from_iter(missing["partitions"].as_array().unwrap().iter().filter_map(Json::as_u64));
        assert!(ran.code == Some(8) && named.is_superset(&partitions), "{ran:?}");
    }
    assert_eq!(
        fs::read_to_string(folder.path("left.jsonl")).unwrap().lines().count(),
        2 * left.lines().count()
    );
    run("backup verify left.backup").fails(8, "incomplete");
    run("import left.jsonl --dry-run").fails(9, "KV-BAK-025");

    for (command, option, exit) in [("restore", "", 0), ("import", " --dry-run", 8), ("import", "", 8)] {
        let target = launch::node();
        let run = |line: &str| folder.run_as("", &target, line);
        let refused = run(&format!("{command} left.backup{option}"));
        assert!(refused.code != Some(0) && refused.err.contains("KV-BAK-014"), "{refused:?}");
        assert_eq!(run("ls k/").ok(), "");
        run(&format!("{command} left.backup --partial")).fails(exit, "without a quorum");
        assert_eq!(run("ls k/").ok(), left);
        // Without --collection, an import takes only the plain keys of a backup.
        assert_eq!(run("ls").ok(), if command == "restore" { left.as_str() } else { "" });
    }
}
