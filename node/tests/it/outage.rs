//! What the command line, the health checks and the metrics say while a ring cannot serve.
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use crate::background::Background;
use crate::common::faulty::{FaultyNode, SILENT_KEY};
use crate::common::folder::{ExitAndOutput, Folder, run};
use crate::common::launch::{self, Requests, wait};
use crate::json_api::{assert_error, call_with};
use client::{Client, Error, Outcome, Value};
use harness::address::addresses;
use harness::process::Node;
use serde_json::Value as Json;
use std::assert_matches;
use std::time::Duration;
use tokio::task::JoinSet;

fn cli(folder: &Folder, endpoints: &str, args: &[&str]) -> ExitAndOutput {
    run(folder.kvnode().args(["--endpoint", endpoints, "--timeout", "1500ms"]).args(args))
}

fn has_metric(node: &Node, line: &str) -> bool {
    node.http_get("/metrics").is_some_and(|page| page.body.contains(&format!("\n{line}\n")))
}

/// A durable ring of three with some data, of which two nodes were killed. Returns the survivor and all
/// endpoints.
fn survivor(folder: &Folder) -> (Node, [String; 3]) {
    let ips = addresses::<3>();
    // As by default, a node gives up after about half of its clients' timeout.
    let mut nodes =
        folder.durable_nodes(&ips).flags(&["--operation-deadline", "800ms"]).start_nodes().unwrap();
    launch::wait_fully_replicated(&nodes);
    wait("it serves etcd's API", || has_metric(&nodes[0], "etcd_server_has_leader 1"));
    for args in [["put", "k", "v"].as_slice(), &["put", "k", "v", "--collection", "jobs"]] {
        wait("it is written", || nodes[0].run_cli(args).0 == Some(0));
    }
    // The other two are a quorum, so an acknowledged write need not have reached the survivor.
    wait("its own replicas have both keys", || has_metric(&nodes[0], "kvnode_keys 2"));
    let first = nodes.remove(0);
    drop(nodes);
    wait("it has noticed", || has_metric(&first, "kvnode_members_absent 2"));
    (first, ips.map(|ip| ip.to_string()))
}

#[test]
#[ignore = "slow"]
fn without_a_quorum_every_tool_says_so_first_and_names_the_missing_nodes() {
    let folder = Folder::new("outage");
    let (node, [own, second, third]) = survivor(&folder);
    let names_both = |text: &str| [&second, &third].iter().all(|ip| text.contains(&format!("{ip}:14195")));

    let reads: [&[&str]; 8] = [
        &["get", "k"],
        &["ls", ""],
        &["get", "k", "--prefix"],
        &["ls", "--collection", "jobs"],
        &["services"],
        &["watch", "--collection", "jobs"],
        &["backup", "ring.backup"],
        &["export", "keys.jsonl"],
    ];
    let writes: [&[&str]; 3] =
        [&["put", "k", "w"], &["txn", "put a 1", "put b 2"], &["lock", "job", "--", "/bin/true"]];
    std::thread::scope(|scope| {
        for endpoints in [own.clone(), format!("{second},{own},{third}")] {
            for args in reads.iter().chain(&writes) {
                let (folder, endpoints) = (&folder, endpoints.clone());
                scope.spawn(move || {
                    // On a busy machine, the node's refusal or its status can come too late.
                    let text = launch::wait_for("the error names the nodes", || {
                        match cli(folder, &endpoints, args) {
                            (Some(5), text) if names_both(&text) && text.contains("KV-OP-001") => Ok(text),
                            other => Err(format!("{args:?} at {endpoints}: {other:?}")),
                        }
                    });
                    let lines: Vec<&str> = text.lines().collect();
                    assert!(lines.len() == 3 && lines[0].contains(": no quorum"), "{args:?}: {text}");
                    assert!(lines[2].contains("start the missing nodes"), "{args:?}: {text}");
                    assert!(!text.contains("may "), "{args:?}: {text}");
                });
            }
        }
    });
    for args in [["members"].as_slice(), &["ring"], &["ls"], &["locate", "k"]] {
        wait(&format!("{args:?} warns"), || {
            let (code, text) = cli(&folder, &own, args);
            code == Some(0)
                && text.lines().any(|line| line.starts_with("warning: no quorum") && names_both(line))
        });
    }

    let (code, status) = node.run_cli(&["status"]);
    let lines: Vec<&str> = status.lines().collect();
    assert_eq!((code, lines[0]), (Some(8), "1 node, 3 replicas, can lose 0 nodes"));
    assert_eq!(lines[1], "no quorum: 2 nodes do not respond, so no key can be read or written");
    assert!(names_both(&lines[2..4].concat()) && status.contains("--stale"), "{status}");
    assert!(!status.contains("survives") && !status.contains("add nodes"), "{status}");
    let json: Json = serde_json::from_str(&node.run_cli(&["status", "-o", "json"]).1).unwrap();
    assert!(json["severity"] == "critical" && names_both(&json["outage"]["missing"].to_string()), "{json}");

    assert!(names_both(&node.http_get("/readyz").unwrap().body));
    assert!(has_metric(&node, "etcd_server_has_leader 0"));
    assert!(has_metric(&node, "kvnode_partitions_under_replicated 16"));
    assert!(!has_metric(&node, "etcd_server_proposals_failed_total 0"));
}

