//! Users and roles that the ring stores.

use crate::common::folder::{Folder, TLS_FLAGS};
use crate::common::launch::{self, Requests, TIMEOUT, wait};
use crate::common::rooted::ROOT_TOKEN;
use client::{Client, Span, Start, Value};
use harness::address::{address, addresses};
use harness::http::{Response, request, send};
use harness::process::Node;
use proto::etcd::etcdserverpb::PutRequest;
use proto::etcd::etcdserverpb::kv_client::KvClient;
use serde_json::Value as Json;
use std::assert_matches;
use std::fs;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::timeout;

fn json(text: &str) -> Json {
    serde_json::from_str(text).expect(text)
}

#[test]
#[ignore = "slow, but in the gate"]
fn a_change_at_one_node_is_in_force_at_all_when_the_command_returns() {
    let folder = Folder::new("ring-users");
    let [a, b, c] = &folder.rooted_ring(&[]);
    let added = folder.root(a, "user add shop --write carts/");
    assert!(added.err.starts_with("in ring r-"), "it names its target: {added:?}");
    let shop = added.ok();
    folder.run_as(&shop, c, "put carts/1 v").ok();
    folder.run_as(&shop, b, "get prices/1").fails(7, "KV-ACC-003");

    folder.root(b, "user grant shop --role reader").fails(3, "there is no role \"reader\"");
    folder.root(b, "user role set reader --read ''").ok();
    folder.root(c, "user grant shop --role reader").ok();
    folder.run_as(&shop, a, "get prices/1").fails(3, "KV-KEY-001");
    folder.root(a, "user role remove reader").ok();
    folder.root(b, "user role set reader --read ''").ok();
    folder.run_as(&shop, c, "get prices/1").fails(7, "KV-ACC-003");

    let second = folder.root(b, "user token shop").ok();
    let first_id = json(&folder.root(c, "user tokens shop -o json").ok())["tokens"][0]["id"].clone();
    folder.root(a, &format!("user revoke-token shop {}", first_id.as_str().unwrap())).ok();
    for node in [a, b, c] {
        folder.run_as(&shop, node, "get carts/1").fails(7, "KV-ACC-002");
        folder.run_as(&second, node, "get carts/1").ok();
    }
    let shadowed = folder.root(a, "user add root --read x");
    shadowed.fails(8, "have a user of the same name (root)");
    folder.run_as(&shadowed.out, b, "get x").fails(7, "KV-ACC-002");
    assert_eq!(json(&folder.root(a, "status -o json").ok())["keys"], 1, "users are no keys");
    assert_eq!(folder.root(a, "export -").ok().lines().count(), 1);
}

#[test]
fn only_who_has_every_permission_manages_users_and_a_wrong_user_is_refused() {
    let folder = Folder::new("ring-managers");
    let [node] = &folder.rooted_ring(&[]);
    for (name, flags) in [("operator", "--administer --read ''"), ("writer", "--write ''")] {
        let token = folder.root(node, &format!("user add {name} {flags}")).ok();
        for line in ["user list", "user role list", "user add other --role root", "user role set r --monitor"]
        {
            folder.run_as(&token, node, line).fails(7, "KV-ACC-003");
        }
    }
    let admin = folder.root(node, "user add admin --role root").ok();
    folder.run_as(&admin, node, "user add a --certificate shared --etcd-key-space a").ok();
    for (line, cause) in [
        ("user add a", "already exists"),
        ("user add b --certificate shared", "already belongs to the user \"a\""),
        ("user add b --collection c --read z --until a", "does not end after its first key"),
        ("user add nodes", "is not empty or \"nodes\""),
        ("user add ''", "is not empty"),
        ("user grant b --monitor", "there is no user b"),
        ("user revoke-token a 0123", "it has no tokens"),
        ("user role set root --monitor", "cannot be changed"),
        ("user --users u.toml add b --role root", "a users file has neither roles"),
    ] {
        folder.root(node, line).fails(2, cause);
    }
    let tenant = folder.root(node, "user token a").ok();
    folder.run_as(&tenant, node, "get k").fails(7, "add --collection=a");
    let open = launch::node();
    folder.run_as("", &open, "user add a").fails(4, "--root-token-file");
}

