//! What a ring reports in its logs, on the command line and in the dashboard, and whether that is accurate.

use harness::address::loopback;
use harness::binary::scratch;
use harness::poll::{ensure, until};
use harness::process::{Node, READY_WITHIN};
use harness::{Res, Ring, cli, http, large_ring};
use serde_json::{Value as Json, json};
use std::io::{Read, Write};
use std::net::{Ipv4Addr, TcpStream};
use std::process::Command;
use std::thread::sleep;
use std::time::{Duration, Instant};

/// How long an idle ring is observed. The observation is repeated if anything was logged.
const QUIET: Duration = Duration::from_secs(8);
const WATCHES: u32 = 4;
/// Status fields that change from one moment to the next. The memory `classes` include the call that asks for
/// them.
const VOLATILE_FIELDS: [&str; 6] = [
    "classes",
    "link",
    "uptime_seconds",
    "heard_ago_milliseconds",
    "round_trip_microseconds",
    "operations_open",
];
/// In a pipe, tables show positions on the hash ring instead.
const JSON_ONLY_FIELDS: [&str; 2] = ["partition", "node_position"];
/// `locate` shows these only on a terminal, because each line in a pipe is a replica.
const LOCATE_TERMINAL_FIELDS: [&str; 4] = ["position", "placement", "lookup_path", "explanation"];
/// The number of keys that are checked.
const KEYS: u32 = 40;
/// The others detect a killed node within this time.
const FAILURE_DETECTED_WITHIN: Duration = Duration::from_secs(10);
/// Members of the large ring.
const LARGE_RING: usize = 1000;
const FIRST_BYTES_MAX: usize = 1 << 20;

/// An idle node may log at most one line a minute. Anything more frequent shows within a few seconds.
pub(crate) fn quiet() -> Res<()> {
    let nodes = Ring::processes(3).start_nodes()?;
    let logs = || nodes.iter().map(Node::log).collect::<Vec<_>>();
    let mut output = String::new();
    for _ in 0..WATCHES {
        let before = logs();
        sleep(QUIET);
        let after = logs();
        let new_lines: Vec<&str> =
            after.iter().zip(&before).filter_map(|(a, b)| a.strip_prefix(b.as_str())).collect();
        ensure(new_lines.len() == nodes.len(), || "a log was rewritten".to_owned())?;
        output = new_lines.concat();
        if output.is_empty() {
            return Ok(());
        }
    }
    Err(format!("an idle ring keeps logging, within {QUIET:?}:\n{output}"))
}

/// A node on a public address without users warns that it refuses public addresses. Must run in a private
/// network.
pub(crate) fn public_without_authentication() -> Res<()> {
    // An address reserved for documentation, which no machine has.
    let ip = Ipv4Addr::new(203, 0, 113, 7);
    let added = Command::new("ip").args(["address", "add", &format!("{ip}/32"), "dev", "lo"]).status();
    ensure(added.is_ok_and(|s| s.success()), || format!("this network does not take {ip}"))?;
    let public_warning = "203.0.113.7:8000 refuses clients and peers with public addresses";
    let node = Ring::single(ip).start_node()?;
    let warned = |node: &Node| node.log().lines().any(|l| l.contains(public_warning) && l.contains("WARN"));
    ensure(warned(&node), || format!("no warning in its output:\n{}", node.log()))?;
    let status = cli::run(&["status", "--endpoint", &node.endpoint()])?;
    ensure(status.stdout.contains(public_warning), || {
        format!("no warning in its status: {}", status.stdout)
    })?;
    node.leave()?;

    let users = scratch("users")?.join(format!("{}.toml", std::process::id()));
    let users = users.to_string_lossy();
    let user_added = cli::run(&["user", "--users", &users, "add", "ann", "--write", "", "--administer"])?;
    ensure(user_added.code == Some(0), || format!("no user was created: {}", user_added.stderr))?;
    let node = Ring::single(ip).flags(&["--users", &users]).start_node()?;
    ensure(!warned(&node), || {
        format!("an authenticated port is reported as unauthenticated:\n{}", node.log())
    })?;
    node.leave().map(|_| ())
}

