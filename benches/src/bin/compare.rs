//! Compares the cost of a ring with that of a plain gRPC server, in one run on one machine.
//!
//!     cargo run --release -p kvnode-benches --bin compare [-- --seconds 3 --rounds 5 --keys 10000 \
//!         --clients 64 --connections 64 --rest 10 --tls 1 --only echo,batch --beside PROGRAM]
//!
//! Starts one echo server and three nodes (R = 3), and loads them alternately with the same clients. The figure to
//! compare is the CPU time, user and system, of all servers per successful call: unlike throughput and latency, it
//! hardly depends on other load on the machine. With `--tls 1`, all connections use TLS, including those between
//! nodes and to the echo server. `--only` selects workloads, so that a profiler sees nothing else. `--beside` names
//! another build of kvnode, which runs the same workloads in a second ring, alternating with the first.

use benches::closed_loop::{BenchWorkload, LoadResult, LoadShape, Servers, preload, run};
use benches::usage::{CpuClock, resident_bytes};
use benches::{KEY_BYTES, VALUE_BYTES};
use benches::{echo, erlang_rpc, secure};
use harness::binary::scratch;
use harness::poll::until;
use harness::process::{Node, loopback, start_ring_of, start_ring_with};
use harness::{Res, grpc};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::Duration;
use tls::ClientConfig;

const ECHO_PORT: u16 = 50051;
/// The first argument of the process that is the echo server.
const SERVE_ECHO: &str = "--serve-echo";
const WARM_UP: Duration = Duration::from_secs(1);
const REPLICAS: u32 = 3;

/// Each workload, its label, and its CPU budget as a multiple of the echo server's cost.
const ROWS: [(BenchWorkload, &str, f64); 8] = [
    (BenchWorkload::Write, "write", 1.3),
    (BenchWorkload::Read, "read", 1.2),
    (BenchWorkload::Cas, "compare-and-set", 1.4),
    (BenchWorkload::Batch, "write in a Batch of 100", 0.15),
    (BenchWorkload::BatchRead, "read in a Batch of 100", 0.08),
    (BenchWorkload::JsonWrite, "write over JSON-RPC", f64::INFINITY),
    (BenchWorkload::JsonRead, "read over JSON-RPC", f64::INFINITY),
    (BenchWorkload::ErlangWrite, "write over Erlang's protocol", f64::INFINITY),
];
/// The budget for a single client's write latency, as a multiple of the echo server's.
const SINGLE_CLIENT_LATENCY_RATIO_MAX: f64 = 2.0;
/// The budget for an idle node, in percent of one CPU.
const IDLE_CPU_PERCENT_MAX: f64 = 0.3;

struct Settings {
    /// Length of a round.
    seconds: u64,
    /// How long the servers idle after the last round, for measuring idle CPU time and memory.
    idle_seconds: u64,
    rounds: usize,
    shape: LoadShape,
    is_secure: bool,
    /// If set, only these workloads run.
    only: Option<Vec<BenchWorkload>>,
    /// Another program, measured in the same run.
    beside: Option<PathBuf>,
}

fn settings() -> Res<Settings> {
    let shape = LoadShape { clients: 64, connections: 64, keys: 10_000 };
    let mut all = Settings {
        seconds: 3,
        idle_seconds: 10,
        rounds: 5,
        shape,
        is_secure: false,
        only: None,
        beside: None,
    };
    let mut words = std::env::args().skip(1);
    while let Some(flag) = words.next() {
        let value = words.next().ok_or_else(|| format!("{flag} needs a value"))?;
        if flag == "--only" {
            all.only = Some(value.split(',').map(work_named).collect::<Res<_>>()?);
            continue;
        }
        if flag == "--beside" {
            all.beside = Some(value.into());
            continue;
        }
        let number: u32 = value.parse().map_err(|_| format!("{flag} needs a number, not {value:?}"))?;
        let size = usize::try_from(number).map_err(|e| e.to_string())?.max(1);
        match flag.as_str() {
            "--seconds" => all.seconds = u64::from(number),
            "--rest" => all.idle_seconds = u64::from(number),
            "--rounds" => all.rounds = size,
            "--clients" => all.shape.clients = size,
            "--connections" => all.shape.connections = size,
            "--keys" => all.shape.keys = number,
            "--tls" => all.is_secure = number > 0,
            _ => return Err(format!("unknown flag {flag}")),
        }
    }
    Ok(all)
}

/// The echo server's process, which is killed on drop.
struct Echo {
    child: Child,
    at: SocketAddr,
}

