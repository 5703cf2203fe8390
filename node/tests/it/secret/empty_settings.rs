//! An empty setting does not open a data directory that was secured.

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
fn assert_refused(mut node: Node, setting: &str) {
    let (status, _) = node.wait_exit(launch::TIMEOUT).unwrap();
    let log = node.log();
    assert_eq!(status.code(), Some(2), "{log}");
    assert!(log.contains("KV-CFG-004") && log.contains(&format!("{setting} is empty, but")), "{log}");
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
fn an_empty_secret_stops_the_start_but_a_removed_one_turns_security_off() {
    let (site, ip) = (Site::new(), address());
    let node = spawn(&site, ip, "", &[("KVNODE_SECRET", &site.read("ring.secret"))]);
    site.wait_output(&node, &format!("put key private {SECRET}"), "written");
    drop(node);
    for variable in ["KVNODE_SECRET", "KVNODE_SECRET_FILE"] {
        assert_refused(spawn(&site, ip, "", &[(variable, "")]), variable);
    }
    assert_refused(spawn(&site, ip, "--secret=", &[]), "--secret");
    assert_eq!(remembered(&site), ["secured-login", "secured-secret", "secured-tls"]);

    let node = spawn(&site, ip, "", &[]);
    node.wait_log("last ran with a secret, and now runs without", launch::TIMEOUT).unwrap();
    site.wait_output(&node, "get key", "private");
    drop(node);
    site.wait_output(&spawn(&site, ip, "", &[("KVNODE_SECRET", "")]), "get key", "private");
}

#[test]
fn so_does_an_empty_token_certificate_or_tls_mode() {
    let (site, ip) = (Site::new(), address());
    site.0.makes(&["authority"]);
    site.0.makes(&["node", &ip.to_string()]);
    let (certificates, token) = (TLS_FLAGS.join(" "), ("KVNODE_ROOT_TOKEN", ROOT_TOKEN));
    let node = spawn(&site, ip, &certificates, &[token, ("KVNODE_TLS", "mutual")]);
    wait("it has started", || {
        remembered(&site) == ["secured-client-certificates", "secured-login", "secured-tls"]
    });
    drop(node);
    assert_refused(spawn(&site, ip, &certificates, &[("KVNODE_ROOT_TOKEN", "")]), "KVNODE_ROOT_TOKEN");
    assert_refused(spawn(&site, ip, &certificates, &[token, ("KVNODE_TLS", "")]), "KVNODE_TLS");
    let empty = [token, ("KVNODE_CA_FILE", ""), ("KVNODE_CERT_FILE", ""), ("KVNODE_KEY_FILE", "")];
    assert_refused(spawn(&site, ip, "", &empty), "KVNODE_CERT_FILE");

    // The secret replaces all of them.
    site.wait_ready(&spawn(&site, ip, SECRET, &empty[1..]), SECRET);
}