/// The dashboard's log contains no key or value at any log level, and respects the configured level.
pub(crate) fn log_names_no_key() -> Res<()> {
    let lines = |node: &Node| -> Res<Vec<(String, String)>> {
        let (_, body) = http::get(node.client_addr(), "/ui/api/log")?;
        let lines = parsed(&body)?["lines"].as_array().cloned().unwrap_or_default();
        let word = |l: &Json, name: &str| l[name].as_str().unwrap_or_default().to_owned();
        Ok(lines.iter().map(|l| (word(l, "level"), word(l, "text"))).collect())
    };
    for (last, level, has_debug) in [(2, "trace", true), (3, "info", false)] {
        let ip = loopback(last);
        let node = Ring::single(ip).flags(&["--log", level]).start_node()?;
        // A request that is not HTTP causes a line at the level DEBUG.
        let garbage = TcpStream::connect(node.client_addr()).and_then(|mut stream| {
            stream.write_all(b"\x01 is no method of HTTP at all\r\n\r\n")?;
            stream.read_to_end(&mut Vec::new())
        });
        garbage.map_err(|e| e.to_string())?;
        cli::put(&node.endpoint(), "secret-key", "secret-value")?;
        cli::get(&node.endpoint(), "secret-key")?;
        cli::run(&[
            "txn",
            "--endpoint",
            &node.endpoint(),
            "get secret-key",
            "put secret-other secret-value",
        ])?;
        http::post(node.client_addr(), "/ui/api/get", &json!({ "key": "secret-key" }).to_string())?;
        let all = lines(&node)?;
        let is_present = all.iter().any(|(_, text)| text.starts_with("kvnode starts"));
        ensure(is_present, || format!("the beginning is missing: {all:?}"))?;
        ensure(all.iter().any(|(l, _)| l == "DEBUG") == has_debug, || format!("--log {level}: {all:?}"))?;
        ensure(!all.iter().any(|(_, text)| text.contains("secret")), || format!("a key or value: {all:?}"))?;
    }
    Ok(())
}

/// Removes the volatile fields, recursively.
fn without_volatile_fields(mut json: Json) -> Json {
    match &mut json {
        Json::Object(o) => {
            o.retain(|name, _| !VOLATILE_FIELDS.contains(&name.as_str()));
            o.values_mut().for_each(|v| *v = without_volatile_fields(v.take()));
        }
        Json::Array(a) => a.iter_mut().for_each(|v| *v = without_volatile_fields(v.take())),
        Json::Null | Json::Bool(_) | Json::Number(_) | Json::String(_) => {}
    }
    json
}

/// The dashboard adds these fields to each member, from measurements that `members` does not ask for.
fn without_measurements(mut members: Json) -> Json {
    for member in members.as_array_mut().into_iter().flatten().filter_map(Json::as_object_mut) {
        member.retain(|name, _| !["resources", "data_bytes"].contains(&name.as_str()));
    }
    members
}

fn parsed(text: &str) -> Res<Json> {
    serde_json::from_str(text).map_err(|e| format!("not JSON: {e}: {text:.200}"))
}

/// The texts and numbers of a JSON document that name or count something.
fn words(json: &Json, out: &mut Vec<String>) {
    match json {
        Json::Object(o) => o
            .iter()
            .filter(|(name, _)| !JSON_ONLY_FIELDS.contains(&name.as_str()))
            .for_each(|(_, v)| words(v, out)),
        Json::Array(a) => a.iter().for_each(|v| words(v, out)),
        Json::String(s) if !s.is_empty() => out.push(s.clone()),
        Json::Number(n) => out.push(n.to_string()),
        Json::Null | Json::Bool(_) | Json::String(_) => {}
    }
}

/// Every command agrees with the dashboard, in every output format.
pub(crate) fn outputs_agree() -> Res<()> {
    let nodes = Ring::processes(3).start_nodes()?;
    for i in 0..KEYS {
        cli::put(&nodes[0].endpoint(), &format!("key {i}"), "value")?;
    }
    for node in &nodes {
        let (at, endpoint) = (node.client_addr(), node.endpoint());
        until("the command line and the dashboard agree", READY_WITHIN, || {
            let (events, _) = http::events(at, "/events", &["state", "ring"])?;
            let (state, ring) = (parsed(&events[0])?, parsed(&events[1])?);
            let (_, body) = http::post(at, "/ui/api/locate", &json!({ "key": "key 7" }).to_string())?;
            for (args, dashboard_json) in [
                (vec!["status"], state["status"].clone()),
                (vec!["members"], json!({ "members": without_measurements(state["members"].clone()) })),
                (vec!["ring"], ring),
                (vec!["locate", "key 7"], parsed(&body)?),
            ] {
                let args: Vec<&str> = args.into_iter().chain(["--endpoint", &endpoint]).collect();
                let (dashboard_json, json) =
                    (without_volatile_fields(dashboard_json), without_volatile_fields(cli::json(&args)?));
                ensure(dashboard_json == json, || {
                    format!("{args:?}:\n{json}\nthe dashboard:\n{dashboard_json}")
                })?;
                same_in_text(&args, &json)?;
            }
            Ok(())
        })?;
    }
    println!("status, members, ring and locate: plain, table and JSON agree with the dashboard on 3 nodes");
    Ok(())
}

