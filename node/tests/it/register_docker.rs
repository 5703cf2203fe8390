//! `kvnode register --docker`, against a stand-in for the engine. The system tests use real engines.
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use crate::background::Background;
use crate::common::folder::Folder;
use crate::common::launch::{self, Requests, wait};
use harness::process::Node;
use serde_json::{Value, json};
use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex};

#[derive(Default)]
struct State {
    containers: Vec<Value>,
    unhealthy: Vec<Value>,
    subscribers: Vec<TcpStream>,
    is_down: bool,
    fails_to_list_networks: bool,
}

struct Engine {
    url: String,
    state: Arc<Mutex<State>>,
}

impl Engine {
    fn start() -> Engine {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let engine =
            Engine { url: format!("tcp://{}", listener.local_addr().unwrap()), state: Arc::default() };
        let state = engine.state.clone();
        std::thread::spawn(move || listener.incoming().flatten().for_each(|stream| answer(stream, &state)));
        engine
    }

    /// Lists one container of the service `web` for each number, at 10.9.8.NUMBER.
    fn run(&self, numbers: &[u8]) {
        self.state.lock().unwrap().containers = numbers.iter().map(|n| container(*n, "web")).collect();
        self.emit("health_status: healthy", 0, "");
    }

    fn emit(&self, action: &str, number: u8, signal: &str) {
        let event = json!({ "Action": action, "Actor": { "ID": number.to_string(), "Attributes": { "signal": signal } } });
        self.state.lock().unwrap().subscribers.retain_mut(|stream| writeln!(stream, "{event}").is_ok());
    }

    fn set_down(&self, is_down: bool) {
        let mut state = self.state.lock().unwrap();
        state.is_down = is_down;
        state.subscribers.clear();
    }

    fn register(&self, node: &Node, ttl: &str) -> Background {
        let command = ["kvnode", "register", "--docker", "--docker-host", &self.url, "--ttl", ttl];
        let process = Background::start(&node.ip().to_string(), &command);
        wait("it follows the events", || !self.state.lock().unwrap().subscribers.is_empty());
        process
    }
}

fn container(number: u8, service: &str) -> Value {
    json!({
        "Id": number.to_string(),
        "Names": [format!("/c{number}")],
        "Labels": { "kvnode.service": service },
        "Ports": [{ "PrivatePort": 80 }],
        "NetworkSettings": { "Networks": {
            "bridge": { "IPAddress": "172.17.0.2" },
            "ring": { "IPAddress": format!("10.9.8.{number}") },
        } },
    })
}

fn answer(mut stream: TcpStream, state: &Mutex<State>) {
    let head: Vec<String> =
        BufReader::new(&stream).lines().map_while(Result::ok).take_while(|l| !l.is_empty()).collect();
    let path = head.first().and_then(|line| line.split([' ', '?']).nth(1)).unwrap_or_default();
    let mut state = state.lock().unwrap();
    if state.is_down || stream.write_all(b"HTTP/1.0 200 OK\r\n\r\n").is_err() {
        return;
    }
    let body = match path {
        "/events" => return state.subscribers.push(stream),
        "/containers/json" if head[0].contains("unhealthy") => json!(state.unhealthy),
        // As in Podman, no filter selects the containers without a health check.
        "/containers/json" if head[0].contains("health") => json!([]),
        "/containers/json" => json!([&state.containers[..], &state.unhealthy].concat()),
        "/networks" if state.fails_to_list_networks => return,
        "/networks" => {
            json!([{ "Name": "bridge", "Driver": "bridge" }, { "Name": "ring", "Driver": "overlay" }])
        }
        _ => {
            json!({ "Config": { "StopSignal": "SIGQUIT", "ExposedPorts": { "80/tcp": {} }, "Labels": { "kvnode.service": "web" } } })
        }
    };
    let _ = write!(stream, "{body}");
}

fn await_registered(node: &Node, numbers: &[u8]) {
    let expected: String = numbers.iter().map(|n| format!("web 10.9.8.{n}:80\n")).collect();
    wait(&format!("{numbers:?} are registered"), || node.run_cli(&["services"]).1 == expected);
}

#[test]
fn containers_are_registered_until_they_get_their_stop_signal() {
    let (node, engine) = (launch::node(), Engine::start());
    engine.run(&[1]);
    let register = engine.register(&node, "1h");
    await_registered(&node, &[1]);
    engine.run(&[1, 2, 3]);
    await_registered(&node, &[1, 2, 3]);
    // SIGHUP only makes the first reload its settings.
    engine.emit("kill", 1, "1");
    engine.emit("kill", 2, "3");
    await_registered(&node, &[1, 3]);
    engine.emit("start", 2, "");
    await_registered(&node, &[1, 2, 3]);

    engine.state.lock().unwrap().containers = vec![container(3, "web"), container(4, "Not a name")];
    engine.emit("die", 1, "");
    await_registered(&node, &[3]);
    register.await_output("the container c4 is not registered: its label kvnode.service=\"Not a name\"");
}

