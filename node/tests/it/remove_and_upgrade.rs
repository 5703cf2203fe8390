//! `kvnode remove`, `kvnode upgrade` and `kvnode salvage` on real processes.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use crate::common::folder::{Folder, on_terminal};
use crate::common::launch::{self, wait, wait_for};
use crate::data_commands::{error_code, run};
use harness::address::addresses;

#[test]
#[ignore = "needs script"]
fn a_lost_durable_member_blocks_salvage_until_it_is_removed() {
    let (folder, [first, second]) = (Folder::new("remove"), addresses());
    let ring = folder.durable_nodes(&[first, second]).seeds(1);
    let [_first, lost] = [0, 1].map(|i| ring.spawn_node(i).unwrap());
    let (endpoint, second) = (format!("--endpoint={first}"), second.to_string());
    let status = || run(&["status", &endpoint]);
    wait("the second node is ready", || lost.is_ready());
    wait("both hold all data", || {
        let (exit, status) = status();
        exit == 0 && status["durability"]["members_durable"] == 2
    });
    assert_eq!(run(&["put", "k", "v", &endpoint]).0, 0);
    assert_eq!(error_code(&["remove", &second, "--yes", &endpoint]), "KV-NODE-009");
    assert_eq!(error_code(&["remove", "n-0123456789abcdef", "--yes", &endpoint]), "KV-NODE-010");

    drop(lost);
    wait("it is absent", || status().1["durability"]["absent"][0].is_object());
    let id = status().1["durability"]["absent"][0]["node"].as_str().unwrap().to_owned();
    // Without a quorum, the survivor cannot tell which of the two is cut off, and does not advise a removal.
    wait("it is reported", || status().1["findings"].to_string().contains("the one that is cut off"));
    assert!(status().1["findings"].to_string().contains(&format!("durable member {id}")));
    assert_eq!(error_code(&["salvage", "--yes", &endpoint]), "KV-NODE-012");
    assert_eq!(error_code(&["remove", &second, &endpoint]), "KV-CFG-006");
    let (exit, question) = on_terminal(&format!("remove {second} {endpoint}"), "no\n");
    assert!(exit == Some(2) && question.contains("must be off for good"), "{question}");

    let (exit, removed) = wait_for("it is removed", || match run(&["remove", &second, "--yes", &endpoint]) {
        (exit, output) if output["executed"] == true => Ok((exit, output)),
        (_, output) => Err(output.to_string()),
    });
    assert!(exit == 8 && removed["pending"] == true, "one of two is no majority: {removed}");
    assert_eq!(run(&["salvage", "--yes", &endpoint]).0, 0);
    let (exit, again) = run(&["remove", &id, "--yes", &endpoint]);
    assert!(exit == 0 && again["already_gone"] == true, "{again}");
    wait("the survivor serves", || run(&["get", "k", &endpoint]).0 == 0);
}

#[test]
fn remove_and_upgrade_finish_need_the_administer_permission() {
    let folder = Folder::new("administer");
    let users = folder.path("users.toml").display().to_string();
    let token = |name: &str, permission: &str| {
        let (_, user) = run(&["user", "--users", &users, "add", name, permission]);
        format!("--token={}", user["token"].as_str().unwrap())
    };
    let (admin, viewer) = (token("admin", "--administer"), token("viewer", "--monitor"));
    let node = launch::node_with(&["--users", &users]);
    let (ip, endpoint) = (node.ip().to_string(), format!("--endpoint={}", node.ip()));

    assert_eq!(error_code(&["upgrade", "finish", &endpoint, &viewer]), "KV-ACC-003");
    assert_eq!(error_code(&["remove", &ip, "--yes", &endpoint, &viewer]), "KV-ACC-003");
    assert_eq!(error_code(&["remove", &ip, "--yes", &endpoint, &admin]), "KV-NODE-009");
    for (verb, token) in [("status", &viewer), ("finish", &admin)] {
        let (exit, upgrade) = run(&["upgrade", verb, &endpoint, token]);
        assert!(exit == 0 && upgrade["finished"] == true && upgrade["executed"] == false, "{upgrade}");
        assert_eq!(upgrade["members"][0]["version"], env!("CARGO_PKG_VERSION"));
    }
}
