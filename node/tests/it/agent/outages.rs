//! An agent owns its host's registrations: it answers for them without a ring, and writes them back.

use super::{Agent, script};
use crate::common::folder::Folder;
use crate::common::launch::{self, Requests, wait, wait_for};
use crate::common::rooted::ROOT_TOKEN;
use harness::address::{address, addresses};
use harness::http;
use harness::poll::ensure;
use harness::process::Node;
use serde_json::{Value as Json, json};
use std::fs;
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt;

const OUTAGE: &str = "cannot report the host";

impl Agent {
    fn register(&self, name: &str, check: &Json) {
        self.call("PUT", "agent/service/register", &json!({ "Name": name, "Port": 80, "Check": check }));
    }

    fn put(&self, route: &str) {
        self.call("PUT", &format!("agent/{route}"), &Json::Null);
    }

    fn status(&self, method: &str, route: &str, token: &str, body: &str) -> u16 {
        self.http(method, &format!("/v1/agent/{route}"), &[("X-Consul-Token", token)], body).status
    }

    fn health(&self, service: &str) -> u16 {
        self.status("GET", &format!("health/service/name/{service}"), "", "")
    }
}

/// Waits until the ring has exactly these instances, each as `NAME HEALTH`.
#[track_caller]
fn wait_instances(node: &Node, flags: &[&str], expected: &[&str]) {
    wait_for("the ring has the instances", || {
        let listed = node.run_cli(&[&["services", "--all"], flags].concat()).1;
        let lines = listed.lines().filter(|line| !line.starts_with(' '));
        let found = Vec::from_iter(lines.map(|line| line.replace(" 10.2.1.7:80", "")));
        ensure(found == expected, || listed.clone())
    });
}

#[test]
#[ignore = "slow"]
fn without_a_quorum_an_agent_runs_checks_and_takes_changes_that_the_ring_gets_later() {
    let (folder, nodes) = (Folder::new("agent"), launch::ring::<3>());
    let (agent, port) =
        (Agent::start(&folder, &nodes[0].endpoint(), ""), TcpListener::bind("127.0.0.1:0").unwrap());
    let tcp = json!({ "TCP": port.local_addr().unwrap(), "Interval": "1s" });
    agent.register("web", &tcp);
    agent.register("job", &json!({ "TTL": "1h" }));
    agent.register("old", &Json::Null);
    wait_instances(&nodes[0], &[], &["job critical", "old passing", "web passing"]);
    let read = || {
        ["services?filter=Service!=old", "service/web"]
            .map(|route| agent.call("GET", &format!("agent/{route}"), &Json::Null))
    };
    let before = read();

    nodes[1..].iter().for_each(|node| node.signal("STOP").unwrap());
    assert_eq!((agent.health("web"), agent.health("job"), read()), (200, 503, before));
    agent.put("check/pass/service:job");
    agent.put("service/deregister/old");
    agent.register("new", &tcp);
    wait("the new check runs", || agent.health("new") == 200);
    drop(port);
    wait("the old check runs", || agent.health("web") == 503);
    assert_eq!([agent.health("job"), agent.health("old")], [200, 404]);
    assert_eq!(
        agent
            .http("PUT", "/v1/agent/maintenance?enable=true", &[("Origin", "http://other.example")], "")
            .status,
        403
    );

    nodes[1..].iter().for_each(|node| node.signal("CONT").unwrap());
    wait_instances(&nodes[0], &[], &["job passing", "new critical", "web critical"]);
}

