//! etcd's JSON gateway, used as Patroni uses it: a leader key that expires with its lease.

use harness::http::{OpenResponse, get, open, post};
use harness::poll::{ensure, until};
use harness::process::{Node, bare_command};
use harness::{Etcd, Res, Ring, binary};
use serde_json::{Value as Json, json};
use std::net::SocketAddr;
use std::time::Duration;

/// `/leader`, `one` and `two` in base64.
const LEADER: &str = "L2xlYWRlcg==";
const ONE: &str = "b25l";
const TWO: &str = "dHdv";
/// Seconds of a leader's lease.
const TTL: &str = "2";
const TIMEOUT: Duration = Duration::from_secs(20);

/// The JSON in a body.
fn parsed(body: &str) -> Res<Json> {
    serde_json::from_str(body).map_err(|e| format!("{body:?} is not JSON: {e}"))
}

fn post_json(node: &Node, path: &str, body: &Json) -> Res<Json> {
    match post(node.client_addr(), path, &body.to_string())? {
        (200, body) => parsed(&body),
        (status, body) => Err(format!("{path} {body} says {status}")),
    }
}

/// A candidate creates the leader key if it is absent, and otherwise checks whether it holds the key.
fn campaign(node: &Node, name: &str, lease: &Json) -> Res<Json> {
    let value = json!({ "key": LEADER, "target": "VALUE", "value": name });
    let own = json!({ "compare": [value], "success": [{ "request_range": { "key": LEADER } }] });
    let txn = json!({
        "compare": [{ "key": LEADER, "target": "CREATE", "create_revision": "0" }],
        "success": [{ "request_put": { "key": LEADER, "value": name, "lease": lease } }],
        "failure": [{ "request_txn": own }],
    });
    post_json(node, "/v3/kv/txn", &txn)
}

/// A watch of the leader's key from a revision on.
fn watch(at: SocketAddr, revision: &Json) -> Res<OpenResponse> {
    let body = json!({ "create_request": { "key": LEADER, "start_revision": revision } }).to_string();
    open(at, "/v3/watch", Some(&body), TIMEOUT)
}

/// Reads until all of `expected` has arrived, in this order.
fn expect_in_stream(stream: &mut OpenResponse, expected: &[&str]) -> Res<()> {
    let mut received = String::new();
    loop {
        let rest =
            expected.iter().try_fold(received.as_str(), |rest, w| rest.split_once(w).map(|(_, rest)| rest));
        if rest.is_some() {
            return Ok(());
        }
        match stream.next_chunk() {
            Ok(Some(chunk)) => received.push_str(&String::from_utf8_lossy(&chunk)),
            end => {
                return Err(format!(
                    "a watch delivered {received:?} instead of {expected:?}, and then: {end:?}"
                ));
            }
        }
    }
}

pub(crate) fn leader() -> Res<()> {
    let mut nodes = Ring::processes(3).start_nodes()?;
    let (first, second) = (&nodes[0], &nodes[1]);
    let version = parsed(&get(first.client_addr(), "/version")?.1)?;
    ensure(version["etcdcluster"] == "3.7.0", || format!("/version says {version}"))?;
    until("it is healthy", TIMEOUT, || match get(first.client_addr(), "/health")? {
        (200, body) if parsed(&body)?["health"] == "true" => Ok(()),
        other => Err(format!("/health says {other:?}")),
    })?;

    let grant = json!({ "TTL": TTL });
    let (one, two) =
        (post_json(first, "/v3/lease/grant", &grant)?, post_json(second, "/v3/lease/grant", &grant)?);
    let won = campaign(first, ONE, &one["ID"])?;
    ensure(won["succeeded"] == true, || format!("the key was absent, but the response was {won}"))?;
    let since = &won["header"]["revision"];
    let mut events = watch(second.client_addr(), since)?;
    expect_in_stream(&mut events, &["\"created\":true", "\"kv\":", "\n"])?;

    let lost = campaign(second, TWO, &two["ID"])?;
    let nested = &lost["responses"][0]["response_txn"];
    let is_absent = lost.get("succeeded").is_none() && nested.get("succeeded").is_none();
    ensure(is_absent && nested.is_object(), || {
        format!("another candidate held the key, but the response was {lost}")
    })?;
    let again = campaign(second, ONE, &one["ID"])?;
    let found = &again["responses"][0]["response_txn"]["responses"][0]["response_range"]["kvs"][0];
    ensure(found["create_revision"] == *since && found["lease"] == one["ID"], || format!("it is {again}"))?;

    let renewed = post_json(second, "/v3/lease/keepalive", &json!({ "ID": one["ID"] }))?;
    ensure(renewed["result"]["TTL"] == TTL, || format!("a renewal says {renewed}"))?;
    let (status, body) = post(first.client_addr(), "/v3beta/kv/lease/revoke", "{\"ID\":7}")?;
    let refusal = parsed(&body)?;
    let text = "etcdserver: requested lease not found";
    ensure(status == 404 && refusal["error"] == text && refusal["code"] == 5, || format!("{status} {body}"))?;
    let (status, body) = post(first.client_addr(), "/v3/kv/range", "{\"key\":\"?\"}")?;
    ensure(status == 400, || format!("invalid base64 is answered with {status} {body}"))?;

    // The leader's lease is no longer renewed, and the node that it used is gone.
    nodes.remove(0).kill()?;
    expect_in_stream(&mut events, &["\"type\":\"DELETE\""])?;
    let lease = post_json(&nodes[0], "/v3/lease/grant", &grant)?;
    let won = campaign(&nodes[0], TWO, &lease["ID"])?;
    ensure(won["succeeded"] == true, || format!("the key was gone, and the answer was {won}"))
}

