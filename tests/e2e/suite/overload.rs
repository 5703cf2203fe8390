//! Work and data that are within every limit, but more than a node can take at once.

use client::{Client, Data, Patch, Value};
use harness::grpc::Grpc;
use harness::poll::{ensure, until};
use harness::process::Node;
use harness::ring::faults::Fault;
use harness::{Res, Ring, http};
use std::thread::sleep;
use std::time::{Duration, Instant};
use tokio::runtime::Runtime;
use tokio::task::JoinSet;

const TIMEOUT: Duration = Duration::from_secs(60);

fn text(error: impl ToString) -> String {
    error.to_string()
}

/// A JSON Patch that replaces the last ten elements of a list of this length.
fn replace_last(length: usize, number: usize) -> Patch {
    let operation = |index| {
        let members =
            [("op", "replace".to_owned()), ("path", format!("/{index}")), ("value", number.to_string())];
        Data::Object(members.into_iter().map(|(name, text)| (name.to_owned(), Data::String(text))).collect())
    };
    Patch::Operations(Value::encode(&Data::List((length - 10..length).map(operation).collect())))
}

/// Hundreds of small patches of a long list arrive at once. They may wait or be refused, but another key stays readable
/// at every node.
pub(crate) fn patches() -> Res<()> {
    const LENGTH: usize = 2_000_000;
    /// Three nodes that share two cores with the test are slower than the promised second.
    const READ_TIME_MAX: Duration = Duration::from_secs(3);
    let (nodes, runtime) = (Ring::processes(3).start_nodes()?, Runtime::new().map_err(text)?);
    let kv = runtime.block_on(Client::connect(nodes.iter().map(Node::endpoint))).map_err(text)?;
    let list = Value::encode(&Data::List(vec![Data::Int(1.into()); LENGTH]));
    runtime.block_on(kv.put("list", list)).map_err(text)?;
    runtime.block_on(kv.put("other", Value::int(1))).map_err(text)?;
    let readers: Vec<Grpc> = nodes.iter().map(|node| Grpc::new(&node.endpoint())).collect::<Res<_>>()?;

    let mut patches = JoinSet::new();
    for number in 0..400 {
        let kv = kv.clone();
        let patch = async move { kv.patch("list", &replace_last(LENGTH, number)).await.is_ok() };
        patches.spawn_on(patch, runtime.handle());
    }
    let (patches, mut slowest) = (runtime.spawn(patches.join_all()), Duration::ZERO);
    for reader in readers.iter().cycle().take_while(|_| !patches.is_finished()) {
        let began = Instant::now();
        ensure(reader.value("other")?.is_some(), || "the other key is missing".to_owned())?;
        slowest = slowest.max(began.elapsed());
        ensure(slowest <= READ_TIME_MAX, || format!("a read of another key took {slowest:?}"))?;
        sleep(Duration::from_millis(50));
    }
    let applied =
        runtime.block_on(patches).map_err(text)?.into_iter().filter(|is_applied| *is_applied).count();
    println!("{applied} patches were acknowledged; the slowest read of another key took {slowest:?}");
    ensure(applied > 0, || "no patch was acknowledged".to_owned())?;
    let patch = replace_last(LENGTH, 0);
    until("the list is patched again", TIMEOUT, || runtime.block_on(kv.patch("list", &patch)).map_err(text))
        .map(drop)
}

fn data_bytes(node: &Node) -> Res<u64> {
    let (_, metrics) = http::get(node.client_addr(), "/metrics")?;
    let value = metrics.lines().find_map(|line| line.strip_prefix("kvnode_memory_bytes "));
    value.and_then(|v| v.split('.').next()?.parse().ok()).ok_or_else(|| "no kvnode_memory_bytes".to_owned())
}

/// Six nodes in three zones are two thirds full when one dies. No other takes more replicas than fit, so some partitions
/// stay under-replicated, and every node keeps serving.
pub(crate) fn replacement() -> Res<()> {
    const LIMIT_BYTES: u64 = 60 << 20;
    const VALUE_BYTES: usize = 32 << 10;
    /// Each node holds half of them.
    const KEYS: usize = 2600;
    const WATCHED: Duration = Duration::from_secs(8);
    let mut ring = Ring::namespaces(6)?
        .flags(&["--max-memory", &LIMIT_BYTES.to_string(), "--zone", "{zone}"])
        .prepare()?;
    ring.start_missing()?;
    let runtime = Runtime::new().map_err(text)?;
    let kv = runtime.block_on(ring.client(0..5).connect()).map_err(text)?;
    let (keys, value) = ((0..KEYS).map(|number| format!("key-{number}")), Value::bytes(&[7; VALUE_BYTES]));
    keys.clone().try_for_each(|key| runtime.block_on(kv.put(&key, value.clone())).map(drop).map_err(text))?;
    ring.wait_healthy()?;

    ring.inject(Fault::Kill, 5)?;
    let began = Instant::now();
    while began.elapsed() < WATCHED {
        for index in 0..5 {
            let bytes = until("the metrics", TIMEOUT, || data_bytes(ring.node(index)?))?;
            ensure(bytes <= LIMIT_BYTES, || format!("node {index} holds {bytes} bytes of {LIMIT_BYTES}"))?;
        }
        sleep(Duration::from_millis(250));
    }
    for index in 0..5 {
        let (code, body) = http::get(ring.node(index)?.client_addr(), "/readyz?verbose")?;
        ensure(code == 200, || format!("node {index} is not ready: {body}"))?;
    }
    let status = ring.query(0, &["status"])?;
    ensure(status["members_alive"] == 5, || format!("another node has failed: {status}"))?;
    println!("{}", status["findings"]);
    keys.into_iter().try_for_each(|key| {
        let found = runtime.block_on(kv.get(&key)).map_err(text)?;
        ensure(found.is_some_and(|entry| entry.value == value), || format!("{key} is lost"))
    })
}
