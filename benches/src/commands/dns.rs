//! Compares DNS lookups with Consul's, in one run on one machine.
//!
//! Starts three servers of the installed `consul` and three nodes, with the same services. All queries go to one server, over UDP,
//! and the CPU time is that of all three. Consul's first server has the default configuration. Its second answers from the agent's
//! cache (`dns_config.use_cache`), which is what kvnode's catalog corresponds to.

use benches::closed_loop::{LoadResult, gather, repeat};
use benches::report::{Report, measure};
use benches::runtime;
use clap::value_parser;
use client::{Client, Value};
use harness::Res;
use harness::address::loopback;
use harness::binary::scratch;
use harness::daemon::Daemon;
use harness::process::{Node, start_ring_with};
use std::net::{Ipv4Addr, SocketAddr};
use std::process::Command;
use std::time::{Duration, Instant};
use tokio::net::UdpSocket;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

const PORT: u16 = 8600;
/// The last octets of the addresses of Consul's servers.
const CONSUL_SERVERS: [u8; 3] = [212, 213, 214];
/// Instances of each service. Consul returns no more than three over UDP.
const INSTANCES: u8 = 3;
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);
const READY_WITHIN: Duration = Duration::from_secs(120);
const WORKLOADS: [(&str, u8); 2] = [("A records of a service", 1), ("SRV records of a service", 33)];

#[derive(Debug, clap::Args)]
pub(crate) struct Settings {
    /// Length of a round
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u64).range(1..))]
    seconds: u64,
    /// Rounds of each workload; the table has their medians
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u32).range(1..))]
    rounds: u32,
    /// Number of services, each with three instances
    #[arg(long, default_value_t = 100, value_parser = value_parser!(u16).range(1..))]
    services: u16,
    /// Queries in flight, each from its own socket
    #[arg(long, default_value_t = 64, value_parser = value_parser!(u16).range(1..))]
    clients: u16,
}

/// The name and address of every instance.
fn instances(services: u16) -> impl Iterator<Item = (String, Ipv4Addr)> {
    (0..services).flat_map(|service| {
        let [high, low] = service.to_be_bytes();
        (1..=INSTANCES).map(move |last| (format!("s{service}"), Ipv4Addr::new(10, high, low, last)))
    })
}

/// Starts a Consul server that contacts only its two peers. The first one registers the services.
fn start_consul(index: usize, services: u16) -> Res<Daemon> {
    let (ip, directory) = (loopback(CONSUL_SERVERS[index]), scratch(&format!("consul-{index}"))?);
    let peers = CONSUL_SERVERS.map(|last| loopback(last).to_string());
    let service =
        |(name, ip)| format!(r#"{{"id": "{name}-{ip}", "name": "{name}", "address": "{ip}", "port": 80}}"#);
    let services: Vec<String> = instances(if index == 0 { services } else { 0 }).map(service).collect();
    let config = format!(
        r#"{{"server": true, "bootstrap_expect": 3, "node_name": "n{index}", "bind_addr": "{ip}", "client_addr": "{ip}",
            "retry_join": {peers:?}, "retry_interval": "1s", "disable_update_check": true, "disable_anonymous_signature": true,
            "log_level": "warn", "dns_config": {{"use_cache": {}}}, "services": [{}]}}"#,
        index == 1,
        services.join(",")
    );
    let (file, data) = (directory.join("consul.json"), directory.join("data"));
    // The data of an earlier run names other addresses.
    let _ = std::fs::remove_dir_all(&data);
    std::fs::write(&file, config).map_err(|e| format!("{}: {e}", file.display()))?;
    let mut command = Command::new("consul");
    command.arg("agent").arg("-config-file").arg(file).arg("-data-dir").arg(data);
    Daemon::start("consul", &mut command).map_err(|e| format!("{e}; conda-forge's package is consul"))
}

async fn connect(server: SocketAddr) -> Res<UdpSocket> {
    let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await.map_err(|e| e.to_string())?;
    socket.connect(server).await.map(|()| socket).map_err(|e| e.to_string())
}

