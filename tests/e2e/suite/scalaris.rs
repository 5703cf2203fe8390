//! Scalaris' JSON-RPC against rings of real processes.

use crate::scalaris_clients::{self, ClientFlavor, EmulatedClient};
use harness::grpc::Grpc;
use harness::load::Client;
use harness::poll::{ensure, until};
use harness::process::Node;
use harness::{Res, Ring, binary, http};
use std::net::SocketAddr;
use std::process::Command;
use std::thread;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(40);
const OK: &str = r#"{"status":"ok"}"#;

/// The result of a call, as text.
fn call(node: &Node, page: &str, method: &str, params: &str) -> Res<String> {
    let body = format!(r#"{{"jsonrpc":"2.0","method":"{method}","params":{params},"id":0}}"#);
    let text = http::open(node.client_addr(), &format!("/api/{page}.yaws"), Some(&body), TIMEOUT)?.text()?;
    let inner =
        text.strip_prefix("{\"result\":").and_then(|b| b.strip_suffix(",\"id\":0,\"jsonrpc\":\"2.0\"}\n"));
    inner.map(str::to_owned).ok_or_else(|| format!("{method}{params} at {}: {text}", node.endpoint()))
}

fn expect(node: &Node, page: &str, method: &str, params: &str, expected: &str) -> Res<()> {
    let got = call(node, page, method, params)?;
    ensure(got == expected, || format!("{method}{params} gave {got}, not {expected}"))
}

/// The texts between quotes in the list that `name` has.
fn listed(result: &str, name: &str) -> Vec<String> {
    let list = result.split(&format!("\"{name}\":[")).nth(1).and_then(|l| l.split(']').next());
    list.unwrap_or_default().split('"').skip(1).step_by(2).map(str::to_owned).collect()
}

/// JSON-RPC and gRPC share one store at every node, and transactions are atomic.
pub(crate) fn one_store() -> Res<()> {
    let nodes = Ring::processes(3).start_nodes()?;
    let [a, b, c] = nodes.as_slice() else { return Err("three nodes".to_owned()) };
    expect(a, "tx", "write", r#"["from-json",{"type":"as_is","value":"text"}]"#, OK)?;
    let seen = Grpc::new(&b.endpoint())?.get("from-json")?;
    ensure(seen.as_deref() == Some("text"), || format!("gRPC reads {seen:?}"))?;
    let _ = Grpc::new(&b.endpoint())?.put("from-grpc", "ä%20");
    expect(
        c,
        "tx",
        "read",
        r#"["from-grpc"]"#,
        r#"{"status":"ok","value":{"type":"as_is","value":"ä%20"}}"#,
    )?;
    let step = call(
        a,
        "tx",
        "req_list",
        r#"[[{"read":"x"},{"write":{"x":{"type":"as_is","value":1}}},{"write":{"y":{"type":"as_is","value":1}}}]]"#,
    )?;
    let log = step.split('"').nth(3).unwrap_or_default().to_owned();
    expect(b, "tx", "read", r#"["x"]"#, r#"{"status":"fail","reason":"not_found"}"#)?;
    // The log is valid at every node, and commits once.
    let commit = format!(r#"["{log}",[{{"commit":""}}]]"#);
    expect(b, "tx", "req_list", &commit, r#"{"tlog":"AQ==","results":[{"status":"ok"}]}"#)?;
    let again = call(c, "tx", "req_list", &commit)?;
    ensure(again.contains(r#"[{"status":"ok"}]"#), || format!("the repetition got {again}"))?;
    for key in ["x", "y"] {
        let one = r#"{"status":"ok","value":{"type":"as_is","value":1}}"#;
        expect(c, "tx", "read", &format!("[\"{key}\"]"), one)?;
    }
    contention(&nodes)?;
    expect(a, "rdht", "delete", r#"["x",2000]"#, r#"{"ok":3,"results":["ok","ok","ok"]}"#)?;
    expect(b, "rdht", "delete", r#"["x",2000]"#, r#"{"ok":0,"results":["undef","undef","undef"]}"#)
}

/// Concurrent transactional increments at all nodes: each acknowledged one is applied exactly once.
fn contention(nodes: &[Node]) -> Res<()> {
    let done: usize = thread::scope(|scope| {
        let threads: Vec<_> = nodes.iter().map(|n| scope.spawn(move || increments(n))).collect();
        threads.into_iter().map(|t| t.join().map_err(|_| "a client panicked".to_owned())?).sum::<Res<usize>>()
    })?;
    let expected = format!(r#"{{"status":"ok","value":{{"type":"as_is","value":{done}}}}}"#);
    let Some(first) = nodes.first() else { return Ok(()) };
    expect(first, "tx", "read", r#"["counter"]"#, &expected)?;
    expect(first, "tx", "read", r#"["mirror"]"#, &expected)
}

fn increments(node: &Node) -> Res<usize> {
    let mut done = 0;
    for _ in 0..30 {
        let list = r#"[[{"add_on_nr":{"counter":1}},{"add_on_nr":{"mirror":1}},{"commit":""}]]"#;
        let result = call(node, "tx", "req_list", list)?;
        if result.ends_with(r#"{"status":"ok"}]}"#) {
            done += 1;
        } else {
            ensure(result.contains(r#""reason":"abort","keys":["#), || {
                format!("the outcome is unknown: {result}")
            })?;
        }
    }
    Ok(done)
}

/// Nodes are added, shut down and killed in a process; the data stays.
pub(crate) fn virtual_nodes() -> Res<()> {
    let nodes = Ring::processes(3).start_nodes()?;
    let [a, b, _] = nodes.as_slice() else { return Err("three nodes".to_owned()) };
    expect(a, "tx", "write", r#"["kept",{"type":"as_is","value":7}]"#, OK)?;
    let added = call(b, "vm", "add_nodes", "[3]")?;
    let names = listed(&added, "ok");
    ensure(names.len() == 3 && added.ends_with(r#","failed":[]}"#), || added.clone())?;
    expect(b, "vm", "number_of_nodes", "[]", r#"{"status":"ok","value":4}"#)?;
    let all = listed(&call(b, "vm", "get_nodes", "[]")?, "value");
    ensure(names.iter().all(|n| all.contains(n)), || format!("{names:?} are not all among {all:?}"))?;
    until("the ring has six nodes", TIMEOUT, || a.wait_members(6, Duration::from_secs(1)))?;
    // While partitions move between nodes, a range read is partial and reports that.
    until("the whole ring is read", TIMEOUT, || {
        let whole = call(a, "dht_raw", "range_read", "[0,0]")?;
        ensure(whole.starts_with(r#"{"status":"ok""#) && whole.matches("\"key\"").count() == 3, || whole)
    })?;
    let [one, two, three] = names.as_slice() else { return Err("three names".to_owned()) };
    expect(b, "vm", "shutdown_node", &format!("[\"{one}\"]"), OK)?;
    expect(b, "vm", "shutdown_node", &format!("[\"{one}\"]"), r#"{"status":"not_found"}"#)?;
    let by_name = format!(r#"{{"status":"ok","ok":["{two}"],"not_found":[]}}"#);
    expect(b, "vm", "kill_nodes_by_name", &format!("[[\"{two}\",\"{one}\"]]"), &by_name)?;
    expect(b, "vm", "shutdown_nodes", "[5]", &format!(r#"{{"status":"ok","ok":["{three}"]}}"#))?;
    until("the ring has three nodes", TIMEOUT, || a.wait_members(3, Duration::from_secs(1)))?;
    expect(b, "tx", "read", r#"["kept"]"#, r#"{"status":"ok","value":{"type":"as_is","value":7}}"#)?;
    let others = call(b, "vm", "get_other_vms", "[9]")?;
    ensure(others.matches("\"yaws_port\":8000").count() == 2, || others)
}

/// Runs the suites of Scalaris' clients against one node, as Scalaris' makefile does, and again after adding
/// and removing virtual nodes. Then repeats this against three processes, connecting round-robin.
pub(crate) fn clients() -> Res<()> {
    let mut lone = Ring::processes(1).start_node()?;
    let addrs = [lone.client_addr()];
    let cases = scalaris_clients::run_suites(&addrs)?;
    ensure(cases > 25, || format!("only {cases} cases"))?;
    nodes_of_a_process(&addrs)?;
    scalaris_clients::run_suites(&addrs)?;
    expect(&lone, "vm", "shutdown_vm", "[]", r#"{"status":"no_partner_found"}"#)?;
    expect(&lone, "vm", "kill_vm", "[]", OK)?;
    let (status, _) = lone.wait_exit(Duration::from_secs(5))?;
    ensure(status.code() == Some(137), || format!("it ended with {status}"))?;
    let three = Ring::processes(3).start_nodes()?;
    let addrs: Vec<_> = three.iter().map(Node::client_addr).collect();
    scalaris_clients::run_suites(&addrs)?;
    nodes_of_a_process(&addrs)?;
    scalaris_clients::run_suites(&addrs).map(drop)
}

/// Adds virtual nodes to a process, removes them in every supported way, and lists the other processes.
fn nodes_of_a_process(addrs: &[SocketAddr]) -> Res<()> {
    let mut vm = EmulatedClient::new(ClientFlavor::Python, addrs);
    let before = listed(&vm.call("get_nodes", "[]")?, "value");
    let counts = |vm: &mut EmulatedClient<'_>, n: usize| {
        let expected = format!(r#"{{"status":"ok","value":{n}}}"#);
        let got = vm.call("number_of_nodes", "[]")?;
        ensure(got == expected, || format!("{got} nodes, not {n}"))
    };
    for way in ["shutdown", "kill"] {
        let unknown = vm.call(&format!("{way}_node"), r#"["test"]"#)?;
        ensure(unknown == r#"{"status":"not_found"}"#, || unknown)?;
        for (n, how) in [(0, "nodes"), (1, "node"), (1, "nodes"), (3, "nodes"), (3, "nodes_by_name")] {
            let added = vm.call("add_nodes", &format!("[{n}]"))?;
            let names = listed(&added, "ok");
            ensure(names.len() == n && added.ends_with(r#""failed":[]}"#), || added)?;
            counts(&mut vm, before.len() + n)?;
            let all = listed(&vm.call("get_nodes", "[]")?, "value");
            ensure(names.iter().all(|name| all.contains(name)), || format!("{names:?} are not in {all:?}"))?;
            let quoted = format!("[\"{}\"]", names.join("\",\""));
            let params = match how {
                "node" => quoted,
                "nodes" => format!("[{n}]"),
                _ => format!("[{quoted}]"),
            };
            let ended = vm.call(&format!("{way}_{how}"), &params)?;
            let count = if how == "node" { n } else { listed(&ended, "ok").len() };
            ensure(ended.starts_with(r#"{"status":"ok""#) && count == n, || {
                format!("{way}_{how}{params}: {ended}")
            })?;
            counts(&mut vm, before.len())?;
        }
    }
    for max in 1..=3 {
        let others = vm.call("get_other_vms", &format!("[{max}]"))?;
        ensure(others.matches("\"erlang_node\"").count() == max.min(addrs.len() - 1), || others)?;
    }
    Ok(())
}

/// A process that a client shuts down hands over, with all its nodes, and ends with 0.
pub(crate) fn shutdown_vm() -> Res<()> {
    let mut nodes = Ring::processes(3).start_nodes()?;
    let Some(mut last) = nodes.pop() else { return Err("three nodes".to_owned()) };
    call(&last, "vm", "add_nodes", "[1]")?;
    expect(&last, "tx", "write", r#"["kept",{"type":"as_is","value":7}]"#, OK)?;
    expect(&last, "vm", "shutdown_vm", "[]", OK)?;
    let (status, took) = last.wait_exit(Duration::from_secs(12))?;
    ensure(status.success(), || format!("it ended with {status} after {took:?}"))?;
    let Some(first) = nodes.first() else { return Err("two nodes".to_owned()) };
    expect(first, "tx", "read", r#"["kept"]"#, r#"{"status":"ok","value":{"type":"as_is","value":7}}"#)
}

/// The script for new users that needs nothing but Python, at two nodes.
pub(crate) fn example() -> Res<()> {
    let nodes = Ring::processes(3).start_nodes()?;
    let script = binary::workspace().join("examples").join("jsonrpc_transaction.py");
    let mut runs = Vec::new();
    for node in nodes.iter().take(2) {
        let run = Command::new("python3").arg(&script).arg(node.endpoint()).output();
        let out = run.map_err(|e| format!("cannot run python3: {e}"))?;
        runs.push(format!(
            "{}{}",
            String::from_utf8_lossy(&out.stdout),
            String::from_utf8_lossy(&out.stderr)
        ));
    }
    ensure(runs.iter().all(|r| r == "moved: True, savings: 90, cash: 10\n"), || format!("{runs:?}"))
}
