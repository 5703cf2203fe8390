//! The cost of many instances whose HTTP checks the ring runs, and of blocking queries of their health.
//!
//! A durable ring of three has `--max-memory 512MiB`. The queries wait from the start, so they also see every instance appear and
//! become passing. The checks call a server of this program on loopback.

use benches::http1::Connection;
use benches::usage::{CpuClock, peak_resident_bytes};
use benches::{durable_ring, runtime};
use clap::value_parser;
use harness::binary::scratch;
use harness::{Res, Ring};
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::sleep;

/// Each has one connection, on which it registers its instances.
const AGENTS: u16 = 100;
const PASSING_WITHIN: Duration = Duration::from_secs(120);

#[derive(Clone, Copy, Debug, clap::Args)]
pub(crate) struct Settings {
    /// Number of services, each with one blocking query
    #[arg(long, default_value_t = 1000, value_parser = value_parser!(u16).range(1..))]
    services: u16,
    /// Instances of each service, each with a check every 10 s
    #[arg(long, default_value_t = 10, value_parser = value_parser!(u16).range(1..))]
    instances: u16,
    /// How long to measure after all instances have become passing
    #[arg(long, default_value_t = 20, value_parser = value_parser!(u32).range(1..))]
    seconds: u32,
}

#[derive(Default)]
struct Observed {
    checks: AtomicU32,
    /// The services whose query has seen all their instances passing.
    passing_services: AtomicU32,
}

async fn serve_checks(listener: TcpListener, observed: Arc<Observed>) -> Res<()> {
    loop {
        let (socket, _) = listener.accept().await.map_err(|e| format!("cannot accept a check: {e}"))?;
        tokio::spawn(answer_checks(socket, Arc::clone(&observed)));
    }
}

async fn answer_checks(socket: TcpStream, observed: Arc<Observed>) -> std::io::Result<()> {
    let mut lines = BufReader::new(socket).lines();
    while let Some(line) = lines.next_line().await? {
        if line.is_empty() {
            observed.checks.fetch_add(1, Ordering::Relaxed);
            lines.get_mut().write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok").await?;
        }
    }
    Ok(())
}

/// Follows the passing instances of a service. It ends only with an error, as when one stops passing.
async fn follow(node: SocketAddr, service: u16, instances: u16, observed: Arc<Observed>) -> Res<()> {
    let (mut connection, mut index, mut passing) = (Connection::open(node, None).await?, "0".to_owned(), 0);
    loop {
        let query = format!("GET /v1/health/service/s{service}?passing&index={index}");
        let response = connection.request(&query, "", "").await?;
        index = response
            .lines()
            .find_map(|line| line.strip_prefix("X-Consul-Index: "))
            .ok_or("no index")?
            .to_owned();
        let before = std::mem::replace(&mut passing, response.matches("\"Checks\":").count());
        if passing < before {
            return Err(format!("an instance of s{service} has stopped passing"));
        } else if passing > before && passing == usize::from(instances) {
            observed.passing_services.fetch_add(1, Ordering::Relaxed);
        }
    }
}

async fn register(node: SocketAddr, agent: u16, settings: Settings, target: SocketAddr) -> Res<()> {
    let (mut connection, header) =
        (Connection::open(node, None).await?, format!("X-Kvnode-Agent: agent-{agent}\r\n"));
    let all =
        (0..settings.services).flat_map(|service| (1..=settings.instances).map(move |port| (service, port)));
    for (service, port) in all.skip(agent.into()).step_by(AGENTS.into()) {
        let body = format!(
            r#"{{"ID": "s{service}-{port}", "Name": "s{service}", "Address": "127.0.0.1", "Port": {port},
            "Check": {{"HTTP": "http://{target}/s{service}/{port}", "Interval": "10s"}}}}"#
        );
        connection.request("PUT /v1/agent/service/register", &header, &body).await?;
    }
    Ok(())
}

async fn measure(settings: Settings, ring: &Ring, target: SocketAddr, observed: &Observed) -> Res<()> {
    let (began, agents) = (Instant::now(), (0..AGENTS).zip(ring.nodes().cycle()));
    let agents: JoinSet<_> =
        agents.map(|(agent, node)| register(node.client_addr(), agent, settings, target)).collect();
    agents.join_all().await.into_iter().collect::<Res<()>>()?;
    println!("registered after {:.1?}", began.elapsed());
    while observed.passing_services.load(Ordering::Relaxed) < settings.services.into() {
        if began.elapsed() > PASSING_WITHIN {
            return Err(format!("only {:?} services have become passing", observed.passing_services));
        }
        sleep(Duration::from_millis(100)).await;
    }
    println!("all passing after {:.1?}", began.elapsed());

    let (clock, pids) = (CpuClock::new()?, ring.nodes().map(|node| node.pid()).collect::<Vec<_>>());
    let cpu_before = clock.cpu_time(&pids)?;
    observed.checks.store(0, Ordering::Relaxed);
    sleep(Duration::from_secs(settings.seconds.into())).await;
    println!("checks per second: {}", observed.checks.load(Ordering::Relaxed) / settings.seconds);
    println!(
        "CPU time of all nodes per second: {:.0?}",
        clock.cpu_time(&pids)?.saturating_sub(cpu_before) / settings.seconds
    );
    let peaks_mib = pids.iter().map(|pid| Ok(peak_resident_bytes(*pid)? >> 20)).collect::<Res<Vec<_>>>()?;
    println!("peak resident memory of each node, MiB: {peaks_mib:?}");
    Ok(())
}

pub(crate) fn run(settings: &Settings) -> Res<()> {
    let ring = durable_ring(&scratch("consul")?, &[("KVNODE_MAX_MEMORY", "512MiB")])?;
    runtime()?.block_on(async {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.map_err(|e| e.to_string())?;
        let target = listener.local_addr().map_err(|e| e.to_string())?;
        let (observed, mut background) = (Arc::<Observed>::default(), JoinSet::new());
        background.spawn(serve_checks(listener, Arc::clone(&observed)));
        for (service, node) in (0..settings.services).zip(ring.nodes().cycle()) {
            background.spawn(follow(node.client_addr(), service, settings.instances, Arc::clone(&observed)));
        }
        tokio::select! {
            measured = measure(*settings, &ring, target, &observed) => measured,
            Some(failed) = background.join_next() => failed.map_err(|e| e.to_string())?,
        }
    })
}
