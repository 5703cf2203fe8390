//! `--backup-to` with a directory, and the commands that read a destination.

use super::{done, path, refused};
use crate::common::folder::Folder;
use crate::common::launch::{self, Requests, wait};
use crate::data_commands::run;
use harness::address::address;
use harness::process::Node;
use serde_json::Value as Json;
use std::fs;

fn metric(node: &Node, name: &str) -> f64 {
    let page = node.http_get("/metrics").unwrap().body;
    let prefix = format!("kvnode_backup_last_{name}_timestamp_seconds ");
    page.lines().find_map(|line| line.strip_prefix(&prefix)).unwrap().parse().unwrap()
}

fn reports(node: &Node, part: &str) -> bool {
    harness::grpc::status(&node.endpoint()).unwrap().findings.iter().any(|finding| finding.contains(part))
}

/// Waits for an attempt that began after this call, and returns the backups.
fn after_next_backup(node: &Node, directory: &str) -> Vec<Json> {
    for _ in 0..2 {
        let before = metric(node, "success");
        wait("a backup succeeds", || metric(node, "success") > before);
    }
    run(&["backup", "list", directory]).1["backups"].as_array().unwrap().clone()
}

#[test]
#[ignore = "slow"]
fn a_ring_saves_its_changes_and_is_restored_to_a_time() {
    let folder = Folder::new("backup-scheduled");
    let directory = path(&folder, "saved");
    let flags = ["--backup-to", &directory, "--backup-every", "1s", "--backup-continuous=false"];
    let (source, target) = (launch::node_with(&flags), launch::node_with(&flags));
    wait("the missing directory is reported", || reports(&source, "check that the directory exists"));
    for node in [&source, &target] {
        done(node, &["open"]);
    }
    fs::create_dir(&directory).unwrap();
    wait("the finding ends", || !reports(&source, "backup"));
    assert_eq!((fs::read_dir(&directory).unwrap().count(), metric(&source, "failure")), (0, 0.0));

    done(&source, &["put", "k", "right"]);
    assert_eq!(after_next_backup(&source, &directory).len(), 1, "an unchanged ring adds no file");
    done(&source, &["put", "k", "wrong"]);
    let all = after_next_backup(&source, &directory);
    let [time, ring] = ["time", "ring"].map(|name| all[0][name].as_str().unwrap());
    assert_eq!(done(&source, &["backup", "verify", &directory])["file"], all[1]["file"]);
    assert_eq!(refused(&target, &["restore", &directory, "--at", "1d"]), "KV-BAK-022");
    assert_eq!(done(&target, &["restore", &directory, "--at", time])["file"], all[0]["file"]);
    assert_eq!(done(&target, &["get", "k"])["value"], "right");

    after_next_backup(&target, &directory);
    // The restored ring takes the place of its source, unless that goes on. A file's name has only whole
    // seconds.
    assert!(!done(&target, &["backup", "verify", &directory])["file"].as_str().unwrap().contains(ring));
    std::thread::sleep(std::time::Duration::from_secs(1));
    done(&source, &["put", "later", "v"]);
    done(&source, &["backup", "--now"]);
    assert_eq!(refused(&target, &["import", &directory]), "KV-BAK-023");
    done(&target, &["import", &directory, "--ring", ring, "--overwrite"]);
    assert_eq!(done(&target, &["get", "k"])["value"], "wrong");

    // A mount that is lost leaves an empty directory.
    fs::rename(&directory, folder.path("unmounted")).unwrap();
    fs::create_dir(&directory).unwrap();
    assert!(!after_next_backup(&source, &directory).is_empty());
    wait("the missing marker is reported", || reports(&source, ".marker"));
}

#[test]
#[ignore = "slow"]
fn the_last_success_and_failure_outlast_a_restart() {
    let (folder, ip) = (Folder::new("backup-restart"), address());
    let [data, missing] = ["data", "missing"].map(|name| path(&folder, name));
    let start =
        |flags: &[&str]| launch::ready(launch::spawn(ip, &[], &[&["--data-dir", &data], flags].concat()));
    let node = start(&["--backup-to", &missing]);
    done(&node, &["open"]);
    done(&node, &["put", "k", "v"]);
    done(&node, &["backup", &path(&folder, "manual")]);
    wait("the failure is reported", || reports(&node, "the last backup failed"));
    let [success, failure] = ["success", "failure"].map(|name| metric(&node, name));
    assert!(success > 0.0 && failure > 0.0);
    node.kill().unwrap();

    let node = start(&[]);
    wait("the metrics are back", || {
        metric(&node, "success") == success && metric(&node, "failure") >= failure
    });
    assert!(!reports(&node, "backup"), "the finding ends with the setting");
}

#[test]
fn a_directory_of_manual_backups_is_a_destination_too() {
    let (folder, node) = (Folder::new("backup-manual"), launch::node());
    let directory = path(&folder, "");
    done(&node, &["put", "k", "v", "--collection", "jobs"]);
    let [_, newest] = [(); 2].map(|()| done(&node, &["backup", &directory]));
    done(&node, &["backup", &directory, "--collection", "jobs"]);
    assert_eq!(done(&node, &["backup", "verify", &directory])["sha256"], newest["sha256"]);
    assert_eq!(refused(&node, &["restore", newest["file"].as_str().unwrap(), "--at", "1h"]), "KV-CFG-001");
}

#[test]
fn with_a_secret_an_unencrypted_backup_is_read_only_if_it_is_named() {
    let (folder, node) = (Folder::new("backup-planted"), launch::node());
    let [directory, secret, disguised] = ["", "ring.secret", "x.age"].map(|name| path(&folder, name));
    let saved = done(&node, &["backup", &directory]);
    let file = saved["file"].as_str().unwrap();
    fs::copy(file, &disguised).unwrap();
    assert!(folder.kvnode().args(["secret", "new", &secret]).output().unwrap().status.success());
    for source in [&directory, &disguised] {
        assert_eq!(refused(&node, &["restore", source, "--secret-file", &secret]), "KV-BAK-023");
    }
    done(&node, &["backup", "verify", file, "--secret-file", &secret]);
}

#[test]
fn list_without_a_destination_writes_nothing() {
    let (folder, node) = (Folder::new("backup-bare-list"), launch::node());
    folder.run_as("", &node, "backup list").fails(2, "DESTINATION");
    assert!(!folder.path("list").exists());
}