/// The table contains everything in the JSON that a pipe gets, and the plain output contains the main facts.
fn same_in_text(args: &[&str], json: &Json) -> Res<()> {
    let table = cli::run(&[args, &["-o", "table"]].concat())?.stdout;
    let plain = cli::run(args)?.stdout;
    let mut all = Vec::new();
    let mut shown = json.clone();
    if let (Some(&"locate"), Json::Object(fields)) = (args.first(), &mut shown) {
        fields.retain(|name, _| !LOCATE_TERMINAL_FIELDS.contains(&name.as_str()));
    }
    words(&shown, &mut all);
    for word in &all {
        let is_argument = args.contains(&word.as_str());
        let is_sentence = args.first() == Some(&"status") && word.contains(", can lose ");
        ensure(is_argument || is_sentence || table.contains(word.as_str()), || {
            format!("{args:?} -o table lacks {word}:\n{table}")
        })?;
    }
    match args.first() {
        Some(&"status") => {
            for name in ["sentence", "ring", "node", "address", "phase", "version"] {
                let word = json[name].as_str().unwrap_or_default();
                ensure(plain.contains(word), || format!("{args:?} lacks {name} {word}:\n{plain}"))?;
            }
        }
        _ => {
            // The same columns without their header, except for volatile times.
            let rows = |text: &str| text.lines().map(|l| l.split_whitespace().count()).sum::<usize>();
            ensure(rows(&plain) >= rows(&table) - 1, || format!("{args:?}:\n{plain}\nas a table:\n{table}"))?;
        }
    }
    Ok(())
}

fn tolerated(node: &Node) -> Res<u64> {
    let status = cli::json(&["status", "--endpoint", &node.endpoint()])?;
    status["tolerated_failures"].as_u64().ok_or_else(|| format!("{status}"))
}

fn wait_tolerated(node: &Node, n: u64) -> Res<()> {
    until(&format!("{} says that {n} nodes may fail", node.ip()), READY_WITHIN, || {
        let output = tolerated(node)?;
        ensure(output == n, || format!("it says {output}"))
    })
}

fn start(n: u8, factor: &str) -> Res<Vec<Node>> {
    let mut nodes = Ring::processes(n.into()).flags(&["--replication-factor", factor]).spawn_nodes()?;
    nodes.iter_mut().try_for_each(Node::wait_ready)?;
    nodes.iter().try_for_each(|node| node.wait_members(usize::from(n), READY_WITHIN))?;
    Ok(nodes)
}

fn read(node: &Node, key: &str) -> Res<cli::Output> {
    cli::run(&["get", "--endpoint", &node.endpoint(), "--timeout", "3s", key])
}

fn kill(nodes: &mut Vec<Node>, addresses: &[String]) -> Res<()> {
    let (dead, alive) = nodes
        .drain(..)
        .partition::<Vec<Node>, _>(|n| addresses.iter().any(|a| a.starts_with(&format!("{}:", n.ip()))));
    *nodes = alive;
    ensure(dead.len() == addresses.len(), || format!("{addresses:?} are not all nodes"))?;
    dead.into_iter().try_for_each(Node::kill)
}

/// The nodes with a key's replicas, the preferred leader first.
fn owners(node: &Node, key: &str) -> Res<Vec<String>> {
    let at = cli::json(&["locate", "--endpoint", &node.endpoint(), key])?;
    let replicas = at["replicas"].as_array().cloned().unwrap_or_default();
    Ok(replicas.iter().filter_map(|r| r["overlay_address"].as_str().map(str::to_owned)).collect())
}

