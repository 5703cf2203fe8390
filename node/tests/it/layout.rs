//! `kvnode replicas`, `kvnode placement` and what `kvnode locate` says about them.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use crate::common::folder::Folder;
use crate::common::launch;
use crate::data_commands::{error_code, run};
use harness::address::addresses;

#[test]
fn a_change_of_the_layout_needs_permission_and_confirmation_and_moves_no_key() {
    let folder = Folder::new("layout");
    let users = folder.path("users.toml").display().to_string();
    let token = |name: &str, permission: &str| {
        let (_, user) = run(&["user", "--users", &users, "add", name, permission]);
        format!("--token={}", user["token"].as_str().unwrap())
    };
    let (admin, viewer) = (token("admin", "--administer"), token("viewer", "--monitor"));
    let node = launch::node_with(&["--users", &users]);
    let endpoint = format!("--endpoint={}", node.ip());
    let before = run(&["locate", "k", &endpoint, &viewer]).1;
    assert!(before["placement"] == "successors" && before["lookup_path"][0].is_object(), "{before}");

    assert_eq!(error_code(&["replicas", "5", "--yes", &endpoint, &viewer]), "KV-ACC-003");
    assert_eq!(error_code(&["replicas", "5", &endpoint, &admin]), "KV-CFG-006");
    assert_eq!(run(&["replicas", "2", "--yes", &endpoint, &admin]).0, 2);
    assert_eq!(run(&["replicas", &endpoint, &viewer]).1["replicas"], 3);
    assert_eq!(run(&["replicas", "3", &endpoint, &viewer]).1["finished"], true);
    for is_first in [true, false] {
        let (exit, changed) = run(&["replicas", "5", "--yes", &endpoint, &admin]);
        assert!(exit == 0 && changed["executed"] == is_first && changed["finished"] == true, "{changed}");
    }
    assert_eq!(run(&["placement", "scattered", "--yes", &endpoint, &admin]).1["replicas"], 5);

    let [status, ring] = ["status", "ring"].map(|command| run(&[command, &endpoint, &viewer]).1);
    assert!(status["replication_factor"] == 5 && status["placement"] == "scattered", "{status}");
    let slots = |list: &str| ring[list].as_array().unwrap().len();
    assert_eq!((&ring["replication_factor"], slots("pieces"), slots("copies")), (&3.into(), 3, 5));
    let after = run(&["locate", "k", &endpoint, &viewer]).1;
    assert_eq!((&after["partition"], after["replicas"].as_array().unwrap().len()), (&before["partition"], 5));
}

#[test]
#[ignore = "slow"]
fn a_change_that_costs_the_tolerance_of_a_zone_says_so_beforehand() {
    let ips = addresses::<4>();
    let nodes = [0, 1, 2, 3].map(|i| launch::spawn(ips[i], &ips[..1], &["--zone", ["a", "b", "c"][i % 3]]));
    let nodes = nodes.map(launch::ready);
    launch::wait_fully_replicated(&nodes);
    let endpoint = format!("--endpoint={}", ips[0]);
    let warning = "the loss of a single zone can stop some keys";
    launch::wait("the question warns", || run(&["replicas", "4", &endpoint]).1.to_string().contains(warning));
    let (_, harmless) = run(&["placement", "scattered", &endpoint]);
    assert!(
        harmless["error"]["code"] == "KV-CFG-006" && !harmless.to_string().contains("zone"),
        "{harmless}"
    );
    let (exit, confirmed) = run(&["replicas", "4", "--yes", "--no-wait", &endpoint]);
    assert!(exit == 0 && confirmed.to_string().contains(warning), "{confirmed}");
}

#[test]
fn a_restore_keeps_the_number_of_copies_and_says_if_the_source_had_more() {
    let folder = Folder::new("layout-restore");
    let file = folder.path("ring.backup").display().to_string();
    let source = launch::node_without_history();
    let at_source = format!("--endpoint={}", source.ip());
    for args in [&["put", "k", "v"][..], &["replicas", "5", "--yes"], &["backup", &file]] {
        assert_eq!(run(&[args, &[&at_source]].concat()).0, 0, "{args:?}");
    }
    for (copies, has_fewer) in [(4, true), (7, false)] {
        let target = launch::node_without_history();
        let at_target = format!("--endpoint={}", target.ip());
        assert_eq!(run(&["replicas", &copies.to_string(), "--yes", &at_target]).0, 0);
        let restored = launch::kvnode().args(["restore", &file, &at_target]).output().unwrap();
        let notes = String::from_utf8(restored.stderr).unwrap();
        assert!(restored.status.success(), "{notes}");
        assert_eq!(notes.contains("the source had 5 replicas of each key"), has_fewer, "{notes}");
        assert_eq!(run(&["replicas", &at_target]).1["replicas"], copies);
    }
}
