//! Authentication and authorization with a users file, for each kind of client.
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

mod audit;
mod bounds;
mod collections;
mod commits;
mod documents;
mod files;
mod grants;
mod in_ring;
mod peers;
mod prefixes;

use crate::common::folder::Folder;
use crate::common::launch::{self, Requests, kvnode, wait};
use harness::http::{Headers, Response};
use harness::poll::block_on;
use harness::process::Node;
use http_body_util::BodyExt;
use std::fs;
use std::path::PathBuf;
use std::time::Duration;

const WRITE: &str = r#"{"method":"write","params":["w/1",{"type":"as_is","value":"v"}],"id":0}"#;

/// A node, its users file, and the tokens of its users.
struct NodeWithUsers {
    node: Node,
    file: PathBuf,
    root: String,
    shop: String,
    _folder: Folder,
}

/// Runs the program and returns its exit code and combined output.
fn run(args: &[&str], env: &[(&str, &str)]) -> (Option<i32>, String) {
    let out = kvnode().args(args).envs(env.iter().copied()).output().unwrap();
    let text = [out.stdout, out.stderr].concat();
    (out.status.code(), String::from_utf8(text).unwrap().trim_end().to_owned())
}

impl NodeWithUsers {
    fn start() -> NodeWithUsers {
        let folder = Folder::new("users");
        let file = folder.path("users.toml");
        let path = file.to_str().unwrap().to_owned();
        let user = |args: &[&str]| {
            let (code, printed) = run(&[&["user", "--users", &path], args].concat(), &[]);
            assert_eq!(code, Some(0), "{args:?}: {printed}");
            printed
        };
        let root = user(&["add", "root", "--write", "", "--administer"]);
        let shop = user(&["add", "shop", "--read", "r/", "--write", "w/"]);
        assert!(!fs::read_to_string(&file).unwrap().contains(&shop), "only its hash is kept");
        let node = launch::node_with(&["--users", &path]);
        NodeWithUsers { node, file, root, shop, _folder: folder }
    }

    fn user(&self, args: &[&str]) -> (Option<i32>, String) {
        run(&[&["user"], args].concat(), &[("KVNODE_USERS", self.file.to_str().unwrap())])
    }

    fn client(&self, token: &str, args: &[&str]) -> (Option<i32>, String) {
        run(args, &[("KVNODE_ENDPOINT", &self.node.ip().to_string()), ("KVNODE_TOKEN", token)])
    }

    /// Adds a user, and returns its token once the node knows it.
    fn add_user(&self, args: &[&str]) -> String {
        let (code, printed) = self.user(&[&["add"], args].concat());
        assert_eq!(code, Some(0), "{printed}");
        let token = printed.lines().next().unwrap().to_owned();
        wait("the user is known", || !self.client(&token, &["get", "k"]).1.contains("KV-ACC-002"));
        token
    }

    async fn connect(&self, token: &str) -> client::Client {
        client::Client::builder([self.node.endpoint()]).token(token).connect().await.unwrap()
    }

    fn post(&self, path: &str, headers: Headers<'_>, body: &str) -> Response {
        self.node.http("POST", path, headers, body)
    }
}

#[test]
fn no_http_method_gets_a_grpc_call_past_authentication() {
    let node = NodeWithUsers::start();
    assert_eq!(node.client(&node.root, &["put", "k", "v"]).0, Some(0));
    for method in ["POST", "OPTIONS", "GET", "HEAD", "PUT"] {
        let (grpc, delete) = ([("content-type", "application/grpc")], "\0\0\0\0\u{3}\n\u{1}k");
        let response = node.node.http(method, "/kvnode.v1.Kv/Delete", &grpc, delete);
        assert_eq!(response.header("grpc-status"), "16", "{method}");
    }
    assert_eq!(node.client(&node.root, &["get", "k"]), (Some(0), "v".to_owned()));
}

