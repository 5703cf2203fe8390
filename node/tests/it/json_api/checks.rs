//! One request that commits on the condition of versions, and the guide's Node.js program that uses it.

use super::{assert_error, call, call_with};
use crate::common::folder::Folder;
use crate::common::{http_post, launch, report_skip};
use serde_json::{Value as Json, json};
use std::net::SocketAddr;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};

const CONFLICT: (u16, &str) = (409, "KV-TX-001");
const MALFORMED: u16 = 400;

fn check(key: &str, version: &Json) -> Json {
    json!({ "check": { "key": key, "version": version } })
}

fn add(key: &str) -> Json {
    json!({ "add_on_number": { "key": key, "by": 1 } })
}

fn id(number: u32) -> String {
    format!("{number:08x}-0000-4000-8000-000000000000")
}

async fn execute(addr: SocketAddr, number: u32, operations: &[Json]) -> (u16, Json) {
    let request = json!({ "operations": operations, "commit": true, "commit_id": id(number) });
    call_with(addr, "transactions/execute", &[], &request.to_string()).await
}

#[track_caller]
fn assert_committed((status, mut response): (u16, Json)) -> Json {
    assert!(status == 200 && response["committed"] == true, "{response}");
    response["results"].take()
}

async fn put(addr: SocketAddr, key: &str, value: i64) -> Json {
    call(addr, "kv/put", json!({ "key": key, "value": value })).await["version"].take()
}

