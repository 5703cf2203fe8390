//! Registration over HTTP: agents, TTL checks, maintenance, permissions, and what other interfaces show.

use super::{get, index, request};
use crate::common::folder::Folder;
use crate::common::launch::{self, Requests, wait, wait_for};
use harness::address::addresses;
use harness::http::{Headers, Response};
use harness::process::Node;
use serde_json::{Value as Json, json};
use std::thread;

pub(super) fn put(node: &Node, route: &str, headers: Headers<'_>, body: &Json) -> Response {
    let (path, body) = (format!("/v1/{route}"), body.to_string());
    node.http("PUT", &path, headers, &body)
}

pub(super) fn write(node: &Node, route: &str, body: Json) {
    let response = put(node, route, &[], &body);
    assert_eq!(response.status, 200, "{route}: {}", response.body);
}

pub(super) fn read(node: &Node, route: &str) -> Json {
    serde_json::from_str(&get(node, &format!("/v1/{route}")).body).unwrap_or_default()
}

/// Waits until the checks of a service have these states, and returns the checks.
pub(super) fn wait_states(node: &Node, service: &str, states: &[&str]) -> Json {
    wait_for(&format!("{service} is {states:?}"), || {
        let checks = read(node, &format!("health/checks/{service}"));
        let is_reached =
            checks.as_array().is_some_and(|all| all.iter().map(|check| &check["Status"]).eq(states));
        if is_reached { Ok(checks) } else { Err(checks.to_string()) }
    })
}

fn web(ttl: &str) -> Json {
    json!({ "ID": "a/1", "Name": "web", "Address": "10.2.1.7", "Port": 80, "Check": { "TTL": ttl } })
}

#[test]
fn a_failing_instance_stays_listed_but_leaves_the_collection_of_services() {
    let node = launch::node();
    let is_published = |expected| {
        wait("the copy follows", || node.run_cli(&["services"]).1.contains("web 10.2.1.7:80") == expected)
    };
    write(&node, "agent/service/register", web("1h"));
    for (route, state) in [
        ("check/pass/service:a/1", "passing"),
        ("check/fail/service:a/1?note=no%1B+disk", "critical\n  service:a/1: no  disk"),
        ("check/warn/service:a/1", "warning"),
        (
            "service/maintenance/a/1?enable=true&reason=upgrade",
            "critical\n  _service_maintenance:a/1: upgrade",
        ),
        ("service/maintenance/a/1?enable=false", "warning"),
        ("maintenance?enable=true", "critical\n  _node_maintenance"),
        ("maintenance?enable=false", "warning"),
    ] {
        write(&node, &format!("agent/{route}"), Json::Null);
        let listed = node.run_cli(&["services", "--all"]).1;
        assert!(listed.starts_with(&format!("web 10.2.1.7:80 {state}")), "{route}: {listed}");
        is_published(!state.starts_with("critical"));
        assert_eq!(read(&node, "health/service/web").as_array().unwrap().len(), 1);
        assert_eq!(read(&node, "health/service/web?passing") != json!([]), state == "passing");
    }
    write(&node, "agent/service/deregister/a/1", Json::Null);
    wait("no key is left", || {
        ["services", "kvnode/registry"]
            .iter()
            .all(|name| !node.run_cli(&["ls", "--collection", name]).1.contains(['0', '1']))
    });
}

#[test]
fn an_unchanged_heartbeat_writes_nothing_and_a_missing_one_ends_a_blocking_query() {
    let node = launch::node();
    write(&node, "agent/service/register", web("1h"));
    write(&node, "agent/check/pass/service:a/1", Json::Null);
    wait("it is published", || node.run_cli(&["services", "web"]).0 == Some(0));
    let before = index(&get(&node, "/v1/health/service/web"));
    write(&node, "agent/check/pass/service:a/1", Json::Null);
    write(&node, "agent/service/register", web("1h"));
    assert_eq!(index(&get(&node, "/v1/health/service/web")), before);

    write(&node, "agent/service/register", web("1s"));
    let mut seen = get(&node, "/v1/health/service/web");
    while !seen.body.contains("TTL expired") {
        let next = get(&node, &format!("/v1/health/service/web?wait=30s&index={}", index(&seen)));
        assert!(index(&next) > index(&seen), "{next:?}");
        seen = next;
    }
    write(&node, "agent/service/register", web("1h"));
    wait_states(&node, "web", &["critical"]);
    write(&node, "agent/check/pass/service:a/1", Json::Null);
    wait_states(&node, "web", &["passing"]);
}

