//! `status`, the health checks and the metrics tell the truth about lasting faults.
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use crate::common::faulty::{Fault, FaultyNode};
use crate::common::folder::run;
use crate::common::http_get;
use crate::common::launch::{self, Requests, kvnode, wait};
use harness::process::Node;
use messages::api::{Impairment, LinkStatus, NodeStatus, TransferStatus};
use messages::{Reply, Request};
use ring::{NodeId, NodeRef, PartitionId};
use serde_json::Value as Json;
use std::net::SocketAddr;
use std::time::Duration;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;

type StatusChange = fn(&mut NodeStatus);

fn member(last: u8) -> NodeRef {
    NodeRef { id: NodeId(last.into()), addr: SocketAddr::from(([10, 0, 0, last], 14195)) }
}

async fn cli(node: &FaultyNode, args: &[&str]) -> (Option<i32>, String) {
    let mut command = kvnode();
    command.args(args).env("KVNODE_ENDPOINT", node.addr.to_string());
    tokio::task::spawn_blocking(move || run(&mut command)).await.unwrap()
}

/// Waits until `/readyz` and the gRPC health check both give this answer.
async fn wait_readiness(node: &FaultyNode, is_ready: bool, case: &str) {
    let channel = tonic::transport::Endpoint::from_shared(format!("http://{}", node.addr))
        .unwrap()
        .connect()
        .await
        .unwrap();
    let mut health = HealthClient::new(channel);
    let expected = if is_ready { (200, ServingStatus::Serving) } else { (503, ServingStatus::NotServing) };
    for _ in 0..600 {
        let serving = health.check(HealthCheckRequest::default()).await.unwrap().get_ref().status();
        if (http_get(node.addr, "/readyz").await.status, serving) == expected {
            return;
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    panic!("{case}: {}", http_get(node.addr, "/readyz?verbose").await.body);
}

#[tokio::test(flavor = "multi_thread")]
async fn every_lasting_fault_is_a_finding_a_json_field_and_a_metric() {
    let node = FaultyNode::start().await;
    assert_eq!(cli(&node, &["status"]).await.0, Some(0));
    let cases: [(StatusChange, &str, &str, &str); 9] = [
        (
            |s| s.availability.stuck.push((PartitionId(7), member(2))),
            "7 (led by 10.0.0.2:14195)",
            "/stuck/0/partition",
            "partitions_stuck 1",
        ),
        (
            |s| s.availability.stopped.push((PartitionId(7), member(2))),
            "7 at 10.0.0.2:14195",
            "/stopped/0/node",
            "replicas_failed 1",
        ),
        (
            |s| s.availability.relayed_links.push((member(2), member(3))),
            "broken between 10.0.0.2:14195 and 10.0.0.3:14195",
            "/relayed_links/0/1/node",
            "links_relayed 1",
        ),
        (
            |s| s.availability.replicas_refused.push((member(2), 9)),
            "10.0.0.2:14195 has no room for 9",
            "/replicas_refused/0/count",
            "replicas_refused 9",
        ),
        (
            |s| s.availability.impaired.push((member(2), Impairment::DiskStalled)),
            "stalled at 10.0.0.2:14195",
            "/impaired/0/impairment",
            "members_impaired{reason=\"disk_stalled\"} 1",
        ),
        (
            |s| s.availability.impaired.push((member(2), Impairment::DiskFull)),
            "nearly full at 10.0.0.2:14195",
            "/impaired/0/impairment",
            "members_impaired{reason=\"disk_full\"} 1",
        ),
        (
            |s| s.availability.impaired.push((member(2), Impairment::DiskGone)),
            "at 10.0.0.2:14195 was deleted or replaced",
            "/impaired/0/impairment",
            "members_impaired{reason=\"disk_gone\"} 1",
        ),
        (
            |s| s.availability.partitions_unserved = 3,
            "cannot serve 3 of 16",
            "/partitions_unserved",
            "partitions_unserved 3",
        ),
        (
            |s| (s.is_fully_replicated, s.availability.partitions_under_replicated) = (false, 16),
            "in 16 of 16 partitions",
            "/partitions_under_replicated",
            "partitions_under_replicated 16",
        ),
    ];
    for (fault, finding, field, metric) in cases {
        node.report(fault);
        let (code, text) = cli(&node, &["status"]).await;
        assert!(code == Some(8) && text.contains(finding), "{text}");
        assert!(text.starts_with("1 node, 3 replicas, can lose 0 nodes\n"), "{text}");
        let json: Json = serde_json::from_str(&cli(&node, &["status", "-o", "json"]).await.1).unwrap();
        assert!(
            json["availability"].pointer(field).is_some_and(|value| !value.is_null() && *value != 0),
            "{field}: {json}"
        );
        assert!(
            http_get(node.addr, "/metrics").await.body.contains(&format!("\nkvnode_{metric}\n")),
            "{metric}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_node_is_unready_only_if_it_serves_less_than_others_or_lacks_its_replicas() {
    let cases: [(&str, StatusChange, bool); 11] = [
        ("a stuck partition", |s| s.availability.stuck.push((PartitionId(7), member(2))), true),
        (
            "unclaimed replicas",
            |s| {
                (s.partitions_awaited, s.partitions_without_quorum, s.availability.partitions_unclaimed) =
                    (2, 2, 2)
            },
            false,
        ),
        (
            "memory-only replicas without a quorum",
            |s| {
                (s.partitions_awaited, s.partitions_without_quorum, s.durability.partitions_volatile) =
                    (2, 2, 16)
            },
            false,
        ),
        (
            "refused replicas that are awaited",
            |s| (s.partitions_awaited, s.availability.replicas_refused) = (2, vec![(s.node, 2)]),
            false,
        ),
        ("an unserved partition", |s| s.availability.partitions_unserved = 1, false),
        ("no quorum at all", |s| s.partitions_without_quorum = 16, false),
        ("some partitions without a quorum", |s| s.partitions_without_quorum = 15, true),
        ("refused replicas", |s| s.availability.replicas_refused.push((s.node, 5)), true),
        ("replicas on their way", |s| s.partitions_awaited = 2, false),
        (
            "durable replicas without a quorum",
            |s| {
                (s.partitions_awaited, s.partitions_without_quorum, s.durability.partitions_volatile) =
                    (2, 2, 0)
            },
            true,
        ),
        (
            "replicas that the disk cannot take",
            |s| (s.partitions_awaited, s.availability.impaired) = (2, vec![(s.node, Impairment::DiskFull)]),
            true,
        ),
    ];
    let node = FaultyNode::start().await;
    for (case, fault, is_ready) in cases {
        node.report(|_| ());
        wait_readiness(&node, true, case).await;
        // A node that is in no ring forgets that it once had its replicas.
        node.report(|s| s.phase = messages::api::Phase::Joining);
        wait_readiness(&node, false, case).await;
        node.report(fault);
        wait_readiness(&node, is_ready, case).await;
    }
}

fn add_transfer(s: &mut NodeStatus, is_outrun: bool) {
    s.links.push(LinkStatus {
        peer: member(2),
        round_trip: Some(Duration::from_micros(80_050)),
        bytes_per_second: 2 << 20,
        backlog_bytes: 4096,
        sent_bytes: 9 << 20,
    });
    s.transfers.push(TransferStatus {
        to: member(2),
        partitions: 3,
        sent_bytes: 8 << 20,
        remaining_bytes: 25 << 20,
        remaining: Some(Duration::from_millis(12_500)),
        is_outrun,
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn links_and_transfers_are_in_members_and_the_metrics() {
    let node = FaultyNode::start().await;
    node.report_member(member(2));
    node.report(|s| add_transfer(s, false));
    let links = cli(&node, &["members", "--links"]).await.1;
    let row: Vec<&str> = links.lines().skip(1).flat_map(str::split_whitespace).collect();
    assert_eq!(row.join(" "), "10.0.0.2:14195 80.05ms 2097152/s 4096 9437184 3 8388608 26214400 13s");
    let piped = cli(&node, &["members"]).await.1;
    assert!(piped.lines().count() == 3 && !piped.contains("BACKLOG"), "{piped}");
    let json: Json = serde_json::from_str(&cli(&node, &["members", "-o", "json"]).await.1).unwrap();
    let receiver = json["members"].as_array().unwrap().iter().find(|m| m["is_self"] == false).unwrap();
    assert!(
        receiver["link"]["backlog_bytes"] == 4096 && receiver["transfer"]["remaining_seconds"] == 13,
        "{json}"
    );
    let metrics = http_get(node.addr, "/metrics").await.body;
    for (name, value) in [("link_backlog_bytes", "4096"), ("transfer_remaining_seconds", "12.5")] {
        assert!(metrics.contains(&format!("kvnode_{name}{{node=\"10.0.0.2:14195\"}} {value}\n")), "{name}");
    }

    let finding = "writes are faster than the transfer of replicas to 10.0.0.2:14195 (25MiB left)";
    assert!(!cli(&node, &["status"]).await.1.contains(finding));
    node.report(|s| add_transfer(s, true));
    assert!(cli(&node, &["status"]).await.1.contains(finding));
}

#[test]
#[ignore = "slow"]
fn a_node_stays_ready_when_the_partition_of_its_probe_has_no_quorum() {
    let nodes = launch::ring::<4>();
    let metric =
        |node: &Node, line: &str| node.http_get("/metrics").is_some_and(|page| page.body.contains(line));
    wait("the replicas are in place", || {
        nodes.iter().all(|n| {
            metric(n, "kvnode_members{state=\"alive\"} 4") && metric(n, "kvnode_partitions_misplaced 0")
        })
    });
    let located = nodes[0].run_cli(&["locate", "kvnode/self-probe"]).1;
    let (mut holders, others): (Vec<_>, Vec<_>) =
        nodes.iter().partition(|n| located.contains(&format!("{}:", n.ip())));
    holders.drain(..2).for_each(|node| node.signal("STOP").unwrap());
    for node in holders.into_iter().chain(others) {
        wait("it has noticed", || node.run_cli(&["status"]).1.contains("partitions have no quorum"));
        assert_ne!(node.run_cli(&["get", "kvnode/self-probe", "--timeout", "1s"]).0, Some(3));
        wait("a recent probe has succeeded", || {
            let page = node.http_get("/readyz?verbose").filter(|page| page.status == 200);
            let age_ms = page.and_then(|p| {
                p.body.split_once("a read succeeded ")?.1.split_once(' ')?.0.parse::<u32>().ok()
            });
            age_ms.is_some_and(|ms| ms < 500)
        });
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leave_whose_replicas_do_not_fit_fails_and_the_node_stays_ready() {
    let node = FaultyNode::start().await;
    node.report(|s| s.availability.replicas_refused.push((member(2), 9)));
    node.report_member(member(2));
    node.inject(|request| {
        matches!(request, Request::Leave).then_some(Fault::Reply(Reply::Left { is_clean: false }))
    });
    let (code, text) = cli(&node, &["leave", "--timeout", "20s"]).await;
    assert!(
        code == Some(4) && text.contains("KV-NODE-008") && text.contains("10.0.0.2:14195 has no room for 9"),
        "{text}"
    );
    wait_readiness(&node, true, "after the leave").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leave_that_no_member_has_refused_does_not_blame_a_lack_of_room() {
    let node = FaultyNode::start().await;
    node.report(|s| s.availability.impaired.push((member(2), Impairment::DiskStalled)));
    node.report_member(member(2));
    node.inject(|request| {
        matches!(request, Request::Leave).then_some(Fault::Reply(Reply::Left { is_clean: false }))
    });
    let (code, text) = cli(&node, &["leave", "--timeout", "20s"]).await;
    assert!(code == Some(4) && text.contains("the disk has stalled at 10.0.0.2:14195"), "{text}");
    assert!(!text.contains("room") && !text.contains("--max-memory"), "{text}");
}
