//! Checks that the ring runs, and those that `kvnode register --keep-failing` reports.

use super::get;
use super::registration::{read, wait_states, write};
use crate::common::folder::Folder;
use crate::common::launch::{self, Requests, wait};
use harness::address::address;
use harness::process::Node;
use serde_json::json;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener};
use std::process::Command;
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

/// An HTTP server with a status that the test sets. Each body is long, and differs from the last.
struct Target {
    address: SocketAddr,
    /// With the status 0, it closes connections without a response.
    state: Arc<Mutex<(u16, Vec<String>)>>,
}

impl Target {
    fn start() -> Target {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let target = Target {
            address: listener.local_addr().unwrap(),
            state: Arc::new(Mutex::new((200, Vec::new()))),
        };
        let state = Arc::clone(&target.state);
        thread::spawn(move || {
            for mut stream in listener.incoming().flatten() {
                let mut request = [0; 4096];
                stream.set_read_timeout(Some(Duration::from_secs(1))).unwrap();
                let length = stream.read(&mut request).unwrap_or(0);
                let (status, requests) = &mut *state.lock().unwrap();
                requests.push(String::from_utf8_lossy(&request[..length]).into_owned());
                let status = if request.starts_with(b"GET /moved ") { 200 } else { *status };
                if status != 0 {
                    let response = format!(
                        "HTTP/1.0 {status} X\r\nLocation: /moved\r\n\r\n{} {}",
                        requests.len(),
                        "x".repeat(5000)
                    );
                    let _ = stream.write_all(response.as_bytes());
                }
            }
        });
        target
    }

    fn url(&self) -> String {
        format!("http://{}/health", self.address)
    }

    fn answer(&self, status: u16) {
        self.state.lock().unwrap().0 = status;
    }

    fn requests(&self) -> Vec<String> {
        self.state.lock().unwrap().1.clone()
    }

    fn wait_requests(&self, more: usize) {
        let count = self.requests().len() + more;
        wait("the checks run", || self.requests().len() >= count);
    }
}

fn has_run_checks(node: &Node) -> bool {
    let metrics = get(node, "/metrics").body;
    metrics.lines().any(|line| line.starts_with("kvnode_health_checks_total") && !line.ends_with(" 0"))
}

#[test]
#[ignore = "slow"]
fn an_http_check_follows_its_status_and_writes_only_changes() {
    let (node, target) = (launch::node(), Target::start());
    let check = json!({
        "HTTP": target.url(), "Interval": "1s", "Method": "POST", "Header": { "X-Key": ["secret"] },
        "DisableRedirects": true,
    });
    write(&node, "agent/service/register", json!({ "Name": "web", "Check": check }));
    let passing = wait_states(&node, "web", &["passing"]);
    assert_eq!(passing[0]["Output"].as_str().unwrap().len(), 512);
    target.wait_requests(2);
    assert_eq!(read(&node, "health/checks/web"), passing);
    for (status, state) in [(302, "critical"), (429, "warning"), (0, "critical"), (204, "passing")] {
        target.answer(status);
        wait_states(&node, "web", &[state]);
    }
    assert!(
        target
            .requests()
            .iter()
            .all(|request| request.starts_with("POST /health ") && request.contains("X-Key: secret"))
    );
}

#[test]
fn a_check_follows_a_redirect_unless_that_is_disabled_or_endless() {
    let (node, target) = (launch::node(), Target::start());
    target.answer(307);
    let checks = json!([
        { "HTTP": target.url(), "Interval": "1s", "OutputMaxSize": 14 },
        { "HTTP": target.url(), "Interval": "1s", "Status": "passing", "DisableRedirects": true },
        { "HTTP": target.url(), "Interval": "1s", "Status": "passing", "Method": "POST" },
    ]);
    write(&node, "agent/service/register", json!({ "Name": "web", "Checks": checks }));
    let checks = wait_states(&node, "web", &["passing", "critical", "critical"]);
    assert_eq!(checks[0]["Output"], "it answers 200");
    assert_eq!(checks[2]["Output"], "it still redirects after 10 requests");
}

#[test]
fn a_check_sends_the_login_of_its_url_and_the_length_of_an_empty_body() {
    let (node, target) = (launch::node(), Target::start());
    let url = format!("http://ops:secret@{}/a b?c=\"d\"", target.address);
    let check = json!({ "HTTP": url, "Interval": "1s", "Method": "POST" });
    write(&node, "agent/service/register", json!({ "Name": "web", "Check": check }));
    assert!(!wait_states(&node, "web", &["passing"]).to_string().contains("secret"));
    let request = &target.requests()[0];
    for part in ["POST /a%20b?c=%22d%22 ", "Authorization: Basic b3BzOnNlY3JldA==", "Content-Length: 0"] {
        assert!(request.contains(part), "{request}");
    }
}

#[test]
#[ignore = "slow"]
fn an_unverified_target_may_have_a_key_that_cannot_be_verified() {
    let (node, folder) = (launch::node(), Folder::new("consul-check-keys"));
    let openssl = |args: &str| {
        let mut command = Command::new("openssl");
        command.current_dir(folder.path("")).args(args.split(' '));
        command
    };
    let request =
        "req -x509 -nodes -subj /CN=web -keyout key -out cert -newkey ec -pkeyopt ec_paramgen_curve:P-521";
    assert!(openssl(request).output().unwrap().status.success());
    let ip = address();
    let mut server = openssl(&format!("s_server -www -key key -cert cert -accept {ip}:8443"));
    let _running = Node::spawn(&mut server, ip).unwrap();
    let check = json!({ "HTTP": format!("https://{ip}:8443"), "Interval": "1s", "TLSSkipVerify": true });
    write(&node, "agent/service/register", json!({ "Name": "web", "Check": check }));
    wait_states(&node, "web", &["passing"]);
}