/// Every key is served after as many simultaneous failures as the ring claims to tolerate, but not one more.
pub(crate) fn fault_tolerance() -> Res<()> {
    for (factor, may_fail) in [("3", 1), ("5", 2)] {
        let mut nodes = start(5, factor)?;
        for i in 0..KEYS {
            cli::put(&nodes[0].endpoint(), &format!("key {i}"), &i.to_string())?;
        }
        nodes.iter().try_for_each(|n| wait_tolerated(n, may_fail))?;
        let lost = usize::try_from(may_fail).map_err(|e| e.to_string())?;
        let of_key = owners(&nodes[0], "key 0")?;
        kill(&mut nodes, &of_key[..lost])?;
        for i in 0..KEYS {
            let key = format!("key {i}");
            let value = until("a read after the loss", FAILURE_DETECTED_WITHIN, || {
                cli::get(&nodes[0].endpoint(), &key)
            })?;
            ensure(value == i.to_string(), || format!("R = {factor}: {key} is {value:?}"))?;
        }
        // The ring has healed and tolerates another failure, using other nodes or the remaining three.
        let again = 1;
        nodes.iter().try_for_each(|n| wait_tolerated(n, again))?;

        // Kill one node more than is now tolerated, all of them replicas of one key.
        let of_key = owners(&nodes[0], "key 0")?;
        let more = usize::try_from(again).map_err(|e| e.to_string())? + 1;
        let held: Vec<String> = of_key
            .into_iter()
            .filter(|a| nodes.iter().any(|n| a.starts_with(&format!("{}:", n.ip()))))
            .collect();
        kill(&mut nodes, &held[..more])?;
        let out = read(&nodes[0], "key 0")?;
        ensure(out.code == Some(5), || format!("R = {factor}: after {more} more losses: {out:?}"))?;
        salvage(&nodes[0])?;
        println!(
            "R = {factor}, five nodes: it says {may_fail}; after so many losses every key is served, then it says {again}; after {more} more one key is not"
        );
    }
    Ok(())
}

/// After two of three nodes are lost, every read is unavailable and none reports "not found", whether the key
/// exists or not. After a forced recovery all data is back and the recovery epoch has increased.
pub(crate) fn lost_majority() -> Res<()> {
    let mut nodes = start(3, "3")?;
    for i in 0..KEYS {
        cli::put(&nodes[0].endpoint(), &format!("key {i}"), &i.to_string())?;
    }
    nodes.iter().try_for_each(|n| wait_tolerated(n, 1))?;
    nodes.drain(1..).try_for_each(Node::kill)?;
    let survivor = &nodes[0];
    let unavailable = |key: String| {
        let out = read(survivor, &key)?;
        ensure(out.code == Some(5), || format!("{key}: {out:?}"))
    };
    std::thread::scope(|s| -> Res<()> {
        // The last ones were never written.
        let reads: Vec<_> = (0..KEYS + 5).map(|i| s.spawn(move || unavailable(format!("key {i}")))).collect();
        reads.into_iter().try_for_each(|r| r.join().map_err(|_| "a read panicked".to_owned())?)
    })?;
    salvage(survivor)
}

/// Runs `salvage` as a dry run and then for real. Checks every key and the recovery epoch.
fn salvage(node: &Node) -> Res<()> {
    let endpoint = node.endpoint();
    let lineage = || cli::json(&["status", "--endpoint", &endpoint]).map(|s| s["lineage"].clone());
    let dry_run = cli::run(&["salvage", "--endpoint", &endpoint])?;
    ensure(dry_run.code == Some(8), || format!("a dry run of salvage: {dry_run:?}"))?;
    ensure(lineage()? == 0, || "a dry run has performed the salvage".to_owned())?;
    let done = cli::run(&["salvage", "--yes", "--endpoint", &endpoint])?;
    ensure(done.code == Some(0), || format!("a salvage: {done:?}"))?;
    for i in 0..KEYS {
        let key = format!("key {i}");
        let value = until("a read after the salvage", FAILURE_DETECTED_WITHIN, || cli::get(&endpoint, &key))?;
        ensure(value == i.to_string(), || format!("after the salvage {key} is {value:?}"))?;
    }
    ensure(lineage()? == 1, || "the salvage is not counted".to_owned())?;
    let again = cli::run(&["salvage", "--endpoint", &endpoint])?;
    ensure(again.code == Some(0), || format!("nothing is left to salvage: {again:?}"))
}

/// Bounds the data sent to the dashboard of a ring of a thousand nodes.
pub(crate) fn large_ring() -> Res<()> {
    let at = large_ring::start(loopback(20))?;
    let ((events, first), _) = until("the dashboard reports the large ring", READY_WITHIN, || {
        let (events, bytes) = http::events(at, "/events", &["state", "ring"])?;
        let members = parsed(&events[0])?["members"].as_array().map_or(0, Vec::len);
        ensure(members == LARGE_RING, || format!("it knows {members} members"))?;
        Ok(((events, bytes), ()))
    })?;
    let pieces = parsed(&events[1])?["pieces"].as_array().map_or(0, Vec::len);
    // The new node holds no replicas yet.
    ensure(pieces >= LARGE_RING - 1, || format!("it reports {pieces} ranges"))?;
    let began = Instant::now();
    let (_, _) = http::events(at, "/events", &["state"])?;
    println!(
        "1 000 nodes, {pieces} ranges: {first} bytes at first (state {}, ring {}), the state built and sent in {:?}",
        events[0].len(),
        events[1].len(),
        began.elapsed()
    );
    ensure(first <= FIRST_BYTES_MAX, || format!("{first} bytes at first"))
}
