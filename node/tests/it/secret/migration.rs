//! Moving a memory-only ring to a secret by rolling restarts, as the security guide describes it.

use super::site::{Load, SECRET, Site};
use crate::common::folder::TLS_FLAGS;
use crate::common::launch;
use crate::common::rooted::ROOT_TOKEN;
use client::Client;
use harness::address::addresses;
use harness::process::Node;

fn restart_each(site: &Site, nodes: &mut Vec<Node>, flags: &str, load: &mut Load) {
    for _ in 0..nodes.len() {
        let old = nodes.remove(0);
        let ip = old.ip();
        old.leave().unwrap();
        let new = site.nodes(&[ip], &format!("{SECRET} {flags}")).spawn_joining(0, &[nodes[0].ip()]).unwrap();
        site.wait_ready(&new, SECRET);
        site.wait_status(&new, "can lose 1 node");
        nodes.push(new);
        load.check();
    }
}

#[test]
#[ignore = "slow"]
fn an_open_ring_moves_to_a_secret_without_a_failed_call() {
    let (site, mut nodes) = (Site::new(), Vec::from(launch::ring::<3>()));
    site.at(&nodes[0], "put before 1").ok();
    let client = Client::builder(nodes.iter().map(Node::endpoint));
    site.0.user(&["add", "anonymous", "--write", "", "--administer"]);
    restart_each(&site, &mut nodes, "--tls optional --users users.toml", &mut Load::start("open", &client));
    let mut load = Load::start("secured", &client.token(site.add_shop(&nodes[0])));
    restart_each(&site, &mut nodes, "", &mut load);
    assert_eq!(site.root(&nodes[0], "get before").ok(), "1");
    site.at(&nodes[0], "get before").fails(7, "KV-TLS-007");
}

#[test]
#[ignore = "slow"]
fn a_ring_with_certificates_and_a_root_token_moves_to_a_secret_without_a_failed_call() {
    let (site, ips) = (Site::new(), addresses::<3>());
    site.run("certs authority").ok();
    site.run(&format!("certs node {} {} {}", ips[0], ips[1], ips[2])).ok();
    let (former, root) = (
        format!("{} --root-token {ROOT_TOKEN}", TLS_FLAGS.join(" ")),
        format!("--ca-file ca.pem --token {ROOT_TOKEN}"),
    );
    let mut nodes = site.nodes(&ips, &former).spawn_nodes().unwrap();
    nodes.iter().for_each(|node| site.wait_ready(node, &root));
    site.wait_output(&nodes[0], &format!("status {root}"), "can lose 1 node");
    site.write("shop.token", &site.at(&nodes[0], &format!("user add shop --write shop/ {root}")).ok());
    let client = Client::builder(nodes.iter().map(Node::endpoint)).ca_file(site.0.path("ca.pem"));
    let mut load = Load::start("a", &client.token_file(site.0.path("shop.token")));
    restart_each(&site, &mut nodes, &former, &mut load);
    site.secret("credential shop.token");
    site.at(&nodes[0], "put shop/b 1 --token-file shop.token").ok();
    restart_each(&site, &mut nodes, "--ca-file ca.pem", &mut load);
    restart_each(&site, &mut nodes, "", &mut load);
    site.root(&nodes[0], &format!("status {root}")).fails(7, "KV-ACC-002");
    site.root(&nodes[0], &format!("status {}", TLS_FLAGS.join(" "))).fails(7, "KV-TLS-008");
}

#[test]
#[ignore = "slow"]
fn a_first_node_that_its_ring_cannot_reclaim_creates_no_ring_and_says_why() {
    let other = "--secret-file other.secret";
    for (before, after, cause) in [
        ("", SECRET, "--tls optional"),
        (SECRET, other, "the secrets differ"),
        (SECRET, "", "speaks only TLS"),
    ] {
        let (site, ips) = (Site::new(), addresses::<2>());
        site.run("secret new other.secret").ok();
        let mut nodes = site.nodes(&ips, before).spawn_nodes().unwrap();
        site.wait_ready(&nodes[1], before);
        site.at(&nodes[1], &format!("put a 1 {before}")).ok();
        nodes.remove(0).leave().unwrap();
        // Unlike the first node of a new ring, it has a probation.
        let restarted = site.0.hosts(launch::nodes_at(&ips)).flags(&Vec::from_iter(after.split_whitespace()));
        let first = restarted.spawn_joining(0, &[]).unwrap();
        assert_eq!(site.wait_output(&first, &format!("healthcheck {after}"), cause).code, Some(1));
        assert_eq!(site.wait_output(&first, &format!("status {after}"), cause).code, Some(8));
        assert!(!first.log().contains("joined the ring"), "{}", first.log());
    }
}
