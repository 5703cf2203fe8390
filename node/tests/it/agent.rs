//! `kvnode agent` in front of real nodes. The system tests add Docker, Traefik, Vault and Patroni.
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

mod outages;

use crate::common::folder::Folder;
use crate::common::launch::{self, Requests, wait};
use crate::dns::{NXDOMAIN, SERVFAIL, look_up, resolver};
use harness::address::address;
use harness::daemon::Daemon;
use harness::http::{self, Headers, Response};
use harness::poll::block_on;
use harness::process::Node;
use serde_json::{Value as Json, json};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{sleep, spawn};
use std::time::{Duration, Instant};

/// The agent of the host `host`, which advertises 10.2.1.7.
struct Agent {
    process: Daemon,
    ip: Ipv4Addr,
}

impl Agent {
    fn spawn(folder: &Folder, endpoint: &str, flags: &str) -> Agent {
        let ip = address();
        let line = format!(
            "agent --name host --advertise 10.2.1.7 --endpoint {endpoint} --http-listen {ip} --dns-listen {ip}:5300 {flags}"
        );
        let process = Daemon::with_log(
            folder.path(&format!("{ip}.log")),
            folder.kvnode().args(line.split_whitespace()),
        )
        .unwrap();
        Agent { process, ip }.after("serving Consul's API")
    }

    fn start(folder: &Folder, endpoint: &str, flags: &str) -> Agent {
        Agent::spawn(folder, endpoint, flags).after("is alive")
    }

    fn after(self, line: &str) -> Agent {
        launch::wait_for(line, || {
            self.process.log().contains(line).then_some(()).ok_or_else(|| self.process.log())
        });
        self
    }

    fn http(&self, method: &str, path: &str, headers: Headers<'_>, body: &str) -> Response {
        block_on(http::request((self.ip, 8500).into(), method, path, headers, body)).unwrap()
    }

    fn call(&self, method: &str, path: &str, body: &Json) -> Json {
        let response = self.http(method, &format!("/v1/{path}"), &[], &body.to_string());
        assert_eq!(response.status, 200, "{path}: {}", response.body);
        serde_json::from_str(&response.body).unwrap_or_default()
    }

    /// Waits until a check has this state, and an output with this text.
    fn wait_check(&self, id: &str, status: &str, text: &str) {
        launch::wait_for(id, || {
            let check = &self.call("GET", "agent/checks", &Json::Null)[id];
            let is_reached = check["Status"] == status && check["Output"].to_string().contains(text);
            is_reached.then_some(()).ok_or_else(|| check.to_string())
        });
    }

    fn look_up(&self, name: &str) -> (u8, u8) {
        look_up((self.ip, 5300).into(), name)
    }
}

#[test]
fn an_agent_registers_checks_and_resolves_the_services_of_its_host() {
    let (folder, node, port) =
        (Folder::new("agent"), launch::node(), TcpListener::bind("127.0.0.1:0").unwrap());
    let agent = Agent::start(&folder, &node.endpoint(), "--dns-zone consul --meta rack=7");
    let check = json!({ "TCP": port.local_addr().unwrap(), "Interval": "1s" });
    agent.call("PUT", "agent/service/register", &json!({ "Name": "web", "Port": 80, "Check": check }));
    wait("it resolves", || agent.look_up("web.service.consul") == (0, 1));
    let host = &agent.call("GET", "health/service/web", &Json::Null)[0]["Node"];
    assert_eq!([&host["Node"], &host["Address"], &host["Meta"]["rack"]], ["host", "10.2.1.7", "7"]);
    drop(port);
    wait("it is gone", || agent.look_up("web.service.consul") == (NXDOMAIN, 0));

    let largest = "x".repeat(512 << 10);
    assert_eq!(agent.http("PUT", "/v1/kv/a", &[], &largest).status, 200);
    assert!(agent.http("GET", "/v1/kv/a?raw", &[], "").body == largest);
    assert_eq!(agent.http("PUT", "/v1/kv/a", &[], &largest.repeat(4)).status, 413);
}

