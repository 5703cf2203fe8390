//! A process serves only the ring that it was meant for.
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use crate::loopback::address;
use crate::processes::{Node, wait};
use std::net::TcpListener;
use std::thread;

fn join(hosts: &[u8]) -> String {
    hosts.iter().map(|last| address(*last).to_string()).collect::<Vec<_>>().join(",")
}

fn wait_log(node: &Node, part: &str) {
    wait(part, || node.read_log().contains(part));
}

#[test]
fn a_first_node_waits_for_a_join_address_that_accepts_connections_but_is_silent() {
    let silent = TcpListener::bind((address(142), 14195)).unwrap();
    let impatient = Node::spawn(144, join(&[144, 142]), "", &["--join-timeout", "3s"]);
    let creator = Node::spawn(145, join(&[145, 142]), "", &["--create"]);
    let node = Node::spawn(141, join(&[141, 142]), "", &[]);
    wait_log(&impatient, "KV-JOIN-001");
    assert!(impatient.read_log().contains("--create"), "{}", impatient.read_log());
    wait("the node with --create serves", || creator.is_ready());
    wait_log(&node, "creating no ring");
    assert!(!node.is_ready());
    drop(silent);
    wait("the node serves once nothing listens there", || node.is_ready());
}

/// As a published container port does while its node is down.
#[test]
fn a_first_node_does_not_wait_for_a_join_address_that_closes_every_connection() {
    let closing = TcpListener::bind((address(147), 14195)).unwrap();
    thread::spawn(move || closing.incoming().for_each(drop));
    let node = Node::spawn(146, join(&[146, 147]), "", &[]);
    wait("the node serves", || node.is_ready());
}

#[test]
fn rings_with_different_names_stay_apart_and_a_node_without_one_joins() {
    // The blue ring probes the address of the green one, which is empty and would give way.
    let blue = Node::spawn(152, join(&[152, 153]), "", &["--ring-name", "blue"]);
    wait("the blue ring has data", || blue.run_cli(&["put", "owner", "blue"]).0 == Some(0));
    let green = Node::spawn(153, join(&[153]), "", &["--ring-name", "green"]);
    wait("the blue ring reports the other", || blue.run_cli(&["status"]).1.contains("another ring"));
    wait("the green ring has no such key", || green.run_cli(&["get", "owner"]).0 == Some(3));

    let stray = Node::spawn(154, join(&[152]), "", &["--ring-name", "green", "--join-timeout", "3s"]);
    wait_log(&stray, "KV-JOIN-001");
    assert!(stray.read_log().contains(r#"has the ring name "blue", but this node has "green""#));
    let unnamed = Node::start(155, 152, "");
    assert_eq!(unnamed.run_cli(&["get", "owner"]), (Some(0), "blue\n".to_owned()));
}
