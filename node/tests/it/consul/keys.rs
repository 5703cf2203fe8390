//! Keys, sessions and transactions: what the comparison with Consul cannot show.

use super::{get, index, request};
use crate::common::folder::{Folder, run};
use crate::common::launch::{self, Requests, wait, wait_for};
use harness::address::addresses;
use harness::http::Response;
use harness::poll::block_on;
use harness::process::Node;
use serde_json::{Value as Json, json};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::thread;
use std::time::{Duration, Instant};

fn put(node: &Node, path: &str, body: &str) -> Response {
    node.http("PUT", &format!("/v1/{path}"), &[], body)
}

fn parse(response: &Response) -> Json {
    assert_eq!(response.status, 200, "{response:?}");
    serde_json::from_str(&response.body).unwrap()
}

fn is_done(node: &Node, path: &str, body: &str) -> bool {
    parse(&put(node, path, body)).as_bool().unwrap()
}

fn entry(node: &Node, key: &str) -> Json {
    parse(&get(node, &format!("/v1/kv/{key}")))[0].take()
}

fn session(node: &Node, settings: &Json) -> String {
    parse(&put(node, "session/create", &settings.to_string()))["ID"].as_str().unwrap().to_owned()
}

/// Adds a user to the folder's users file, and returns its token.
fn add_user(folder: &Folder, args: &[&str]) -> String {
    let out = folder.kvnode().args(["user", "--users", "users.toml", "add"]).args(args).output().unwrap();
    assert!(out.status.success(), "{out:?}");
    String::from_utf8(out.stdout).unwrap().trim().to_owned()
}

#[test]
fn other_clients_of_the_collection_see_the_same_values() {
    let node = launch::node_with(&["--consul-collection", "config"]);
    let cli = |args: &[&str]| node.run_cli(&[args, &["--collection", "config"]].concat());
    assert!(is_done(&node, "kv/app/port?flags=7", "80"));
    assert_eq!(cli(&["get", "app/port"]), (Some(0), "80\n".to_owned()));

    let before = entry(&node, "app/port")["ModifyIndex"].clone();
    assert_eq!(cli(&["put", "app/port", "--json", "[81]"]).0, Some(0));
    assert_eq!(
        (&*get(&node, "/v1/kv/app/port?raw").body, &entry(&node, "app/port")["Flags"]),
        ("[81]", &json!(7))
    );
    assert!(!is_done(&node, &format!("kv/app/port?cas={before}"), "82"));

    assert_eq!(cli(&["del", "app/port"]).0, Some(0));
    assert_eq!(get(&node, "/v1/kv/?keys").body, "[]");
    assert!(is_done(&node, "kv/app/port?cas=0", "83"));
    assert_eq!(entry(&node, "app/port")["Flags"], 0);
}

#[test]
fn a_blocking_query_notices_the_end_of_a_holder_after_another_client_has_written_its_key() {
    let node = launch::node();
    let id = session(&node, &json!({ "LockDelay": "0s" }));
    assert!(is_done(&node, &format!("kv/k?acquire={id}"), "1"));
    assert_eq!(node.run_cli(&["put", "k", "2", "--collection", "consul"]).0, Some(0));
    let held = index(&get(&node, "/v1/kv/k"));
    assert!(is_done(&node, &format!("session/destroy/{id}"), ""));
    let began = Instant::now();
    let released = get(&node, &format!("/v1/kv/k?index={held}&wait=30s"));
    assert!(index(&released) > held && began.elapsed() < Duration::from_secs(30), "{released:?}");

    let began = Instant::now();
    get(&node, &format!("/v1/kv/k?index={}&wait=200ms", index(&released)));
    assert!(began.elapsed() >= Duration::from_millis(200), "the next query blocks");
}

