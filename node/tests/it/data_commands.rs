//! `kvnode data check` and `kvnode data recover` on the directory of a real node.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use crate::common::folder::Folder;
use crate::common::launch::{self, Requests, kvnode};
use crate::routing::shared_leader;
use harness::address::address;
use serde_json::Value as Json;
use std::fs;
use std::os::unix::fs::{MetadataExt, chown};
use std::path::{Path, PathBuf};
use std::process::Command;

/// The exit code of a command, and its result or error.
pub(crate) fn run(args: &[&str]) -> (i32, Json) {
    let out = kvnode().args(args).args(["-o", "json"]).output().unwrap();
    let text = String::from_utf8([out.stdout, out.stderr].concat()).unwrap();
    (out.status.code().unwrap(), serde_json::from_str(&text).unwrap_or(Json::String(text)))
}

/// The error code of a command that must fail.
pub(crate) fn error_code(args: &[&str]) -> String {
    let (_, json) = run(args);
    json["error"]["code"].as_str().unwrap_or_else(|| panic!("{args:?}: {json}")).to_owned()
}

/// The file that contains `needle`, its bytes, and the offset of `needle`.
fn find(dir: &Path, needle: &[u8]) -> (PathBuf, Vec<u8>, usize) {
    let mut files = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    let found = files.find_map(|path| {
        let bytes = fs::read(&path).ok()?;
        let at = bytes.windows(needle.len()).position(|window| window == needle)?;
        Some((path, bytes, at))
    });
    found.unwrap()
}

#[test]
#[ignore = "slow, but in the gate"]
fn check_finds_damage_and_recover_keeps_the_rest_and_the_original() {
    let (folder, ip) = (Folder::new("data-commands"), address());
    let dir = folder.path("data");
    let path = dir.to_str().unwrap();
    let start = || launch::ready(launch::spawn(ip, &[ip], &["--data-dir", path]));
    let check = ["data", "check", path];
    assert_eq!(error_code(&["data", "recover", path, "--yes"]), "KV-DATA-002");
    assert!(!dir.exists());
    fs::create_dir(&dir).unwrap();
    assert_eq!(error_code(&["data", "recover", path, "--yes"]), "KV-DATA-002");
    assert_eq!(fs::read_dir(&dir).unwrap().count(), 0);

    let node = start();
    // The damage is to hit the shared log, however long the start has taken.
    shared_leader([&node].into_iter());
    for (key, value) in [("before", "1"), ("hit", "needle"), ("after", "2"), ("last", "3")] {
        assert_eq!(node.run_cli(&["put", key, value]).0, Some(0));
    }
    let (_, status) = run(&["status", "--endpoint", &node.ip().to_string()]);
    assert_eq!(status["durability"]["survives_restart"], true, "{status}");
    assert!(status["durability"]["disk"]["used_bytes"].as_u64().unwrap() > 0, "{status}");
    assert_eq!(error_code(&check), "KV-DATA-001");
    drop(node);
    let (exit, intact) = run(&check);
    assert_eq!((exit, &intact["node"], &intact["ring"]), (0, &status["node"], &status["ring"]), "{intact}");

    let (file, mut bytes, at) = find(&dir, b"needle");
    bytes[at] ^= 1;
    fs::write(&file, &bytes).unwrap();
    let (exit, damaged) = run(&check);
    assert_eq!((exit, damaged["damage"][0]["file"].as_str()), (8, file.to_str()), "{damaged}");
    assert_eq!(run(&["data", "recover", path, "--dry-run"]).1["executed"], false);
    assert_eq!(damaged["log_damaged"], true);
    let text = String::from_utf8(kvnode().args(check).output().unwrap().stdout).unwrap();
    let count = text.lines().find(|line| line.starts_with("replicas_damaged"));
    assert!(count.unwrap().ends_with("any replica may have lost writes"), "{text}");
    assert_eq!(error_code(&["data", "recover", path]), "KV-CFG-006");
    let question =
        String::from_utf8(kvnode().args(["data", "recover", path]).output().unwrap().stderr).unwrap();
    assert!(question.contains(path) && question.contains(status["node"].as_str().unwrap()), "{question}");
    assert_eq!(run(&check).1, damaged);

    // The file size limit kills the command while it writes the new log.
    let limited = ["-c", "ulimit -c 0; ulimit -f 64; exec \"$@\"", "sh", env!("CARGO_BIN_EXE_kvnode")];
    let killed = Command::new("sh").args(limited).args(["data", "recover", path, "--yes"]).output();
    assert!(!killed.unwrap().status.success() && dir.join("recovered.tmp").exists());
    assert_eq!(run(&check).1, damaged);

    // As with sudo, if this test runs as root.
    let _ = chown(&dir, Some(61_234), Some(61_235));
    let owner = |path: &Path| fs::metadata(path).map(|entry| (entry.uid(), entry.gid())).unwrap();
    let (exit, recovered) = run(&["data", "recover", path, "--yes"]);
    assert!(fs::read_dir(&dir).unwrap().all(|entry| owner(&entry.unwrap().path()) == owner(&dir)));
    assert_eq!(exit, 0, "{recovered}");
    let original = Path::new(recovered["set_aside"].as_str().unwrap()).join(file.file_name().unwrap());
    assert!(fs::read(original).unwrap() == bytes);
    assert_eq!(run(&check).0, 0);

    // What a run leaves if it is killed before its last step.
    fs::create_dir(dir.join("recovered.moving")).unwrap();
    assert_eq!(error_code(&check), "KV-DATA-007");
    let resumed = kvnode().args(["data", "recover", path, "--yes"]).output().unwrap();
    assert!(String::from_utf8_lossy(&resumed.stderr).contains("an interrupted run"), "{resumed:?}");
    let node = start();
    for (key, value) in [("before", "1"), ("after", "2"), ("last", "3")] {
        assert_eq!(node.run_cli(&["get", key]).1.trim(), value);
    }
    assert_eq!(node.run_cli(&["get", "hit"]).0, Some(3));
}