#[test]
#[ignore = "slow"]
fn a_new_ring_gets_what_was_not_deregistered_even_if_the_agent_has_restarted_too() {
    let (folder, node) = (Folder::new("agent"), launch::node());
    let (ip, flags) = (node.ip(), "--state-dir state --script-checks scripts.json");
    let agent = Agent::start(&folder, &node.endpoint(), flags);
    ["drained", "gone", "removed"].iter().for_each(|name| agent.register(name, &Json::Null));
    agent.put("service/maintenance/drained?enable=true&reason=a%26b");
    agent.put("service/deregister/gone");
    node.http("PUT", "/v1/catalog/deregister", &[], r#"{"Node": "host", "ServiceID": "removed"}"#);
    agent.register("web", &script("own", "true"));
    let expected = ["drained critical", "web passing"];
    wait_instances(&node, &[], &expected);
    let node = launch::recreate(node);
    wait_instances(&node, &[], &expected);

    drop((agent, node));
    let mode = |name| fs::metadata(folder.path(name)).unwrap().permissions().mode() & 0o777;
    assert_eq!([mode("state"), mode("state/registrations.json")], [0o700, 0o600]);
    let agent = Agent::spawn(&folder, &ip.to_string(), flags);
    wait("it answers without any node", || agent.health("web") == 200);
    let node = launch::node_at(ip, ip);
    wait_instances(&node, &[], &expected);
    wait("the reason is back", || {
        node.http("GET", "/v1/health/checks/drained", &[], "").body.contains("a&b")
    });
    agent.put("leave");
    assert!(!fs::read_to_string(folder.path("state/registrations.json")).unwrap().contains("web"));
}

#[test]
#[ignore = "slow"]
fn a_restored_ring_gets_the_changes_since_its_backup() {
    let (folder, node) = (Folder::new("agent"), launch::node());
    let (agent, ip, file) = (Agent::start(&folder, &node.endpoint(), ""), node.ip(), folder.path("backup"));
    agent.register("job", &json!({ "TTL": "1h" }));
    agent.register("old", &Json::Null);
    assert_eq!(node.run_cli(&["backup", file.to_str().unwrap()]).0, Some(0));
    agent.put("check/pass/service:job");
    agent.put("service/deregister/old");
    agent.register("new", &Json::Null);
    drop(node);
    let node = launch::ready(launch::spawn(ip, &[ip], &["--await-restore"]));
    let agent = agent.after("moving to the ring");
    assert_eq!(agent.health("new"), 200);
    assert_eq!(node.run_cli(&["restore", file.to_str().unwrap()]).0, Some(0));
    wait_instances(&node, &[], &["job passing", "new passing"]);
}

#[test]
#[ignore = "slow"]
fn a_stray_ring_stays_empty_while_a_node_of_the_former_ring_answers() {
    let (folder, [first, second, third], ip) = (Folder::new("agent"), launch::ring(), address());
    let flags = format!("--docker --docker-host tcp://{}", super::engine_with_one_container());
    let agent = Agent::start(&folder, &format!("{ip},{}", first.endpoint()), &flags).after("registered web");
    agent.register("db", &Json::Null);
    let stray = launch::node_at(ip, ip);
    [&second, &third].iter().for_each(|node| node.signal("STOP").unwrap());
    let agent = agent.after("their lease has ended");
    assert_ne!(agent.http("PUT", "/v1/kv/a", &[], "1").status, 200);
    assert_eq!(agent.look_up("db.service.kvnode"), (0, 1));
    assert_eq!(stray.run_cli(&["collection", "list"]), (Some(0), String::new()));
    drop((first, second, third));
    wait_instances(&stray, &[], &["db passing", "web 10.2.1.9:80 passing"]);
}

#[test]
#[ignore = "slow"]
fn a_registration_that_a_salvage_has_lost_returns() {
    let (folder, ips) = (Folder::new("agent"), addresses::<3>());
    let ring = folder.durable_nodes(&ips);
    let mut nodes = ring.start_nodes().unwrap();
    let agent = Agent::start(&folder, &launch::endpoints(&nodes), "");
    drop(nodes.remove(0));
    agent.register("web", &Json::Null);
    wait_instances(&nodes[0], &[], &["web passing"]);
    drop(nodes);
    let survivor = ring.spawn_node(0).unwrap();
    for lost in &ips[1..] {
        wait("it is pending", || survivor.run_cli(&["remove", &lost.to_string(), "--yes"]).0 == Some(8));
    }
    wait("it is salvaged", || {
        survivor.run_cli(&["salvage", "--yes"]);
        survivor.is_ready()
    });
    wait_instances(&survivor, &[], &["web passing"]);
}

#[test]
#[ignore = "slow"]
fn an_agent_lends_no_rights_during_an_outage_or_after_it() {
    let (folder, ip) = (Folder::new("agent"), address());
    let add = |name: &str, flags: &[&str]| {
        let printed = folder.user(&[&["add", name, "--collection", "services"], flags].concat());
        printed.lines().next().unwrap().to_owned()
    };
    let own = add("agent", &["--write", "", "--checks", "--monitor"]);
    let [web, db, unseen, revoked] = [("web", "web/"), ("db", "db/"), ("unseen", ""), ("revoked", "")]
        .map(|(name, prefix)| add(name, &["--write", prefix]));
    let start = || launch::ready(folder.spawn(ip, ip, None, &["--users", "users.toml"]));
    let node = start();
    let agent = Agent::start(&folder, &node.endpoint(), &format!("--token {own} --timeout 2s"));
    let service = |name| json!({ "Name": name, "Port": 80 }).to_string();
    for (name, token) in [("web", &web), ("db", &db)] {
        assert_eq!(agent.status("PUT", "service/register", token, &service(name)), 200);
    }
    let log = http::open(
        (agent.ip, 8500).into(),
        &format!("/v1/agent/monitor?token={revoked}"),
        None,
        launch::TIMEOUT,
    );
    assert_eq!(agent.status("GET", "services", &revoked, ""), 200);
    folder.user(&["remove", "revoked"]);
    log.unwrap().text().expect("the log ends with its user");
    assert_eq!(agent.status("GET", "services", &revoked, ""), 403);

    drop(node);
    let agent = agent.after(OUTAGE);
    let probed =
        json!({ "Name": "web", "Check": { "TCP": format!("{ip}:80"), "Interval": "1s" } }).to_string();
    for (method, route, token, body, status) in [
        ("GET", "service/web", web.as_str(), "", 200),
        ("GET", "service/db", &web, "", 404),
        ("GET", "metrics", &web, "", 403),
        ("PUT", "service/deregister/db", &web, "", 403),
        ("PUT", "maintenance?enable=true", &web, "", 403),
        ("PUT", "service/register", &web, &probed, 403),
        ("GET", "services", &unseen, "", 500),
        ("GET", "services", &revoked, "", 500),
        ("GET", "services", "", "", 500),
    ] {
        assert_eq!(agent.status(method, route, token, body), status, "{route}");
    }

    let users = fs::read(folder.path("users.toml")).unwrap();
    folder.user(&["remove", "db"]);
    let (node, _agent) = (start(), agent.after("cannot write the instance \"db\" back"));
    wait_instances(&node, &["--token", &own], &["web passing"]);
    fs::write(folder.path("users.toml"), users).unwrap();
    wait_instances(&node, &["--token", &own], &["db passing", "web passing"]);
}

#[test]
#[ignore = "slow"]
fn a_token_expires_during_an_outage() {
    let folder = Folder::new("agent");
    let [node] = folder.rooted_ring(&[]);
    let agent = Agent::start(&folder, &node.endpoint(), &format!("--token {ROOT_TOKEN} --timeout 2s"));
    let token = folder.root(&node, "user add app --read '' --expires 15s").ok();
    let status = || agent.status("GET", "services", &token, "");
    wait("the node knows the token", || status() == 200);
    drop(node);
    assert_eq!(status(), 200);
    wait("it expires", || status() == 500);
}

#[test]
#[cfg(target_os = "linux")]
fn damaged_and_unwritable_files_stop_nothing() {
    use rustix::process::{Pid, Resource, Rlimit, getrlimit, prlimit};
    let (folder, node) = (Folder::new("agent"), launch::node());
    for file in ["registrations.json", "scripts.json"] {
        fs::write(folder.path(file), [0; 40]).unwrap();
    }
    let agent = Agent::start(&folder, &node.endpoint(), "--state-dir . --script-checks scripts.json");
    assert_eq!(agent.process.log().matches("it is damaged").count(), 2);
    agent.register("old", &Json::Null);
    let saved = || fs::read_to_string(folder.path("registrations.json")).unwrap_or_default();
    wait("it is saved", || saved().contains("old"));
    assert_eq!(fs::metadata(folder.path("registrations.json")).unwrap().permissions().mode() & 0o777, 0o600);
    // Like a full disk, a limit of 0 makes every write fail.
    let limit_files = |bytes| {
        let pid = Pid::from_raw(agent.process.pid().try_into().unwrap());
        prlimit(pid, Resource::Fsize, Rlimit { current: bytes, ..getrlimit(Resource::Fsize) }).unwrap();
    };
    limit_files(Some(0));
    agent.register("web", &script("own", "true"));
    wait("the script runs", || agent.health("web") == 200);
    assert!(saved().contains("old") && !saved().contains("web"));
    agent.put("service/deregister/old");
    wait("the outdated file is gone", || saved().is_empty());
    limit_files(getrlimit(Resource::Fsize).current);
    agent.put("reload");
    wait("it is written again", || saved().contains("web"));
}

#[test]
fn a_heartbeat_that_arrives_after_the_last_one_does_not_bring_the_host_back() {
    let node = launch::node();
    let send = |process, is_leaving| {
        let headers = [("X-Kvnode-Agent", "host"), ("X-Kvnode-Agent-Secret", process)];
        let body = json!({ "address": "10.2.1.7", "is_leaving": is_leaving }).to_string();
        node.http("PUT", "/v1/kvnode/heartbeat", &headers, &body).status
    };
    wait("it is alive", || send("1", false) == 200);
    assert_eq!([send("1", true), send("1", false)], [200, 410]);
    assert_eq!(node.http("GET", "/v1/catalog/nodes", &[], "").body, "[]");
    assert_eq!([send("2", false), send("1", true)], [200, 200]);
    assert!(node.http("GET", "/v1/catalog/nodes", &[], "").body.contains("host"), "the next process stays");
}