#[test]
fn an_import_keeps_the_flags_of_an_export_and_the_holder_of_a_key() {
    let (node, folder) = (launch::node(), Folder::new("consul-import"));
    let file = folder.path("export.json").display().to_string();
    let import = |flags: u64, args: &[&str]| {
        let records = (0..150).map(|n| json!({ "key": format!("k{n}"), "flags": flags, "value": "YQ==" }));
        std::fs::write(&file, Json::from_iter(records).to_string()).unwrap();
        let (code, out) = node.run_cli(&[&["import", &file, "-o", "json", "--collection"], args].concat());
        let counts: Json = serde_json::from_str(&out).unwrap();
        (
            code.unwrap(),
            ["created", "overwritten", "unchanged", "kept"].map(|name| counts[name].as_u64().unwrap()),
        )
    };
    assert_eq!(import(u64::MAX, &["consul"]), (0, [150, 0, 0, 0]));
    assert_eq!(import(u64::MAX, &["consul"]), (0, [0, 0, 150, 0]));
    assert_eq!(import(7, &["consul"]), (8, [0, 0, 0, 150]));
    assert_eq!(entry(&node, "k149")["Flags"], u64::MAX);

    let id = session(&node, &json!({ "Behavior": "delete" }));
    assert!(is_done(&node, &format!("kv/k0?acquire={id}"), "held"));
    for flags in [7, 0] {
        assert_eq!(import(flags, &["consul", "--overwrite"]), (0, [0, 150, 0, 0]));
        assert!(
            parse(&get(&node, "/v1/kv/?recurse")).as_array().unwrap().iter().all(|e| e["Flags"] == flags)
        );
        assert_eq!(entry(&node, "k0")["Session"], *id);
    }
    assert!(is_done(&node, &format!("session/destroy/{id}"), ""));
    assert_eq!(get(&node, "/v1/kv/k0").status, 404);

    assert_eq!(import(7, &["other"]), (8, [150, 0, 0, 0]), "it warns that the flags are lost");
    assert_eq!(import(7, &["other", "--keep-flags", "--overwrite"]), (0, [0, 150, 0, 0]));
}

#[test]
fn a_blocking_query_ends_with_a_change_of_its_keys_and_no_other() {
    let node = launch::node();
    let id = session(&node, &json!({}));
    assert!(is_done(&node, "kv/app/other", ""));
    let changes = [
        ("PUT", "kv/app/a".to_owned()),
        ("DELETE", "kv/app/a".to_owned()),
        ("PUT", format!("kv/app/a?acquire={id}")),
        ("PUT", format!("session/destroy/{id}")),
    ];
    for (step, (method, path)) in changes.iter().enumerate() {
        let queries = ["app/a?", "app/?recurse", "app/?recurse&stale"].map(|query| {
            let first = get(&node, &format!("/v1/kv/{query}"));
            assert!(is_done(&node, "kv/elsewhere", &format!("{step}{query}")));
            let (began, path) = (Instant::now(), format!("/v1/kv/{query}&index={}", index(&first)));
            assert_eq!(get(&node, &format!("{path}&wait=50ms")).body, first.body);
            assert!(began.elapsed() >= Duration::from_millis(50), "{path} did not wait");
            (format!("{path}&wait=10m"), first)
        });
        thread::scope(|scope| {
            let waiting = queries.each_ref().map(|(path, _)| scope.spawn(|| get(&node, path)));
            assert_eq!(request(&node, method, &format!("/v1/{path}"), &[]).body, "true");
            for (thread, (path, first)) in waiting.into_iter().zip(&queries) {
                let changed = thread.join().unwrap();
                assert!(index(&changed) > index(first) && changed.body != first.body, "{path}: {changed:?}");
                assert_eq!(get(&node, path).body, changed.body, "an old index does not block");
            }
        });
    }
}

#[test]
fn a_blocking_query_that_races_with_a_write_returns_what_was_written() {
    let node = launch::node();
    for round in 0..100 {
        let (key, prefix) = (format!("kv/{round}/a"), format!("kv/{round}/?recurse"));
        let before = index(&get(&node, &format!("/v1/{prefix}")));
        // The node must consult the history for an index that is not the latest revision.
        assert!(is_done(&node, "kv/elsewhere", &round.to_string()));
        let paths = [format!("{key}?"), prefix].map(|query| format!("/v1/{query}&index={before}&wait=1m"));
        let send = |method, path| harness::http::request(node.client_addr(), method, path, &[], "");
        let write = format!("/v1/{key}");
        let calls = [send("GET", &paths[0]), send("GET", &paths[1]), send("PUT", &write)];
        for response in block_on(futures_util::future::join_all(calls)) {
            assert_eq!(response.as_ref().unwrap().status, 200, "round {round}: {response:?}");
        }
    }
}

