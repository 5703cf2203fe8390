//! A ring of processes on loopback addresses.

use harness::address::loopback;
use harness::grpc::{Grpc, by_grpc, text};
use harness::load::Load;
use harness::poll::{ensure, until};
use harness::process::{Node, READY_WITHIN, ensure_free};
use harness::{Res, Ring, cli, http};
use std::net::{Ipv4Addr, Ipv6Addr, TcpListener};
use std::thread::sleep;
use std::time::{Duration, Instant};

/// The number of writers, chosen for a machine with two cores.
const WRITERS: usize = 4;
/// Keys per writer.
const KEYS: u64 = 50;
/// Three processes that start together must accept a write within this time.
/// Generous, because a test machine may be loaded. The measured time is printed.
const FIRST_WRITE_WITHIN: Duration = Duration::from_secs(20);
/// Writes must resume within this time after a crash.
const GAP_MAX: Duration = Duration::from_secs(2);
/// A new node must have received 64 MiB within this time, even on a loaded machine.
const TRANSFER_TIMEOUT: Duration = Duration::from_mins(1);

pub(crate) fn endpoints<'a>(nodes: impl IntoIterator<Item = &'a Node>) -> Vec<String> {
    nodes.into_iter().map(Node::endpoint).collect()
}

/// How long the load runs undisturbed before and after a test's action.
pub(crate) fn let_load_run() {
    sleep(Duration::from_secs(2));
}

/// README's first command: no setting at all.
pub(crate) fn lone() -> Res<()> {
    let localhost = Ipv4Addr::LOCALHOST;
    ensure_free(localhost)?;
    let mut node = Node::spawn_without_listen(localhost, &[], &[])?;
    node.wait_ready()?;
    // The default endpoint of the command line is the default address of a node.
    let out = cli::run(&["put", "greeting", "hello"])?;
    ensure(out.code == Some(0), || format!("put ended with {:?}: {}", out.code, out.stderr))?;
    let out = cli::run(&["get", "greeting"])?;
    ensure(out.stdout == "hello", || format!("get gave {out:?}"))?;
    let health = cli::run(&["healthcheck"])?;
    ensure(health.code == Some(0), || format!("healthcheck gave {health:?}"))?;
    node.leave().map(|_| ())
}

/// The image sets KVNODE_LISTEN. A LISTEN_ADDRESS given at container start must take precedence.
pub(crate) fn listen_address_wins() -> Res<()> {
    let env = [("LISTEN_ADDRESS", "10.2.1.4"), ("KVNODE_LISTEN", "auto")];
    let out = cli::run_with(&["config", "show", "--origin"], &env)?;
    ensure(out.stdout.contains("10.2.1.4"), || format!("the node would listen elsewhere:\n{}", out.stdout))
}

/// Listening on `[::]`, as the image does, serves both IPv4 and IPv6.
pub(crate) fn both_families() -> Res<()> {
    let free = TcpListener::bind((Ipv6Addr::UNSPECIFIED, 0)).and_then(|l| l.local_addr());
    let port = free.map_err(|e| format!("this machine has no IPv6: {e}"))?.port();
    let ip = loopback(2);
    let clients = format!("[::]:{port}");
    let _node = Ring::single(ip).flags(&["--http-listen", &clients]).spawn_node(0)?;
    until("a write over IPv4", READY_WITHIN, || cli::put(&format!("127.0.0.1:{port}"), "greeting", "hello"))?;
    let read = cli::get(&format!("[::1]:{port}"), "greeting")?;
    ensure(read == "hello", || format!("over IPv6 it gives {read:?}"))
}

/// Rolling replacement: once the new node is ready, the next one may be killed.
pub(crate) fn ready_with_data() -> Res<()> {
    let mut nodes = Ring::processes(3).start_nodes()?;
    let value = "x".repeat(1 << 20);
    let kv = Grpc::new(&nodes[0].endpoint())?;
    for i in 0..64 {
        kv.put_value(&format!("large {i}"), text(&value)).map_err(|s| format!("a write: {s}"))?;
    }
    let replaced = nodes.remove(1);
    let ip = replaced.ip();
    replaced.leave()?;
    let new = Ring::single(ip).join(&[loopback(2)])?;
    until("the new node is ready", TRANSFER_TIMEOUT, || {
        match http::get(new.client_addr(), "/readyz?verbose")? {
            (200, _) => Ok(()),
            (_, why) => Err(why),
        }
    })?;
    nodes.remove(1).kill()?;
    for i in 0..64 {
        let read = until("a read", READY_WITHIN, || cli::get(&nodes[0].endpoint(), &format!("large {i}")))?;
        ensure(read == value, || format!("large {i} is another value, of {} bytes", read.len()))?;
    }
    Ok(())
}

/// One write, read at each of the others; then the time until three fresh processes took their first write.
pub(crate) fn three() -> Res<()> {
    let started = Instant::now();
    let nodes = Ring::processes(3).spawn_nodes()?;
    until("the first write", READY_WITHIN, || cli::put(&nodes[1].endpoint(), "first", "write"))?;
    let took = started.elapsed();
    println!("three processes: first write after {took:?}");
    for node in &nodes {
        node.wait_members(3, READY_WITHIN)?;
        let read = until("a read", READY_WITHIN, || cli::get(&node.endpoint(), "first"))?;
        ensure(read == "write", || format!("{} gives {read:?}", node.ip()))?;
    }
    for (i, writer) in nodes.iter().enumerate() {
        let (key, value) = (format!("from-{i}"), format!("value-{i}"));
        cli::put(&writer.endpoint(), &key, &value)?;
        for reader in &nodes {
            let read = cli::get(&reader.endpoint(), &key)?;
            ensure(read == value, || format!("{} written at {}: {read:?}", key, writer.ip()))?;
        }
    }
    let answer = cli::json(&["get", "--endpoint", &nodes[0].endpoint(), "first"])?;
    ensure(answer["value"] == "write" && answer["version"].is_number(), || format!("get -o json: {answer}"))?;
    ensure(took <= FIRST_WRITE_WITHIN, || format!("the first write took {took:?}"))
}