#[test]
fn tcp_grpc_and_tls_checks_reach_real_servers() {
    let (node, ip) = (launch::node(), address());
    let folder = Folder::of_ring("consul-tls-checks", &[ip]);
    let secure = folder.spawn(ip, ip, Some("required"), &[]);
    let (own, https) = (node.endpoint(), format!("https://{}/readyz", secure.endpoint()));
    let checks = [
        json!({ "TCP": own }),
        json!({ "GRPC": own }),
        json!({ "GRPC": format!("{own}/no.Such") }),
        json!({ "HTTP": https }),
        json!({ "HTTP": https, "TLSSkipVerify": true }),
        json!({ "GRPC": secure.endpoint(), "GRPCUseTLS": true, "TLSSkipVerify": true }),
    ];
    let states = ["passing", "passing", "critical", "critical", "passing", "passing"];
    let checks = checks.into_iter().zip(states).map(|(mut check, state)| {
        (check["Interval"], check["Status"]) =
            ("1s".into(), if state == "passing" { "critical" } else { "passing" }.into());
        check
    });
    write(&node, "agent/service/register", json!({ "Name": "web", "Checks": checks.collect::<Vec<_>>() }));
    wait_states(&node, "web", &states);
}

#[test]
#[ignore = "slow"]
fn checks_spread_over_the_nodes_and_move_when_one_dies() {
    let ([first, second, third], target) = (launch::ring(), Target::start());
    let checks = vec![json!({ "HTTP": target.url(), "Interval": "1s" }); 40];
    write(&first, "agent/service/register", json!({ "Name": "web", "Checks": checks }));
    wait_states(&first, "web", &["passing"; 40]);
    wait("every node has a share", || [&first, &second, &third].into_iter().all(has_run_checks));
    first.kill().unwrap();
    target.answer(0);
    wait_states(&second, "web", &["critical"; 40]);
    wait("it is no longer published", || third.run_cli(&["services"]) == (Some(0), String::new()));
}

#[test]
#[ignore = "slow"]
fn what_a_node_finds_while_it_is_cut_off_marks_nothing_critical() {
    let (nodes, target) = (launch::ring::<3>(), Target::start());
    let checks = vec![json!({ "HTTP": target.url(), "Interval": "1s" }); 40];
    write(&nodes[0], "agent/service/register", json!({ "Name": "web", "Checks": checks }));
    let before = wait_states(&nodes[0], "web", &["passing"; 40]);
    nodes[1..].iter().for_each(|node| node.signal("STOP").unwrap());
    target.answer(0);
    target.wait_requests(1);
    thread::sleep(Duration::from_secs(3));
    target.answer(200);
    nodes[1..].iter().for_each(|node| node.signal("CONT").unwrap());
    target.wait_requests(120);
    assert_eq!(wait_states(&nodes[0], "web", &["passing"; 40]), before, "no check was written");
}

#[test]
#[ignore = "slow"]
fn an_instance_that_stays_critical_is_deregistered_after_at_least_a_minute() {
    let (node, began) = (launch::node(), Instant::now());
    for status in ["passing", "critical"] {
        let check = json!({ "TTL": "1h", "Status": status, "DeregisterCriticalServiceAfter": "1s" });
        write(&node, "agent/service/register", json!({ "Name": "web", "ID": status, "Check": check }));
    }
    thread::sleep(Duration::from_secs(55));
    wait_states(&node, "web", &["passing"]);
    assert!(began.elapsed() >= Duration::from_mins(1));
}

#[test]
#[ignore = "slow"]
fn register_lists_a_failing_instance_only_with_the_flag() {
    let (node, target) = (launch::node(), Target::start());
    let register = |name, flags: &[&str]| {
        let mut command = launch::kvnode();
        command.args(["register", name, "10.2.1.7:80", "--interval", "1s", "--endpoint", &node.endpoint()]);
        command
            .args(["--health", &target.url(), "--health", &format!("tcp://{}", node.endpoint())])
            .args(flags);
        Node::spawn(&mut command, address()).unwrap()
    };
    let (kept, _plain) = (register("kept", &["--keep-failing"]), register("plain", &[]));
    for (status, state, healthy) in [
        (200, "passing", 2),
        (429, "warning", 1),
        (503, "critical", 0),
        (200, "passing", 2),
        (500, "critical", 0),
    ] {
        target.answer(status);
        let checks = wait_states(&node, "kept", &[state, "passing"]);
        assert!(checks[0]["Output"].as_str().unwrap().contains(&status.to_string()));
        wait_states(&node, "plain", if status == 200 { &["passing"] } else { &[] });
        wait("only healthy ones have a key", || {
            node.run_cli(&["ls", "--collection", "services"]).1.matches("/10.2.1.7:80").count() == healthy
        });
    }
    kept.signal("TERM").unwrap();
    wait_states(&node, "kept", &[]);
}