#[test]
fn concurrent_clients_at_all_nodes_lose_no_update_and_one_holds_the_lock() {
    const INCREMENTS: u64 = 4;
    let nodes: [Node; 3] = launch::ring();
    assert!(is_done(&nodes[0], "kv/by-cas", "") && is_done(&nodes[0], "kv/by-lock", ""));
    let increment = |node: &Node, key: &str, uses_cas: bool| {
        let read = entry(node, key);
        let condition = if uses_cas { format!("&cas={}", read["ModifyIndex"]) } else { String::new() };
        is_done(node, &format!("kv/{key}?flags={}{condition}", read["Flags"].as_u64().unwrap() + 1), "")
    };
    thread::scope(|scope| {
        for node in &nodes {
            scope.spawn(move || {
                for round in 0..INCREMENTS {
                    while !increment(node, "by-cas", true) {}
                    let id = session(node, &json!({ "LockDelay": 0 }));
                    while !is_done(node, &format!("kv/lock?acquire={id}"), "") {}
                    assert!(increment(node, "by-lock", false));
                    let end = if round % 2 == 0 { "kv/lock?release=" } else { "session/destroy/" };
                    assert!(is_done(node, &format!("{end}{id}"), ""));
                }
            });
        }
    });
    for (key, member) in [("by-cas", "Flags"), ("by-lock", "Flags"), ("lock", "LockIndex")] {
        assert_eq!(entry(&nodes[1], key)[member], 3 * INCREMENTS, "{key}");
    }
}

#[test]
#[ignore = "slow"]
fn many_writers_of_a_held_key_need_few_attempts_each() {
    const WRITERS: u64 = 100;
    let node = launch::node();
    let id = session(&node, &json!({}));
    assert!(is_done(&node, "kv/before", ""));
    let before = index(&get(&node, "/v1/kv/before"));
    let paths: Vec<_> = (0..WRITERS).map(|n| format!("/v1/kv/a?acquire={id}&flags={n}")).collect();
    let calls = paths.iter().map(|path| harness::http::request(node.client_addr(), "PUT", path, &[], ""));
    for response in block_on(futures_util::future::join_all(calls)) {
        assert_eq!(response.unwrap().body, "true");
    }
    // An index counts log entries, failed commits included.
    let entries = index(&get(&node, "/v1/kv/a")) - before;
    assert!((WRITERS..3 * WRITERS).contains(&entries), "{entries}");
}

#[test]
fn the_end_of_a_lock_delay_is_no_change_for_a_blocking_query() {
    let node = launch::node();
    let id = session(&node, &json!({ "LockDelay": "1s" }));
    assert!(is_done(&node, &format!("kv/dir/lock?acquire={id}"), ""));
    let has_delay = || {
        // A listing would hide this record.
        let range = json!({ "collection": "consul", "span": { "prefix": "dir/lock\0delay" } }).to_string();
        let headers = [("content-type", "application/json")];
        let page = parse(&node.http("POST", "/kvnode/v1/collections/range", &headers, &range));
        page["items"].as_array().is_some_and(|items| !items.is_empty())
    };
    assert!(has_delay());
    assert!(is_done(&node, &format!("session/destroy/{id}"), ""));
    let released = index(&get(&node, "/v1/kv/dir/?recurse"));
    wait("the delay has ended", || !has_delay());
    assert_eq!(index(&get(&node, &format!("/v1/kv/dir/?recurse&index={released}&wait=50ms"))), released);
}

#[test]
fn a_lock_delay_follows_the_end_of_a_session_and_outlives_its_key() {
    let node = launch::node();
    let (holder, next) = (session(&node, &json!({ "LockDelay": "1500ms" })), session(&node, &json!({})));
    assert!(is_done(&node, &format!("kv/dir/lock?acquire={holder}"), ""));
    let began = Instant::now();
    assert!(is_done(&node, &format!("session/destroy/{holder}"), ""));
    assert_eq!(request(&node, "DELETE", "/v1/kv/dir?recurse", &[]).body, "true");
    wait("the delay ends", || is_done(&node, &format!("kv/dir/lock?acquire={next}"), ""));
    assert!(began.elapsed() >= Duration::from_millis(1500));
}

