//! `kvnode verify` on real processes. `durability::divergence` and the simulator have the cases in which
//! replicas differ.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use crate::common::folder::Folder;
use crate::common::launch::{self, wait};
use crate::data_commands::{error_code, run};
use harness::address::addresses;

#[test]
#[ignore = "slow"]
fn a_verification_succeeds_only_if_it_reaches_every_replica() {
    let (folder, [a, b, c]) = (Folder::new("verify"), addresses());
    let ring = folder.durable_nodes(&[a, b, c]).seeds(1);
    let [_first, _second, third] = [0, 1, 2].map(|i| ring.spawn_node(i).unwrap());
    let endpoint = format!("--endpoint={a}");
    wait("all three hold all data", || {
        let (exit, status) = run(&["status", &endpoint]);
        exit == 0 && status["durability"]["members_durable"] == 3
    });
    assert_eq!(run(&["put", "k", "v", &endpoint]).0, 0);
    let (exit, report) = run(&["verify", &endpoint]);
    assert!(exit == 0 && report["equal"] == report["partitions"], "{report}");
    drop(third);
    let (exit, report) = run(&["verify", &endpoint]);
    assert!(exit == 8 && report["incomplete"] == report["partitions"], "{report}");
}

#[test]
fn a_verification_needs_the_administer_permission() {
    let folder = Folder::new("verify-users");
    let users = folder.path("users.toml").display().to_string();
    let [admin, viewer] = [("admin", "--administer"), ("viewer", "--monitor")].map(|(name, permission)| {
        let (_, user) = run(&["user", "--users", &users, "add", name, permission]);
        format!("--token={}", user["token"].as_str().unwrap())
    });
    let (_, reader) = run(&["user", "--users", &users, "add", "reader", "--administer", "--read", ""]);
    let reader = format!("--token={}", reader["token"].as_str().unwrap());
    let node = launch::node_with(&["--users", &users]);
    let endpoint = format!("--endpoint={}", node.ip());
    assert_eq!(error_code(&["verify", &endpoint, &viewer]), "KV-ACC-003");
    let (exit, report) = run(&["verify", &endpoint, &admin]);
    assert!(exit == 0 && report["unreplicated"] == report["partitions"], "{report}");
    // The differences can contain any key and value.
    for token in [&viewer, &admin] {
        assert_eq!(error_code(&["verify", "--differences", &endpoint, token]), "KV-ACC-003");
    }
    assert_eq!(
        run(&["verify", "--differences", &endpoint, &reader]),
        (0, serde_json::json!({"reports": []}))
    );
    let keep =
        |token| error_code(&["verify", "--keep", "n-1", "--partition", "p1", "--yes", &endpoint, token]);
    assert_eq!([keep(&viewer), keep(&admin)], ["KV-ACC-003", "KV-NODE-013"]);
}