#[test]
fn permissions_are_enforced_and_a_denial_does_not_reveal_whether_a_key_exists() {
    let ring = NodeWithUsers::start();
    assert_eq!(ring.client(&ring.root, &["put", "x/there", "v"]).0, Some(0));
    assert_eq!(ring.client(&ring.root, &["put", "r/1", "v"]).0, Some(0));
    assert_eq!(ring.client(&ring.shop, &["get", "r/1"]), (Some(0), "v".to_owned()));
    assert_eq!(ring.client(&ring.shop, &["put", "w/1", "v"]).0, Some(0));
    assert_eq!(ring.client(&ring.shop, &["patch", "w/document", "{}"]).0, Some(0));
    assert_eq!(ring.client(&ring.shop, &["get", "r/1", "--stale"]).0, Some(0));
    for (args, permission) in [
        (&["put", "r/1", "v"][..], "write \"r/1\""),
        (&["txn", "get r/1", "put x/1 v"], "write \"x/1\""),
        (&["patch", "r/1", "{}"], "write \"r/1\""),
        (&["get", "x/there", "--stale"], "read \"x/there\""),
        (&["ls", "--collection", "x/there", "--stale"], "read \"x/there\""),
        (&["status"], "watch the ring"),
        (&["leave"], "watch the ring"),
    ] {
        let (code, printed) = ring.client(&ring.shop, args);
        assert!(
            code == Some(7) && printed.contains("KV-ACC-003") && printed.contains(permission),
            "{args:?}: {printed}"
        );
    }
    // Once on the fast path and once on the path for large requests.
    for size in [1, 100_000] {
        let refused = |key: &str| {
            let (code, printed) = ring.client(&ring.shop, &["cas", key, &"v".repeat(size), "w"]);
            assert_eq!(code, Some(7), "{printed}");
            printed.replace(key, "KEY")
        };
        assert_eq!(refused("x/there"), refused("x/never"));
    }
    for token in ["", "kvnode_wrong"] {
        let (code, printed) = ring.client(token, &["get", "r/1"]);
        assert!(code == Some(7) && printed.contains("KV-ACC-002"), "{printed}");
    }
}