#[test]
fn a_backup_brings_users_back_only_when_asked_and_status_knows_its_age() {
    let folder = Folder::new("ring-users-backup");
    let [source] = &folder.rooted_ring(&[]);
    let age = || json(&folder.root(source, "status -o json").ok())["last_backup_age_seconds"].as_u64();
    assert_eq!(age(), None);
    folder.root(source, "user role set reader --read ''").ok();
    let shop = folder.root(source, "user add shop --role reader").ok();
    folder.root(source, "put k v").ok();
    assert!(folder.root(source, "backup ring.backup").ok().contains("1 user, 1 role"));
    assert!(age().is_some_and(|age| age < 60));

    let [target] = &folder.rooted_ring(&[]);
    let admin = folder.root(target, "user add admin --role root").ok();
    let restored = folder.run_as(&admin, target, "restore ring.backup");
    assert!(restored.code == Some(0) && restored.err.contains("--only-users"), "{restored:?}");
    folder.run_as(&shop, target, "get k").fails(7, "KV-ACC-002");
    folder.run_as(&admin, target, "restore ring.backup --only-users").ok();
    assert_eq!([&shop, &admin].map(|token| folder.run_as(token, target, "get k").ok()), ["v", "v"]);

    let open = launch::node();
    folder.run_as("", &open, "restore ring.backup --with-users").fails(4, "KV-ACC-004");
    folder.run_as("", &open, "restore ring.backup").ok();
    let [third] = &folder.rooted_ring(&[]);
    folder.root(third, "restore ring.backup --with-users").ok();
    assert_eq!(folder.run_as(&shop, third, "get k").ok(), "v");
}

#[test]
fn a_restore_brings_back_the_index_definitions_of_a_backup() {
    let folder = Folder::new("ring-records");
    let ring_records = backup::ring_records::encode([(&b"index/a"[..], &b"opaque"[..])].into_iter());
    let header = backup::Header { ring_records: ring_records.clone(), ..Default::default() };
    fs::write(
        folder.path("first.backup"),
        backup::Writer::new(&header, backup::FIRST_FORMAT).finish().concat(),
    )
    .unwrap();
    let node = launch::node();
    folder.run_as("", &node, "restore first.backup").ok();
    folder.run_as("", &node, "backup second.backup").ok();
    let mut file = fs::File::open(folder.path("second.backup")).unwrap();
    assert_eq!(backup::Reader::open(&mut file, "").unwrap().header().unwrap().ring_records, ring_records);
}

#[test]
fn a_restarted_memory_only_ring_is_never_open() {
    let (folder, ip) = (Folder::new("ring-restart"), address());
    let nodes = folder.rooted_nodes(&[ip]);
    let node = launch::ready(nodes.spawn_node(0).unwrap());
    let shop = folder.root(&node, "user add shop --write ''").ok();
    drop(node);
    let (node, mut refusals) = (nodes.spawn_node(0).unwrap(), 0);
    wait("it refuses clients that have no token", || {
        let status = node.http_get("/v1/kv/k").map(|response| response.status);
        assert_matches!(status, None | Some(403 | 500 | 503));
        refusals += usize::from(status == Some(403));
        refusals == 3
    });
    folder.run_as(&shop, &node, "get k").fails(7, "KV-ACC-002");
}