async fn get(addr: SocketAddr, key: &str) -> Json {
    call(addr, "kv/get", json!({ "key": key })).await["value"].take()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_commit_is_applied_once_and_only_while_its_checks_hold() {
    let node = launch::node();
    let (addr, absent) = (node.client_addr(), json!(0));
    // A key that was deleted is as absent as one that never existed.
    put(addr, "gone", 1).await;
    call(addr, "kv/delete", json!({ "key": "gone" })).await;
    let (price, stock) = (put(addr, "price", 5).await, put(addr, "stock", 10).await);
    let order =
        [check("price", &price), check("stock", &stock), check("gone", &absent), add("stock"), add("sold")];
    let results = assert_committed(execute(addr, 1, &order).await);
    assert_eq!((results.as_array().unwrap().len(), &results[0]["add_on_number"]["value"]), (2, &json!(11)));
    assert_committed(execute(addr, 1, &order).await);
    let conflict = assert_error(execute(addr, 2, &order).await, CONFLICT);
    assert_eq!(conflict["conflicts"][0]["key"], "stock");

    // None of its writes makes a check fail, so only the id prevents a second effect.
    let count = [check("price", &price), add("sold")];
    assert_committed(execute(addr, 3, &count).await);
    assert_committed(execute(addr, 3, &count).await);
    let raised = put(addr, "price", 6).await;
    assert_committed(execute(addr, 3, &count).await);
    assert_error(execute(addr, 4, &count).await, CONFLICT);
    assert_eq!((get(addr, "stock").await, get(addr, "sold").await), (json!(11), json!(2)));

    let (read, delete) = (json!({ "get": { "key": "price" } }), json!({ "delete": { "key": "price" } }));
    let without_writes = [
        (vec![check("price", &raised)], true),
        (vec![check("gone", &absent)], true),
        (vec![check("gone", &absent), check("price", &raised), read.clone()], true),
        (vec![check("price", &price)], false),
        (vec![check("gone", &price)], false),
        (vec![check("price", &absent), read], false),
        (vec![check("price", &absent), delete], false),
    ];
    for (number, (operations, holds)) in (10..).zip(without_writes) {
        let (status, response) = execute(addr, number, &operations).await;
        assert_eq!(
            (status, response["committed"] == true),
            (if holds { 200 } else { 409 }, holds),
            "{operations:?}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_check_that_would_not_be_applied_is_refused() {
    let node = launch::node();
    let (addr, stale) = (node.client_addr(), check("k", &json!(7)));
    let with_write = json!({ "check": stale["check"], "put": { "key": "n", "value": 1 } });
    for operations in [
        vec![add("n"), stale.clone()],
        vec![with_write],
        vec![stale.clone(), check("k", &json!(8)), add("n")],
    ] {
        assert_eq!(execute(addr, 1, &operations).await.0, MALFORMED, "{operations:?}");
    }
    let open = json!({ "operations": [stale, add("n")] }).to_string();
    assert_eq!(call_with(addr, "transactions/execute", &[], &open).await.0, MALFORMED);
    let batch = call(addr, "kv/batch", json!({ "operations": [stale] })).await;
    assert!(batch["results"][0]["error"]["cause"].as_str().unwrap().contains("'check'"), "{batch}");
    assert_eq!(call_with(addr, "kv/get", &[], r#"{"key":"n"}"#).await.0, 404);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_commit_with_a_point_checks_both_kinds_of_keys() {
    let node = launch::node();
    let (addr, item) = (node.client_addr(), |operation: Json| json!({ "item": { "operation": operation } }));
    let edit = json!({ "collection": "c", "then": [{ "put": { "key": "rule", "value": 1 } }] });
    let rule = call(addr, "collections/edit", edit).await["revision"].take();
    let (price, absent) = (put(addr, "price", 5).await, json!(0));
    let point = call(addr, "transactions/point", json!({ "collection": "c" })).await["point"].take();
    for (number, (price, rule, holds)) in
        (1..).zip([(&absent, &rule, false), (&price, &absent, false), (&price, &rule, true)])
    {
        let operations = [check("price", price), item(check("rule", rule)), item(add("n")), add("n")];
        let request =
            json!({ "commit_id": id(number), "point": point, "collection": "c", "operations": operations });
        let done = call(addr, "transactions/commit", request).await;
        assert_eq!(done["committed"], holds, "{done}");
        assert!(holds || done["denial"]["error_code"] == CONFLICT.1, "{done}");
        assert_eq!(done["results"].as_array().unwrap().len(), if holds { 2 } else { 0 }, "{done}");
    }
    assert_eq!(get(addr, "n").await, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_check_needs_the_permission_to_read_its_key() {
    let folder = Folder::new("json-checks");
    let bearer = format!("Bearer {}", folder.user(&["add", "shop", "--write", "w/", "--read", "r/"]));
    let node = launch::node_with(&["--users", folder.path("users.toml").to_str().unwrap()]);
    for (key, status) in [("r/1", 200), ("secret", 403)] {
        let request =
            json!({ "operations": [check(key, &json!(0)), add("w/1")], "commit": true }).to_string();
        let shop = [("authorization", bearer.as_str())];
        assert_eq!(call_with(node.client_addr(), "transactions/execute", &shop, &request).await.0, status);
    }
}

/// Passes one request on to the node, and loses the response to every second write that has committed.
async fn lossy_relay(client: TcpStream, node: SocketAddr, commits: Arc<AtomicUsize>) {
    let (mut client, mut line, mut length) = (BufReader::new(client), String::new(), 0);
    while line != "\r\n" {
        line.clear();
        if client.read_line(&mut line).await.unwrap() == 0 {
            return;
        }
        length =
            line.strip_prefix("content-length: ").map_or(length, |digits| digits.trim().parse().unwrap());
    }
    let mut body = String::new();
    (&mut client).take(length).read_to_string(&mut body).await.unwrap();
    let answer = http_post(node, "/kvnode/v1/transactions/execute", &[], &body).await;
    if answer.status == 200
        && body.contains("check")
        && commits.fetch_add(1, Ordering::SeqCst).is_multiple_of(2)
    {
        return;
    }
    let response = format!("HTTP/1.1 {} \r\nconnection: close\r\n\r\n{}", answer.status, answer.body);
    client.write_all(response.as_bytes()).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow, but in the gate"]
async fn the_guides_twenty_lines_move_each_amount_once_through_conflicts_and_lost_responses() {
    let guide = std::fs::read_to_string(harness::binary::workspace().join("docs/guide/clients.md")).unwrap();
    let blocks = Vec::from_iter(guide.split("```js\n").skip(1).map(|rest| rest.split_once("```").unwrap().0));
    let [library, transfer] = blocks[..] else {
        panic!("the guide has {} blocks of JavaScript", blocks.len())
    };
    assert!(library.lines().count() <= 20 && library.lines().all(|line| line.len() <= 120));
    if Command::new("node").arg("--version").output().is_err() {
        return report_skip("there is no Node.js");
    }
    let (node, listener) = (launch::node(), TcpListener::bind("127.0.0.1:0").await.unwrap());
    let (addr, relay, commits) =
        (node.client_addr(), listener.local_addr().unwrap(), Arc::new(AtomicUsize::new(0)));
    let counter = Arc::clone(&commits);
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            tokio::spawn(lossy_relay(client, addr, Arc::clone(&counter)));
        }
    });
    put(addr, "savings", 100).await;
    // The guide's list of nodes is replaced as a whole, so that no request leaves this machine.
    let (nodes, functions) = library.split_once('\n').unwrap();
    assert!(nodes.starts_with("const nodes = "), "{nodes}");
    let transfers = format!("Array.from({{ length: 12 }}, async () => {{ {transfer} }})");
    let program = format!(
        "const nodes = ['http://{relay}', 'http://{addr}'];\n{functions}
        console.log((await Promise.allSettled({transfers})).map((done) => done.reason?.message ?? 'moved').sort().join());"
    );
    let run = move || Command::new("node").args(["--input-type=module", "-e", &program]).output().unwrap();
    let output = tokio::task::spawn_blocking(run).await.unwrap();
    let expected = [vec!["moved"; 10], vec!["too little money"; 2]].concat().join(",");
    assert_eq!(String::from_utf8_lossy(&output.stdout).trim(), expected, "{output:?}");
    assert_eq!((get(addr, "savings").await, get(addr, "cash").await), (json!(0), json!(100)));
    assert_eq!(commits.load(Ordering::SeqCst), 10, "half of these responses were lost");
}
