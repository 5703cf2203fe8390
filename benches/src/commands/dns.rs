//! Compares DNS lookups with Consul's, in one run on one machine.
//!
//! Starts three servers of the installed `consul` and three nodes, with the same services. All queries go to one server, over UDP,
//! and the CPU time is that of all three. Consul's first server has the default configuration. Its second answers from the agent's
//! cache (`dns_config.use_cache`), which is what kvnode's catalog corresponds to.

use benches::closed_loop::{LoadResult, gather, repeat};
use benches::consul_cluster::ConsulCluster;
use benches::report::{Report, measure};
use benches::runtime;
use clap::value_parser;
use client::{Client, Value};
use harness::binary::scratch;
use harness::process::Node;
use harness::{Res, Ring};
use std::net::{Ipv4Addr, SocketAddr};
use std::time::{Duration, Instant};
use tokio::net::UdpSocket;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

pub(super) const PORT: u16 = 8600;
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

/// The first server registers the services.
fn start_consul(services: u16) -> Res<ConsulCluster> {
    let service =
        |(name, ip)| format!(r#"{{"id": "{name}-{ip}", "name": "{name}", "address": "{ip}", "port": 80}}"#);
    let services: Vec<String> = instances(services).map(service).collect();
    let first = format!(r#"{{"services": [{}]}}"#, services.join(","));
    ConsulCluster::start(&scratch("consul")?, [&first, r#"{"dns_config": {"use_cache": true}}"#, "{}"])
}

pub(super) async fn connect(server: SocketAddr) -> Res<UdpSocket> {
    let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await.map_err(|e| e.to_string())?;
    socket.connect(server).await.map(|()| socket).map_err(|e| e.to_string())
}

/// Looks up a service, and returns the response code and the number of records.
pub(super) async fn count_records(
    socket: &UdpSocket,
    id: u16,
    service: u16,
    record_type: u8,
) -> Res<(u8, u8)> {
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
    Ok((response[3] & 0x0f, response[7]))
}

/// Looks up a service, and checks that the response has all its instances.
async fn look_up(socket: &UdpSocket, id: u16, service: u16, record_type: u8) -> Res<()> {
    match count_records(socket, id, service, record_type).await? {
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

async fn compare(settings: &Settings, nodes: &[Node], consul: &ConsulCluster) -> Res<()> {
    let client = Client::connect([nodes[0].endpoint()]).await.map_err(|e| e.to_string())?;
    for (name, ip) in instances(settings.services) {
        client
            .collection("services")
            .put(&format!("{name}/{ip}:80"), &Value::string(""))
            .await
            .map_err(|e| e.to_string())?;
    }
    let node_pids: Vec<u32> = nodes.iter().map(Node::pid).collect();
    let consul_pids = consul.pids();
    let sides = [
        ("kvnode", nodes[0].ip(), &node_pids),
        ("Consul", consul.ips()[0], &consul_pids),
        ("Consul with its cache", consul.ips()[1], &consul_pids),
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
    let consul = start_consul(settings.services)?;
    let nodes = Ring::processes(3)
        .env(&[("KVNODE_DNS_LISTEN", &format!("{{ip}}:{PORT}")), ("KVNODE_DNS_ZONE", "consul")])
        .start_nodes()?;
    runtime()?.block_on(compare(settings, &nodes, &consul))
}