#[test]
#[ignore = "slow"]
fn a_session_ends_after_twice_its_ttl_unless_it_is_renewed() {
    let node = launch::node();
    let settings = json!({ "TTL": "10s", "LockDelay": "2s" });
    let (began, renewed, abandoned) = (Instant::now(), session(&node, &settings), session(&node, &settings));
    assert!(
        is_done(&node, &format!("kv/kept?acquire={renewed}"), "")
            && is_done(&node, &format!("kv/lost?acquire={abandoned}"), "")
    );
    wait("the session ends", || {
        assert_eq!(put(&node, &format!("session/renew/{renewed}"), "").status, 200);
        entry(&node, "lost")["Session"].is_null()
    });
    assert!(began.elapsed() >= Duration::from_secs(20));
    assert_eq!(put(&node, &format!("session/renew/{abandoned}"), "").status, 404);
    wait("the delay ends", || is_done(&node, &format!("kv/lost?acquire={renewed}"), ""));
    assert!(began.elapsed() >= Duration::from_secs(22));
    assert_eq!(entry(&node, "kept")["Session"], *renewed);
}

#[test]
fn sessions_locks_and_lock_delays_survive_a_restart_of_the_ring() {
    let folder = Folder::new("consul-locks");
    let ring = folder.durable_nodes(&addresses::<3>());
    let nodes = ring.start_nodes().unwrap();
    let settings =
        ["release", "release", "delete"].map(|b| json!({ "Behavior": b, "TTL": "1h", "LockDelay": 60 }));
    let [ended, holder, deleting] = settings.map(|settings| session(&nodes[0], &settings));
    for (key, id) in [("ended", &ended), ("held", &holder), ("ephemeral", &deleting)] {
        assert!(is_done(&nodes[1], &format!("kv/{key}?acquire={id}"), key));
    }
    assert!(is_done(&nodes[2], &format!("session/destroy/{ended}"), ""));
    let before = get(&nodes[0], "/v1/kv/?recurse").body;
    drop(nodes);

    let [node, _second, _third] = [0, 1, 2].map(|i| ring.spawn_node(i).unwrap()).map(launch::ready);
    assert_eq!(get(&node, "/v1/kv/?recurse").body, before);
    assert!(!is_done(&node, &format!("kv/ended?acquire={holder}"), ""), "the delay still runs");
    assert!(!is_done(&node, &format!("kv/held?acquire={deleting}"), ""));
    assert_eq!(put(&node, &format!("session/renew/{holder}"), "").status, 200);
    assert!(is_done(&node, &format!("session/destroy/{deleting}"), ""));
    assert_eq!(get(&node, "/v1/kv/?keys").body, r#"["ended","held"]"#);
}

#[test]
#[ignore = "slow"]
fn without_a_quorum_only_stale_reads_are_answered_and_a_waiting_holder_is_told() {
    let [node, second, third] = launch::ring();
    assert!(is_done(&node, "kv/a", "1"));
    let seen = wait_for("its replica has the key", || {
        Some(get(&node, "/v1/kv/a?max_stale=5s")).filter(|r| r.status == 200).ok_or_else(String::new)
    });
    let (blocking, node) = (&format!("/v1/kv/a?index={}", index(&seen)), &node);
    thread::scope(|scope| {
        let mut refused = vec![scope.spawn(|| get(node, blocking))];
        assert_eq!(get(node, &format!("{blocking}&wait=200ms")).body, seen.body);
        drop((second, third));
        for path in ["/v1/kv/missing", "/v1/kv/?keys", "/v1/session/list", "/v1/health/service/web"] {
            refused.push(scope.spawn(move || get(node, path)));
        }
        for path in ["kv/b?acquire=id", "session/create", "session/renew/id"] {
            refused.push(scope.spawn(move || put(node, path, "")));
        }
        // A plain write reads nothing first, so its outcome is unknown until the node has noticed the loss.
        let late_write = std::iter::once_with(|| put(node, "kv/b", ""));
        for response in refused.into_iter().map(|thread| thread.join().unwrap()).chain(late_write) {
            let is_clear =
                response.body.starts_with("No cluster leader\n") && response.body.contains("no quorum");
            assert!(response.status == 500 && is_clear, "{response:?}");
        }
    });
    let stale = get(node, &format!("{blocking}&stale&wait=100ms"));
    assert_eq!((&stale.body, stale.header("x-consul-knownleader")), (&seen.body, "false"));
}

#[test]
fn a_folder_listing_skips_over_more_keys_than_one_read_returns() {
    let node = launch::node();
    for batch in 0..9 {
        let set = |n| json!({ "KV": { "Verb": "set", "Key": format!("top/big/{batch}/{n}"), "Flags": 1 } });
        assert_eq!(put(&node, "txn", &json!((0..128).map(set).collect::<Vec<_>>()).to_string()).status, 200);
    }
    assert!(is_done(&node, "kv/top/big0", ""));
    assert_eq!(get(&node, "/v1/kv/top/?keys&separator=/").body, r#"["top/big/","top/big0"]"#);
    let all = parse(&get(&node, "/v1/kv/top/big/?recurse"));
    assert_eq!(all.as_array().unwrap().iter().filter(|entry| entry["Flags"] == 1).count(), 9 * 128);
}

#[test]
fn an_oversized_request_is_refused_before_its_body_is_sent() {
    let node = launch::node();
    assert!(is_done(&node, "kv/largest", &"x".repeat(512 << 10)));
    let refused = put(&node, "kv/larger", &"x".repeat((512 << 10) + 1));
    assert!(refused.status == 413 && refused.body.contains("is too large"), "{refused:?}");
    for path in ["kv/a", "txn", "session/create"] {
        let (mut socket, mut status) = (TcpStream::connect(node.client_addr()).unwrap(), [0; 12]);
        write!(socket, "PUT /v1/{path} HTTP/1.1\r\nHost: a\r\nContent-Length: 1000000000\r\n\r\n").unwrap();
        socket.read_exact(&mut status).unwrap();
        assert_eq!(&status, b"HTTP/1.1 413", "{path}");
    }
}

#[test]
fn a_web_page_cannot_write_and_a_browser_does_not_run_a_value() {
    let node = launch::node();
    assert!(is_done(&node, "kv/page", "<script></script>"));
    for (method, path) in
        [("PUT", "kv/page"), ("DELETE", "kv/page"), ("PUT", "txn"), ("PUT", "session/create")]
    {
        let path = format!("/v1/{path}");
        assert_eq!(
            request(&node, method, &path, &[("origin", "http://other.example")]).status,
            403,
            "{path}"
        );
        assert_eq!(request(&node, "POST", &path, &[]).status, 405, "a form can send POST");
        assert_eq!(request(&node, "OPTIONS", &path, &[]).header("access-control-allow-origin"), "");
    }
    assert_eq!(get(&node, "/v1/session/create").status, 405, "a link can send GET");
    let raw = get(&node, "/v1/kv/page?raw");
    let headers =
        ["content-type", "x-content-type-options", "content-security-policy"].map(|name| raw.header(name));
    assert_eq!(
        (&*raw.body, headers),
        ("<script></script>", ["text/plain; charset=utf-8", "nosniff", "sandbox"])
    );
}

#[test]
fn a_web_page_cannot_read_keys_after_dns_rebinding() {
    let node = launch::node();
    let (foreign, browser) = (("host", "other.example:8000"), ("accept-language", "en"));
    for path in ["/v1/kv/?keys", "/v1/session/list"] {
        for (headers, status) in [
            (&[foreign, browser][..], 403),
            (&[foreign], 200),
            (&[browser], 200),
            (&[foreign, browser, ("sec-fetch-site", "none")], 200),
            (&[foreign, ("accept-language", "*"), ("sec-fetch-mode", "cors")], 200),
        ] {
            assert_eq!(request(&node, "GET", path, headers).status, status, "{path} {headers:?}");
        }
    }
}

#[test]
fn keys_and_sessions_need_the_permissions_of_their_collection() {
    let folder = Folder::new("consul-users");
    let tokens = [
        ["writer", "--collection", "consul", "--write", ""],
        ["reader", "--collection", "consul", "--read", ""],
        ["other", "--collection", "services", "--write", ""],
    ];
    let [writer, reader, other] = tokens.map(|args| add_user(&folder, &args));
    let node = launch::node_with(&["--users", &folder.path("users.toml").display().to_string()]);
    let txn = |verb: &str| json!([{ "KV": { "Verb": verb, "Key": "a" } }]).to_string();
    let (read_txn, write_txn) = (txn("get"), txn("set"));
    for (method, path, body, is_write) in [
        ("PUT", "kv/a?", "", true),
        ("GET", "kv/a?", "", false),
        ("GET", "kv/?keys", "", false),
        ("PUT", "txn?", &read_txn, false),
        ("PUT", "txn?", &write_txn, true),
        ("DELETE", "kv/b?recurse", "", true),
        ("PUT", "session/create?", "", true),
        ("PUT", "session/destroy/id?", "", true),
        ("GET", "session/list?", "", false),
    ] {
        for (token, is_allowed) in [(&*writer, true), (&reader, !is_write), (&other, false), ("", false)] {
            let path = format!("/v1/{path}&token={token}");
            let response = node.http(method, &path, &[], body);
            assert_eq!(response.status, if is_allowed { 200 } else { 403 }, "{method} {path}: {response:?}");
        }
    }
    let current = super::index(&get(&node, &format!("/v1/kv/a?token={reader}")));
    let revoked = thread::scope(|scope| {
        let waiting = scope.spawn(|| get(&node, &format!("/v1/kv/a?index={current}&token={reader}")));
        assert_eq!(
            run(folder.kvnode().args(["user", "--users", "users.toml", "remove", "reader"])).0,
            Some(0)
        );
        waiting.join().unwrap()
    });
    assert_eq!(revoked.status, 403);
}

#[test]
fn users_with_different_prefixes_cannot_reach_each_others_keys_or_sessions() {
    let folder = Folder::new("consul-prefixes");
    let [a, b] = ["a", "b"]
        .map(|name| add_user(&folder, &[name, "--collection", "consul", "--write", &format!("{name}/")]));
    let node = launch::node_with(&["--users", &folder.path("users.toml").display().to_string()]);
    let call = |token: &str, method: &str, path: &str, body: &str| {
        let (path, headers) = (format!("/v1/{path}"), [("x-consul-token", token)]);
        node.http(method, &path, &headers, body)
    };
    let id = parse(&call(&a, "PUT", "session/create", ""))["ID"].as_str().unwrap().to_owned();
    for path in [format!("kv/b/lock?acquire={id}"), format!("session/destroy/{id}")] {
        assert_eq!(call(&b, "PUT", &path, "").status, 403, "the session holds no key yet: {path}");
    }
    let txn = |verb: &str, key: &str| json!([{ "KV": { "Verb": verb, "Key": key } }]).to_string();
    let calls = [
        ("PUT", format!("kv/a/lock?acquire={id}"), String::new()),
        ("GET", "kv/a/lock".to_owned(), String::new()),
        ("GET", "kv/a/?keys".to_owned(), String::new()),
        ("PUT", "txn".to_owned(), txn("get-tree", "a/")),
        ("PUT", "txn".to_owned(), txn("check-not-exists", "a/none")),
        ("DELETE", "kv/a/dir/?recurse".to_owned(), String::new()),
        ("PUT", format!("session/renew/{id}"), String::new()),
        ("PUT", format!("session/destroy/{id}"), String::new()),
    ];
    for (method, path, body) in &calls {
        assert_eq!(call(&b, method, path, body).status, 403, "{path} {body}");
        assert_eq!(call(&a, method, path, body).status, 200, "{path} {body}");
        if path.contains("acquire") {
            assert_eq!(call(&b, "PUT", &format!("kv/b/lock?acquire={id}"), "").status, 403);
        }
    }
    for (method, path) in
        [("GET", "kv/?keys"), ("GET", "kv/a?recurse"), ("DELETE", "kv/?recurse"), ("GET", "session/list")]
    {
        assert_eq!(call(&a, method, path, "").status, 403, "{path}");
    }
    assert_eq!(call(&a, "GET", "agent/self", "").status, 200);
}

#[test]
fn the_restore_of_a_collection_brings_back_no_former_holder_of_a_lock() {
    let (folder, node) = (Folder::new("consul-restored-locks"), launch::node());
    let file = folder.path("consul.backup").display().to_string();
    let run = |args: &[&str]| assert_eq!(node.run_cli(args).0, Some(0), "{args:?}");
    let former = session(&node, &json!({ "LockDelay": "0s" }));
    assert!(is_done(&node, &format!("kv/leader?acquire={former}"), "former"));
    run(&["backup", &file, "--collection", "consul"]);
    assert!(is_done(&node, &format!("session/destroy/{former}"), ""));

    run(&["restore", &file, "--overwrite", "--yes"]);
    assert_eq!(get(&node, "/v1/kv/leader?raw").body, "former");
    assert_eq!(put(&node, &format!("session/renew/{former}"), "").status, 404);
    assert!(is_done(&node, &format!("kv/leader?acquire={}", session(&node, &json!({}))), "next"));
}