#[test]
#[ignore = "slow"]
fn a_memory_only_ring_without_a_quorum_is_not_fully_replicated() {
    let [node, others @ ..] = launch::ring::<3>();
    wait("it is written", || node.run_cli(&["put", "k", "v"]).0 == Some(0));
    let command = "kvnode register web 10.2.1.7:80 --timeout 1s --ttl 3s".split(' ');
    let register = Background::start(&node.endpoint(), &Vec::from_iter(command));
    register.await_output("registered web");
    drop(others);
    wait("it has given both up", || {
        node.run_cli(&["status"]).1.starts_with("1 node")
            && has_metric(&node, "kvnode_partitions_without_quorum 16")
    });
    assert!(has_metric(&node, "kvnode_partitions_under_replicated 16"));
    assert!(has_metric(&node, "kvnode_fully_replicated 0"));
    register.await_output("retrying: no quorum: 2 nodes do not respond");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn listings_that_wait_for_a_quorum_all_end_and_delay_no_stale_one() {
    let folder = Folder::new("outage-listings");
    let (node, _) = tokio::task::block_in_place(|| survivor(&folder));
    let addr = node.client_addr();
    // Four at a time, these would take longer than the timeout.
    let mut waiting: JoinSet<_> = (0..400).map(|_| call_with(addr, "kv/list_keys", &[], "{}")).collect();
    let all = async {
        assert_error(waiting.join_next().await.unwrap().unwrap(), (503, "KV-OP-001"));
        let (_, stale) = call_with(addr, "kv/list_keys", &[], r#"{"stale": {}}"#).await;
        assert_eq!(stale["keys"][0]["key"], "k", "{stale}");
        for refusal in waiting.join_all().await {
            assert_error(refusal, (503, "KV-OP-001"));
        }
    };
    tokio::time::timeout(launch::TIMEOUT, all).await.unwrap();
}

#[test]
fn a_first_start_that_waits_for_a_node_names_it_and_the_way_out() {
    let (folder, ips) = (Folder::new("first-start"), addresses::<2>());
    let node = folder.durable_nodes(&ips).spawn_node(0).unwrap();
    let is_helpful = |text: &str| text.contains(&format!("{}:14195", ips[1])) && text.contains("--create");
    wait("/readyz says why", || node.http_get("/readyz?verbose").is_some_and(|page| is_helpful(&page.body)));
    for (args, exit) in [(["status"].as_slice(), 8), (&["get", "k"], 5)] {
        wait("the command says why", || {
            let (code, text) = cli(&folder, &ips[0].to_string(), args);
            code == Some(exit) && is_helpful(&text)
        });
    }
    let status = node.run_cli(&["status"]).1;
    assert!(status.lines().nth(1).is_some_and(is_helpful), "{status}");
}

#[tokio::test]
async fn the_status_comes_from_the_next_endpoint_if_the_first_is_silent() {
    let (node, silent) =
        (FaultyNode::start().await, tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap());
    let builder = Client::builder([silent.local_addr().unwrap().to_string(), node.addr.to_string()]);
    let kv = builder.deadline(Duration::from_secs(4)).route_to_leader(false).connect().await.unwrap();
    assert_eq!(kv.status().await.unwrap().members_alive, 1);
}

#[tokio::test]
async fn only_a_write_has_an_unknown_outcome_when_no_response_comes() {
    let node = FaultyNode::start().await;
    let builder = Client::builder([node.addr.to_string()]).deadline(Duration::from_millis(200));
    let kv = builder.route_to_leader(false).connect().await.unwrap();
    let read = kv.get(SILENT_KEY).await.unwrap_err();
    assert_matches!(&read, Error::Unavailable(detail) if detail.code == "KV-OP-006");
    assert_eq!(kv.put(SILENT_KEY, Value::int(1)).await.unwrap_err().outcome(), Outcome::Unknown);
}
