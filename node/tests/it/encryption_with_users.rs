//! Every kind of client over TLS with authentication, against one shared ring.
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use crate::common::folder::{ExitAndOutput, Folder, TLS_FLAGS, run};
use crate::common::launch::{self, wait_for};
use client::{Client, Edit, Span, Value};
use harness::address::{address, addresses};
use harness::http::Headers;
use harness::process::Node;
use std::io::Write;
use std::net::TcpStream;
use std::time::Duration;

/// The clients of a ring of three with one users file: `root` has a token and `alice` has a certificate.
struct Clients {
    folder: Folder,
    nodes: Vec<Node>,
    root: String,
}

/// Waits until a command of this user shows three nodes, of which one may fail.
fn wait_fully_replicated(folder: &Folder, endpoint: &str, token: &str) {
    wait_for("the ring is fully replicated", || {
        let (_, text) = run_as(folder, endpoint, token, &["status", "-o", "json"]);
        let is_complete = text.contains("\"tolerated_failures\":1") && text.contains("\"members_alive\":3");
        if is_complete { Ok(()) } else { Err(text) }
    });
}

fn run_as(folder: &Folder, endpoint: &str, token: &str, args: &[&str]) -> ExitAndOutput {
    let mut command = folder.kvnode();
    command.args(["--endpoint", endpoint, "--ca-file", "ca.pem", "--timeout", "10s"]);
    run(command.env("KVNODE_TOKEN", token).args(args))
}

impl Clients {
    fn start(name: &str) -> Clients {
        let ips = addresses::<3>();
        let folder = Folder::of_ring(name, &ips);
        let root = folder.user(&["add", "root", "--write", "", "--administer"]);
        let certified =
            ["add", "alice", "--certificate", "alice", "--read", "", "--write", "w/", "--monitor"];
        folder.user(&certified);
        folder.user(&["grant", "alice", "--collection", "w/locks", "--write", ""]);
        let ring =
            folder.hosts(launch::new_ring_at(&ips)).flags(&TLS_FLAGS).flags(&["--users", "users.toml"]);
        let nodes = ring.spawn_nodes().unwrap();
        wait_fully_replicated(&folder, &nodes[0].endpoint(), &root);
        Clients { folder, nodes, root }
    }

    /// Runs a command as root against the second node.
    fn root(&self, args: &[&str]) -> ExitAndOutput {
        run_as(&self.folder, &format!("https://{}", self.nodes[1].endpoint()), &self.root, args)
    }

    fn alice(&self, args: &[&str]) -> ExitAndOutput {
        self.folder.alice(&format!("https://{}", self.nodes[2].endpoint()), args)
    }

    fn commands(&self) {
        assert_eq!(self.root(&["put", "x", "v"]).0, Some(0));
        assert_eq!(self.alice(&["put", "w/1", "v"]).0, Some(0));
        assert_eq!(self.alice(&["get", "x"]), (Some(0), "v\n".to_owned()));
        let (code, output) = self.alice(&["put", "x", "w"]);
        assert!(
            code == Some(7) && output.contains("KV-ACC-003") && output.contains("write \"x\""),
            "{output}"
        );
        let (code, output) = run_as(&self.folder, &self.nodes[0].endpoint(), "", &["get", "x"]);
        assert!(code == Some(7) && output.contains("KV-ACC-002"), "{output}");

        let bench = ["bench", "--clients", "2", "--duration", "200ms", "--keys", "9", "-o", "json"];
        // On a busy machine, so short a run can end before its first read or write.
        launch::wait("it reads and writes", || {
            let (code, output) = self.root(&bench);
            assert_eq!(code, Some(0), "{output}");
            !output.contains("\"done\":0")
        });
        let (code, output) = self.root(&["healthcheck"]);
        assert!(code == Some(0) && output.contains("ready"), "{output}");
        let (code, output) = self.alice(&["lock", "w/l", "--collection", "w/locks", "--", "true"]);
        assert_eq!(code, Some(0), "{output}");
    }

    /// Copies into a ring without TLS or users.
    fn copy(&self) {
        let ip = address();
        let other = self.folder.spawn(ip, ip, None, &[]);
        let (from, to) =
            (format!("https://{}", self.nodes[0].endpoint()), format!("http://{}", other.endpoint()));
        wait_for("it serves", || match run_as(&self.folder, &to, "", &["put", "there", "before"]) {
            (Some(0), _) => Ok(()),
            (_, output) => Err(output),
        });
        std::fs::write(self.folder.path("source.token"), &self.root).unwrap();
        let copy = ["copy", "--from", &from, "--to", &to, "--from-token-file", "source.token"];
        let (code, output) = run_as(&self.folder, "", "", &copy);
        assert!(code == Some(8) && output.contains("1 key that the source does not"), "{output}");
        assert_eq!(run_as(&self.folder, &to, "", &["get", "w/1"]), (Some(0), "v\n".to_owned()));
    }