#[test]
#[ignore = "slow"]
fn an_agent_is_the_caller_at_every_node_and_survives_a_restart_of_the_ring() {
    let folder = Folder::new("consul-agents");
    let ring = folder.durable_nodes(&addresses::<3>());
    let nodes = ring.start_nodes().unwrap();
    let other = [("x-kvnode-agent", "10.2.1.9")];
    write(&nodes[0], "agent/service/register", web("1h"));
    write(&nodes[1], "agent/check/pass/service:a/1", Json::Null);
    assert_eq!(put(&nodes[1], "agent/check/fail/service:a/1", &other, &Json::Null).status, 500);
    assert_eq!(
        put(&nodes[2], "agent/service/register", &other, &json!({ "ID": "a/1", "Name": "db" })).status,
        200
    );
    drop(nodes);
    for node in &ring.start_nodes().unwrap() {
        assert_eq!(read(node, "agent/services")["a/1"]["Service"], "web");
        assert_eq!(read(node, "agent/checks")["service:a/1"]["Status"], "passing");
        assert!(!request(node, "GET", "/v1/agent/services", &other).body.contains("web"));
        assert_eq!(read(node, "catalog/service/db")[0]["Address"], "10.2.1.9");
    }
}

#[test]
fn clients_behind_a_trusted_proxy_are_separate_agents() {
    let node = launch::node_with(&["--trusted-proxies", "127.0.0.0/8"]);
    let register = |headers: Headers<'_>, body| put(&node, "agent/service/register", headers, &body).status;
    for client in ["10.2.1.7", "10.2.1.8"] {
        assert_eq!(register(&[("x-forwarded-for", client)], json!({ "Name": "web" })), 200);
    }
    assert_eq!((register(&[], json!({ "Name": "web" })), register(&[], web("1h"))), (400, 200));
    let nodes: Json =
        read(&node, "catalog/service/web").as_array().unwrap().iter().map(|i| i["Node"].clone()).collect();
    assert_eq!(nodes, json!(["10.2.1.7", "10.2.1.8", "user-unauthenticated-client"]));
}

#[test]
fn a_proxy_that_is_not_trusted_cannot_stand_for_its_clients_machines() {
    let (node, web) = (launch::node(), json!({ "Name": "web" }));
    write(&node, "agent/service/register", web.clone());
    let forwarded = ("x-forwarded-for", "10.2.1.8");
    for route in ["agent/service/register", "agent/service/deregister/web"] {
        let refused = put(&node, route, &[forwarded], &web);
        assert!(refused.status == 400 && refused.body.contains("--trusted-proxies"), "{}", refused.body);
    }
    for (route, status) in [("agent/services", 400), ("agent/self", 200), ("catalog/service/web", 200)] {
        assert_eq!(node.http("GET", &format!("/v1/{route}"), &[forwarded], "").status, status, "{route}");
    }
    let in_catalog = json!({ "Node": "db1", "Address": "10.2.1.9", "Service": { "Service": "web" } });
    assert_eq!(put(&node, "catalog/register", &[forwarded], &in_catalog).status, 200);
    let named = [forwarded, ("x-kvnode-agent", "10.2.1.8")];
    assert_eq!(put(&node, "agent/service/register", &named, &web).status, 200);
    assert_eq!(read(&node, "catalog/service/web").as_array().unwrap().len(), 3);
}

#[test]
fn deregistering_what_only_another_machine_has_is_refused() {
    let (node, other) = (launch::node(), [("x-kvnode-agent", "other")]);
    write(&node, "agent/service/register", web("1h"));
    for (route, status) in [
        ("service/deregister/a/1", 404),
        ("check/deregister/service:a/1", 404),
        ("service/deregister/none", 200),
    ] {
        assert_eq!(put(&node, &format!("agent/{route}"), &other, &Json::Null).status, status, "{route}");
    }
    wait_states(&node, "web", &["critical"]);
}

#[test]
fn no_check_outlives_an_instance_that_is_deregistered_at_the_same_time() {
    let node = launch::node();
    for _ in 0..30 {
        write(&node, "agent/service/register", json!({ "Name": "web" }));
        thread::scope(|scope| {
            scope.spawn(|| {
                put(
                    &node,
                    "agent/check/register",
                    &[],
                    &json!({ "Name": "c", "ServiceID": "web", "TTL": "1h" }),
                )
            });
            write(&node, "agent/service/deregister/web", Json::Null);
        });
        assert_eq!(put(&node, "agent/check/pass/c", &[], &Json::Null).status, 500);
    }
}

