//! `kvnode demote`: its refusals, its undoing, and nodes that are killed during it.

use super::Sites;
use super::swaps::Site;
use crate::common::launch::{self, TIMEOUT, wait};
use crate::common::rooted::ROOT_TOKEN;
use harness::address::{address, addresses};
use std::fs;
use std::process::Stdio;

#[test]
#[ignore = "slow, but in the gate"]
fn a_demoted_ring_stays_closed_through_a_restart_until_that_is_undone() {
    for continuity in ["--backup-continuous=true", "--backup-continuous=false"] {
        let sites = Sites::new();
        let plan = sites.0.rooted_nodes(&[address()]).history(None);
        let plan = plan.flags(&["--data-dir", "source", "--backup-to", "saved", continuity]);
        let (source, first, second) =
            (plan.start_node().unwrap(), sites.standby("saved"), sites.standby("saved"));
        sites.run(&source, &["put k early"]);
        [&first, &second].into_iter().for_each(|standby| _ = sites.wait_point(standby));
        sites.0.root(&source, "demote").fails(2, "--yes");
        sites.run(&source, &["put k last", "demote --yes"]);
        assert!(sites.0.root(&first, "promote --yes").ok().contains("nothing was lost"));
        assert_eq!(sites.0.root(&first, "get k").ok(), "last");

        source.kill().unwrap();
        let source = launch::ready(plan.spawn_node(0).unwrap());
        for line in ["get k", "put k v", "put k v --collection jobs", "user add late"] {
            sites.0.root(&source, &format!("{line} --timeout 1s")).fails(5, "was demoted");
        }
        sites.0.root(&source, "promote --yes").fails(4, "--undo");
        assert!(sites.0.root(&source, "demote --yes").ok().contains("was demoted before"));

        sites.run(&source, &["demote --undo --yes", "put k again"]);
        assert!(!sites.0.root(&second, "promote --yes").ok().contains("nothing was lost"));
        sites.0.wait_healthy(ROOT_TOKEN, &[source]);
    }
}

#[test]
#[ignore = "slow, but in the gate"]
fn a_ring_that_cannot_save_is_not_demoted_and_keeps_serving() {
    let sites = Sites::new();
    let [without] = sites.0.rooted_ring(&[]);
    sites.0.root(&without, "demote --yes").fails(4, "no --backup-to");
    let source = sites.source();
    sites.run(&source, &["put k v", "backup --now"]);
    fs::rename(sites.0.path("saved"), sites.0.path("hidden")).unwrap();
    sites.wait_status(&source, "the loss is noticed", |status| {
        status["findings"].to_string().contains("saved")
    });
    sites.0.root(&source, "demote --yes").fails(4, "the ring was not demoted");
    [without, source].iter().for_each(|node| sites.run(node, &["put k after"]));
}

#[test]
#[ignore = "slow"]
fn a_demotion_is_finished_by_the_other_nodes_whichever_step_is_cut_off() {
    for step in ["Closing", "Saving", "Marking"] {
        let sites = Sites::new();
        sites.create(&["next"]);
        let plan =
            sites.standby_nodes(&addresses::<3>(), "next").env(&[("WIRE_TEST_STANDBY_PAUSE_MS", "500")]);
        let mut nodes = plan.flags(&["--backup-to", "saved"]).spawn_nodes().unwrap();
        wait("the ring is open", || sites.0.root(&nodes[0], "open").code == Some(0));
        sites.run(&nodes[0], &["put k early"]);
        sites.0.wait_healthy(ROOT_TOKEN, &nodes);
        let standby = sites.standby("saved");
        sites.wait_point(&standby);
        sites.run(&nodes[0], &["put k last"]);

        let mut demote = sites.0.kvnode();
        demote.args(["demote", "--yes", "--endpoint", &nodes[0].endpoint()]).env("KVNODE_TOKEN", ROOT_TOKEN);
        let mut demote = demote.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
        nodes[0].wait_log(&format!(r#""step":"{step}""#), TIMEOUT).unwrap();
        demote.kill().and_then(|()| demote.wait()).unwrap();
        nodes.remove(0).kill().unwrap();
        wait("another node finishes", || {
            nodes.iter().any(|node| node.log().contains("the ring was demoted"))
        });
        assert!(sites.0.root(&standby, "promote --yes").ok().contains("nothing was lost"));
        assert_eq!(sites.0.root(&standby, "get k").ok(), "last");
    }
}

#[test]
#[ignore = "slow, but in the gate"]
fn a_replaced_ring_closes_while_it_runs_and_stays_closed_without_the_destination() {
    let sites = Sites::new();
    let [mut old, new] = Site::pair::<1>(&sites, &["--backup-every", "1s"]);
    old.insist(&sites, "put k saved");
    sites.wait_current(&new.nodes[0]);
    sites.promote(&new.nodes[0]);
    let is_replaced = |status: &serde_json::Value| status["findings"].to_string().contains("replaces it");
    sites.wait_status(&old.nodes[0], "the old site closes", is_replaced);
    old.nodes[0].wait_log("the replaced ring is fenced", TIMEOUT).unwrap();

    let successor = sites.status(&new.nodes[0])["ring"].clone();
    drop(new);
    fs::rename(sites.0.path("west"), sites.0.path("hidden")).unwrap();
    old.kill();
    old.boot();
    sites.wait_status(&old.nodes[0], "it stays closed", is_replaced);
    old.assert_closed(&sites);

    // The successor is lost too, so the operator goes back to this site.
    fs::rename(sites.0.path("hidden"), sites.0.path("west")).unwrap();
    sites.0.root(&old.nodes[0], "demote --undo --yes").fails(4, "--instead-of");
    old.insist(&sites, &format!("demote --undo --yes --instead-of {}", successor.as_str().unwrap()));
    old.kill();
    old.boot();
    assert_eq!(old.insist(&sites, "get k"), "saved");
}

#[test]
#[ignore = "slow, but in the gate"]
fn a_replaced_memory_only_ring_that_stops_before_its_demotion_reports_the_loss() {
    let sites = Sites::new();
    sites.create(&["next"]);
    let plan =
        sites.standby_nodes(&[address()], "next").flags(&["--backup-to", "saved", "--backup-every", "1s"]);
    let mut old = plan.spawn_node(0).unwrap();
    wait("the ring is open", || sites.0.root(&old, "open").code == Some(0));
    sites.run(&old, &["put k saved"]);
    let new =
        sites.standby_nodes(&[address()], "saved").flags(&["--backup-to", "next"]).spawn_node(0).unwrap();
    sites.wait_point(&new);
    sites.promote(&new);
    old.wait_log("the replaced ring is fenced", TIMEOUT).unwrap();
    old.signal("TERM").unwrap();
    assert_eq!(old.wait_exit(TIMEOUT).unwrap().0.code(), Some(8), "{}", old.log());
    assert!(old.log().contains("kvnode demote"));
}