#[test]
fn http_requires_authentication_except_for_health_and_metrics() {
    let ring = NodeWithUsers::start();
    let bearer = format!("Bearer {}", ring.shop);
    let basic = {
        use base64::Engine;
        let printed = format!("shop:{}", ring.shop);
        format!("Basic {}", base64::engine::general_purpose::STANDARD.encode(printed))
    };
    for (credentials, status) in
        [(Some(&*bearer), 200), (Some(&*basic), 200), (None, 401), (Some("Bearer x"), 401)]
    {
        let header = credentials.map(|credentials| ("authorization", credentials));
        let response = ring.post("/api/tx.yaws", header.as_slice(), WRITE);
        assert_eq!(response.status, status, "{header:?}: {response:?}");
    }
    for (path, method, params, permission) in [
        ("/api/tx.yaws", "write", r#"["x",{"type":"as_is","value":1}]"#, "write"),
        (
            "/api/tx.yaws",
            "req_list_commit_each",
            r#"[[{"write":{"w/2":{"type":"as_is","value":1}}},{"read":"x"}]]"#,
            "read",
        ),
        ("/api/dht_raw.yaws", "range_read", "[0,0]", "read all keys"),
        ("/api/vm.yaws", "kill_vm", "[]", "administer"),
        ("/jsonrpc.yaws", "run_benchmark_incr", "[]", "administer"),
    ] {
        let body = format!(r#"{{"method":"{method}","params":{params},"id":0}}"#);
        let answer = ring.post(path, &[("authorization", &bearer)], &body).body;
        assert!(answer.contains("KV-ACC-003") && answer.contains(permission), "{method}: {answer}");
    }
    assert_eq!(ring.client(&ring.shop, &["get", "w/2"]).0, Some(3), "no operation of the list was applied");
    let reader = format!("Bearer {}", ring.add_user(&["reader", "--read", ""]));
    for (token, path, call, expected) in [
        (&reader, "/api/dht_raw.yaws", r#""range_read","params":[0,0]"#, r#""status":"ok""#),
        (&bearer, "/api/rdht.yaws", r#""delete","params":["w/1"]"#, r#""results":["ok""#),
    ] {
        let body = format!(r#"{{"method":{call},"id":0}}"#);
        let answer = ring.post(path, &[("authorization", token)], &body).body;
        assert!(answer.contains(expected), "it needs no permission to monitor: {answer}");
    }
    for (path, status) in [
        ("/livez", 200),
        ("/readyz", 200),
        ("/metrics", 200),
        ("/", 200),
        ("/events", 401),
        ("/ui/api/settings", 401),
        ("/ui/api/log", 401),
    ] {
        assert_eq!(ring.node.http_get(path).unwrap().status, status, "{path}");
    }
}

/// Waits until the dashboard's event stream contains `sentence`.
fn wait_for_event(node: &Node, headers: Headers<'_>, sentence: &str) {
    let search = async {
        let mut events =
            harness::http::send(node.client_addr(), "GET", "/events", headers, "").await.unwrap();
        let mut received = Vec::new();
        while !String::from_utf8_lossy(&received).contains(sentence) {
            let Some(Ok(frame)) = events.frame().await else {
                panic!("{}", String::from_utf8_lossy(&received))
            };
            received.extend_from_slice(&frame.into_data().unwrap());
        }
    };
    block_on(async { tokio::time::timeout(Duration::from_secs(20), search).await }).expect(sentence);
}

#[test]
fn status_dashboard_and_log_report_who_has_access() {
    let (closed, open) = (NodeWithUsers::start(), launch::node());
    let bearer = format!("Bearer {}", closed.root);
    for (sentence, node, header, status) in [
        (
            "authentication is on (2 in the users file)",
            &closed.node,
            Some(("authorization", &*bearer)),
            closed.client(&closed.root, &["status"]).1,
        ),
        ("authentication is off: any local client has full access", &open, None, open.run_cli(&["status"]).1),
    ] {
        assert!(status.contains(sentence), "{status}");
        assert!(node.log().contains(sentence), "{}", node.log());
        wait_for_event(node, header.as_slice(), sentence);
    }
}

#[test]
fn the_login_cookie_is_same_site_and_admin_calls_are_logged() {
    let ring = NodeWithUsers::start();
    let login = ring.post("/ui/api/login", &[("authorization", &format!("Bearer {}", ring.root))], "");
    let cookie = login.header("set-cookie");
    assert!(cookie.contains("HttpOnly") && cookie.contains("SameSite=Strict"), "{cookie}");
    let (cookie, json) =
        (("cookie", cookie.split(';').next().unwrap()), ("content-type", "application/json"));
    let put = r#"{"key":"k","value":{"type":"string","text":"v"}}"#;
    assert_eq!(ring.post("/ui/api/put", &[cookie, json], put).status, 200);
    assert_eq!(
        ring.post("/ui/api/put", &[cookie, json, ("origin", "http://other.example")], put).status,
        403
    );
    let shutdown = r#"{"method":"shutdown_nodes","params":[0],"id":0}"#;
    assert_eq!(ring.post("/api/vm.yaws", &[cookie, json], shutdown).status, 200);
    wait("it is logged", || ring.node.log().lines().any(|l| l.contains("root") && l.contains("stop nodes")));
}

#[test]
#[ignore = "slow"]
fn the_users_file_is_reloaded_and_an_invalid_one_is_ignored() {
    let ring = NodeWithUsers::start();
    let may_read = || ring.client(&ring.shop, &["get", "x"]).0 == Some(3);
    assert!(!may_read());
    assert_eq!(ring.user(&["set", "shop", "--read", ""]).0, Some(0));
    wait("it may read more", may_read);
    let good = fs::read(&ring.file).unwrap();
    fs::write(&ring.file, "[users.shop]\nraed = [\"\"]\n").unwrap();
    wait("the error is logged", || ring.node.log().contains("the previous version stays in force"));
    assert!(may_read());
    fs::write(&ring.file, good).unwrap();
    assert_eq!(ring.user(&["remove", "shop"]).0, Some(0));
    wait("the removed user is rejected", || ring.client(&ring.shop, &["get", "x"]).1.contains("KV-ACC-002"));
    assert_eq!(ring.user(&["add", "anonymous", "--read", ""]).0, Some(0));
    wait("anonymous clients may read", || ring.client("", &["get", "x"]).0 == Some(3));
    assert_eq!(ring.client("", &["put", "x", "v"]).0, Some(7));
}

#[test]
fn statistics_name_only_the_keys_that_the_caller_may_read() {
    let ring = NodeWithUsers::start();
    let watcher = ring.add_user(&["watcher", "--read", "public/", "--monitor"]);
    for keys in [["put public/1 v", "put public/2 v"], ["put public/1 v", "put hidden v"]] {
        assert_eq!(ring.client(&ring.root, &[&["txn"], &keys[..]].concat()).0, Some(0));
    }
    wait("the user is known", || ring.client(&watcher, &["status"]).0 == Some(0));
    for (token, sees_all) in [(&ring.root, true), (&watcher, false)] {
        let shown = block_on(async {
            let (at, bearer) = (ring.node.client_addr(), format!("Bearer {token}"));
            let page =
                harness::http::request(at, "GET", "/ui/api/transactions", &[("authorization", &bearer)], "")
                    .await;
            let client = client::Client::builder([at.to_string()]).token(token).connect().await.unwrap();
            [page.unwrap().body, format!("{:?}", client.history(0).await.unwrap())]
        });
        for text in shown {
            assert!(text.contains("public/2") && text.contains("hidden") == sees_all, "{text}");
        }
    }
}

#[test]
fn permission_to_read_all_keys_is_enough_for_an_export() {
    let ring = NodeWithUsers::start();
    let reader = ring.add_user(&["reader", "--read", ""]);
    assert_eq!(ring.client(&ring.root, &["put", "plain", "v"]).0, Some(0));
    assert_eq!(ring.client(&ring.root, &["put", "job", "v", "--collection", "jobs"]).0, Some(0));
    wait("the user is known", || ring.client(&reader, &["get", "plain"]).0 == Some(0));
    let (code, printed) = ring.client(&reader, &["export"]);
    assert!(code == Some(0) && printed.contains("exported 2: 1 plain, 1 in collections"), "{printed}");
    assert_eq!(ring.client(&reader, &["status"]).0, Some(7));
    let folder = Folder::new("users-export");
    let file = folder.path("all.jsonl").display().to_string();
    assert_eq!(ring.client(&reader, &["export", &file]).0, Some(0));
    assert!(std::fs::read_to_string(file).unwrap().contains("exported_from"), "the file names its ring");
}

#[test]
fn permission_to_read_a_prefix_is_enough_to_export_it_and_shows_nothing_else() {
    let ring = NodeWithUsers::start();
    for key in
        [&["r/1"][..], &["hidden"], &["r/2", "--collection", "r/jobs"], &["r/3", "--collection", "hidden"]]
    {
        assert_eq!(ring.client(&ring.root, &[&["put"], key, &["v"]].concat()).0, Some(0));
    }
    let (code, printed) = ring.client(&ring.shop, &["export", "--prefix", "r/"]);
    assert!(code == Some(0) && printed.contains("1 plain, 0 in collections"), "{printed}");
    assert_eq!(ring.user(&["grant", "shop", "--collection", "r/jobs", "--read", ""]).0, Some(0));
    let read_job = || ring.client(&ring.shop, &["get", "r/2", "--collection", "r/jobs"]).0;
    wait("the grant is in force", || read_job() == Some(0));
    let (code, printed) = ring.client(&ring.shop, &["export", "--prefix", "r/"]);
    assert!(code == Some(0) && printed.contains("exported 2: 1 plain, 1 in collections"), "{printed}");
    assert!(!printed.contains("hidden"), "{printed}");
    for prefix in ["", "r"] {
        let (code, printed) = ring.client(&ring.shop, &["export", "--prefix", prefix]);
        assert!(code == Some(7) && !printed.contains("hidden"), "{printed}");
    }
    let (listed, _) = block_on(async { ring.connect(&ring.shop).await.collections().await.unwrap() });
    assert_eq!(listed.into_iter().map(|c| c.name).collect::<Vec<_>>(), ["r/jobs"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_cursor_of_a_scan_is_not_the_hash_of_a_key_that_the_caller_may_not_read() {
    use client::{Condition, Operation, Value};
    let ring = NodeWithUsers::start();
    let (root, shop) = (ring.connect(&ring.root).await, ring.connect(&ring.shop).await);
    // A single node lists each key in three slots, and these are more than one call scans.
    for batch in 0..16 {
        let key = |i| format!("{}/{batch}-{i}", if i < 10 { "r" } else { "hidden" });
        let puts: Vec<_> =
            (0..500).map(|i| Operation::put(&key(i), &Value::int(1), Condition::Always)).collect();
        assert!(root.batch(&puts).await.unwrap().iter().all(Result::is_ok));
    }
    let from = |first_position: String| client::v1::HeldRequest {
        prefix: "r/".into(),
        first_position,
        last_position: "f".repeat(32),
        keys_max: 1000,
    };
    let first = shop.held(from("0".into())).await.unwrap();
    assert!(first.next_position.ends_with(&"0".repeat(29)), "{}", first.next_position);
    let rest = shop.held(from(first.next_position)).await.unwrap();
    assert_eq!((first.keys.len() + rest.keys.len(), rest.next_position.as_str()), (3 * 160, ""));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow, but in the gate"]
async fn routing_needs_only_some_permission_to_read() {
    use proto::v1::cluster_client::ClusterClient;
    use proto::v1::{LeadersRequest, MembersRequest};
    fn with_token<T>(message: T, token: &str) -> tonic::Request<T> {
        let mut request = tonic::Request::new(message);
        request.metadata_mut().insert("authorization", format!("Bearer {token}").parse().unwrap());
        request
    }
    let ring = NodeWithUsers::start();
    let nobody = ring.add_user(&["nobody"]);
    let app = ring.add_user(&["app", "--collection", "jobs", "--read", "a/"]);
    let address = tonic::transport::Endpoint::from_shared(format!("http://{}", ring.node.endpoint()));
    let mut cluster = ClusterClient::new(address.unwrap().connect_lazy());
    for (token, may) in [(&ring.shop, true), (&app, true), (&nobody, false)] {
        assert_eq!(cluster.members(with_token(MembersRequest {}, token)).await.is_ok(), may);
        assert_eq!(cluster.leaders(with_token(LeadersRequest {}, token)).await.is_ok(), may);
    }
}

#[test]
fn a_token_file_is_read_as_windows_saves_it() {
    let ring = NodeWithUsers::start();
    let (path, line) = (ring.file.with_file_name("token"), format!("\u{feff}{}\r\n", ring.shop));
    let put = |contents: Vec<u8>| {
        fs::write(&path, contents).unwrap();
        ring.client("", &["put", "w/1", "v", "--token-file", path.to_str().unwrap()])
    };
    assert_eq!(put(line.clone().into()).0, Some(0));
    assert_eq!(put(line.encode_utf16().flat_map(u16::to_le_bytes).collect()).0, Some(0));
    let (code, printed) = put(format!("# shop\n{line}").into());
    assert!(code == Some(2) && printed.contains("several lines"), "{printed}");
}
