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
    // The round of the level wait ends, and the link is relayed, within this time.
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

/// Writes a users file with an administrator, but without a token for the nodes. Returns the administrator's
/// token.
fn file_without_nodes_token(folder: &Folder, name: &str) -> String {
    let token = auth::users_file::generate_token().unwrap();
    let hash = auth::users_file::hash_of(&token);
    let text = format!("[users.admin]\ntokens = ['{hash}']\nwrite = ['']\nadminister = true\n");
    fs::write(folder.path(name), text).unwrap();
    token
}

#[test]
#[ignore = "slow, but in the gate"]
fn users_files_without_a_token_for_the_nodes_share_none() {
    let (folder, ip) = (Folder::new("peer-bare"), address());
    let [own, other] = ["own.toml", "other.toml"].map(|name| file_without_nodes_token(&folder, name));
    let first = launch::ready(folder.spawn(ip, ip, None, &["--users", "own.toml"]));
    folder.run_as(&own, &first, "put k v").ok();
    first.wait_log("nodes need a token to form a ring", launch::TIMEOUT).unwrap();
    let stranger = join(&folder, &first, &["--users", "other.toml"]);
    assert_is_refused(&folder, &stranger, &other);
    stranger.wait_log("the first line of the users file", launch::TIMEOUT).unwrap();
}

#[test]
#[ignore = "slow"]
fn a_ring_without_a_token_for_the_nodes_upgrades_but_finishes_only_with_one() {
    let Ok(previous) = harness::release::previous_program().inspect_err(|reason| report_skip(reason)) else {
        return;
    };
    let (folder, ips) = (Folder::new("peer-upgrade"), addresses::<3>());
    let (token, directory) = (file_without_nodes_token(&folder, "users.toml"), folder.path(""));
    let new = folder.durable_nodes(&ips).flags(&["--users", "users.toml"]);
    let old = new.clone().command(move || {
        let mut command = std::process::Command::new(&previous);
        command.env_clear().env("WIRE_TEST_PARTITIONS", "16").current_dir(&directory);
        command
    });
    let mut nodes = [0, 1, 2].map(|index| old.spawn_node(index).unwrap());
    wait("the old ring serves", || nodes.iter().all(Node::is_ready));
    folder.run_as(&token, &nodes[0], "put k v").ok();
    let restart = |nodes: &mut [Node; 3], indexes: &[usize]| {
        for &index in indexes {
            nodes[index].signal("TERM").unwrap();
            nodes[index].wait_exit(launch::TIMEOUT).unwrap();
        }
        indexes.iter().for_each(|&index| nodes[index] = new.spawn_node(index).unwrap());
        wait("the ring serves", || nodes.iter().all(Node::is_ready));
        assert_eq!(folder.run_as(&token, &nodes[indexes[0]], "get k").ok(), "v");
    };
    let grant = "user add app --collections t/ --read ''";
    restart(&mut nodes, &[0]);
    // The old node would drop the permission.
    nodes[..2].iter().for_each(|node| folder.run_as(&token, node, grant).fails(4, "KV-BAK-013"));
    [&[1][..], &[2], &[0, 1, 2]].into_iter().for_each(|indexes| restart(&mut nodes, indexes));
    folder.run_as(&token, &nodes[0], "upgrade finish").fails(4, "no token for the nodes");

    folder.user(&["add", "reader", "--read", ""]);
    wait("the upgrade is finished", || folder.run_as(&token, &nodes[0], "upgrade finish").code == Some(0));
    restart(&mut nodes, &[2]);
    wait("the grant is stored", || folder.run_as(&token, &nodes[2], grant).code != Some(4));
    assert!(folder.run_as(&token, &nodes[0], "user list").ok().contains("--collections t/"));
}
