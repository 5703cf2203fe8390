//! A process serves only the ring that it was meant for.
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use crate::common::launch::{self, Requests, wait};
use harness::address::addresses;
use std::net::TcpListener;
use std::thread;

#[test]
#[ignore = "slow"]
fn a_first_node_waits_for_a_join_address_that_accepts_connections_but_is_silent() {
    let [node_ip, silent_ip, impatient_ip, creator_ip] = addresses();
    let silent = TcpListener::bind((silent_ip, 14195)).unwrap();
    let impatient = launch::spawn(impatient_ip, &[impatient_ip, silent_ip], &["--join-timeout", "3s"]);
    let creator = launch::spawn(creator_ip, &[creator_ip, silent_ip], &["--create"]);
    let node = launch::spawn(node_ip, &[node_ip, silent_ip], &[]);
    impatient.wait_log("KV-JOIN-001", launch::TIMEOUT).unwrap();
    assert!(impatient.log().contains("--create"), "{}", impatient.log());
    wait("the node with --create serves", || creator.is_ready());
    node.wait_log("creating no ring", launch::TIMEOUT).unwrap();
    assert!(!node.is_ready());
    drop((silent, creator));
    let _second = launch::spawn(silent_ip, &[node_ip], &[]);
    wait("it serves once the address has answered", || node.is_ready());
}

/// As a published container port does while its node is down, or is cut off.
#[test]
fn a_first_node_waits_for_a_join_address_that_closes_every_connection() {
    let [node_ip, closing_ip] = addresses();
    let closing = TcpListener::bind((closing_ip, 14195)).unwrap();
    thread::spawn(move || closing.incoming().for_each(drop));
    let node = launch::spawn(node_ip, &[node_ip, closing_ip], &[]);
    node.wait_log("creating no ring", launch::TIMEOUT).unwrap();
    assert!(!node.is_ready());
}

#[test]
#[ignore = "slow"]
fn rings_with_different_names_stay_apart_and_a_node_without_one_joins() {
    let [blue_ip, green_ip, stray_ip] = addresses();
    // The blue ring probes the address of the green one, which is empty and would give way.
    let blue = launch::spawn(blue_ip, &[blue_ip, green_ip], &["--ring-name", "blue", "--create"]);
    wait("the blue ring has data", || blue.run_cli(&["put", "owner", "blue"]).0 == Some(0));
    let green = launch::spawn(green_ip, &[green_ip], &["--ring-name", "green"]);
    wait("the blue ring reports the other", || blue.run_cli(&["status"]).1.contains("another ring"));
    wait("the green ring has no such key", || green.run_cli(&["get", "owner"]).0 == Some(3));

    let stray = launch::spawn(stray_ip, &[blue_ip], &["--ring-name", "green", "--join-timeout", "3s"]);
    stray.wait_log("KV-JOIN-001", launch::TIMEOUT).unwrap();
    assert!(stray.log().contains(r#"has the ring name "blue", but this node has "green""#));
    let unnamed = launch::joining(&blue);
    assert_eq!(unnamed.run_cli(&["get", "owner"]), (Some(0), "blue\n".to_owned()));
}