/// Looks up a service, and checks that the response has all its instances.
async fn look_up(socket: &UdpSocket, id: u16, service: u16, record_type: u8) -> Res<()> {
    let mut query = [&id.to_be_bytes()[..], &[0, 0, 0, 1, 0, 0, 0, 0, 0, 0]].concat();
    for label in [&format!("s{service}"), "service", "consul", ""] {
        query.push(u8::try_from(label.len()).unwrap_or(0));
        query.extend(label.bytes());
    }
    query.extend([0, record_type, 0, 1]);
    socket.send(&query).await.map_err(|e| e.to_string())?;
    let mut response = [0; 512];
    // A response to a query that has timed out is skipped.
    while timeout(QUERY_TIMEOUT, socket.recv(&mut response))
        .await
        .map_err(|_| "no response")?
        .map_err(|e| e.to_string())?
        < 12
        || response[..2] != query[..2]
    {}
    match (response[3] & 0x0f, response[7]) {
        (0, INSTANCES) => Ok(()),
        (code, records) => Err(format!("s{service} has the code {code} and {records} records")),
    }
}

async fn wait_for_services(server: SocketAddr, services: u16) -> Res<()> {
    let (socket, began) = (connect(server).await?, Instant::now());
    for service in 0..services {
        while let Err(reason) = look_up(&socket, service, service, 1).await {
            if began.elapsed() > READY_WITHIN {
                return Err(format!("{server} does not serve the services: {reason}"));
            }
            sleep(Duration::from_millis(100)).await;
        }
    }
    Ok(())
}

async fn load(server: SocketAddr, record_type: u8, settings: &Settings, time: Duration) -> LoadResult {
    let (started, mut clients, services) = (Instant::now(), JoinSet::new(), settings.services);
    for mut id in 0..settings.clients {
        clients.spawn(async move {
            let socket = match connect(server).await {
                Ok(socket) => socket,
                Err(reason) => return LoadResult::failed_to_start(reason),
            };
            let next = || {
                id = id.wrapping_add(1);
                look_up(&socket, id, id % services, record_type)
            };
            repeat(started + time, next).await
        });
    }
    gather(clients, started).await
}

async fn compare(settings: &Settings, nodes: &[Node], consul: &[Daemon]) -> Res<()> {
    let client = Client::connect([nodes[0].endpoint()]).await.map_err(|e| e.to_string())?;
    for (name, ip) in instances(settings.services) {
        client
            .collection("services")
            .put(&format!("{name}/{ip}:80"), &Value::string(""))
            .await
            .map_err(|e| e.to_string())?;
    }
    let node_pids: Vec<u32> = nodes.iter().map(Node::pid).collect();
    let consul_pids: Vec<u32> = consul.iter().map(Daemon::pid).collect();
    let sides = [
        ("kvnode", nodes[0].ip(), &node_pids),
        ("Consul", loopback(CONSUL_SERVERS[0]), &consul_pids),
        ("Consul with its cache", loopback(CONSUL_SERVERS[1]), &consul_pids),
    ];
    for (_, ip, _) in sides {
        wait_for_services((ip, PORT).into(), settings.services).await?;
    }
    let mut report = Report::default();
    for _ in 0..settings.rounds {
        for (label, record_type) in WORKLOADS {
            for (system, ip, pids) in sides {
                let queries = async |time| load((ip, PORT).into(), record_type, settings, time).await;
                let figures = measure(pids, 1, Duration::from_secs(settings.seconds), queries).await;
                report.add(label, system, figures.map_err(|e| format!("{system}, {label}: {e}"))?);
            }
        }
    }
    println!("{}", report.table());
    Ok(())
}

pub(crate) fn run(settings: &Settings) -> Res<()> {
    let consul = (0..CONSUL_SERVERS.len())
        .map(|index| start_consul(index, settings.services))
        .collect::<Res<Vec<_>>>()?;
    let nodes = start_ring_with(
        3,
        &[("KVNODE_DNS_LISTEN", &format!("{{ip}}:{PORT}")), ("KVNODE_DNS_ZONE", "consul")],
    )?;
    runtime()?.block_on(compare(settings, &nodes, &consul))
}
