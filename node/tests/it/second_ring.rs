//! A memory-only first node that restarts while its ring does not answer.
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use crate::common::folder::Folder;
use crate::common::launch::{self, Requests, wait};
use harness::address::addresses;
use harness::process::Node;
use std::fs;
use std::net::Ipv4Addr;

/// Starts a node that joins `first`, and keeps its members file under `state`.
fn spawn(ip: Ipv4Addr, first: Ipv4Addr, state: &Folder) -> Node {
    let state = state.path("state").display().to_string();
    launch::nodes_at(&[ip]).env(&[("XDG_STATE_HOME", &state)]).spawn_joining(0, &[first]).unwrap()
}

fn files(state: &Folder) -> Vec<String> {
    let entries = fs::read_dir(state.path("state/kvnode")).into_iter().flatten();
    entries.filter_map(|entry| fs::read_to_string(entry.unwrap().path()).ok()).collect()
}

/// A ring of three whose nodes share a directory, and have each written the other two to their file.
fn remembering_ring(ips: [Ipv4Addr; 3], state: &Folder) -> [Node; 3] {
    let nodes = ips.map(|ip| spawn(ip, ips[0], state)).map(launch::ready);
    launch::wait_fully_replicated(&nodes);
    assert_eq!(nodes[0].run_cli(&["put", "owner", "ann"]).0, Some(0));
    wait("all have a file", || files(state).concat().matches("\nmember ").count() == 6);
    nodes
}

fn signal(nodes: &[&Node], name: &str) {
    nodes.iter().for_each(|node| node.signal(name).unwrap());
}

#[test]
#[ignore = "slow, but in the gate"]
fn a_node_that_remembers_its_members_creates_no_ring_until_they_have_ended() {
    let (ips, state) = (addresses(), Folder::new("members-file"));
    let [first, second, third] = remembering_ring(ips, &state);
    signal(&[&second, &third], "STOP");
    drop(first);
    let first = spawn(ips[0], ips[0], &state);
    first.wait_log("creating no ring", launch::TIMEOUT).unwrap();
    assert!(!first.is_ready());
    signal(&[&second, &third], "CONT");
    wait("it is back in its ring", || first.run_cli(&["get", "owner"]) == (Some(0), "ann\n".to_owned()));

    // The last one would otherwise have the time to see the others end, and to remove its own file.
    signal(&[&first, &second, &third], "STOP");
    drop((first, second, third));
    let first = launch::ready(spawn(ips[0], ips[0], &state));
    assert_eq!(first.run_cli(&["get", "owner"]).0, Some(3));
    wait("a lone node has no file", || files(&state).len() == 2);
}

#[test]
#[ignore = "slow, but in the gate"]
fn a_ring_that_stops_as_a_whole_leaves_no_members_file() {
    let state = Folder::new("members-file-stop");
    let mut nodes = remembering_ring(addresses(), &state);
    signal(&nodes.each_ref(), "TERM");
    nodes.iter_mut().for_each(|node| _ = node.wait_exit(launch::TIMEOUT).unwrap());
    assert_eq!(files(&state), Vec::<String>::new());
}

#[test]
#[ignore = "slow, but in the gate"]
fn a_second_ring_yields_and_its_keys_can_be_exported() {
    let [first, second, third] = launch::ring();
    assert_eq!(second.run_cli(&["put", "owner", "ann"]).0, Some(0));
    signal(&[&second, &third], "STOP");
    let mut first = launch::recreate(first);
    assert_eq!(first.run_cli(&["put", "plain", "1"]).0, Some(0));
    assert_eq!(first.run_cli(&["put", "item", "2", "--collection", "jobs", "--ttl", "1h"]).0, Some(0));
    signal(&[&second, &third], "CONT");
    wait("it is not ready", || !first.is_ready());
    assert!(first.run_cli(&["status"]).1.contains("older ring"));
    let both = format!("{},{}", first.ip(), second.ip());
    wait("a client goes on to the older ring", || {
        let read = first.run_cli(&["get", "owner", "--endpoint", &both]);
        assert_ne!(read.0, Some(3));
        read == (Some(0), "ann\n".to_owned())
    });

    let (code, export) = first.run_cli(&["export", "--timeout", "2s"]);
    assert_eq!((code, export.lines().count()), (Some(8), 2), "{export}");
    assert!(export.lines().any(|line| line.contains("jobs") && line.contains("ttl_ms")), "{export}");
    for (prefix, keys) in [("jo", 1), ("other", 0)] {
        let (code, export) = first.run_cli(&["export", "--collections", prefix, "--timeout", "2s"]);
        assert_eq!((code, export.lines().count()), (Some(8), keys), "{export}");
        assert!(export.lines().all(|line| line.contains("jobs")), "{export}");
    }
    assert_eq!(first.run_cli(&["export", "--prefix", "jobs", "--timeout", "2s"]).0, Some(2));
    let export = first.run_cli(&["export", "--endpoint", &both]).1;
    assert!(export.contains("ann") && !export.contains("plain"), "{export}");

    let fourth = launch::joining(&first);
    assert_eq!(fourth.run_cli(&["get", "owner"]), (Some(0), "ann\n".to_owned()));

    first.signal("TERM").unwrap();
    assert_eq!(first.wait_exit(launch::TIMEOUT).unwrap().0.code(), Some(8), "{}", first.log());
}

#[test]
#[ignore = "slow, but in the gate"]
fn a_durable_node_that_has_yielded_stays_closed_through_a_restart_without_the_older_ring() {
    let [first, second, third] = launch::ring();
    assert_eq!(second.run_cli(&["put", "owner", "ann"]).0, Some(0));
    signal(&[&second, &third], "STOP");
    let (ip, folder) = (first.ip(), Folder::new("yielded"));
    drop(first);
    let start = || launch::spawn(ip, &[ip], &["--data-dir", &folder.path("data").display().to_string()]);
    let first = launch::ready(start());
    assert_eq!(first.run_cli(&["put", "owner", "bob"]).0, Some(0));
    signal(&[&second, &third], "CONT");
    let file = folder.path("data/secured-yielded");
    wait("it has yielded", || file.exists());

    drop((first, second, third));
    let first = start();
    wait("it names the older ring", || first.run_cli(&["status"]).1.contains("older ring"));
    assert_eq!(first.run_cli(&["get", "owner", "--timeout", "1s"]).0, Some(5));
    drop(first);
    fs::remove_file(file).unwrap();
    assert_eq!(launch::ready(start()).run_cli(&["get", "owner"]), (Some(0), "bob\n".to_owned()));
}
