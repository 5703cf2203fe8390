//! The last nodes of a memory-only ring save its writes when they stop, or say that they did not.

use super::{done, path};
use crate::common::folder::Folder;
use crate::common::launch::{self, Requests};
use crate::data_commands::run;
use harness::address::addresses;
use harness::process::Node;
use std::time::Duration;
use std::{fs, thread};

/// A ring of three with one saved key, and its destination.
fn saved_ring(folder: &Folder, flags: &[&str]) -> (Vec<Node>, String) {
    let destination = path(folder, "saved");
    fs::create_dir(&destination).unwrap();
    let ring = launch::new_ring_at(&addresses::<3>()).flags(&["--backup-to", &destination]).flags(flags);
    let nodes = ring.start_nodes().unwrap();
    nodes[0].wait_fully_replicated().unwrap();
    done(&nodes[0], &["put", "saved", "v"]);
    done(&nodes[0], &["backup", "--now"]);
    (nodes, destination)
}

fn terminate(nodes: &[Node]) {
    nodes.iter().for_each(|node| node.signal("TERM").unwrap());
}

fn exit_codes(nodes: &mut [Node]) -> Vec<Option<i32>> {
    nodes.iter_mut().map(|node| node.wait_exit(launch::TIMEOUT).unwrap().0.code()).collect()
}

fn saved_keys(destination: &str) -> u64 {
    run(&["backup", "verify", destination]).1["keys"].as_u64().unwrap()
}

#[test]
#[ignore = "slow, but in the gate"]
fn they_outlast_an_outage_of_the_destination() {
    let folder = Folder::new("last-nodes-outage");
    let (mut nodes, destination) = saved_ring(&folder, &[]);
    fs::rename(&destination, folder.path("away")).unwrap();
    done(&nodes[0], &["put", "unsaved", "v"]);
    terminate(&nodes);
    // This is longer than a node waits while another stays.
    thread::sleep(Duration::from_secs(6));
    fs::rename(folder.path("away"), &destination).unwrap();
    assert_eq!((exit_codes(&mut nodes), saved_keys(&destination)), (vec![Some(0); 3], 2));
}

#[test]
#[ignore = "slow, but in the gate"]
fn they_exit_with_8_if_it_lasts_but_a_node_that_leaves_others_does_not() {
    let folder = Folder::new("last-nodes-lost");
    let (mut nodes, destination) = saved_ring(&folder, &["--stop-timeout", "4s"]);
    fs::rename(&destination, folder.path("away")).unwrap();
    done(&nodes[0], &["put", "unsaved", "v"]);
    let (first, last) = nodes.split_at_mut(1);
    terminate(first);
    assert_eq!(exit_codes(first), [Some(0)]);
    terminate(last);
    assert_eq!(exit_codes(last), [Some(8); 2], "{}", last[0].log());
}

#[test]
#[ignore = "slow, but in the gate"]
fn they_acknowledge_no_write_after_their_last_backup() {
    for flag in ["--backup-continuous=true", "--backup-continuous=false"] {
        let folder = Folder::new("last-nodes-writes");
        let (mut nodes, destination) = saved_ring(&folder, &[flag]);
        let write = |number: u64| {
            nodes[0].run_cli(&["put", &format!("k{number}"), "v", "--timeout", "1s"]).0 == Some(0)
        };
        assert!(write(0));
        terminate(&nodes);
        let acknowledged = (1..).find(|number| !write(*number)).unwrap();
        assert_eq!(exit_codes(&mut nodes), [Some(0); 3]);
        assert!(saved_keys(&destination) > acknowledged, "{flag}: {}", nodes[0].log());
    }
}

#[test]
#[ignore = "slow, but in the gate"]
fn they_save_what_a_node_acknowledges_that_stopped_just_before_them() {
    let folder = Folder::new("last-nodes-apart");
    let (mut nodes, destination) = saved_ring(&folder, &[]);
    terminate(&nodes[..1]);
    nodes[0].wait_log("have every write from before the stop", launch::TIMEOUT).unwrap();
    done(&nodes[1], &["put", "between the signals", "v"]);
    terminate(&nodes[1..]);
    let write =
        |number: u64| nodes[0].run_cli(&["put", &format!("k{number}"), "v", "--timeout", "1s"]).0 == Some(0);
    let acknowledged = (0..).find(|number| !write(*number)).unwrap();
    assert_eq!(exit_codes(&mut nodes[1..]), [Some(0); 2]);
    assert!(saved_keys(&destination) >= 2 + acknowledged, "{}", nodes[1].log());
}
