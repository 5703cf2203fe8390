//! `kvnode leave` retires the node that was meant, and says which that is.
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use crate::common::folder::{on_terminal, run};
use crate::common::launch::{self, Requests, kvnode};
use harness::process::Node;
use serde_json::Value as Json;

fn status(node: &Node, field: &str) -> String {
    let status: Json = serde_json::from_str(&node.run_cli(&["status", "-o", "json"]).1).unwrap();
    status[field].as_str().unwrap().to_owned()
}

#[test]
#[ignore = "needs script"]
fn leave_names_its_node_and_asks_only_on_a_terminal() {
    let nodes = launch::ring::<4>();
    let (ids, all) = (nodes.each_ref().map(|node| status(node, "node")), launch::endpoints(&nodes));
    let cli = |endpoints: &str, args: &[&str]| {
        run(kvnode().args(args).env("KVNODE_ENDPOINT", endpoints).env("KVNODE_TIMEOUT", "1m"))
    };
    let phases = || nodes.each_ref().map(|node| status(node, "phase"));

    let (code, text) = on_terminal(&format!("leave --endpoint {all}"), "no\n");
    assert!(code == Some(2) && text.contains(&ids[0]) && text.contains("Type 'yes'"), "{text}");
    let (code, text) = cli(&all, &["leave", "n-0123456789abcdef"]);
    assert!(code == Some(3) && text.contains("KV-NODE-010"), "{text}");
    assert_eq!(phases(), ["member"; 4]);

    // The advice retires the node that was named, although that is not an endpoint.
    let first = nodes[0].ip().to_string();
    let refusal = cli(&first, &["remove", &nodes[3].ip().to_string(), "--yes"]).1;
    let advice: Vec<&str> = refusal.split('\'').nth(1).unwrap().split(' ').skip(1).collect();
    for _ in 0..2 {
        let (code, text) = cli(&first, &advice);
        assert!(code == Some(0) && text.starts_with(&ids[3]), "{advice:?}: {text}");
    }
    assert_eq!(phases(), ["member", "member", "member", "left"]);

    let (code, text) = on_terminal(&format!("leave {} --timeout 1m", nodes[2].ip()), "yes\n");
    assert!(code == Some(0) && text.contains(&ids[2]), "{text}");

    let (code, text) = cli(&all, &["leave"]);
    assert!(code == Some(0) && text.contains(&format!("warning: acting at {}", ids[0])), "{text}");
    assert_eq!(phases(), ["left", "member", "left", "left"]);

    let (code, text) = on_terminal(&format!("leave {} --yes", nodes[1].ip()), "");
    assert!(code == Some(4) && text.contains("KV-NODE-008") && !text.contains("Type 'yes'"), "{text}");
}