#[test]
fn a_user_changes_only_its_services_and_needs_a_permission_for_checks_that_nodes_run() {
    let folder = Folder::new("consul-registration");
    let user = |name, flags: &[&str]| {
        folder.user(&[&["add", name], flags].concat()).lines().next().unwrap().to_owned()
    };
    let web_user = user("web", &["--collection", "services", "--write", "web/"]);
    let db_user = user("db", &["--collection", "services", "--write", "db/", "--checks"]);
    let (writer, reader) =
        (user("writer", &["--write", ""]), user("reader", &["--collection", "services", "--read", ""]));
    let node = launch::node_with(&["--users", folder.path("users.toml").to_str().unwrap()]);
    let checked = |name| json!({ "Name": name, "Check": { "TCP": node.endpoint(), "Interval": "1h" } });
    for (token, route, body, status) in [
        (&web_user, "agent/service/register", web("1h"), 200),
        (&db_user, "agent/service/register", checked("db"), 200),
        (&web_user, "agent/service/register", checked("web"), 403),
        (&writer, "agent/service/register", checked("web"), 403),
        (&db_user, "agent/service/register", json!({ "Name": "db", "ID": "a/1" }), 403),
        (
            &db_user,
            "agent/service/register",
            json!({ "Name": "db", "Check": { "CheckID": "service:a/1", "TTL": "1s" } }),
            403,
        ),
        (&db_user, "agent/check/register", json!({ "Name": "c", "ServiceID": "a/1", "TTL": "1s" }), 403),
        (&db_user, "agent/service/deregister/a/1", Json::Null, 403),
        (&db_user, "agent/check/fail/service:a/1", Json::Null, 403),
        (&db_user, "agent/check/deregister/service:a/1", Json::Null, 403),
        (&db_user, "agent/maintenance?enable=true", Json::Null, 403),
        (&db_user, "catalog/register", json!({ "Node": "127.0.0.1", "Address": "10.2.1.9" }), 403),
        (&db_user, "catalog/deregister", json!({ "Node": "127.0.0.1" }), 403),
        (
            &db_user,
            "agent/check/register",
            json!({ "Name": "_service_maintenance:a/1", "ServiceID": "db", "TTL": "1s" }),
            400,
        ),
        (&db_user, "kvnode/heartbeat", json!({ "address": "10.2.1.9" }), 403),
        (&writer, "kvnode/heartbeat", json!({ "address": "10.2.1.9" }), 403),
        (&writer, "operator/autopilot/configuration", json!({}), 403),
        (&db_user, "agent/force-leave/host", Json::Null, 403),
        (&reader, "agent/service/deregister/none", Json::Null, 403),
    ] {
        let response = put(&node, route, &[("x-consul-token", token)], &body);
        assert_eq!(response.status, status, "{route} {body}");
        assert!(*token != db_user || !response.body.contains("web"), "it names the service: {response:?}");
    }
    for (route, status) in [
        ("agent/services", 200),
        ("agent/checks", 200),
        ("health/service/db", 200),
        ("catalog/services", 403),
    ] {
        let response = get(&node, &format!("/v1/{route}?token={db_user}"));
        assert!(response.status == status && !response.body.contains("web"), "{response:?}");
    }
    let mut command = launch::kvnode();
    command.args(["put", "DB/10.2.1.7:80", "", "--collection", "services", "--endpoint", &node.endpoint()]);
    assert!(command.env("KVNODE_TOKEN", &writer).output().unwrap().status.success());
    assert_eq!(get(&node, &format!("/v1/catalog/service/DB?token={db_user}")).status, 403);
    for (token, args, exit) in [
        (&reader, &["ls", "catalog/"][..], 0),
        (&reader, &["ls", "probe/"], 7),
        (&writer, &["put", "probe/n/c", "{}"], 7),
        (&web_user, &["put", "catalog/report/web/10.2.1.7:80", "{}"], 0),
        (&web_user, &["put", "catalog/report/db/10.2.1.7:80", "{}"], 7),
    ] {
        let mut command = launch::kvnode();
        command
            .args(args)
            .args(["--collection", "kvnode/registry", "--endpoint", &node.endpoint()])
            .env("KVNODE_TOKEN", token);
        assert_eq!(command.output().unwrap().status.code(), Some(exit), "{args:?}");
    }
}

#[test]
fn concurrent_checks_of_an_agent_keep_to_the_limit_and_leave_room_for_maintenance() {
    let node = launch::node();
    let add = |i: u32| {
        put(&node, "agent/check/register", &[], &json!({ "Name": i.to_string(), "TTL": "1h" })).status
    };
    assert!((0..60).all(|i| add(i) == 200));
    thread::scope(|scope| (60..80).for_each(|i| drop(scope.spawn(move || add(i)))));
    write(&node, "agent/maintenance?enable=true", Json::Null);
    let checks = read(&node, "agent/checks");
    assert!(checks["_node_maintenance"].is_object() && add(0) == 200, "{checks}");
    write(&node, "catalog/deregister", json!({ "Node": checks["0"]["Node"] }));
    assert_eq!(read(&node, "agent/checks"), json!({}));
}

#[test]
fn a_full_registry_refuses_new_instances_but_not_heartbeats() {
    let node = launch::node_with(&["--max-memory", "64MiB"]);
    write(&node, "agent/service/register", web("1h"));
    let large = |id: usize, tags| {
        put(
            &node,
            "agent/service/register",
            &[],
            &json!({ "Name": "x", "ID": id.to_string(), "Tags": vec!["t"; tags] }),
        )
    };
    assert_eq!((large(0, 10_000).status, large(0, 40_000).status), (413, 413));
    let refusal = (0..100).map(|id| large(id, 7000)).find(|response| response.status != 200).unwrap();
    assert!(refusal.body.contains("the registry is full"), "{refusal:?}");
    write(&node, "agent/check/pass/service:a/1", Json::Null);
}
