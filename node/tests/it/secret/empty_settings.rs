//! An empty setting opens no node, and a dropped one does not open a data directory that was secured.

use super::site::{SECRET, Site};
use crate::common::folder::TLS_FLAGS;
use crate::common::launch::{self, wait};
use crate::common::rooted::ROOT_TOKEN;
use harness::address::address;
use harness::process::Node;
use std::fs;
use std::net::Ipv4Addr;

type Variables<'a> = &'a [(&'a str, &'a str)];

fn spawn(site: &Site, ip: Ipv4Addr, flags: &str, env: Variables<'_>) -> Node {
    site.nodes(&[ip], &format!("--data-dir data --replication-factor 1 {flags}"))
        .env(env)
        .spawn_node(0)
        .unwrap()
}

#[track_caller]
fn assert_refused(mut node: Node, text: &str) {
    let (status, _) = node.wait_exit(launch::TIMEOUT).unwrap();
    let log = node.log();
    assert_eq!(status.code(), Some(2), "{log}");
    assert!(log.contains("KV-CFG-004") && log.contains(text), "{log}");
}

/// The names are a part of the storage format.
fn remembered(site: &Site) -> Vec<String> {
    let names = fs::read_dir(site.0.path("data")).into_iter().flatten();
    let names = names.map(|entry| entry.unwrap().file_name().into_string().unwrap());
    let mut names: Vec<String> = names.filter(|name| name.starts_with("secured-")).collect();
    names.sort();
    names
}

#[test]
fn an_empty_secret_stops_the_start_of_a_new_node() {
    let (site, ip) = (Site::new(), address());
    for variable in ["KVNODE_SECRET", "KVNODE_SECRET_FILE", "KVNODE_ROOT_TOKEN"] {
        let memory_only = site.nodes(&[ip], "").env(&[(variable, "")]).spawn_node(0).unwrap();
        assert_refused(memory_only, &format!("{variable} is empty"));
    }
    assert_refused(spawn(&site, ip, "--secret=", &[]), "--secret is empty");
    site.run("config show --users=").fails(2, "--users is empty");
}

#[test]
fn a_secured_directory_starts_without_its_secret_only_after_it_was_unsecured() {
    let (site, ip) = (Site::new(), address());
    let node = spawn(&site, ip, SECRET, &[]);
    site.wait_output(&node, &format!("put key private {SECRET}"), "written");
    drop(node);
    assert_refused(spawn(&site, ip, "", &[]), "kvnode data unsecure data");
    assert_refused(spawn(&site, ip, "", &[("KVNODE_ROOT_TOKEN", ROOT_TOKEN)]), "secured with a secret");
    assert_eq!(remembered(&site), ["secured-login", "secured-secret", "secured-tls"]);

    let running = spawn(&site, ip, SECRET, &[]);
    site.wait_ready(&running, SECRET);
    assert_ne!(site.run("data unsecure .").code, Some(0));
    assert_eq!(site.run("data unsecure data -o json").ok(), r#"{"removed":["secret","login","tls"]}"#);
    drop(running);
    site.wait_output(&spawn(&site, ip, "", &[]), "get key", "private");
}

#[test]
fn a_dropped_token_certificate_or_tls_mode_stops_the_start_too() {
    let (site, ip) = (Site::new(), address());
    site.0.makes(&["authority"]);
    site.0.makes(&["node", &ip.to_string()]);
    let certificates = TLS_FLAGS.join(" ");
    let (token, mutual) = (("KVNODE_ROOT_TOKEN", ROOT_TOKEN), ("KVNODE_TLS", "mutual"));
    let node = spawn(&site, ip, &certificates, &[token, mutual]);
    wait("it has started", || {
        remembered(&site) == ["secured-client-certificates", "secured-login", "secured-tls"]
    });
    drop(node);
    assert_refused(spawn(&site, ip, &certificates, &[mutual]), "secured with a login");
    assert_refused(spawn(&site, ip, &certificates, &[token]), "secured with client certificates");
    assert_refused(spawn(&site, ip, "", &[token]), "secured with TLS");

    // The secret replaces the token and the certificates, so their settings may be empty.
    let empty = ["KVNODE_ROOT_TOKEN", "KVNODE_CERT_FILE", "KVNODE_KEY_FILE"].map(|name| (name, ""));
    let _node = spawn(&site, ip, &format!("{SECRET} --ca-file ca.pem --tls mutual"), &empty);
    wait("it has started", || remembered(&site).len() == 4);
}
