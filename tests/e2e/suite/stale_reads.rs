//! Stale reads without a quorum, through the command line and `etcdctl`. Each prints how long it took.

use harness::binary::scratch;
use harness::daemon::output;
use harness::poll::{ensure, until};
use harness::process::Node;
use harness::{Res, Ring, cli};
use serde_json::Value;
use std::process::Command;
use std::time::{Duration, Instant};

const SETTLED_WITHIN: Duration = Duration::from_mins(1);
/// Enough keys that a node of seven holds some of them and lacks others.
const KEYS: usize = 24;

fn timed<T>(what: &str, run: impl FnOnce() -> T) -> T {
    let began = Instant::now();
    let result = run();
    println!("{what}: {:?}", began.elapsed());
    result
}

fn etcdctl(node: &Node, args: &[&str]) -> Res<String> {
    let mut command = Command::new("etcdctl");
    command.args(["--endpoints", &node.endpoint(), "--command-timeout", "20s"]).args(args);
    output(&mut command).map(|text| text.trim().to_owned())
}

fn kvnode(node: &Node, args: &[&str]) -> Res<cli::Output> {
    cli::run(&[args, &["--endpoint", &node.endpoint()]].concat())
}

/// The JSON of a command that must succeed.
fn json(node: &Node, args: &[&str]) -> Res<Value> {
    timed(&args.join(" "), || cli::json(&[args, &["--endpoint", &node.endpoint()]].concat()))
}

fn expect_error(node: &Node, args: &[&str], code: &str) -> Res<()> {
    let out = timed(&args.join(" "), || kvnode(node, args))?;
    ensure(out.code != Some(0) && out.stderr.contains(code), || format!("{args:?} is not {code}: {out:?}"))
}

fn expect_serializable(node: &Node) -> Res<()> {
    let args = ["get", "k", "--consistency=s", "--print-value-only"];
    let value = timed("etcdctl get --consistency=s", || etcdctl(node, &args))?;
    ensure(value == "v", || format!("etcdctl read {value:?}"))
}

/// Waits until a node's own answers have everything that was written before.
fn wait_replicated(node: &Node, keys: &[String]) -> Res<()> {
    let written = Instant::now();
    let in_collection = ["k", "--collection", "etcd"].to_vec();
    keys.iter().map(|key| vec![key.as_str()]).chain([in_collection]).try_for_each(|key| {
        until("the replica is current", SETTLED_WITHIN, || {
            let elapsed = written.elapsed().as_millis();
            let read =
                cli::json(&[&["get", "--stale", "--endpoint", &node.endpoint()], key.as_slice()].concat())?;
            ensure(read["age_milliseconds"].as_u64().is_some_and(|age| u128::from(age) < elapsed), || {
                read.to_string()
            })
        })
    })
}

/// The value of `kvnode_stale_reads_total` for one source.
fn stale_reads(node: &Node, source: &str) -> Res<u64> {
    let (_, metrics) = harness::http::get(node.client_addr(), "/metrics")?;
    let name = format!("kvnode_stale_reads_total{{source=\"{source}\"}} ");
    let count = metrics.lines().find_map(|line| line.strip_prefix(&name));
    count.and_then(|count| count.parse().ok()).ok_or_else(|| format!("there is no {name}"))
}

/// Checks the reads of what was never written.
fn expect_not_found(node: &Node) -> Res<()> {
    expect_error(node, &["get", "other", "--stale"], "KV-KEY-001")?;
    expect_error(node, &["services", "web", "--stale"], "KV-COL-007")
}

/// Waits until the node's own replicas answer those reads. In a new ring, they do once they have seen a
/// leader.
fn wait_not_found_locally(node: &Node) -> Res<()> {
    let elsewhere = || -> Res<u64> { Ok(stale_reads(node, "remote")? + stale_reads(node, "leader")?) };
    until("the local replicas answer", SETTLED_WITHIN, || {
        let before = elsewhere()?;
        expect_not_found(node)?;
        ensure(elsewhere()? == before, || "another node has answered".to_owned())
    })
}

/// Checks every kind of read at a node that has a replica of everything, and returns the age of a plain key.
fn expect_answers(node: &Node) -> Res<Option<u64>> {
    expect_serializable(node)?;
    let plain = json(node, &["get", "k", "--stale"])?;
    ensure(plain["value"] == "v" && plain["stale"] == true, || plain.to_string())?;
    let listed = json(node, &["ls", "--collection", "etcd", "--stale"])?;
    ensure(listed["items"][0]["key"] == "k" && listed["stale"] == true, || listed.to_string())?;
    expect_not_found(node)?;
    Ok(plain["age_milliseconds"].as_u64())
}

