//! Nodes prove the ring's token to each other.

use crate::common::folder::Folder;
use crate::common::launch::{self, wait};
use crate::common::report_skip;
use crate::common::rooted::ROOT_TOKEN;
use harness::address::{address, addresses};
use harness::process::Node;
use std::fs;

const OTHER_TOKEN: &str = "the-root-token-of-another-ring";
const REFUSAL: &str = "have no token in common";

fn join(folder: &Folder, member: &Node, flags: &[&str]) -> Node {
    folder.spawn(address(), member.ip(), None, flags)
}

#[track_caller]
fn assert_is_refused(folder: &Folder, node: &Node, token: &str) {
    node.wait_log(REFUSAL, launch::TIMEOUT).unwrap();
    assert_ne!(folder.run_as(token, node, "get k --timeout 300ms").code, Some(0));
    assert!(!node.log().contains("joined the ring"), "{}", node.log());
}

#[test]
#[ignore = "slow, but in the gate"]
fn only_a_node_with_a_token_of_the_ring_joins_it() {
    let folder = Folder::new("peer-tokens");
    let reader = folder.user(&["add", "reader", "--read", ""]);
    fs::write(folder.path("bare.toml"), "[users.anonymous]\nread = ['']").unwrap();
    let [first] = &folder.rooted_ring(&["--users", "users.toml"]);
    folder.root(first, "put k v").ok();
    for (flags, token) in
        [(&[][..], ""), (&["--root-token", OTHER_TOKEN], OTHER_TOKEN), (&["--users", "bare.toml"], "")]
    {
        assert_is_refused(&folder, &join(&folder, first, flags), token);
    }
    first.wait_log(REFUSAL, launch::TIMEOUT).unwrap();
    assert!(folder.root(first, "status").out.starts_with("1 node"));

    let member = launch::ready(join(&folder, first, &["--users", "users.toml"]));
    assert_eq!(folder.run_as(&reader, &member, "get k").ok(), "v");
}

#[test]
#[ignore = "slow, but in the gate"]
fn a_node_with_a_login_shares_a_ring_with_open_nodes_only_while_anonymous_may_do_everything() {
    let (folder, open) = (Folder::new("peer-anonymous"), launch::node());
    folder.run_as("", &open, "put k v").ok();
    assert_is_refused(&folder, &join(&folder, &open, &["--root-token", ROOT_TOKEN]), ROOT_TOKEN);

    folder.user(&["add", "anonymous", "--write", "", "--administer"]);
    let member = launch::ready(join(&folder, &open, &["--root-token", ROOT_TOKEN, "--users", "users.toml"]));
    assert_eq!(folder.root(&member, "get k").ok(), "v");
    folder.user(&["remove", "anonymous"]);
    member.wait_log(REFUSAL, launch::TIMEOUT).unwrap();
    wait("the open connections are closed", || {
        folder.run_as("", &open, "put k w --timeout 300ms").code != Some(0)
    });
}

#[test]
#[ignore = "slow, but in the gate"]
fn a_first_node_that_restarts_without_the_token_creates_no_second_ring() {
    let folder = Folder::new("peer-restart");
    let [first, second] = folder.rooted_ring(&[]);
    folder.root(&second, "put k v").ok();
    let ip = first.ip();
    first.leave().unwrap();
    let mut first = launch::nodes_at(&[ip]).flags(&["--join-timeout", "3s"]).spawn_node(0).unwrap();
    assert_eq!(first.wait_exit(launch::TIMEOUT).unwrap().0.code(), Some(11));
    assert!(first.log().contains(REFUSAL) && !first.log().contains("joined the ring"), "{}", first.log());
}

#[test]
#[ignore = "slow"]
fn a_ring_at_level_6_is_not_raised_while_that_would_lock_out_a_member_without_the_token() {
    let Ok(previous) = harness::release::previous_program().inspect_err(|reason| report_skip(reason)) else {
        return;
    };
    let (folder, ips) = (Folder::new("peer-upgrade"), addresses::<3>());
    folder.unpack("0.7");
    let rooted = ["--root-token", ROOT_TOKEN];
    let old = folder.with_program(folder.durable_nodes(&ips), &previous);
    let flags = |index: usize| if index == 2 { &[][..] } else { &rooted };
    let mut nodes = [0, 1, 2].map(|index| old.clone().flags(flags(index)).spawn_node(index).unwrap());
    wait("the old ring serves", || nodes.iter().all(Node::is_ready));
    let stop = |node: &mut Node| {
        node.signal("TERM").unwrap();
        node.wait_exit(launch::TIMEOUT).unwrap();
    };

    stop(&mut nodes[0]);
    nodes[0] = folder.durable_nodes(&ips).flags(&rooted).spawn_node(0).unwrap();
    nodes[0].wait_log(REFUSAL, launch::TIMEOUT).unwrap();
    // The hold's round ends, and the link is relayed, within this time.
    std::thread::sleep(std::time::Duration::from_secs(8));
    assert!(!nodes[0].log().contains("and serving"), "{}", nodes[0].log());
    folder.root(&nodes[2], "put k v").ok();

    // The upgrade guide's steps: roll the node back, give the member the token, and upgrade again.
    let (old, new) = (old.flags(&rooted), folder.durable_nodes(&ips).flags(&rooted));
    for (index, program) in [(0, &old), (2, &old), (0, &new)] {
        stop(&mut nodes[index]);
        nodes[index] = program.spawn_node(index).unwrap();
        wait("all serve", || nodes.iter().all(Node::is_ready));
    }
    nodes[2].wait_log("feature level was raised", launch::TIMEOUT).unwrap();
    assert_eq!(folder.root(&nodes[0], "get k").ok(), "v");
    assert_is_refused(&folder, &join(&folder, &nodes[0], &[]), "");
}
