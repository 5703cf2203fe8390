//! Work and data that are within every limit, but more than a node can take at once.

use client::{Client, Condition, Data, Operation, Patch, Value};
use harness::binary::workspace;
use harness::daemon::output;
use harness::grpc::Grpc;
use harness::poll::{ensure, until};
use harness::process::Node;
use harness::ring::faults::Fault;
use harness::{Res, Ring, http};
use serde_json::json;
use std::process::Command;
use std::thread::sleep;
use std::time::{Duration, Instant};
use tokio::runtime::Runtime;
use tokio::task::JoinSet;

const TIMEOUT: Duration = Duration::from_mins(1);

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

/// Hundreds of small patches of a long list arrive at once. They may wait or be refused, but another key
/// stays readable at every node.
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

/// Runs a scenario of `overload.py`, which gives each node and the process of the clients a tenth of a core.
fn throttled(scenario: &str) -> Res<()> {
    let nodes = Ring::processes(3).start_nodes()?;
    let mut python = Command::new("python3");
    python.arg("-B").arg(workspace().join("tests/e2e/suite/overload.py")).arg(scenario);
    python.arg(nodes.iter().map(Node::endpoint).collect::<Vec<_>>().join(","));
    python.args(nodes.iter().map(|node| node.pid().to_string()));
    println!("{}", output(python.env("PYTHONPATH", workspace().join("client/python/src")))?);
    Ok(())
}

/// A thousand clients increment the same plain key and the same key of a collection.
pub(crate) fn crowd() -> Res<()> {
    throttled("crowd")
}

/// A transaction renames many keys, while small ones keep writing a key that it has read.
pub(crate) fn rename() -> Res<()> {
    throttled("rename")
}

/// The value of a series of `/metrics`, if the node has it.
fn metric(node: &Node, series: &str) -> Res<Option<u64>> {
    let (_, metrics) = http::get(node.client_addr(), "/metrics")?;
    let value = metrics.lines().find_map(|line| line.strip_prefix(series)?.strip_prefix(' '));
    Ok(value.and_then(|value| value.split('.').next()?.parse().ok()))
}

fn data_bytes(node: &Node) -> Res<u64> {
    metric(node, "kvnode_memory_bytes")?.ok_or_else(|| "no kvnode_memory_bytes".to_owned())
}

/// How often any of the nodes has suspected another.
fn suspicions(nodes: &[Node]) -> Res<u64> {
    let events = |node, event| metric(node, &format!("kvnode_member_events_total{{event=\"{event}\"}}"));
    let at_node = |node| {
        events(node, "up")?.ok_or("the metrics have no member events")?;
        Ok(events(node, "suspected")?.unwrap_or(0))
    };
    nodes.iter().map(at_node).sum()
}

/// Repeats `call` in so many tasks at once for some seconds, and fails unless some calls succeed.
async fn flood<A>(what: &str, clients: usize, call: impl Fn(String) -> A + Clone + Send + 'static) -> Res<()>
where
    A: Future<Output = bool> + Send,
{
    let (end, mut tasks) = (Instant::now() + Duration::from_secs(4), JoinSet::new());
    for number in 0..clients {
        let call = call.clone();
        tasks.spawn(async move {
            let mut succeeded = 0;
            while Instant::now() < end {
                succeeded += u64::from(call(format!("key-{number}")).await);
            }
            succeeded
        });
    }
    let succeeded: u64 = tasks.join_all().await.into_iter().sum();
    println!("{what}: {succeeded} calls of {clients} clients have succeeded");
    ensure(succeeded > 0, || format!("{what}: no call has succeeded"))
}

async fn flood_with_each_call(node: &Node) -> Res<()> {
    /// About 64 clients saturate the CPUs.
    const CLIENTS: usize = 6400;
    /// Each of these needs a connection, and the usual limit is 1024 open files.
    const HTTP_CLIENTS: usize = 640;
    let builder = Client::builder([node.endpoint()]).connections(64).route_to_leader(false);
    let kv = builder.connect().await.map_err(text)?;
    let (reader, batcher, addr) = (kv.clone(), kv.clone(), node.client_addr());

    let put = async |kv: Client, key: String| kv.put(&key, Value::int(1)).await.is_ok();
    flood("puts", CLIENTS, move |key| put(kv.clone(), key)).await?;

    let get = async |kv: Client, key: String| kv.get(&key).await.is_ok();
    flood("gets", CLIENTS, move |key| get(reader.clone(), key)).await?;

    let write_by_json_rpc = move |key: String| async move {
        let body = json!({"method": "write", "params": [key, {"type": "as_is", "value": 1}], "id": 0});
        let response = http::request(addr, "POST", "/api/tx.yaws", &[], &body.to_string()).await;
        response.is_ok_and(|response| response.body.contains(r#""status":"ok""#))
    };
    flood("writes by JSON-RPC", HTTP_CLIENTS, write_by_json_rpc).await?;

    let batch = async |kv: Client, key: String| {
        let put = |index| Operation::put(&format!("{key}-{index}"), &Value::int(1), Condition::Always);
        let puts: Vec<Operation> = (0..100).map(put).collect();
        kv.batch(&puts).await.is_ok_and(|results| results.iter().any(Result::is_ok))
    };
    flood("batches", CLIENTS, move |key| batch(batcher.clone(), key)).await
}

/// Far more clients than it can serve use one node of three. It still answers its peers in time.
pub(crate) fn clients() -> Res<()> {
    let nodes = Ring::processes(3).start_nodes()?;
    nodes.iter().try_for_each(Node::wait_fully_replicated)?;
    let before = suspicions(&nodes)?;
    Runtime::new().map_err(text)?.block_on(flood_with_each_call(&nodes[0]))?;
    let added = until("the metrics", TIMEOUT, || suspicions(&nodes))? - before;
    ensure(added == 0, || format!("a node was suspected {added} times for being busy"))
}

/// Six nodes in three zones are more than half full when one dies. No other takes more replicas than fit, so
/// some partitions stay under-replicated, and every node keeps serving.
pub(crate) fn replacement() -> Res<()> {
    const LIMIT_BYTES: u64 = 60 << 20;
    /// The allocator would round a value of 32 KiB with its header up to 40 KiB.
    const VALUE_BYTES: usize = 32_000;
    /// Each node holds half of them, and all of them would exceed its limit.
    const KEYS: usize = 2200;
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