#[test]
fn the_size_of_values_and_transactions_can_be_raised_at_the_node_and_the_agent() {
    let (folder, node) = (Folder::new("agent"), launch::node_with(&["--consul-request-bytes-max", "2MiB"]));
    let agent = Agent::start(&folder, &node.endpoint(), "--consul-request-bytes-max 1MiB");
    let value = "x".repeat(1 << 20);
    assert_eq!(agent.http("PUT", "/v1/kv/a", &[], &value).status, 200);
    assert!(agent.http("GET", "/v1/kv/a?raw", &[], "").body == value);
    let txn = format!(r#"[{{"KV":{{"Verb":"set","Key":"b","Value":"{value}"}}}}]"#);
    let refused = agent.http("PUT", "/v1/txn", &[], &txn);
    assert!(refused.status == 413 && refused.body.contains("max size: 1048576 bytes"), "{refused:?}");
    assert_eq!(node.http("PUT", "/v1/txn", &[], &txn).status, 200);
}

#[test]
fn pages_of_other_sites_and_other_routes_are_refused() {
    let (folder, node) = (Folder::new("agent"), launch::node());
    let agent = Agent::start(&folder, &node.endpoint(), "");
    let (origin, host) = (("Origin", "http://other.example:8500"), ("Host", "other.example:8500"));
    for (method, path, headers, status) in [
        ("PUT", "/v1/kv/a", &[host][..], 200),
        ("PUT", "/v1/kv/a", &[origin], 403),
        ("PUT", "/v1/kv/a", &[origin, host], 403),
        ("GET", "/v1/kv/a", &[("Accept-Language", "en")], 200),
        ("GET", "/v1/kv/a", &[("Accept-Language", "en"), host], 403),
        ("PUT", "/v1/agent/leave", &[origin], 403),
        ("GET", "/", &[], 200),
        ("GET", "/metrics", &[], 404),
        ("PUT", "/v1/kvnode/heartbeat", &[], 404),
    ] {
        assert_eq!(agent.http(method, path, headers, "").status, status, "{method} {path} {headers:?}");
    }
}

#[test]
fn callers_get_neither_the_token_nor_the_certificate_of_the_agent() {
    for (tls, flags) in
        [("required", ""), ("mutual", "--callers-cert-file nobody.pem --callers-key-file nobody-key.pem")]
    {
        let ip = address();
        let folder = Folder::of_ring("agent", &[ip]);
        folder.makes(&["client", "nobody"]);
        folder.user(&["add", "alice", "--write", "", "--certificate", "alice"]);
        let own = folder.user(&["add", "agent", "--write", "", "--administer"]);
        let token = folder.user(&["add", "app", "--collection", "consul", "--write", "app/"]);
        let token = token.lines().next().unwrap();
        let node = folder.spawn(ip, ip, Some(tls), &["--users", "users.toml"]);
        let flags =
            format!("--token {own} --ca-file ca.pem --cert-file alice.pem --key-file alice-key.pem {flags}");
        let agent = Agent::start(&folder, &node.endpoint(), &flags);
        assert_eq!(folder.alice(&node.endpoint(), &["put", "a", "1"]).0, Some(0));
        wait("the node has loaded the users", || agent.http("GET", "/v1/kv/a", &[], "").status != 503);
        for (key, token, status) in [("app/a", "", 403), ("app/a", token, 200), ("b", token, 403)] {
            let response = agent.http("PUT", &format!("/v1/kv/{key}"), &[("X-Consul-Token", token)], "");
            assert_eq!(response.status, status, "{tls} {key}: {}", response.body);
        }
        assert_eq!(agent.look_up("web.service.kvnode"), (NXDOMAIN, 0));
        for (method, route) in [("PUT", "leave"), ("PUT", "reload"), ("GET", "metrics"), ("GET", "monitor")] {
            assert_eq!(
                agent.http(method, &format!("/v1/agent/{route}?token={token}"), &[], "").status,
                403,
                "{route}"
            );
        }
        agent.call("PUT", &format!("agent/reload?token={own}"), &Json::Null);
        let of_app = format!("Bearer {token}");
        let lookup =
            folder.https(&node, Some("nobody"), "/dns-query", &[("Authorization", &of_app)], Some(""));
        assert_eq!(lookup.unwrap().status, 403);
    }
}

#[test]
fn an_agent_reports_its_memory_and_leaves_with_its_services() {
    let (folder, node) = (Folder::new("agent"), launch::node());
    let mut agent = Agent::start(&folder, &node.endpoint(), "");
    let gauges = agent.call("GET", "agent/metrics", &Json::Null)["Gauges"].to_string();
    assert!(gauges.contains("kvnode_agent_buffered_bytes"), "{gauges}");
    agent.call("PUT", "agent/service/register", &json!({ "Name": "web" }));
    agent.call("PUT", "session/create", &json!({}));
    agent.call("PUT", "agent/leave", &Json::Null);
    assert_eq!(agent.http("PUT", "/v1/session/create", &[], "{}").status, 503, "nothing would end it");
    wait("it exits", || agent.process.ended().is_some_and(|status| status.success()));
    let read = |route| node.http("GET", &format!("/v1/{route}"), &[], "").body;
    assert_eq!([read("catalog/services"), read("catalog/nodes")], ["{}", "[]"]);
    wait("its session ends", || read("session/list") == "[]");
}

#[test]
#[ignore = "slow"]
fn a_caller_follows_the_log_of_the_agent() {
    let (folder, node) = (Folder::new("agent"), launch::node());
    let agent = Agent::start(&folder, &node.endpoint(), "");
    assert_eq!(agent.http("GET", "/v1/agent/monitor?loglevel=loud", &[], "").status, 400);
    let mut log =
        http::open((agent.ip, 8500).into(), "/v1/agent/monitor?loglevel=warn", None, launch::TIMEOUT)
            .unwrap();
    node.kill().unwrap();
    assert!(log.next_chunk().unwrap().unwrap().starts_with(b"[ERROR] cannot report the host"));
}

#[test]
fn an_agent_does_not_act_for_another_host_of_the_same_name() {
    let (folder, node) = (Folder::new("agent"), launch::node());
    let other = json!({ "address": "10.2.1.8", "meta": {}, "version": 0, "results": [] }).to_string();
    wait("the other is alive", || {
        node.http("PUT", "/v1/kvnode/heartbeat", &[("X-Kvnode-Agent", "host")], &other).status == 200
    });
    let agent = Agent::spawn(&folder, &node.endpoint(), "").after("10.2.1.8");
    for (route, status) in [("agent/service/register", 503), ("session/create", 503), ("kv/a", 200)] {
        assert_eq!(agent.http("PUT", &format!("/v1/{route}"), &[], r#"{"Name": "web"}"#).status, status);
    }
}

#[test]
fn an_agent_serves_while_its_engine_is_missing() {
    let (folder, node) = (Folder::new("agent"), launch::node());
    let agent = Agent::start(&folder, &node.endpoint(), "--docker --docker-host ./no.sock")
        .after("no.sock, retrying");
    agent.call("PUT", "session/create", &json!({}));
}

/// A proxy that closes a connection instead of passing on the next `true`, with which a write is
/// acknowledged.
fn losing_one_acknowledgement(node: &Node) -> SocketAddr {
    let (listener, node) = (TcpListener::bind("127.0.0.1:0").unwrap(), node.client_addr());
    let (address, is_armed) = (listener.local_addr().unwrap(), Arc::new(AtomicBool::new(true)));
    let pipe = move |from: &TcpStream, to: &TcpStream, is_response: bool| {
        let (mut from, mut to, is_armed) =
            (from.try_clone().unwrap(), to.try_clone().unwrap(), is_armed.clone());
        spawn(move || {
            let mut buffer = [0; 4096];
            while let Ok(length @ 1..) = from.read(&mut buffer)
                && !(is_response
                    && buffer[..length].windows(4).any(|word| word == b"true")
                    && is_armed.swap(false, Ordering::Relaxed))
                && to.write_all(&buffer[..length]).is_ok()
            {}
            to.shutdown(Shutdown::Both)
        });
    };
    spawn(move || {
        for (client, server) in
            listener.incoming().flatten().zip(std::iter::from_fn(|| TcpStream::connect(node).ok()))
        {
            pipe(&client, &server, false);
            pipe(&server, &client, true);
        }
    });
    address
}

#[test]
fn a_write_whose_response_is_lost_is_not_repeated() {
    let (folder, node) = (Folder::new("agent"), launch::node());
    let agent =
        Agent::start(&folder, &format!("{},{}", losing_one_acknowledgement(&node), node.endpoint()), "");
    let response = agent.http("PUT", "/v1/kv/a", &[], "1");
    assert!(response.status == 504 && response.body.contains("KV-OP-002"), "{response:?}");
    let key = &agent.call("GET", "kv/a", &Json::Null)[0];
    assert_eq!(key["ModifyIndex"], key["CreateIndex"]);
}

#[test]
#[ignore = "slow"]
fn an_agent_that_starts_before_its_ring_resolves_other_names_and_then_joins() {
    let (folder, ip, (_resolver, recursor)) = (Folder::new("agent"), address(), resolver());
    let agent = Agent::spawn(&folder, &ip.to_string(), &format!("--dns-recursor {recursor}"));
    assert_eq!(agent.look_up("mail.service.test"), (0, 1));
    assert_eq!(agent.look_up("web.service.kvnode"), (SERVFAIL, 0));
    assert!(agent.http("PUT", "/v1/kv/a", &[], "").body.starts_with("No known Consul servers"));
    let _node = launch::node_at(ip, ip);
    let agent = agent.after("is alive");
    wait("it serves", || agent.http("PUT", "/v1/kv/a", &[], "").status == 200);
}

#[test]
#[ignore = "slow"]
fn a_host_outlives_the_only_endpoint_of_its_agent_but_not_the_agent() {
    let (folder, [first, second, _third]) = (Folder::new("agent"), launch::ring());
    let agent = Agent::start(&folder, &first.endpoint(), "");
    agent.call("PUT", "agent/service/register", &json!({ "Name": "web" }));
    agent.call("PUT", "session/create", &json!({}));
    agent.call("PUT", "kv/a", &json!(1));
    let index = agent.call("GET", "kv/a", &Json::Null)[0]["ModifyIndex"].clone();
    let counts = || {
        ["/v1/health/service/web?passing", "/v1/session/list"].map(|path| {
            serde_json::from_str::<Vec<Json>>(&second.http("GET", path, &[], "").body).unwrap().len()
        })
    };
    std::thread::scope(|scope| {
        let query =
            scope.spawn(|| agent.call("GET", &format!("kv/a?raw&index={index}&wait=60s"), &Json::Null));
        sleep(Duration::from_secs(2));
        first.signal("STOP").unwrap();
        // Longer than the host's lease.
        sleep(Duration::from_secs(16));
        assert!(!query.is_finished());
        agent.call("PUT", "kv/a", &json!(2));
        assert_eq!(query.join().unwrap(), 2);
    });
    assert_eq!((counts(), agent.look_up("web.service.kvnode")), ([1, 1], (0, 1)));

    drop(agent);
    let died = Instant::now();
    wait("its instance fails and its session ends", || counts() == [0, 0]);
    assert!(died.elapsed() < Duration::from_secs(15), "{:?}", died.elapsed());
}

fn script(name: &str, line: &str) -> Json {
    json!({ "Name": name, "Args": ["sh", "-c", line], "Interval": "1s" })
}

#[test]
fn the_exit_code_of_a_script_is_its_state_and_its_time_and_output_are_bounded() {
    let (folder, node) = (Folder::new("agent"), launch::node());
    let agent = Agent::start(&folder, &node.endpoint(), "--script-checks scripts.json");
    let mut slow = script("slow", "(sleep 1; touch survived) & sleep 20");
    slow["Timeout"] = json!("100ms");
    agent.call("PUT", "agent/check/register", &slow);
    agent.wait_check("slow", "critical", "not ended within 100ms");
    for (name, line, status, text) in [
        ("long", "seq 100000; sleep 1.2", "passing", r"1\n2"),
        ("forks", "sleep 50 & echo low >&2; exit 1", "warning", "low"),
        ("fails", "exit 2", "critical", "exit status: 2"),
    ] {
        agent.call("PUT", "agent/check/register", &script(name, line));
        agent.wait_check(name, status, text);
    }
    assert!(!folder.path("survived").exists());
}

#[test]
fn an_agent_runs_only_the_scripts_that_were_registered_through_it_also_after_a_restart() {
    let (folder, node) = (Folder::new("agent"), launch::node());
    let start = |flags| Agent::start(&folder, &node.endpoint(), flags);
    let (route, foreign) = ("/v1/agent/check/register", script("foreign", "touch foreign").to_string());
    assert_eq!(start("").http("PUT", route, &[], &foreign).status, 403);
    assert_eq!(node.http("PUT", route, &[("X-Kvnode-Agent", "host")], &foreign).status, 501);
    let agent = start("--script-checks scripts.json");
    agent.call("PUT", "agent/check/register", &script("own", "cat state"));
    agent.wait_check("own", "warning", "state");
    agent.call("PUT", "agent/check/register", &script("last", "cat state"));
    drop(agent);
    std::fs::write(folder.path("state"), "restarted").unwrap();
    let agent = start("--script-checks scripts.json");
    agent.wait_check("own", "passing", "restarted");
    agent.wait_check("last", "passing", "restarted");
    agent.call("PUT", "agent/check/deregister/last", &Json::Null);

    assert_eq!(agent.http("PUT", route, &[("Origin", "http://other.example")], &foreign).status, 403);
    let edit = |args: &[&str]| node.run_cli(&[args, &["--collection", "kvnode/registry"]].concat()).1;
    edit(&["put", "probe/host/own", &edit(&["get", "probe/host/own"]).replace("cat state", "touch foreign")]);
    agent.call("PUT", "agent/reload", &Json::Null);
    agent.wait_check("own", "critical", "registered through it");
    assert!(!folder.path("foreign").exists());
    wait("it forgets the command", || std::fs::read_to_string(folder.path("scripts.json")).unwrap() == "[]");
}

/// An engine with one healthy container of the service `web`, and no events.
fn engine_with_one_container() -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let labels = json!({ "kvnode.service": "web", "kvnode.port": "80", "kvnode.address": "10.2.1.9" });
    let list =
        json!([{ "Id": "1", "Names": ["/web"], "State": "running", "Status": "Up", "Labels": labels }]);
    let address = listener.local_addr().unwrap();
    spawn(move || {
        let mut event_streams = Vec::new();
        for mut stream in listener.incoming().flatten() {
            let lines = BufReader::new(&stream).lines().map_while(Result::ok);
            let head: String = lines.take_while(|line| !line.is_empty()).collect();
            let _ = stream.write_all(b"HTTP/1.1 200 OK\r\n\r\n");
            if head.contains("/events") {
                event_streams.push(stream);
            } else {
                let _ =
                    write!(stream, "{}", if head.contains("unhealthy") { json!([]) } else { list.clone() });
            }
        }
    });
    address
}

#[test]
fn maintenance_and_leaving_take_the_containers_of_a_host_out_of_service() {
    let (folder, node) = (Folder::new("agent"), launch::node());
    let flags = format!("--docker --docker-host tcp://{}", engine_with_one_container());
    let agent = Agent::start(&folder, &node.endpoint(), &flags).after("registered web");
    for (enable, answer) in [(true, (NXDOMAIN, 0)), (false, (0, 1))] {
        agent.call("PUT", &format!("agent/maintenance?enable={enable}"), &Json::Null);
        wait("DNS follows", || agent.look_up("web.service.kvnode") == answer);
    }
    agent.call("PUT", "agent/leave", &Json::Null);
    wait("it does not wait for its lease", || agent.process.log().matches("deregistered web").count() == 2);
}

#[test]
fn all_callers_see_the_nodes_as_the_service_consul() {
    let (folder, node) = (Folder::new("agent"), launch::node());
    let agent = Agent::start(&folder, &node.endpoint(), "");
    wait("it is listed", || agent.call("GET", "catalog/services", &Json::Null) == json!({ "consul": [] }));
    let server = &agent.call("GET", "health/service/consul?passing", &Json::Null)[0]["Service"];
    let address = format!("{}:{}", server["Address"].as_str().unwrap(), server["Port"]);
    assert_eq!(agent.call("GET", "status/peers", &Json::Null), json!([address]));
    assert_eq!(node.http("GET", "/v1/catalog/services", &[], "").body, r#"{"consul":[]}"#);
}

#[test]
fn a_ttl_below_a_second_ends_on_time_after_the_last_heartbeat() {
    let (folder, node) = (Folder::new("agent"), launch::node());
    let agent = Agent::start(&folder, &node.endpoint(), "");
    agent.call("PUT", "agent/check/register", &json!({ "Name": "beat", "TTL": "300ms" }));
    // A busy machine can delay a round, but a lease alone never ends this early.
    wait("it expires before its lease", || {
        let first = Instant::now();
        agent.call("PUT", "agent/check/pass/beat", &Json::Null);
        sleep(Duration::from_millis(150));
        let last = Instant::now();
        agent.call("PUT", "agent/check/pass/beat", &Json::Null);
        let was_in_time = first.elapsed() < Duration::from_millis(300);
        agent.wait_check("beat", "critical", "TTL expired");
        assert!(!was_in_time || last.elapsed() >= Duration::from_millis(299));
        was_in_time && last.elapsed() < Duration::from_millis(900)
    });
}