/// Two of three durable nodes hang, then all three are killed, and one returns alone.
pub(crate) fn two_of_three_down() -> Res<()> {
    let dir = scratch("stale")?.join("{index}");
    let ring = Ring::processes(3).seeds(3).flags(&["--data-dir", &dir.to_string_lossy()]);
    let nodes = ring.start_nodes()?;
    let (survivor, others) = (&nodes[0], &nodes[1..]);
    cli::put(&others[0].endpoint(), "k", "v")?;
    etcdctl(&others[0], &["put", "k", "v"])?;
    wait_replicated(survivor, &["k".to_owned()])?;
    wait_not_found_locally(survivor)?;
    expect_serializable(survivor)?;

    // Unlike a killed process, a stopped one closes no connection.
    others.iter().try_for_each(|node| node.signal("STOP"))?;
    let stopped = Instant::now();
    expect_answers(survivor)?;
    expect_error(survivor, &["get", "k", "--timeout", "3s"], "KV-OP-00")?;
    let (elapsed, age) = (stopped.elapsed().as_millis(), expect_answers(survivor)?);
    ensure(age.is_some_and(|age| u128::from(age) >= elapsed), || {
        format!("the age is {age:?} after {elapsed} ms")
    })?;
    expect_error(survivor, &["get", "k", "--max-age", "1s"], "KV-OP-005")?;
    json(survivor, &["get", "k", "--max-age", "1h"])?;
    let endpoints = format!("{},{}", others[0].endpoint(), survivor.endpoint());
    timed("past a hanging endpoint", || cli::json(&["get", "k", "--stale", "--endpoint", &endpoints]))?;
    for source in ["local", "none"] {
        ensure(stale_reads(survivor, source)? > 0, || {
            format!("no read with the source {source} is counted")
        })?;
    }

    drop(nodes);
    let alone = ring.spawn_node(0)?;
    until("it has loaded its data", SETTLED_WITHIN, || json(&alone, &["get", "k", "--stale"]))?;
    let age = expect_answers(&alone)?;
    ensure(age.is_none(), || format!("the age is {age:?} after a restart"))?;
    expect_error(&alone, &["get", "k", "--max-age", "1h"], "KV-OP-005")?;
    let _second = ring.spawn_node(1)?;
    wait_replicated(&alone, &["k".to_owned()])
}

/// Whether a node should have a replica of a key or collection.
fn holds(node: &Node, key: &str) -> Res<bool> {
    let location = cli::json(&["locate", key, "--endpoint", &node.endpoint()])?;
    Ok(location["replicas"].to_string().contains(&format!("{}:", node.ip())))
}

/// A node of seven loses all its peers. It answers for its own replicas, and is unavailable for the other
/// keys.
pub(crate) fn one_of_seven_cut_off() -> Res<()> {
    let nodes = Ring::processes(7).start_nodes()?;
    let keys: Vec<String> = (0..KEYS).map(|n| format!("key/{n}")).collect();
    nodes.iter().try_for_each(|node| {
        node.wait_members(7, SETTLED_WITHIN).and_then(|()| node.wait_fully_replicated())
    })?;
    keys.iter().try_for_each(|key| cli::put(&nodes[0].endpoint(), key, "v"))?;
    etcdctl(&nodes[0], &["put", "k", "v"])?;
    let node =
        nodes.iter().find(|node| holds(node, "etcd") == Ok(true)).ok_or("no node has the etcd collection")?;
    let (held, lacked): (Vec<String>, Vec<String>) =
        keys.into_iter().partition(|key| holds(node, key) == Ok(true));
    let (Some(held), Some(lacked)) = (held.first(), lacked.first()) else {
        return Err("the keys are not spread".into());
    };
    wait_replicated(node, &[held.clone(), lacked.clone()])?;

    // To this node, peers that hang are the same as a network that drops its packets.
    nodes.iter().filter(|other| other.ip() != node.ip()).try_for_each(|other| other.signal("STOP"))?;
    for _ in 0..2 {
        let read = json(node, &["get", held, "--stale"])?;
        ensure(read["value"] == "v", || read.to_string())?;
        expect_serializable(node)?;
        expect_error(node, &["get", lacked, "--stale"], "KV-OP-001")?;
        std::thread::sleep(Duration::from_secs(2));
    }
    nodes.iter().try_for_each(|other| other.signal("CONT"))?;
    wait_replicated(node, &[held.clone(), lacked.clone()])
}
