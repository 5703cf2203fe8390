//! Data directories that are locked, foreign, read-only, newer, damaged or outdated.

use super::process::Process;
use crate::common::folder::{Folder, run};
use harness::address::{address, addresses};
use std::collections::BTreeMap;
use std::fs::{self, File, Permissions};
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::path::{Path, PathBuf};

/// The files of a directory, without its subfolders.
fn contents(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let files = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()).filter(|path| path.is_file());
    files.map(|path| (path.file_name().unwrap().into(), fs::read(&path).unwrap())).collect()
}

fn copy(from: &Path, to: &Path) {
    fs::create_dir(to).unwrap();
    contents(from).into_iter().for_each(|(name, bytes)| fs::write(to.join(name), bytes).unwrap());
}

/// Overwrites the start of the first batch, and returns the name of its file.
fn damage(dir: &Path) -> String {
    let name = contents(dir).into_keys().find(|name| name.extension().is_some_and(|e| e == "wal")).unwrap();
    File::options().write(true).open(dir.join(&name)).unwrap().write_all_at(&[0xa5; 64], 520).unwrap();
    name.display().to_string()
}

#[test]
fn an_unusable_directory_is_refused_and_not_modified() {
    let folder = Folder::new("unusable");
    let refused = |dir: &str, code: &str| {
        let before = contents(&folder.path(dir));
        let log = Process::spawn(&folder, dir, address(), &[], &[]).exits_with(9);
        assert!(log.contains(code) && log.contains("fix"), "{log}");
        assert!(before == contents(&folder.path(dir)), "{dir} was modified");
        log
    };
    let owner = Process::spawn(&folder, "a", address(), &[], &[]);
    owner.ok(&["put", "k", "v"]);
    let log = Process::spawn(&folder, "a", address(), &[], &[]).exits_with(9);
    assert!(log.contains("KV-DATA-001"), "{log}");
    drop(owner);

    fs::create_dir(folder.path("foreign")).unwrap();
    fs::write(folder.path("foreign/notes.txt"), "mine").unwrap();
    assert!(refused("foreign", "KV-DATA-002").contains("notes.txt"));

    // Permissions do not bind root.
    if !rustix::process::geteuid().is_root() {
        fs::set_permissions(folder.path("a"), Permissions::from_mode(0o500)).unwrap();
        refused("a", "KV-DATA-003");
        fs::set_permissions(folder.path("a"), Permissions::from_mode(0o700)).unwrap();
    }

    copy(&folder.path("a"), &folder.path("newer"));
    let mut identity = fs::read(folder.path("newer/identity")).unwrap();
    identity[8] += 1;
    let checksum = crc32fast::hash(&identity[..36]);
    identity[36..40].copy_from_slice(&checksum.to_le_bytes());
    fs::write(folder.path("newer/identity"), identity).unwrap();
    refused("newer", "KV-DATA-004");

    let file = damage(&folder.path("a"));
    let log = refused("a", "KV-DATA-005");
    assert!(log.contains(&format!("{file} at offset 512")) && log.contains("kvnode data recover"), "{log}");
}

#[test]
#[ignore = "slow"]
fn a_damaged_node_is_replaced_only_once_the_others_have_a_quorum() {
    let (folder, at) = (Folder::new("damaged"), addresses());
    let [a, b, c] = Process::ring(&folder, at);
    a.ok(&["put", "k", "v"]);
    let old_id = a.id();
    drop((a, b));
    let file = damage(&folder.path("a"));
    let mut damaged = contents(&folder.path("a"));

    // Without join addresses, it finds its ring by the stored ones.
    let a = Process::spawn(&folder, "a", at[0], &[], &[]);
    a.wait_log("some partitions have no quorum without it");
    assert!(a.log().contains(&format!("{file} at offset 512")), "{}", a.log());
    assert!(a.page("/readyz").contains("the data directory is damaged"));
    assert!(damaged == contents(&folder.path("a")), "it was modified");

    let b = Process::spawn(&folder, "b", at[1], &at, &[]);
    [&a, &b, &c].into_iter().for_each(Process::wait_fully_replicated);
    assert_ne!(a.id(), old_id);
    assert!(damaged.remove(Path::new("lock")).is_some() && folder.path("a/lock").exists(), "the lock stays");
    assert!(damaged == contents(&folder.path("a/set-aside-1")), "the damaged files were not kept");
    drop(c);
    assert_eq!(a.ok(&["get", "k"]), "v\n");
}

#[test]
#[ignore = "slow"]
fn an_old_copy_never_votes_and_does_not_displace_its_original() {
    let (folder, at) = (Folder::new("copy"), addresses());
    let [a, b, _c] = Process::ring(&folder, at);
    a.ok(&["put", "k", "old"]);
    let old_id = a.id();
    drop(a);
    for name in ["restored", "clone"] {
        copy(&folder.path("a"), &folder.path(name));
    }
    let a = Process::spawn(&folder, "a", at[0], &at, &[]);
    a.wait_fully_replicated();
    a.ok(&["put", "k", "new"]);

    let clone = Process::spawn(&folder, "clone", address(), &at, &[]);
    b.wait_status("the clone is a fourth node", |s| s["durability"]["members_durable"] == 4);
    assert!(clone.has_set_aside() && clone.log().contains("KV-DATA-006"), "{}", clone.log());
    assert_eq!(a.id(), old_id);
    clone.ok(&["leave"]);
    drop(clone);
    b.wait_fully_replicated();

    drop(a);
    let restored = Process::spawn(&folder, "restored", at[0], &at, &[]);
    restored.wait_log("continuing as a new node");
    restored.wait_fully_replicated();
    assert!(restored.has_set_aside() && restored.id() != old_id);
    assert_eq!(restored.ok(&["get", "k"]), "new\n");
}

#[test]
#[ignore = "slow"]
fn a_node_whose_directory_is_deleted_acknowledges_no_write_says_so_and_stops_promptly() {
    let folder = Folder::new("vanishing");
    let node = Process::spawn(&folder, "a", address(), &[], &[]);
    node.ok(&["put", "k", "v"]);
    fs::remove_dir_all(folder.path("a")).unwrap();
    node.wait_log("the data directory is gone");
    let mut put = folder.kvnode();
    assert_ne!(run(put.args(["--endpoint", &node.ip, "--timeout", "1s", "put", "lost", "v"])).0, Some(0));
    let status = node.wait_status("it reports the loss", |s| s["durability"]["disk"]["gone"] == true);
    assert_eq!(status["durability"]["survives_restart"], false);
    assert_eq!(node.cli(&["status"]).0, Some(8));
    assert!(node.cli(&["members"]).1.contains("disk_gone"));
    assert!(node.page("/readyz").ends_with("not ready\n"));
    assert!(node.ok(&["get", "k", "--stale"]).starts_with('v'));
    node.terminate();
    assert!(!node.exits_with(0).contains("handover timed out"));
}
