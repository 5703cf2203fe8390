//! Users files on several nodes, and the move of their users into the ring.

use crate::common::folder::Folder;
use crate::common::launch::{self, wait};
use crate::common::report_skip;
use harness::address::addresses;
use harness::process::Node;
use std::fs;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

#[test]
#[ignore = "slow"]
fn every_node_reports_a_users_file_that_differs_or_is_empty() {
    let folder = Folder::new("users-differ");
    let root = folder.user(&["add", "root", "--write", "", "--administer"]);
    let app = folder.user(&["add", "app", "--write", ""]);
    let distribute =
        |index: usize| fs::copy(folder.path("users.toml"), folder.path(&format!("{index}.toml"))).unwrap();
    [0, 1].into_iter().for_each(|index| _ = distribute(index));
    let nodes = folder
        .hosts(launch::new_ring_at(&addresses::<2>()))
        .flags(&["--users", "{index}.toml"])
        .spawn_nodes()
        .unwrap();
    let has_finding = |index: usize, text: &str| {
        let status = folder.run_as(&root, &nodes[index], "status");
        status.code == Some(8) && status.out.contains(text)
    };
    let differs = |index: usize| has_finding(index, &format!("at {} differs", nodes[1 - index].endpoint()));
    wait("both serve", || nodes.iter().all(Node::is_ready));

    folder.user(&["remove", "app"]);
    distribute(0);
    wait("each names the other", || differs(0) && differs(1));
    folder.run_as(&app, &nodes[1], "put k v").ok();
    distribute(1);
    wait("they agree", || !differs(0) && !differs(1));

    fs::write(folder.path("1.toml"), "").unwrap();
    wait("both report the empty file", || (0..2).all(|index| has_finding(index, "1.toml (it is empty)")));
    folder.run_as(&root, &nodes[1], "get k").ok();
}

/// It starts from the previous release if that was built, and otherwise from this one, which counts as a
/// skip.
#[test]
#[ignore = "slow"]
fn a_ring_with_a_users_file_upgrades_and_imports_it_without_a_failed_call() {
    let (folder, ips) = (Folder::new("users-import"), addresses::<3>());
    let previous = harness::release::previous_program().inspect_err(|reason| report_skip(reason)).ok();
    let root = folder.user(&["add", "root", "--write", "", "--administer"]);
    let app = folder.user(&["add", "app", "--write", ""]);
    fs::write(folder.path("root.token"), &root).unwrap();
    let in_folder = |program: &Path| {
        let mut command = std::process::Command::new(program);
        command.env_clear().current_dir(folder.path(""));
        command
    };
    let (file, token) = (["--users", "users.toml"], ["--root-token-file", "root.token"]);
    let mut first = folder.durable_nodes(&ips).flags(&file);
    if let Some(program) = previous.clone() {
        let directory = folder.path("");
        first = first.command(move || {
            let mut command = std::process::Command::new(&program);
            command.env_clear().current_dir(&directory);
            command
        });
    }
    let mut nodes = first.spawn_nodes().unwrap();
    folder.wait_healthy(&root, &nodes);
    let (endpoints, is_done) = (launch::endpoints(&nodes), AtomicBool::new(false));
    let roll = |nodes: &mut Vec<Node>, flags: &[&str]| {
        for (index, node) in nodes.iter_mut().enumerate() {
            node.signal("TERM").unwrap();
            node.wait_exit(launch::TIMEOUT).unwrap();
            *node = launch::ready(folder.durable_nodes(&ips).flags(flags).spawn_node(index).unwrap());
        }
    };
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            let mut results = Vec::new();
            while !is_done.load(Ordering::SeqCst) && results.len() < 2000 {
                results.push(
                    folder
                        .kvnode()
                        .args(["put", "k", "v", "--endpoint", &endpoints, "--token", &app])
                        .output()
                        .unwrap(),
                );
                std::thread::sleep(std::time::Duration::from_millis(100));
            }
            results
        });
        roll(&mut nodes, &file);
        wait("the upgrade is finished", || folder.run_as(&root, &nodes[0], "upgrade finish").code == Some(0));
        assert_eq!(folder.run_as(&root, &nodes[1], "user import users.toml").ok(), "imported 2 users");
        roll(&mut nodes, &[file, token].concat());
        roll(&mut nodes, &token);
        is_done.store(true, Ordering::SeqCst);
        let results = writer.join().unwrap();
        assert!(
            results.len() > 5 && results.iter().all(|ran| ran.status.success()),
            "{:?}",
            results.iter().find(|ran| !ran.status.success())
        );
    });
    let program = previous.unwrap_or_else(|| env!("CARGO_BIN_EXE_kvnode").into());
    let saved = in_folder(&program)
        .args(["backup", "ring.backup", "--endpoint", &endpoints, "--token", &root])
        .output()
        .unwrap();
    assert!(saved.status.success(), "{saved:?}");
    assert!(folder.run_as("", &nodes[0], "backup verify ring.backup").ok().contains("2 users"));
    wait("every node knows of the backup", || {
        nodes.iter().all(|node| folder.run_as(&root, node, "status").out.contains("the last backup was"))
    });
    folder.run_as(&root, &nodes[0], "user remove app").ok();
    folder.run_as(&app, &nodes[2], "get k").fails(7, "KV-ACC-002");
}
