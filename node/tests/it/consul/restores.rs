//! The catalog's index after the revisions of its collections have jumped.

use super::registration::write;
use super::{edit, get, index};
use crate::common::folder::Folder;
use crate::common::launch::{self, Requests};
use formats::discovery::records::REGISTRY;
use harness::process::Node;
use serde_json::json;
use std::time::{Duration, Instant};

const IDLE: Duration = Duration::from_millis(300);

fn run(node: &Node, args: &[&str]) {
    let (code, output) = node.run_cli(&[args, &["--timeout", "30s"]].concat());
    assert_eq!(code, Some(0), "{args:?}: {output}");
}

/// The index that a query returns long before its timeout.
fn index_after(node: &Node, seen: u64) -> u64 {
    let began = Instant::now();
    let response = get(node, &format!("/v1/health/service/web?index={seen}&wait=20s"));
    assert!(began.elapsed() < Duration::from_secs(20), "the index {seen} blocks");
    index(&response)
}

/// Follows a service through a change in each collection, and returns its last index.
fn follow(node: &Node, mut seen: u64, port: u16) -> u64 {
    let put = |name: &str| edit(node, &["put", &format!("{name}/10.2.1.7:{port}"), ""]);
    let register = |name: &str| {
        let service = json!({ "Service": name, "Port": port });
        write(node, "catalog/register", json!({ "Node": name, "Address": "db.example", "Service": service }));
    };
    let changes: [&dyn Fn(&str); 2] = [&register, &put];
    for change in changes {
        change("web");
        let next = index_after(node, seen);
        assert!(next > seen && i64::try_from(next).is_ok(), "{next} follows {seen}");
        seen = next;

        change("other");
        let began = Instant::now();
        let idle = get(node, &format!("/v1/health/service/web?index={seen}&wait={}ms", IDLE.as_millis()));
        assert_eq!((index(&idle), began.elapsed() >= IDLE), (seen, true), "another service has changed");
    }
    seen
}

#[test]
fn blocking_queries_work_after_each_restore_of_the_ring() {
    let (folder, mut node) = (Folder::new("consul-restores"), launch::node());
    let mut seen = follow(&node, 0, 1);
    for port in [2, 3] {
        let file = folder.path(&format!("{port}.backup")).display().to_string();
        run(&node, &["backup", &file]);
        node = launch::node();
        run(&node, &["restore", &file]);
        seen = follow(&node, seen, port);
    }
    assert!((1 << 40..10_u64.pow(14)).contains(&seen), "Lua cannot print {seen}");
}

#[test]
fn blocking_queries_work_after_one_collection_is_restored_or_raised() {
    let (folder, node) = (Folder::new("consul-raises"), launch::node());
    let mut seen = follow(&node, 0, 1);
    for (collection, port) in [("services", 2), (REGISTRY, 4)] {
        let file = folder.path(&format!("{port}.backup")).display().to_string();
        run(&node, &["backup", &file, "--collection", collection]);
        run(&node, &["restore", &file, "--overwrite", "--yes"]);
        seen = follow(&node, seen, port);
        // A salvage continues at such a revision.
        run(&node, &["raise-revision", collection, "--above", &(3_u64 << 52).to_string()]);
        seen = follow(&node, seen, port + 1);
    }
}
