//! The client port while a node reads its data directory.

use super::process::Process;
use crate::common::folder::{Folder, TLS_FLAGS, run};
use harness::address::address;
use std::fs;
use std::process::Command;

/// Makes a directory that is read forever, because its identity file is a FIFO without a writer.
fn endless_directory(folder: &Folder, name: &str) {
    let dir = folder.path(name);
    fs::create_dir(&dir).unwrap();
    fs::write(dir.join("0000000000000001.wal"), "").unwrap();
    assert_eq!(run(Command::new("mkfifo").arg(dir.join("identity"))).0, Some(0));
}

#[test]
fn a_loading_node_reports_progress_under_the_tls_rules_of_a_running_one() {
    let modes = [("required", address()), ("optional", address())];
    let folder = Folder::of_ring("loading", &modes.map(|(_, ip)| ip));
    let [required, optional] = modes.map(|(mode, ip)| {
        endless_directory(&folder, mode);
        Process::spawn(&folder, mode, ip, &[], &[&TLS_FLAGS[..], &["--tls", mode]].concat())
    });
    for node in [&required, &optional] {
        node.wait_log("reading the data directory");
        let page = |path| folder.https(&node.node, None, path, &[], None).unwrap().body;
        assert_eq!(page("/livez"), "ok\n");
        assert_eq!(page("/readyz"), "loaded: not ok: reading the data directory: 0%\nnot ready\n");
    }
    assert_eq!(optional.page("/livez"), "ok\n");
    for path in ["/livez", "/readyz", "/metrics"] {
        let page = required.page(path);
        assert!(page.contains("KV-TLS-007") && !page.contains("data directory"), "{path}: {page}");
    }
    let (code, printed) = required.cli(&["get", "k"]);
    assert!(code == Some(7) && printed.contains("KV-TLS-007"), "{printed}");
    required.terminate();
    assert!(required.exits_with(0).contains("stopped while starting"));
}
