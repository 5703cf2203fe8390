//! Continuous backups with a directory.

use super::{done, path};
use crate::common::folder::{Folder, on_terminal};
use crate::common::launch::{self, Requests, wait};
use crate::data_commands::run;
use harness::address::{address, addresses};
use harness::process::Node;
use serde_json::Value as Json;
use std::collections::BTreeSet;
use std::fs;
use std::time::{Duration, Instant};

const HOLDER: &str = "this node saves the ring's changes";

/// A folder with an empty destination.
struct Site {
    folder: Folder,
    destination: String,
}

impl Site {
    fn new() -> Site {
        let folder = Folder::new("backup-continuous");
        let destination = path(&folder, "saved");
        fs::create_dir(&destination).unwrap();
        Site { folder, destination }
    }

    fn flags(&self) -> [&str; 4] {
        ["--backup-to", &self.destination, "--backup-every", "1s"]
    }

    fn files(&self, suffix: &str) -> BTreeSet<String> {
        let names = fs::read_dir(&self.destination).unwrap().map(|file| file.unwrap().file_name());
        names.map(|name| name.into_string().unwrap()).filter(|name| name.ends_with(suffix)).collect()
    }

    /// The number of plain keys at the newest point.
    fn saved_keys(&self) -> u64 {
        let (exit, summary) = run(&["backup", "verify", &self.destination]);
        assert_eq!(exit, 0, "{summary}");
        summary["keys"].as_u64().unwrap()
    }
}

fn metric(node: &Node, name: &str) -> Option<f64> {
    let (page, prefix) = (node.http_get("/metrics")?.body, format!("kvnode_backup_{name} "));
    page.lines().find_map(|line| line.strip_prefix(&prefix))?.parse().ok()
}

/// Waits until the node says that all writes before this call are saved.
fn wait_saved(node: &Node) {
    // The figure leaves out the time that the holder's report takes to arrive.
    let since = Instant::now() + Duration::from_secs(1);
    wait("the writes are saved", || {
        let elapsed_s = since.elapsed().as_secs_f64();
        metric(node, "last_size_bytes") > Some(0.0)
            && metric(node, "unsaved_seconds").is_some_and(|unsaved_s| unsaved_s < elapsed_s)
    });
}

fn put_and_wait(node: &Node, key: &str) {
    done(node, &["put", key, "v"]);
    wait_saved(node);
}

fn reports(node: &Node, part: &str) -> bool {
    harness::grpc::status(&node.endpoint()).unwrap().findings.iter().any(|finding| finding.contains(part))
}

#[test]
#[ignore = "slow, but in the gate"]
fn the_newest_point_has_the_writes_deletions_and_users_since_the_base() {
    let site = Site::new();
    let (folder, [source]) = (&site.folder, site.folder.rooted_ring(&site.flags()));
    for lines in [
        ["put changed old", "put deleted old", "put deleted old --collection jobs"],
        ["put changed new", "del deleted", "put added new --collection jobs"],
        ["put added new", "del deleted --collection jobs", "user role set reader --read ''"],
    ] {
        lines.into_iter().for_each(|line| _ = folder.root(&source, line).ok());
        wait_saved(&source);
    }
    let token = folder.root(&source, "user add shop --role reader").ok();
    wait_saved(&source);
    source.kill().unwrap();
    assert!(site.files(".backup").len() == 1 && site.files(".delta").len() >= 3, "{:?}", site.files(""));

    let [target] = folder.rooted_ring(&[]);
    folder.root(&target, "restore saved --with-users").ok();
    for key in ["changed", "added"] {
        assert_eq!(folder.run_as(&token, &target, &format!("get {key}")).ok(), "new");
    }
    assert_eq!(folder.root(&target, "get added --collection jobs").ok(), "new");
    for line in ["get deleted", "get deleted --collection jobs"] {
        assert_eq!(folder.root(&target, line).code, Some(3), "{line}");
    }
}

#[test]
#[ignore = "slow, but in the gate"]
fn an_idle_ring_writes_only_its_sign_of_life_and_counts_as_saved() {
    let site = Site::new();
    let node = launch::node_with(&site.flags());
    assert_eq!(done(&node, &["status"])["unsaved_seconds"], Json::Null);
    for key in ["in the base", "in a delta"] {
        put_and_wait(&node, key);
        wait("the ring has a sign of life", || site.files(".json").len() == 1);
        // The sign of life gets another name in each hour.
        let others = || &site.files("") - &site.files(".json");
        let before = others();
        wait_saved(&node);
        wait_saved(&node);
        assert_eq!(others(), before);
    }
    assert_eq!([".backup", ".delta"].map(|suffix| site.files(suffix).len()), [1, 1]);
    let status = done(&node, &["status"]);
    assert!(status["unsaved_seconds"].is_u64() && status["backup_continuous"] == true, "{status}");
    assert!(status["notes"].to_string().contains("a disaster now would lose at most"), "{status}");
}