/// 1 to 9 nodes and back to 1 under load: nothing lost.
pub(crate) fn grow_and_shrink() -> Res<()> {
    let connect = by_grpc();
    let mut nodes = Ring::processes(1).start_nodes()?;
    let load = Load::start("grow", &connect, &endpoints(&nodes), WRITERS, KEYS);
    for last in 3..11u8 {
        let mut node = Ring::single(loopback(last)).join(&[loopback(2)])?;
        node.wait_ready()?;
        nodes.push(node);
        for seen_by in &nodes {
            seen_by.wait_members(nodes.len(), READY_WITHIN)?;
        }
        load.use_endpoints(&endpoints(&nodes));
    }
    println!("grown to {} nodes", nodes.len());
    let_load_run();
    // The oldest leaves first, so that the last one has its data only from snapshots.
    while nodes.len() > 1 {
        load.use_endpoints(&endpoints(&nodes[1..]));
        let oldest = nodes.remove(0);
        let (ip, took) = (oldest.ip(), oldest.leave()?);
        println!("{ip} left in {took:?}");
        for seen_by in &nodes {
            seen_by.wait_members(nodes.len(), READY_WITHIN)?;
        }
    }
    let_load_run();
    let mut report = load.finish()?;
    println!("{} writes, {} reads, {} failures", report.writes(), report.reads, report.failures.len());
    ensure(report.writes() > 100, || format!("too few writes: {:?}", report.failures.first()))?;
    report.verify(&connect, &endpoints(&nodes))
}

/// Kills each of three nodes in turn under load. The others keep serving, and a fourth restores replication.
pub(crate) fn kill_one() -> Res<()> {
    for victim in 0..3usize {
        let connect = by_grpc();
        let mut nodes = Ring::processes(3).start_nodes()?;
        let survivors: Vec<String> =
            endpoints(nodes.iter().enumerate().filter(|(i, _)| *i != victim).map(|(_, n)| n));
        let load = Load::start("kill", &connect, &survivors, WRITERS, KEYS);
        let_load_run();
        let killed_at = Instant::now();
        nodes.remove(victim).kill()?;
        let_load_run();
        let through = Instant::now();
        let mut fourth = Ring::single(loopback(9)).join(&[nodes[0].ip()])?;
        fourth.wait_ready()?;
        nodes.push(fourth);
        for node in &nodes {
            node.wait_members(3, READY_WITHIN)?;
            node.wait_fully_replicated()?;
        }
        let mut report = load.finish()?;
        let gap = report.longest_gap(killed_at, through);
        println!("node {victim} killed: {} writes, longest gap {gap:?}", report.writes());
        ensure(gap <= GAP_MAX, || format!("no write for {gap:?} after the crash of node {victim}"))?;
        report.verify(&connect, &endpoints(&nodes))?;
    }
    Ok(())
}

/// The first node's only seed is itself. After a crash it rejoins, and never serves from a ring that it
/// bootstrapped in the meantime.
pub(crate) fn first_rejoins() -> Res<()> {
    let mut nodes = Ring::processes(3).start_nodes()?;
    cli::put(&nodes[1].endpoint(), "before", "crash")?;
    let ip = nodes[0].ip();
    nodes.remove(0).kill()?;
    let first = Ring::single(ip).join(&[ip])?;
    let read = until("a read at the first", READY_WITHIN, || {
        let out = cli::run(&["get", "--endpoint", &first.endpoint(), "before"])?;
        match out.code {
            Some(0 | 3) => Ok(out),
            code => Err(format!("get ended with {code:?}: {}", out.stderr)),
        }
    })?;
    ensure(read.stdout == "crash", || format!("the first answered from an empty ring: {}", read.stderr))?;
    nodes.push(first);
    nodes.iter().try_for_each(|node| {
        node.wait_members(3, READY_WITHIN).and_then(|()| node.wait_fully_replicated())
    })?;
    // The crashed process no longer counts as a lost member.
    nodes.iter().try_for_each(|node| {
        until("status has no findings", READY_WITHIN, || {
            let out = cli::run(&["status", "--endpoint", &node.endpoint()])?;
            ensure(out.code == Some(0), || format!("status at {}: {out:?}", node.ip()))
        })
    })
}

/// SIGTERM: exit 0 in time, and no call at the others fails.
pub(crate) fn leave_one() -> Res<()> {
    let connect = by_grpc();
    let mut nodes = Ring::processes(4).start_nodes()?;
    let others = endpoints(&nodes[1..]);
    let load = Load::start("leave", &connect, &others, WRITERS, KEYS);
    let_load_run();
    let took = nodes.remove(0).leave()?;
    let_load_run();
    let mut report = load.finish()?;
    println!("left in {took:?}; {} writes at the others", report.writes());
    ensure(report.failures.is_empty(), || {
        format!("{} calls failed, the first: {:?}", report.failures.len(), report.failures.first())
    })?;
    report.verify(&connect, &others)
}
