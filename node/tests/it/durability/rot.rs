//! Damage to the files of a running node.

use super::process::Process;
use crate::common::folder::Folder;
use core::time::Duration;
use harness::address::address;
use std::fs::File;
use std::os::unix::fs::FileExt;

#[test]
#[ignore = "slow"]
fn a_node_reports_damaged_files_and_writes_them_again_from_memory() {
    let (folder, ip) = (Folder::new("rot"), address());
    let node = Process::spawn(&folder, "a", ip, &[], &[]);
    node.ok(&["put", "key", "value"]);
    for (name, offset) in [("a/identity", 12), ("a/0000000000000001.wal", 564)] {
        File::options().write(true).open(folder.path(name)).unwrap().write_all_at(b"rotten", offset).unwrap();
    }
    node.node.wait_log("a synced batch is corrupt", Duration::from_mins(2)).unwrap();
    node.wait_log("was written again from memory");
    let (code, status) = node.cli(&["status"]);
    assert!(code == Some(8) && status.contains("has repaired damage"), "{status}");
    assert!(node.page("/metrics").contains("kvnode_disk_scrub_errors_total 2\n"));
    drop(node);
    assert!(Process::spawn(&folder, "a", ip, &[], &[]).ok(&["get", "key"]).contains("value"));
}

#[test]
fn a_verification_finds_damage_that_no_scrub_has_reached() {
    let folder = Folder::new("verified-rot");
    let node = Process::spawn(&folder, "a", address(), &[], &[]);
    node.ok(&["put", "key", "value"]);
    assert!(node.ok(&["verify"]).contains("the data directory is intact at 1 node"));
    let segment = File::options().write(true).open(folder.path("a/0000000000000001.wal")).unwrap();
    segment.write_all_at(b"rotten", 564).unwrap();
    let (code, text) = node.cli(&["verify"]);
    assert!(code == Some(8) && text.contains("the data directory was damaged at"), "{text}");
    node.wait_log("was written again from memory");
    node.ok(&["verify"]);
    assert_eq!(node.page("/readyz/data_corruption"), "ok\n");
}
