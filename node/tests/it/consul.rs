//! Consul's API on a real node: blocking queries, tokens and errors. `tests/e2e/suite/consul` compares it
//! with Consul.
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

mod checks;
mod clients;
mod hosts;
mod keys;
mod lists;
mod registration;
mod restores;
mod tenants;

use crate::common::folder::Folder;
use crate::common::launch::{self, Requests, kvnode, wait, wait_for};
use harness::address::addresses;
use harness::http::{Headers, Response};
use harness::process::Node;
use serde_json::json;
use std::thread;
use std::time::{Duration, Instant};

fn request(node: &Node, method: &str, path: &str, headers: Headers<'_>) -> Response {
    node.http(method, path, headers, "")
}

fn get(node: &Node, path: &str) -> Response {
    request(node, "GET", path, &[])
}

fn index(response: &Response) -> u64 {
    response.header("x-consul-index").parse().unwrap_or_else(|_| panic!("{response:?}"))
}

fn edit(node: &Node, args: &[&str]) {
    assert_eq!(node.run_cli(&[args, &["--collection", "services"]].concat()).0, Some(0));
}

#[test]
fn a_blocking_query_ends_with_a_change_of_its_service_or_at_its_timeout() {
    let node = launch::node();
    let watch =
        |index: &str, wait: &str| get(&node, &format!("/v1/health/service/web?index={index}&wait={wait}"));
    let empty = get(&node, "/v1/health/service/web");
    assert_eq!((empty.status, &*empty.body), (200, "[]"));
    let mut index = empty.header("x-consul-index").to_owned();

    for (change, instances) in [(&["put", "web/10.2.1.7:80", ""][..], 1), (&["del", "web/10.2.1.7:80"], 0)] {
        edit(&node, &["put", "db/10.2.1.8:5432", ""]);
        let began = Instant::now();
        assert_eq!(watch(&index, "200ms").header("x-consul-index"), index, "another service has changed");
        assert!(began.elapsed() >= Duration::from_millis(200));

        let changed = thread::scope(|scope| {
            let waiting = scope.spawn(|| watch(&index, "60s"));
            edit(&node, change);
            waiting.join().unwrap()
        });
        assert_eq!(changed.body.matches("\"Port\":80").count(), instances, "{changed:?}");
        assert!(began.elapsed() < Duration::from_mins(1));
        assert_eq!(watch(&index, "60s").body, changed.body, "an old index does not block");
        index = changed.header("x-consul-index").to_owned();
    }

    let unsupported = request(&node, "PUT", "/v1/acl/bootstrap", &[]);
    assert!(
        unsupported.status == 501 && unsupported.body.contains("/v1/acl/bootstrap is not supported"),
        "{unsupported:?}"
    );
}

#[test]
#[ignore = "slow"]
fn a_token_needs_read_permission_on_the_services_until_the_query_ends() {
    let dir = std::env::temp_dir().join(format!("kvnode-consul-{}", std::process::id()));
    std::fs::create_dir_all(&dir).unwrap();
    let users = dir.join("users.toml").display().to_string();
    let user = |args: &[&str]| {
        let out = kvnode().args(["user", "--users", &users]).args(args).output().unwrap();
        assert!(out.status.success(), "{out:?}");
        String::from_utf8(out.stdout).unwrap().trim().to_owned()
    };
    let (reader, other) = (
        user(&["add", "reader", "--collection", "services", "--read", ""]),
        user(&["add", "other", "--write", "jobs"]),
    );
    let node = launch::node_with(&["--users", &users]);

    for path in ["/v1/catalog/services", "/v1/health/state/any", "/v1/agent/self", "/v1/status/peers"] {
        for (token, status) in [(&*reader, 200), (&other, 403), ("wrong", 403), ("", 403)] {
            assert_eq!(get(&node, &format!("{path}?stale&token={token}")).status, status, "{path}");
            for header in [("x-consul-token", token), ("authorization", &format!("Bearer {token}"))] {
                assert_eq!(request(&node, "GET", path, &[header]).status, status, "{path} with {}", header.0);
            }
        }
    }
    let seen = index(&get(&node, &format!("/v1/catalog/services?token={reader}")));
    let revoked = thread::scope(|scope| {
        let waiting =
            scope.spawn(|| get(&node, &format!("/v1/catalog/services?index={seen}&wait=60s&token={reader}")));
        user(&["remove", "reader"]);
        waiting.join().unwrap()
    });
    assert!(revoked.status == 403 && revoked.body.starts_with("ACL not found\n"), "{revoked:?}");
    std::fs::remove_dir_all(dir).unwrap();
}