#[test]
#[ignore = "slow, but in the gate"]
fn a_requested_backup_begins_a_new_chain_and_the_dashboard_lists_both() {
    let site = Site::new();
    let node = launch::node_with(&site.flags());
    put_and_wait(&node, "a");
    put_and_wait(&node, "b");
    let second = done(&node, &["backup", "--now"]);
    put_and_wait(&node, "c");
    assert_eq!(site.saved_keys(), 3);
    let answer = node.http("POST", "/ui/api/backup/list", &[("content-type", "application/json")], "{}").body;
    let listed: Json = serde_json::from_str(&answer).unwrap();
    assert_eq!(["backups", "chains"].map(|name| listed[name].as_array().unwrap().len()), [2, 2], "{listed}");
    assert!(second["file"].as_str().unwrap().ends_with(listed["chains"][0]["base"].as_str().unwrap()));
}

#[test]
fn only_who_may_back_up_may_list_the_destination() {
    let site = Site::new();
    let [node] = site.folder.rooted_ring(&site.flags());
    for (permissions, status) in
        [("a --monitor --read ''", 403), ("b --administer", 403), ("c --administer --read ''", 200)]
    {
        let bearer = format!("Bearer {}", site.folder.root(&node, &format!("user add {permissions}")).ok());
        let headers = [("content-type", "application/json"), ("authorization", &bearer)];
        assert_eq!(node.http("POST", "/ui/api/backup/list", &headers, "{}").status, status, "{permissions}");
    }
}

#[test]
fn a_node_saves_a_last_delta_when_it_stops() {
    let site = Site::new();
    let node = launch::node_with(&["--backup-to", &site.destination, "--backup-continuous"]);
    done(&node, &["put", "in the base", "v"]);
    node.wait_log(HOLDER, launch::TIMEOUT).unwrap();
    done(&node, &["put", "last", "v"]);
    node.leave().unwrap();
    assert_eq!(site.saved_keys(), 2);
}

#[test]
#[ignore = "slow, but in the gate"]
fn a_node_that_stops_before_its_first_backup_takes_one_and_logs_up_to_when() {
    for flag in ["--backup-continuous=true", "--backup-continuous=false"] {
        let site = Site::new();
        let mut node = launch::node_with(&["--backup-to", &site.destination, flag]);
        done(&node, &["put", "only", "v"]);
        node.signal("TERM").unwrap();
        node.wait_exit(launch::TIMEOUT).unwrap();
        let log = node.log();
        assert!(
            log.contains("have every write from before the stop") && log.contains("saved_until"),
            "{log}"
        );
        assert_eq!(site.saved_keys(), 1);
    }
}

#[test]
#[ignore = "slow, but in the gate"]
fn nodes_that_stop_together_stay_until_the_last_write_is_saved() {
    let site = Site::new();
    let ring = launch::new_ring_at(&addresses::<3>()).flags(&["--backup-to", &site.destination]);
    let mut nodes = ring.start_nodes().unwrap();
    nodes[0].wait_fully_replicated().unwrap();
    done(&nodes[0], &["put", "in the base", "v"]);
    wait("a node saves the deltas", || nodes.iter().any(|node| node.log().contains(HOLDER)));
    done(&nodes[0], &["put", "last", "v"]);
    nodes.sort_by_key(|node| node.log().contains(HOLDER));
    nodes.iter().for_each(|node| node.signal("TERM").unwrap());
    for node in &mut nodes {
        node.wait_exit(launch::TIMEOUT).unwrap();
        assert!(node.log().contains("have every write from before the stop"), "{}", node.log());
    }
    assert_eq!(site.saved_keys(), 2);
}

#[tokio::test]
#[ignore = "slow, but in the gate"]
async fn a_full_node_is_emptied_and_stops_while_its_bucket_is_silent() {
    let bucket = std::net::TcpListener::bind((address(), 0)).unwrap();
    let url = format!("http://{}", bucket.local_addr().unwrap());
    let env = [("AWS_ENDPOINT_URL", &*url), ("AWS_ACCESS_KEY_ID", "a"), ("AWS_SECRET_ACCESS_KEY", "b")];
    let flags = ["--backup-to", "s3://b/ring", "--max-memory", "16MiB", "--stop-timeout", "2s"];
    let mut node = launch::new_ring_at(&[address()]).flags(&flags).env(&env).start_node().unwrap();
    done(&node, &["open"]);
    let (kv, value, mut written) = (super::connect(&node).await, super::noise(1, 12_000), 0);
    while kv.put(&format!("k/{written}"), value.clone()).await.is_ok() {
        written += 1;
    }
    assert!(written > 500, "{written} keys are less than a batch");
    wait("the backup has its buffers", || {
        !node.http_get("/metrics").unwrap().body.contains("class=\"backups\"} 0\n")
    });
    done(&node, &["del", "--prefix", "k/", "--yes"]);
    assert!(kv.get("k/0").await.unwrap().is_none());
    node.signal("TERM").unwrap();
    node.wait_exit(launch::TIMEOUT).unwrap();
    assert!(node.log().contains("the backups may lack the last writes"), "{}", node.log());
}