#[test]
#[ignore = "slow"]
fn revoking_works_when_memory_is_full() {
    let folder = Folder::new("ring-users-full");
    let [node] = &folder.rooted_ring(&["--max-memory", "32MiB"]);
    let shop = folder.root(node, "user add shop --write ''").ok();
    harness::poll::block_on(async {
        let client = Client::builder([node.endpoint()]).token(&shop).connect().await.unwrap();
        let mut keys = 0..;
        for bytes in [200_000, 2000, 20] {
            while client
                .put(&format!("k{}", keys.next().unwrap()), Value::bytes(&vec![7; bytes]))
                .await
                .is_ok()
            {}
        }
    });
    folder.run_as(&shop, node, &format!("put more {}", "v".repeat(300))).fails(5, "KV-OP-004");
    let new = folder.root(node, "user token shop --only").ok();
    folder.run_as(&shop, node, "get more").fails(7, "KV-ACC-002");
    folder.run_as(&new, node, "get more").fails(3, "KV-KEY-001");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_rotation_fails_no_call_and_an_expiry_ends_a_stream() {
    let folder = Folder::new("ring-rotation");
    let [node] = &folder.rooted_ring(&[]);
    let old = json(&folder.root(node, "user add app --write '' -o json").ok());
    fs::write(folder.path("token"), old["token"].as_str().unwrap()).unwrap();
    let client = Client::builder([node.endpoint()]).token_file(folder.path("token")).connect().await.unwrap();
    let mut watch = client.collection("c").watch(Span::prefix(""), None).await.unwrap();
    let short_lived = folder.root(node, "user token app --expires 4s").ok();
    let expiring = Client::builder([node.endpoint()]).token(&short_lived).connect().await.unwrap();
    let mut ending = expiring.collection("idle").watch(Span::prefix(""), None).await.unwrap();

    fs::write(folder.path("token"), folder.root(node, "user token app").ok()).unwrap();
    folder.root(node, &format!("user revoke-token app {}", old["token_id"].as_str().unwrap())).ok();
    client.put("k", Value::string("v")).await.expect("it reads the file again at the first refusal");
    folder.root(node, "put k v --collection c").ok();
    assert_eq!(timeout(TIMEOUT, watch.next()).await.unwrap().unwrap().events.len(), 1);

    let ended = timeout(TIMEOUT, ending.next()).await.unwrap().unwrap_err();
    assert_eq!(ended.detail().unwrap().code, "KV-ACC-002");
    assert_eq!(json(&folder.root(node, "user tokens app -o json").ok())["tokens"][0]["expired"], true);
}

#[tokio::test(flavor = "multi_thread")]
async fn opening_a_watch_reads_the_token_file_again_after_a_refusal() {
    let folder = Folder::new("ring-rotated-watch");
    let [node] = &folder.rooted_ring(&[]);
    fs::write(folder.path("token"), "revoked").unwrap();
    let client = Client::builder([node.endpoint()]).token_file(folder.path("token")).connect().await.unwrap();
    let refused = client.collection("c").watch(Span::prefix(""), None).await.unwrap_err();
    assert_eq!(refused.detail().unwrap().code, "KV-ACC-002");
    fs::write(folder.path("token"), ROOT_TOKEN).unwrap();
    client.collection("c").watch(Span::prefix(""), None).await.unwrap();
}

/// One write on each protocol that takes tokens, and whether the node accepted it.
pub(super) async fn write_by(protocol: usize, address: std::net::SocketAddr, token: &str) -> bool {
    let bearer = format!("Bearer {token}");
    let http = async |method, path, body| {
        let headers = [("authorization", bearer.as_str()), ("content-type", "application/json")];
        let response = request(address, method, path, &headers, body).await;
        response.is_ok_and(|response| response.status == 200 && !response.body.contains("\"error\""))
    };
    match protocol {
        0 => {
            let connected =
                Client::builder([address.to_string()]).token(token).route_to_leader(false).connect().await;
            let Ok(client) = connected else { return false };
            client.put("k", Value::string("v")).await.is_ok()
        }
        1 => {
            let mut put = tonic::Request::new(PutRequest { key: "k".into(), ..Default::default() });
            put.metadata_mut().insert("token", token.parse().unwrap());
            let channel =
                tonic::transport::Endpoint::from_shared(format!("http://{address}")).unwrap().connect_lazy();
            KvClient::new(channel).put(put).await.is_ok()
        }
        2 => http("POST", "/kvnode/v1/kv/put", r#"{"key": "k", "value": 1}"#).await,
        3 => http("POST", "/api/tx.yaws", super::WRITE).await,
        4 => http("PUT", "/v1/kv/k", "v").await,
        5 => http("POST", "/ui/api/put", r#"{"key": "k", "value": {"type": "string", "text": "v"}}"#).await,
        _ => http("POST", "/v3/kv/put", r#"{"key": "aw=="}"#).await,
    }
}

pub(super) const PROTOCOLS: usize = 7;

/// Opens a watch of plain keys, an etcd watch, a dashboard's events and a blocking query. Each task ends when
/// its stream is refused.
async fn open_streams(node: &Node, token: &str) -> JoinSet<()> {
    let (address, bearer, mut streams) = (node.client_addr(), format!("Bearer {token}"), JoinSet::new());
    let client =
        Client::builder([node.endpoint()]).token(token).route_to_leader(false).connect().await.unwrap();
    let mut keys = client.watch_keys("idle", None, Start::Now).await.unwrap();
    streams.spawn(async move {
        while !keys.next().await.is_err_and(|e| e.detail().is_some_and(|d| d.code == "KV-ACC-002")) {}
    });
    for (method, path, body, text) in [
        ("POST", "/v3/watch", r#"{"create_request": {"key": "aWRsZQ=="}}"#, "invalid auth token"),
        ("GET", "/events?chord", "", "event: state"),
    ] {
        let open = send(address, method, path, &[("authorization", &bearer)], body).await.unwrap();
        streams.spawn(async move {
            let ended = Response::read(open).await.unwrap();
            assert!(ended.status == 200 && ended.body.contains(text), "{path}: {}", ended.body);
        });
    }
    streams.spawn(async move {
        let get = async |path: &str| {
            request(address, "GET", path, &[("authorization", &bearer)], "").await.unwrap()
        };
        let index = get("/v1/catalog/services").await.header("x-consul-index").to_owned();
        assert_eq!(get(&format!("/v1/catalog/services?index={index}&wait=5m")).await.status, 403);
    });
    streams
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_revocation_holds_under_load_with_open_streams_a_paused_node_and_a_restart_without_a_quorum() {
    let (folder, ips) = (Folder::new("ring-revocation"), addresses::<3>());
    let plan = folder.durable_nodes(&ips).env(&[("KVNODE_ROOT_TOKEN", ROOT_TOKEN)]);
    let nodes = plan.spawn_nodes().unwrap();
    folder.wait_healthy(ROOT_TOKEN, &nodes);
    let [gone, kept] = ["gone", "kept"]
        .map(|name| folder.root(&nodes[0], &format!("user add {name} --write '' --monitor")).ok());

    let (is_revoked, accepted) =
        (Arc::new(AtomicBool::new(false)), Arc::new([const { AtomicUsize::new(0) }; PROTOCOLS]));
    let writers = Vec::from_iter((0..PROTOCOLS).map(|protocol| {
        let (address, token) = (nodes[protocol % 2].client_addr(), gone.clone());
        let (is_revoked, accepted) = (Arc::clone(&is_revoked), Arc::clone(&accepted));
        tokio::spawn(async move {
            let mut refused = 0;
            while refused < 5 {
                let (was_revoked, is_accepted) =
                    (is_revoked.load(Ordering::SeqCst), write_by(protocol, address, &token).await);
                assert!(!(was_revoked && is_accepted), "protocol {protocol} accepted a revoked token");
                accepted[protocol].fetch_add(usize::from(is_accepted), Ordering::SeqCst);
                refused += usize::from(was_revoked);
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        })
    }));
    let mut watches = Vec::new();
    for node in &nodes {
        let client =
            Client::builder([node.endpoint()]).token(&gone).route_to_leader(false).connect().await.unwrap();
        watches.push(client.collection("idle").watch(Span::prefix(""), None).await.unwrap());
    }
    let mut streams = open_streams(&nodes[1], &gone).await;
    wait("every protocol has written", || accepted.iter().all(|count| count.load(Ordering::SeqCst) > 2));

    nodes[2].signal("STOP").unwrap();
    wait("the others serve", || folder.root(&nodes[0], "user list").code == Some(0));
    assert!(streams.try_join_next().is_none(), "a stream has ended early");
    let removed = folder.root(&nodes[0], "user remove gone -o json");
    is_revoked.store(true, Ordering::SeqCst);
    assert_eq!(
        (removed.code, &json(&removed.out)["unconfirmed"]),
        (Some(8), &serde_json::json!([nodes[2].endpoint()]))
    );
    for writer in writers {
        writer.await.unwrap();
    }
    timeout(TIMEOUT, streams.join_all()).await.unwrap();
    nodes[2].signal("CONT").unwrap();
    for mut watch in watches {
        let is_refused = async {
            while watch.next().await.unwrap_err().detail().is_none_or(|detail| detail.code != "KV-ACC-002") {}
        };
        timeout(TIMEOUT, is_refused).await.unwrap();
    }

    folder.root(&nodes[0], "put k last").ok();
    folder.wait_healthy(ROOT_TOKEN, &nodes);
    drop(nodes);
    let alone = plan.spawn_node(0).unwrap();
    wait("the node has loaded the users from its disk", || {
        assert_ne!(folder.run_as(&gone, &alone, "get k --stale --timeout 1s").code, Some(0));
        folder.run_as(&kept, &alone, "get k --stale --timeout 1s").code == Some(0)
    });
    folder.run_as(&gone, &alone, "get k --stale").fails(7, "KV-ACC-002");
}

#[test]
#[ignore = "slow"]
fn status_names_a_certificate_that_expires_and_a_service_that_fails() {
    let (folder, ip) = (Folder::new("status-notes"), address());
    folder.makes(&["authority"]);
    folder.makes(&["node", &ip.to_string(), "--days", "1"]);
    let node =
        folder.rooted_nodes(&[ip]).flags(&TLS_FLAGS).flags(&["--tls", "optional"]).spawn_node(0).unwrap();
    let node = launch::ready(node);
    let service = r#"{"Name": "web", "Port": 80, "Check": {"TTL": "1h"}}"#;
    assert_eq!(
        node.http("PUT", "/v1/agent/service/register", &[("x-consul-token", ROOT_TOKEN)], service).status,
        200
    );
    wait("the service fails", || {
        folder.root(&node, "status").out.contains("health checks fail for 1 instance of 1 service (web)")
    });
    wait("the certificate is a second old", || folder.root(&node, "status").out.contains("23 hours"));
    let status = folder.root(&node, "status -o json");
    let findings = json(&status.out)["findings"].clone();
    let expected = format!(
        "the certificate of {} expires in 23 hours: renew it; nodes reload their files",
        node.endpoint()
    );
    assert_eq!((status.code, findings), (Some(8), serde_json::json!([expected])));
    let page = node.http("GET", "/metrics", &[], "").body;
    let counted: Vec<_> =
        page.lines().filter(|line| line.starts_with("kvnode_findings{") && line.contains("} 1")).collect();
    assert_matches!(counted[..], [line] if line.contains(r#"kind="certificate_expiring",severity="warning""#));
}

/// The CPU time of a node in clock ticks.
fn cpu_ticks(node: &Node) -> u64 {
    let stat = fs::read_to_string(format!("/proc/{}/stat", node.pid())).unwrap();
    stat.rsplit(") ")
        .next()
        .unwrap()
        .split(' ')
        .skip(11)
        .take(2)
        .map(|ticks| ticks.parse::<u64>().unwrap())
        .sum()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn ten_thousand_users_make_neither_a_request_nor_an_idle_node_more_expensive() {
    let folder = Folder::new("many-users");
    let [few] = &folder.rooted_ring(&[]);
    let [many] = &folder.rooted_ring(&[]);
    for (node, count) in [(few, 1), (many, 10_000)] {
        let user = |n| {
            format!(
                "[users.u{n}]\ntokens = ['{}']\nwrite = ['{n}/']\n",
                auth::users_file::hash_of(&format!("t{n}"))
            )
        };
        fs::write(folder.path("users.toml"), (0..count).map(user).collect::<String>()).unwrap();
        assert_eq!(json(&folder.root(node, "user import users.toml -o json").ok())["imported"], count);
    }
    assert_eq!(json(&folder.root(many, "user import users.toml -o json").ok())["unchanged"], 10_000);
    let ticks = || [few, many].map(cpu_ticks);
    let before = ticks();
    tokio::time::sleep(Duration::from_secs(6)).await;
    let idle = ticks();
    for node in [few, many] {
        let client = Client::builder([node.endpoint()]).token("t0").connect().await.unwrap();
        for _ in 0..1000 {
            client.get("0/k").await.unwrap();
        }
    }
    let busy = ticks();
    for (what, from, to) in [("idle", before, idle), ("1000 reads", idle, busy)] {
        let (few, many) = (to[0] - from[0], to[1] - from[1]);
        println!("{what}: {few} ticks with one user, {many} with 10,000");
        assert!(many <= few * 3 / 2 + 5, "{what}: {many} ticks instead of {few}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_advice_after_a_refusal_names_only_the_keys_that_are_needed() {
    let folder = Folder::new("advice");
    let [node] = &folder.rooted_ring(&[]);
    let shop = folder.root(node, "user add shop --write shop/").ok();
    for (line, grant) in [
        // The first is refused its lease, and the second its key, which differs at each attempt.
        ("lock shop/report -- /bin/true", "--collection locks --write shop/report/"),
        ("lock other -- /bin/true", "--collection locks --write other/"),
        ("put job/7 v --ttl 1h --collection jobs", "--collection jobs --write job/7"),
    ] {
        folder.run_as(&shop, node, line).fails(7, &format!("'kvnode user grant shop {grant}'"));
        folder.root(node, &format!("user grant shop {grant}")).ok();
        folder.run_as(&shop, node, line).ok();
    }
    let kv = Client::builder([node.endpoint()]).token(&shop).connect().await.unwrap();
    let fix = |error: client::Error| error.detail().unwrap().fix.clone();
    let for_lease = fix(kv.collection("mail").grant(TIMEOUT).await.unwrap_err());
    assert!(for_lease.contains("--collection mail --write PREFIX'"), "{for_lease}");
    let for_range = fix(kv.collection("mail").list(Span::from_to("a", "c")).await.unwrap_err());
    assert!(for_range.contains("--collection mail --read a --until c'"), "{for_range}");
}
