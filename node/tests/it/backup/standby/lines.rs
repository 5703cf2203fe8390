//! Which ring of a destination is restored, followed and promoted.

use super::{SOURCE_FLAGS, Sites};
use crate::common::launch::{self, wait};
use crate::common::rooted::ROOT_TOKEN;
use harness::address::{address, addresses};
use harness::process::Node;
use std::fs;
use std::process::Command;
use std::time::Duration;

impl Sites {
    /// A memory-only node that has been started again, and that awaits the restore of its destination.
    fn restarted(&self) -> Node {
        self.0.rooted_nodes(&[address()]).history(None).flags(&SOURCE_FLAGS).start_node().unwrap()
    }

    /// A memory-only standby with a destination of its own.
    fn site(&self, own: &str, other: &str) -> Node {
        let flags = ["--backup-to", own, "--backup-every", "1s"];
        self.standby_nodes(&[address()], other).flags(&flags).start_node().unwrap()
    }

    fn copy(&self, from: &str, to: &str) {
        assert!(
            Command::new("cp")
                .arg("-r")
                .args([from, to].map(|name| self.0.path(name)))
                .status()
                .unwrap()
                .success()
        );
    }
}

#[test]
#[ignore = "slow, but in the gate"]
fn a_restore_and_a_standby_take_the_last_ring_of_a_line() {
    let sites = Sites::new();
    let (mut source, standby) = (sites.source(), sites.standby("saved"));
    sites.run(&source, &["incr restarts 0", "backup --now"]);
    sites.wait_current(&standby);
    for restarts in 1..=3 {
        source.kill().unwrap();
        source = sites.restarted();
        sites.run(&source, &["restore saved"]);
        assert_eq!(sites.0.root(&source, "incr restarts").ok(), restarts.to_string());
        sites.run(&source, &["backup --now"]);
    }
    for standby in [standby, sites.standby("saved")] {
        sites.wait_current(&standby);
        sites.promote(&standby);
        assert_eq!(sites.0.root(&standby, "get restarts").ok(), "3");
    }
}

#[test]
#[ignore = "slow"]
fn a_ring_that_is_restored_beside_its_running_source_does_not_take_its_place() {
    let sites = Sites::new();
    let (source, standby) = (sites.source(), sites.standby("saved"));
    sites.run(&source, &["put owner production", "backup --now"]);
    sites.wait_current(&standby);
    let staging = sites.restarted();
    sites.run(&staging, &["restore saved", "put owner staging", "backup --now"]);
    wait("the restore asks which ring is meant", || {
        sites.0.root(&source, "backup verify saved").err.contains("--ring")
    });
    sites.wait_current(&standby);
    sites.run(&source, &["demote --yes"]);
    assert!(sites.0.root(&standby, "promote --yes").ok().contains("nothing was lost"));
    assert_eq!(sites.0.root(&standby, "get owner").ok(), "production");
}

#[test]
#[ignore = "slow, but in the gate"]
fn a_site_follows_its_successor_and_not_the_retired_ring_in_the_same_destination() {
    let sites = Sites::new();
    sites.create(&["west"]);
    let (east, west) = (sites.source(), sites.site("west", "saved"));
    sites.run(&east, &["put state first"]);
    sites.wait_current(&west);
    east.kill().unwrap();
    sites.promote(&west);
    sites.run(&west, &["put state second"]);
    let east = sites.site("saved", "west");
    sites.wait_current(&east);
    west.kill().unwrap();

    // Its own backups are the newest until the other site is promoted.
    let west = sites.site("west", "saved");
    sites.wait_problem(&west, &["kvnode restore west"]);
    sites.0.root(&west, "promote --yes").fails(4, "no whole point");
    sites.promote(&east);
    sites.run(&east, &["put state third"]);
    sites.wait_current(&west);
    sites.promote(&west);
    assert_eq!(sites.0.root(&west, "get state").ok(), "third");
}

#[test]
#[ignore = "slow, but in the gate"]
fn a_promoted_ring_that_restarts_without_disks_awaits_the_restore_of_its_own_backups() {
    for has_marks in [true, false] {
        let sites = Sites::new();
        sites.create(&["own"]);
        let (source, standby) = (sites.source(), sites.site("own", "saved"));
        sites.run(&source, &["put balance 100"]);
        sites.wait_current(&standby);
        source.kill().unwrap();
        sites.promote(&standby);
        // The name of a full backup has only whole seconds.
        std::thread::sleep(Duration::from_secs(1));
        sites.run(&standby, &["put balance 250", "backup --now"]);
        standby.kill().unwrap();
        if !has_marks {
            // Release 0.9 writes none.
            fs::remove_file(sites.0.path("own").join(&sites.files("own", ".began")[0])).unwrap();
        }

        let restarted = sites.site("own", "saved");
        sites.wait_problem(&restarted, &["kvnode restore own"]);
        sites.0.root(&restarted, "promote --yes").fails(4, "no whole point");
        sites.run(&restarted, &["restore own"]);
        assert_eq!(sites.0.root(&restarted, "get balance").ok(), "250");
        sites.0.wait_healthy(ROOT_TOKEN, &[restarted]);
    }
}