#[test]
#[ignore = "slow"]
fn a_first_request_without_a_quorum_is_answered_from_a_replica() {
    let [first, second, third] = launch::ring();
    wait("the ring tolerates a failure", || {
        get(&first, "/metrics").body.contains("kvnode_tolerated_failures 1")
    });
    edit(&first, &["put", "web/10.2.1.7:80", ""]);
    wait("its replica has the service", || {
        first.run_cli(&["services", "--stale", "--max-age", "1s"]).1.contains("10.2.1.7")
    });
    drop((second, third));
    let stale = get(&first, "/v1/catalog/services?stale");
    assert_eq!((stale.status, &*stale.body), (200, r#"{"web":[]}"#));
    wait("it reports the lost leader", || {
        get(&first, "/v1/catalog/services?stale").header("x-consul-knownleader") == "false"
    });
    let cached = get(&first, "/v1/catalog/services?cached");
    assert_eq!((cached.status, &cached.body, cached.header("x-cache")), (200, &stale.body, "HIT"));
}

#[test]
fn the_index_does_not_go_backwards_at_a_node_that_has_loaded_the_catalog_earlier() {
    let [early, late] = launch::ring();
    edit(&early, &["put", "web/10.2.1.7:80", ""]);
    get(&early, "/v1/health/service/web");
    edit(&early, &["put", "db/10.2.1.8:5432", ""]);
    let seen = index(&get(&late, "/v1/health/service/web"));
    assert_eq!(index(&get(&early, "/v1/health/service/web")), seen);
    edit(&early, &["del", "db/10.2.1.8:5432"]);
    for node in [&early, &late] {
        assert_eq!(index(&get(node, &format!("/v1/health/service/web?stale&index={seen}&wait=50ms"))), seen);
    }
    edit(&early, &["del", "web/10.2.1.7:80"]);
    assert!(index(&get(&early, &format!("/v1/health/service/web?index={seen}"))) > seen);
}

#[test]
#[ignore = "slow"]
fn a_node_that_restarts_without_a_quorum_answers_stale_reads_from_its_disk() {
    let folder = Folder::new("consul-restart");
    let ring = folder.durable_nodes(&addresses::<3>());
    let [first, second, third] = ring.start_nodes().unwrap().try_into().unwrap();
    // Each write now needs the first node's vote, with which it logs the decisions before it. The catalog
    // needs both collections, and in a new ring a replica that has logged no decision answers no stale read.
    drop(second);
    for (key, port) in [("web/10.2.1.7:80", 1), ("other", 2), ("another", 3)] {
        wait("it is written", || first.run_cli(&["put", key, "", "--collection", "services"]).0 == Some(0));
        let db = json!({ "Name": "db", "Address": "10.2.1.8", "Port": port });
        wait("it is registered", || {
            registration::put(&first, "agent/service/register", &[], &db).status == 200
        });
    }
    drop((third, first));
    let first = ring.spawn_node(0).unwrap();
    let stale = wait_for("it answers", || {
        let response = first.http_get("/v1/catalog/services?stale").ok_or("no response")?;
        if response.status == 200 { Ok(response) } else { Err(response.body) }
    });
    assert_eq!(stale.body, r#"{"consul":[],"db":[],"web":[]}"#);
    assert_eq!(stale.header("x-consul-knownleader"), "false");
    assert_eq!(stale.header("x-consul-lastcontact"), "9223372036854");
}