#[test]
#[ignore = "slow"]
fn entries_follow_restarts_of_the_engine_the_ring_and_the_command() {
    let (node, engine) = (launch::node(), Engine::start());
    engine.run(&[1, 2]);
    let mut register = engine.register(&node, "1h");
    await_registered(&node, &[1, 2]);

    engine.set_down(true);
    register.await_output("cannot follow the Docker engine");
    engine.run(&[2, 3]);
    await_registered(&node, &[1, 2]);
    engine.set_down(false);
    await_registered(&node, &[2, 3]);

    assert_eq!(node.run_cli(&["del", "web/10.9.8.2:80", "--collection", "services"]).0, Some(0));
    await_registered(&node, &[2, 3]);
    let node = launch::recreate(node);
    await_registered(&node, &[2, 3]);

    register.signal("TERM");
    assert_eq!(register.exit_code(), Some(0));
    await_registered(&node, &[2, 3]);
    engine.set_down(false);
    let successor = engine.register(&node, "1h");
    successor.await_output("registered web at 10.9.8.3:80");
    engine.run(&[]);
    await_registered(&node, &[]);
}

#[test]
fn containers_are_followed_while_the_engine_cannot_list_its_networks() {
    let (node, engine) = (launch::node(), Engine::start());
    engine.run(&[1]);
    let register = engine.register(&node, "1h");
    await_registered(&node, &[1]);
    engine.state.lock().unwrap().fails_to_list_networks = true;
    engine.run(&[2]);
    await_registered(&node, &[2]);

    let mut in_new_network = container(3, "web");
    in_new_network["NetworkSettings"]["Networks"]["new"] = json!({ "IPAddress": "172.18.0.2" });
    engine.state.lock().unwrap().containers = vec![in_new_network, container(4, "web")];
    engine.emit("start", 3, "");
    await_registered(&node, &[3, 4]);
    register.await_output("cannot read the networks of the Docker engine");
}

#[test]
#[ignore = "slow"]
fn a_container_that_the_user_may_not_register_holds_up_no_other() {
    let (folder, engine) = (Folder::new("docker-denied"), Engine::start());
    let user = |verb, prefix| {
        let args = ["user", verb, "host", "--users", "users", "--collection", "services", "--write", prefix];
        let output = folder.kvnode().args(args).args(["--read", ""]).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    let token = format!("KVNODE_TOKEN={}", user("add", "web/").trim());
    let node = launch::node_with(&["--users", folder.path("users").to_str().unwrap()]);
    engine.state.lock().unwrap().containers = vec![container(1, "mail"), container(2, "web")];
    let command = [&token, "kvnode", "register", "--docker", "--docker-host", &engine.url];
    let register = Background::start(&node.endpoint(), &command);
    register.await_output("registered web at 10.9.8.2:80");
    user("grant", "mail/");
    register.await_output("registered mail at 10.9.8.1:80");
    let output = register.output();
    let counts = ["cannot register mail", "registered web"].map(|line| output.matches(line).count());
    assert_eq!(counts, [1, 1], "{output}");
}

#[test]
fn an_address_that_has_moved_to_another_engine_stays_registered() {
    let (node, [old, new]) = (launch::node(), [Engine::start(), Engine::start()]);
    let registers = [old.register(&node, "1h"), new.register(&node, "1h")];
    old.run(&[1]);
    registers[0].await_output("registered web at 10.9.8.1:80");
    new.run(&[1]);
    registers[1].await_output("registered web at 10.9.8.1:80");
    // Stopped, it cannot restore an entry that the other deletes.
    registers[1].signal("STOP");
    old.run(&[]);
    registers[0].await_output("deregistered web at 10.9.8.1:80");
    let listed = node.run_cli(&["services"]).1;
    registers[1].signal("CONT");
    assert_eq!(listed, "web 10.9.8.1:80\n");
}

#[test]
fn with_the_flag_an_unhealthy_container_is_listed_as_critical() {
    let (node, engine) = (launch::node(), Engine::start());
    engine.state.lock().unwrap().unhealthy = vec![container(1, "web")];
    let command = ["kvnode", "register", "--docker", "--docker-host", &engine.url, "--keep-failing"];
    let _register = Background::start(&node.ip().to_string(), &command);
    let all = || node.run_cli(&["services", "--all"]).1;
    wait("it is critical", || all().starts_with("web 10.9.8.1:80 critical\n"));
    await_registered(&node, &[]);
    engine.state.lock().unwrap().unhealthy.clear();
    engine.run(&[1]);
    wait("it passes", || all() == "web 10.9.8.1:80 passing\n");
    engine.run(&[]);
    wait("it is gone", || all().is_empty());
}

#[test]
fn a_port_that_the_list_lacks_is_found_and_a_published_one_is_advertised() {
    let (node, engine) = (launch::node(), Engine::start());
    let (mut unlisted, mut published) = (container(1, "web"), container(2, "web"));
    unlisted["Ports"] = Value::Null;
    published["Ports"] = json!([{ "PrivatePort": 8080, "PublicPort": 80 }]);
    published["NetworkSettings"]["Networks"]["ring"] = json!({});
    engine.state.lock().unwrap().containers = vec![unlisted, published];
    let command = ["kvnode", "register", "--docker", "--docker-host", &engine.url, "--advertise", "10.9.8.7"];
    let _register = Background::start(&node.endpoint(), &command);
    await_registered(&node, &[1, 7]);
}

#[test]
fn an_engine_that_is_missing_at_the_start_is_an_error() {
    let node = launch::node();
    let command = ["kvnode", "register", "--docker", "--docker-host", "./no.sock"];
    let mut register = Background::start(&node.ip().to_string(), &command);
    assert_eq!(register.exit_code(), Some(6));
    assert!(register.output().contains("Docker engine at unix://./no.sock"), "{}", register.output());
}