#[test]
#[ignore = "slow, but in the gate"]
fn a_promotion_first_loads_what_a_stopped_source_has_saved() {
    let sites = Sites::new();
    // With the default interval, the standby looks only every four seconds.
    let [mut source] = sites.0.rooted_ring(&["--backup-to", "saved"]);
    let standby = sites.standby("saved");
    sites.run(&source, &["put k early"]);
    sites.wait_point(&standby);
    sites.run(&source, &["put k last"]);
    standby.signal("STOP").unwrap();
    source.signal("TERM").unwrap();
    assert!(source.wait_exit(launch::TIMEOUT).unwrap().0.success());
    standby.signal("CONT").unwrap();
    let promoted = sites.0.root(&standby, "promote --yes");
    assert!(!promoted.err.contains("newer point") && !promoted.ok().contains("nothing was lost"));
    assert_eq!(sites.0.root(&standby, "get k").ok(), "last");
}

/// The original writes nothing, so only its sign of life shows that the deltas are not its own.
#[test]
#[ignore = "slow"]
fn the_point_of_a_copy_is_promoted_only_by_name_even_without_the_destination() {
    let sites = Sites::new();
    let start = |directory: &str| {
        let plan = sites.0.rooted_nodes(&[address()]).history(None).flags(&SOURCE_FLAGS);
        plan.flags(&["--data-dir", directory]).start_node().unwrap()
    };
    let (original, [first, second]) = (start("original"), [(); 2].map(|()| sites.standby("saved")));
    sites.run(&original, &["put owner nobody", "backup --now"]);
    let common = sites.save_delta(&original, "put owner original");
    [&first, &second].into_iter().for_each(|standby| _ = sites.wait_current(standby));
    original.signal("STOP").unwrap();
    sites.copy("original", "copy");
    let copy = start("copy");
    let of_copy = sites.save_delta(&copy, "put owner copy");
    for standby in [&first, &second] {
        sites.wait_status(standby, "the copy's delta is loaded", |status| {
            status["standby"]["point"] == of_copy
        });
    }
    copy.kill().unwrap();
    original.signal("CONT").unwrap();
    [&first, &second].into_iter().for_each(|standby| _ = sites.wait_problem(standby, &["two copies"]));

    sites.0.root(&first, "promote --yes").fails(4, "--at");
    fs::rename(sites.0.path("saved"), sites.0.path("hidden")).unwrap();
    sites.0.root(&first, "promote --yes").fails(4, "two copies");
    fs::rename(sites.0.path("hidden"), sites.0.path("saved")).unwrap();
    sites.run(&first, &[&format!("promote --yes --at {common}")]);

    wait("the original takes over", || sites.0.root(&original, "backup --now --take-over").code == Some(0));
    sites.wait_status(&second, "the fork has ended", |status| status["standby"]["problem"] == "");
    sites.promote(&second);
    for standby in [first, second] {
        assert_eq!(sites.0.root(&standby, "get owner").ok(), "original");
    }
}

#[test]
#[ignore = "slow"]
fn a_salvage_from_a_node_that_missed_the_last_backups_is_no_fork() {
    let sites = Sites::new();
    let plan = sites.0.rooted_nodes(&addresses::<3>()).history(None).flags(&SOURCE_FLAGS).seeds(3);
    let plan = plan.flags(&["--data-dir", "data-{index}"]);
    let (mut nodes, standby) = (plan.spawn_nodes().unwrap(), sites.standby("saved"));
    sites.0.wait_healthy(ROOT_TOKEN, &nodes);
    sites.run(&nodes[0], &["put k kept", "backup --now"]);
    sites.save_delta(&nodes[0], "put k kept");
    nodes.remove(0).kill().unwrap();
    wait("the others go on", || sites.0.root(&nodes[0], "put lost 0").code == Some(0));
    for line in ["put lost 1", "put lost 2", "put lost 3"] {
        sites.save_delta(&nodes[0], line);
    }
    sites.run(&nodes[0], &["backup --now"]);
    let lost = Vec::from_iter(nodes.drain(..).map(|node| node.ip()));

    let survivor = plan.spawn_node(0).unwrap();
    for ip in lost {
        wait("a lost node is removed", || {
            matches!(sites.0.root(&survivor, &format!("remove {ip} --yes")).code, Some(0 | 8))
        });
    }
    wait("the ring is salvaged", || sites.0.root(&survivor, "salvage --yes").code == Some(0));
    wait("the source serves", || sites.0.root(&survivor, "put after salvage").code == Some(0));
    sites.wait_current(&standby);
    sites.run(&survivor, &["backup verify saved"]);
    assert_eq!(sites.files("saved", ".forked"), [""; 0]);
    sites.promote(&standby);
    super::assert_same(&sites.content(&standby), &sites.content(&survivor));
}