/// Starts an empty etcd cluster with one member at the address of each node.
fn start_etcd(nodes: &[Node]) -> Res<Etcd> {
    let etcd = Etcd::start(&nodes.iter().map(Node::ip).collect::<Vec<_>>(), &[])?;
    etcd.wait_healthy().map(|()| etcd)
}

fn etcd_url(etcd: &Etcd) -> String {
    format!("http://{}", etcd.endpoint(0))
}

fn url(node: &Node) -> String {
    format!("http://{}", node.endpoint())
}

fn run_script(name: &str, args: &[&str]) -> Res<()> {
    let script = binary::workspace().join("tests/e2e/suite").join(name);
    print!("{}", harness::python::run("python3".as_ref(), &script, args)?);
    Ok(())
}

/// The same random calls to Debian's etcd and to a ring.
pub(crate) fn compared() -> Res<()> {
    let nodes = Ring::processes(3).start_nodes()?;
    let etcd = start_etcd(&nodes[..1])?;
    run_script("etcd_compared.py", &[&etcd_url(&etcd), &url(&nodes[1]), "500", "1"])
}

/// The same calls to an etcd member and to a node, each of which has lost its two peers.
pub(crate) fn compared_without_quorum() -> Res<()> {
    let nodes = Ring::processes(3).start_nodes()?;
    let etcd = start_etcd(&nodes)?;
    let peers = [etcd.pids()[1], etcd.pids()[2], nodes[1].pid(), nodes[2].pid()].map(|pid| pid.to_string());
    let (theirs, own) = (etcd_url(&etcd), url(&nodes[0]));
    let mut args = vec!["quorum", &theirs, &own];
    args.extend(peers.iter().map(String::as_str));
    run_script("etcd_scenarios.py", &args)
}

/// The same calls by users with the same permissions.
pub(crate) fn compared_with_users() -> Res<()> {
    let file = binary::scratch("etcd-users")?.join(format!("{}.toml", std::process::id()));
    let path = file.to_string_lossy();
    let mut users = Vec::new();
    for args in [
        ["reader", "--collection", "etcd", "--read", ""],
        ["writer", "--collection", "etcd", "--write", ""],
        ["outsider", "--collection", "elsewhere", "--read", ""],
    ] {
        let added = bare_command()?.args(["user", "--users", &path, "add"]).args(args).output();
        let added = added.map_err(|e| format!("kvnode user add: {e}"))?;
        ensure(added.status.success(), || format!("kvnode user add: {added:?}"))?;
        users.push(format!("{}={}", args[0], String::from_utf8_lossy(&added.stdout).trim()));
    }
    let nodes = Ring::processes(1).flags(&["--users", &path]).start_nodes()?;
    let etcd = start_etcd(&nodes)?;
    let (theirs, own) = (etcd_url(&etcd), url(&nodes[0]));
    let mut args = vec!["users", &theirs, &own];
    args.extend(users.iter().map(String::as_str));
    let compared = run_script("etcd_scenarios.py", &args);
    std::fs::remove_file(&file).map_err(|e| format!("{path}: {e}"))?;
    compared
}