#[test]
#[ignore = "needs script"]
fn a_terminal_shows_the_restorable_times_in_both_formats() {
    let site = Site::new();
    let node = launch::node_with(&site.flags());
    put_and_wait(&node, "a");
    put_and_wait(&node, "b");
    for (format, part) in [("plain", "RESTORABLE FROM"), ("table", "can be restored from")] {
        let (code, text) = on_terminal(&format!("backup list '{}' -o {format}", site.destination), "");
        assert!(code == Some(0) && text.contains(part), "{text}");
    }
}

#[test]
#[ignore = "slow, but in the gate"]
fn a_lost_destination_is_reported_and_only_delays_the_next_delta() {
    let site = Site::new();
    let (node, away) = (launch::node_with(&site.flags()), site.folder.path("away"));
    put_and_wait(&node, "a");
    fs::rename(&site.destination, &away).unwrap();
    done(&node, &["put", "b", "v"]);
    wait("the loss is reported", || reports(&node, "the continuous backup is behind"));
    assert!(metric(&node, "unsaved_seconds") > Some(2.0));
    fs::rename(&away, &site.destination).unwrap();
    wait_saved(&node);
    wait("the finding ends", || !reports(&node, "backup"));
    assert_eq!((site.saved_keys(), site.files(".backup").len()), (2, 1));
}

#[test]
#[ignore = "slow, but in the gate"]
fn a_restarted_ring_continues_its_chain_unless_the_last_link_is_damaged() {
    let (site, ip) = (Site::new(), address());
    let data = path(&site.folder, "data");
    let start = || {
        launch::new_ring_at(&[ip]).flags(&site.flags()).flags(&["--data-dir", &data]).start_node().unwrap()
    };
    for key in ["a", "b"] {
        let node = start();
        put_and_wait(&node, key);
        node.kill().unwrap();
    }
    assert_eq!((site.saved_keys(), site.files(".backup").len()), (2, 1));
    let tip = format!("{}/{}", site.destination, site.files(".delta").last().unwrap());
    let mut bytes = fs::read(&tip).unwrap();
    bytes[40] ^= 1;
    fs::write(&tip, bytes).unwrap();
    let node = start();
    put_and_wait(&node, "c");
    assert_eq!((site.saved_keys(), site.files(".backup").len()), (3, 2));
}

#[test]
#[ignore = "slow, but in the gate"]
fn an_idle_ring_reports_a_damaged_or_lost_link_and_begins_a_new_chain() {
    let rings = [false, true].map(|is_lost| {
        let site = Site::new();
        let node = launch::node_with(&site.flags());
        ["a", "b", "c"].into_iter().for_each(|key| put_and_wait(&node, key));
        let deltas = site.files(".delta");
        let file =
            format!("{}/{}", site.destination, if is_lost { deltas.last() } else { deltas.first() }.unwrap());
        if is_lost {
            // A restore would succeed with the point before it.
            [&file, &format!("{file}.verified")].into_iter().for_each(|file| fs::remove_file(file).unwrap());
        } else {
            let mut bytes = fs::read(&file).unwrap();
            bytes[40] ^= 1;
            fs::write(&file, bytes).unwrap();
        }
        (site, node)
    });
    for (site, node) in &rings {
        wait("the damage is reported", || reports(node, "cannot be restored"));
        wait("a new chain begins", || reports(node, "a new chain of backups has replaced"));
        assert_eq!((site.saved_keys(), site.files(".backup").len()), (3, 2));
    }
}

#[test]
#[ignore = "slow"]
fn another_node_continues_the_chain_of_a_holder_that_has_died() {
    let site = Site::new();
    let mut nodes = launch::new_ring_at(&addresses::<3>()).flags(&site.flags()).start_nodes().unwrap();
    nodes[0].wait_fully_replicated().unwrap();
    put_and_wait(&nodes[0], "a");
    put_and_wait(&nodes[0], "b");
    let holder = nodes.iter().position(|node| node.log().contains(HOLDER)).unwrap();
    nodes.remove(holder).kill().unwrap();
    done(&nodes[0], &["put", "c", "v"]);
    for node in &nodes {
        wait("the figure grows", || metric(node, "unsaved_seconds") > Some(3.0));
    }
    nodes.iter().for_each(wait_saved);
    assert!(nodes.iter().any(|node| node.log().contains(HOLDER)));
    assert_eq!((site.saved_keys(), site.files(".backup").len()), (3, 1));
}

#[test]
#[ignore = "slow"]
fn every_node_knows_the_figure_and_names_those_without_the_setting() {
    let site = Site::new();
    let first = launch::node_with(&site.flags());
    let join = |flags: &[&str]| launch::ready(launch::spawn(address(), &[first.ip()], flags));
    let (partly, without) =
        (join(&["--backup-to", &site.destination, "--backup-continuous=false"]), join(&[]));
    for key in ["a", "b"] {
        put_and_wait(&first, key);
    }
    for (node, name) in
        [(&first, partly.endpoint()), (&without, partly.endpoint()), (&partly, "this node".into())]
    {
        wait("the node is named", || reports(node, &format!("--backup-continuous is off at {name},")));
        wait_saved(node);
    }
    assert_eq!(site.saved_keys(), 2);
}