    fn pages(&self) {
        let send = |path, headers: Headers<'_>, body| {
            self.folder.https(&self.nodes[0], None, path, headers, body).unwrap()
        };
        let (bearer, own) =
            (format!("Bearer {}", self.root), format!("https://{}", self.nodes[0].endpoint()));
        let login = send("/ui/api/login", &[("authorization", &bearer), ("origin", &own)], Some(""));
        let cookie = login.header("set-cookie");
        assert!(cookie.contains("Secure") && cookie.contains("HttpOnly"), "{login:?}");
        let (cookie, json) =
            (("cookie", cookie.split(';').next().unwrap()), ("content-type", "application/json"));
        let put = r#"{"key":"of a page","value":{"type":"string","text":"v"}}"#;
        assert_eq!(send("/ui/api/put", &[cookie, ("origin", &own), json], Some(put)).status, 200);
        assert_eq!(self.root(&["get", "of a page"]), (Some(0), "v\n".to_owned()));
        wait_for("it includes the responses of the other nodes", || {
            let history = send("/ui/api/history", &[cookie], None).body;
            let others =
                self.nodes.iter().filter(|n| history.contains(&n.endpoint().replace(":8000", ":14195")));
            if others.count() == 3 { Ok(()) } else { Err(history) }
        });
        assert_eq!(send("/ui/api/history", &[], None).status, 401);
    }

    /// The contacted node queries the other nodes on behalf of the authenticated user.
    fn json_rpc(&self) {
        let post = |own, path, headers: Headers<'_>, body| {
            self.folder.https(&self.nodes[0], own, path, headers, Some(body)).unwrap().body
        };
        let bearer = format!("Bearer {}", self.root);
        for (certificate, token) in [(None, Some(("authorization", &*bearer))), (Some("alice"), None)] {
            let read = r#"{"method":"range_read","params":[0,0],"id":1}"#;
            let answer = post(certificate, "/api/dht_raw.yaws", token.as_slice(), read);
            assert!(answer.contains(r#""status":"ok""#), "{certificate:?}: {answer}");
            assert!(answer.matches("\"as_is\"").count() >= 6, "three replicas of each key: {answer}");
        }
        let write = r#"{"method":"write","params":["x",{"type":"as_is","value":1}],"id":1}"#;
        let answer = post(Some("alice"), "/api/tx.yaws", &[], write);
        assert!(answer.contains("KV-ACC-003"), "{answer}");
    }

    async fn rust_client(&self) {
        let endpoints = self.nodes.iter().map(|n| format!("https://{}", n.endpoint()));
        let builder = Client::builder(endpoints).ca_file(self.folder.path("ca.pem"));
        let kv = builder.token(&self.root).connect().await.unwrap();
        let jobs = kv.collection("jobs");
        let mut watch = jobs.watch(Span::all(), None).await.unwrap();
        let lease = jobs.lease(Duration::from_secs(10)).await.unwrap();
        jobs.edit(Edit::new().put_with("mine", &Value::int(1), lease.id())).await.unwrap();
        assert_eq!(watch.next().await.unwrap().events[0].item.key, "mine");
        let lock = jobs.lock("l", Duration::from_secs(10)).await.unwrap();
        lock.unlock().await.unwrap();
        lease.revoke().await.unwrap();
        assert!(jobs.get("mine").await.unwrap().is_none());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow, but in the gate"]
async fn every_client_uses_tls_and_authenticates() {
    let ring = tokio::task::block_in_place(|| Clients::start("users"));
    ring.rust_client().await;
    tokio::task::block_in_place(|| {
        ring.commands();
        ring.copy();
        ring.pages();
        ring.json_rpc();
    });
}

#[test]
fn stalled_handshakes_do_not_use_up_the_connection_limit() {
    let ip = address();
    let folder = Folder::of_ring("slow", &[ip]);
    let node = folder.spawn(ip, ip, Some("required"), &["--connections-max", "2"]);
    let put = || match folder.alice(&node.endpoint(), &["put", "k", "v"]) {
        (Some(0), _) => Ok(()),
        (_, output) => Err(output),
    };
    wait_for("it serves", put);
    // The start of a ClientHello that is never completed.
    let begin = |_| {
        let mut socket = TcpStream::connect(node.endpoint()).unwrap();
        socket.write_all(b"\x16\x03\x01\x02\0\x01\0\x01\xfc\x03\x03").unwrap();
        socket
    };
    let mut slow: Vec<TcpStream> = (0..200).map(begin).collect();
    for _ in 0..3 {
        assert_eq!(put(), Ok(()));
        slow.iter_mut().for_each(|s| drop(s.write_all(b"x")));
    }
}