impl Echo {
    fn start(certificates: Option<&Path>) -> Res<Echo> {
        // This program doubles as the echo server, which therefore needs no separate build and is never stale.
        let program = std::env::current_exe().map_err(|e| format!("cannot name this program: {e}"))?;
        let at = SocketAddr::from((loopback(250), ECHO_PORT));
        let child = Command::new(program)
            .args([SERVE_ECHO, &at.to_string()])
            .args(certificates)
            .stdin(Stdio::null())
            .spawn()
            .map_err(|e| format!("cannot start the echo server: {e}"))?;
        let echo = Echo { child, at };
        until("the echo server listens", Duration::from_secs(10), || {
            TcpStream::connect(at).map(|_| ()).map_err(|e| e.to_string())
        })?;
        Ok(echo)
    }
}

impl Drop for Echo {
    fn drop(&mut self) {
        // Errors mean that the process has already exited.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

struct Row {
    work: BenchWorkload,
    clients: usize,
    /// The servers' CPU time per operation.
    micros: f64,
    outcome: LoadResult,
}

/// Servers under load, and their processes.
struct BenchTarget {
    servers: Servers,
    pids: Vec<u32>,
}

impl BenchTarget {
    async fn connect(
        nodes: &[Node],
        connections: usize,
        secure: Option<Arc<ClientConfig>>,
    ) -> Res<BenchTarget> {
        let servers =
            Servers::connect(nodes.iter().map(Node::client_addr).collect(), connections, secure).await?;
        Ok(BenchTarget { servers, pids: nodes.iter().map(Node::pid).collect() })
    }
}

async fn measure(
    work: BenchWorkload,
    shape: LoadShape,
    seconds: u64,
    side: &BenchTarget,
    clock: CpuClock,
) -> Res<Row> {
    let (servers, pids) = (&side.servers, &side.pids);
    if work == BenchWorkload::Cas {
        // The JSON-RPC workloads leave strings, but compare-and-set expects bytes.
        preload(shape.keys, shape, servers).await?;
    }
    run(work, shape, servers, WARM_UP).await;
    let before = clock.cpu_time(pids)?;
    let outcome = run(work, shape, servers, Duration::from_secs(seconds)).await;
    let used = clock.cpu_time(pids)?.saturating_sub(before);
    if outcome.done == 0 {
        return Err(format!("{work:?}: no call succeeded; {:?}", outcome.reason));
    }
    let micros = used.as_secs_f64() * 1e6 / f64::from(outcome.done) / f64::from(work.operations());
    Ok(Row { work, clients: shape.clients, micros, outcome })
}

fn median(mut all: Vec<f64>) -> f64 {
    all.sort_by(f64::total_cmp);
    all.get(all.len() / 2).copied().unwrap_or(f64::NAN)
}

/// The median CPU time per operation, in microseconds.
fn cost(rows: &[Row], work: BenchWorkload) -> f64 {
    median(rows.iter().filter(|r| r.work == work && r.clients > 1).map(|r| r.micros).collect())
}

/// The median latency with a single client, in microseconds.
fn alone(rows: &[Row], work: BenchWorkload) -> f64 {
    let rows = rows.iter().filter(|r| r.work == work && r.clients == 1);
    median(rows.map(|r| r.outcome.latency(500).as_secs_f64() * 1e6).collect())
}

fn bytes_per_replica(before: u64, after: u64, settings: &Settings) -> f64 {
    let grown_kib = u32::try_from(after.saturating_sub(before) >> 10).unwrap_or(u32::MAX);
    f64::from(grown_kib) * 1024.0 / f64::from(settings.shape.keys) / f64::from(REPLICAS)
}

fn name(work: BenchWorkload) -> String {
    format!("{work:?}").to_lowercase()
}

fn work_named(text: &str) -> Res<BenchWorkload> {
    let mut works = ROWS.iter().map(|row| row.0).chain([BenchWorkload::Echo]);
    let names: Vec<String> = works.clone().map(name).collect();
    works
        .find(|work| name(*work) == text)
        .ok_or_else(|| format!("--only {text}: must be one of {}", names.join(", ")))
}

fn print_row(label: &str, row: &Row) {
    let o = &row.outcome;
    println!(
        "{label:<6} {:<9} {:>2} clients {:>9.0} calls/s   p50 {:>9.3?}   p99 {:>9.3?}   server CPU {:>6.1} µs/op   {} failed{}",
        name(row.work),
        row.clients,
        o.per_second(),
        o.latency(500),
        o.latency(990),
        row.micros,
        o.failed,
        o.reason.as_ref().map(|r| format!(", for example: {r}")).unwrap_or_default(),
    );
}

fn verdict(value: f64, allowed: f64) -> String {
    if allowed.is_infinite() {
        return String::new();
    }
    format!("{allowed} ({})", if value <= allowed { "met" } else { "NOT MET" })
}

/// Prints the tables for `docs/speed.md`.
fn print_table(rows: &[Row], idle_cpu_percent: f64) {
    let echo = cost(rows, BenchWorkload::Echo);
    println!("\n| | server CPU time | relative to echo | budget |\n|---|---|---|---|");
    println!("| gRPC echo | {echo:.1} µs | 1 | |");
    for (work, name, allowed) in ROWS {
        let cost = cost(rows, work);
        println!("| {name} | {cost:.1} µs | {:.2} | {} |", cost / echo, verdict(cost / echo, allowed));
    }
    let erlang = cost(rows, BenchWorkload::ErlangWrite) / cost(rows, BenchWorkload::Write);
    println!(
        "\na write over Erlang's protocol: {erlang:.2} of one over gRPC, budget {}",
        verdict(erlang, 1.0)
    );
    let echo = alone(rows, BenchWorkload::Echo);
    println!("\n| single client | latency | relative to echo | budget |\n|---|---|---|---|");
    println!("| gRPC echo | {echo:.0} µs | 1 | |");
    for (work, name, allowed) in [
        (BenchWorkload::Write, "write", SINGLE_CLIENT_LATENCY_RATIO_MAX),
        (BenchWorkload::Read, "read", f64::INFINITY),
    ] {
        let time = alone(rows, work);
        println!("| {name} | {time:.0} µs | {:.2} | {} |", time / echo, verdict(time / echo, allowed));
    }
    println!(
        "\nan idle node: {idle_cpu_percent:.2} % of one CPU, budget {}",
        verdict(idle_cpu_percent, IDLE_CPU_PERCENT_MAX)
    );
}

/// Prints this build's cost relative to the other build's.
fn print_beside(rows: &[Row], others: &[Row]) {
    println!("\n| | this build | other build | ratio |\n|---|---|---|---|");
    for (work, name, _) in ROWS.into_iter().filter(|row| others.iter().any(|o| o.work == row.0)) {
        let (own, other) = (cost(rows, work), cost(others, work));
        println!("| {name} | {own:.1} µs | {other:.1} µs | {:.2} |", own / other);
    }
}

/// The processes under load: the echo server and a ring of three.
struct Processes {
    echo: Echo,
    nodes: Vec<Node>,
    /// The ring of the other program, if there is one.
    others: Option<Vec<Node>>,
    secure: Option<Arc<ClientConfig>>,
}

impl Processes {
    fn start(settings: &Settings) -> Res<Processes> {
        let folder = settings.is_secure.then(|| scratch("certificates")).transpose()?;
        let (mut env, mut config) = (Vec::new(), None);
        if let Some(folder) = &folder {
            let names: Vec<String> = [2, 3, 4, 5, 6, 7, 250].map(|last| loopback(last).to_string()).into();
            let files = secure::make(folder, &names)?;
            config = Some(secure::config(&files)?);
            // The readiness checks connect without TLS.
            env.push(("KVNODE_TLS", "optional".to_owned()));
            let named = [
                ("KVNODE_CA_FILE", files.ca),
                ("KVNODE_CERT_FILE", files.certificate),
                ("KVNODE_KEY_FILE", files.key),
            ];
            env.extend(named.map(|(name, path)| (name, path.unwrap_or_default().display().to_string())));
        }
        let env: Vec<(&str, &str)> = env.iter().map(|(name, value)| (*name, value.as_str())).collect();
        // The other program may be older than these settings.
        let erlang = [
            ("KVNODE_ERLANG_LISTEN", "{ip}"),
            ("KVNODE_ERLANG_COOKIE", erlang_rpc::COOKIE),
            ("KVNODE_ERLANG_EPMD", "0"),
        ];
        let (echo, nodes) =
            (Echo::start(folder.as_deref())?, start_ring_with(3, &[&env[..], &erlang].concat())?);
        for node in &nodes {
            until("replication", Duration::from_secs(20), || grpc::sees_fully_replicated(&node.endpoint()))?;
        }
        let others =
            settings.beside.as_ref().map(|program| start_ring_of(program, 5..8, &env)).transpose()?;
        Ok(Processes { echo, nodes, others, secure: config })
    }
}

async fn compare(settings: &Settings, processes: &Processes) -> Res<()> {
    let clock = CpuClock::new()?;
    let (shape, connections) = (settings.shape, settings.shape.connections);
    let echo = BenchTarget {
        servers: Servers::connect(vec![processes.echo.at], connections, processes.secure.clone()).await?,
        pids: vec![processes.echo.child.id()],
    };
    let ring = BenchTarget::connect(&processes.nodes, connections, processes.secure.clone()).await?;
    let mut other = None;
    if let Some(nodes) = &processes.others {
        let side = other.insert(BenchTarget::connect(nodes, connections, processes.secure.clone()).await?);
        preload(shape.keys, shape, &side.servers).await?;
    }
    let empty = resident_bytes(&ring.pids)?;
    preload(shape.keys, shape, &ring.servers).await?;
    let filled = resident_bytes(&ring.pids)?;

    println!(
        "{} clients on {connections} connections{}, {} keys of {KEY_BYTES} bytes, values of {VALUE_BYTES} bytes, \
         {} rounds of {} s",
        shape.clients,
        if settings.is_secure { " over TLS" } else { "" },
        shape.keys,
        settings.rounds,
        settings.seconds,
    );
    let alone = LoadShape { clients: 1, ..shape };
    let (mut rows, mut others) = (Vec::new(), Vec::new());
    for _ in 0..settings.rounds {
        let all = [BenchWorkload::Echo].into_iter().chain(ROWS.map(|row| row.0)).map(|work| (work, shape));
        let all = all.filter(|(work, _)| settings.only.as_ref().is_none_or(|only| only.contains(work)));
        let one = [BenchWorkload::Echo, BenchWorkload::Write, BenchWorkload::Read].map(|work| (work, alone));
        for (work, shape) in all.chain(one.into_iter().filter(|_| settings.only.is_none())) {
            let side = if work == BenchWorkload::Echo { &echo } else { &ring };
            let row = measure(work, shape, settings.seconds, side, clock).await?;
            print_row("", &row);
            rows.push(row);
            let is_compared =
                !matches!(work, BenchWorkload::Echo | BenchWorkload::ErlangWrite) && shape.clients > 1;
            if let Some(other) = other.as_ref().filter(|_| is_compared) {
                let row = measure(work, shape, settings.seconds, other, clock).await?;
                print_row("beside", &row);
                others.push(row);
            }
        }
    }
    if other.is_some() {
        print_beside(&rows, &others);
    }
    if settings.only.is_some() {
        return Ok(());
    }
    let before = clock.cpu_time(&ring.pids)?;
    tokio::time::sleep(Duration::from_secs(settings.idle_seconds)).await;
    let used = clock.cpu_time(&ring.pids)?.saturating_sub(before).as_secs_f64();
    let rested = Duration::from_secs(settings.idle_seconds).as_secs_f64() * f64::from(REPLICAS);
    print_table(&rows, 100.0 * used / rested);
    let idle_bytes = resident_bytes(&ring.pids)?;
    println!("an empty node: {} MB", (empty / u64::from(REPLICAS)).div_ceil(1_000_000));
    println!(
        "memory per key and replica, with its {} bytes: {:.0} bytes after one write each, {:.0} at the end",
        KEY_BYTES + VALUE_BYTES,
        bytes_per_replica(empty, filled, settings),
        bytes_per_replica(empty, idle_bytes, settings),
    );
    Ok(())
}

fn start_and_compare() -> Res<()> {
    let settings = settings()?;
    let processes = Processes::start(&settings)?;
    let runtime = tokio::runtime::Runtime::new().map_err(|e| format!("cannot make a runtime: {e}"))?;
    runtime.block_on(compare(&settings, &processes))
}

/// The echo server's process.
fn serve_echo(at: &str, certificates: Option<&String>) -> Res<()> {
    let at = at.parse().map_err(|e| format!("{at} is not an address: {e}"))?;
    let runtime = tokio::runtime::Runtime::new().map_err(|e| format!("cannot make a runtime: {e}"))?;
    let files = certificates.map(|folder| secure::files(Path::new(folder)));
    runtime
        .block_on(echo::serve(at, files.as_ref()))
        .map_err(|e| format!("the echo server does not run: {e}"))
}

fn main() -> std::process::ExitCode {
    let words: Vec<String> = std::env::args().skip(1).collect();
    let ended = match words.as_slice() {
        [first, at, more @ ..] if first == SERVE_ECHO => serve_echo(at, more.first()),
        _ => start_and_compare(),
    };
    match ended {
        Ok(()) => std::process::ExitCode::SUCCESS,
        Err(reason) => {
            eprintln!("compare: {reason}");
            std::process::ExitCode::FAILURE
        }
    }
}
