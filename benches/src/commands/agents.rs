//! What many idle agents cost a durable ring of three, how soon they fill an empty one, how soon DNS shows a
//! failure, and an agent's memory beside Consul's.
//!
//! A simulated agent is the real one in this process, without DNS: it has its own port and connections, sends
//! heartbeats, follows the members and runs its checks, which call a port of this program. DNS and memory are
//! measured at one more agent, which is a process.
//!
//! The simulated agents have a runtime of their own, with the same priority as the nodes. A client on that
//! runtime would wait for seconds behind their tasks, and report that as the ring's latency.

use agent::scripts::Scripts;
use agent::{Host, HostSettings, Ports};
use benches::consul_cluster::ConsulCluster;
use benches::dns_query::{PORT, connect, count_records};
use benches::http1::Connection;
use benches::usage::{CpuClock, resident_bytes};
use benches::{durable_ring, runtime};
use clap::value_parser;
use harness::address::loopback;
use harness::binary::scratch;
use harness::daemon::Daemon;
use harness::poll::{ensure, until};
use harness::process::bare_command;
use harness::{Res, Ring, http};
use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::net::TcpListener;
use tokio::runtime::Runtime;
use tokio::task::block_in_place;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::sleep;

/// The failures of each kind that are timed.
const FAILURES: u16 = 5;
/// The agents that start and register at once.
const STARTING_MAX: usize = 50;
/// The last octet of the address of the agent's process.
const AGENT: u8 = 215;
const HTTP_PORT: u16 = 8500;
const NXDOMAIN: u8 = 3;
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// In an empty ring, a service may be complete only when the last of all agents has returned.
const TIMEOUT: Duration = Duration::from_mins(5);

#[derive(Clone, Copy, Debug, clap::Args)]
pub(crate) struct Settings {
    /// Number of simulated agents, and of services
    #[arg(long, default_value_t = 1000, value_parser = value_parser!(u16).range(100..=10_000))]
    agents: u16,
    /// Instances on each agent, and of each service, each with a check every 10 s
    #[arg(long, default_value_t = 10, value_parser = value_parser!(u8).range(1..=20))]
    instances: u8,
    /// How long to measure the idle ring
    #[arg(long, default_value_t = 20, value_parser = value_parser!(u32).range(1..))]
    seconds: u32,
}

/// Waits until DNS has this many addresses of a service.
async fn time_until_listed(dns: SocketAddr, service: u16, count: u8) -> Res<Duration> {
    let (socket, began) = (connect(dns).await?, Instant::now());
    let expected = Ok((if count == 0 { NXDOMAIN } else { 0 }, count));
    loop {
        let found = count_records(&socket, service, service, 1).await;
        if found == expected {
            return Ok(began.elapsed());
        }
        ensure(began.elapsed() < TIMEOUT, || {
            format!("the code and the records of s{service} are {found:?}")
        })?;
        sleep(POLL_INTERVAL).await;
    }
}

/// A port that passes TCP checks until its task is aborted.
async fn open_port() -> Res<(SocketAddr, AbortHandle)> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.map_err(|e| e.to_string())?;
    let address = listener.local_addr().map_err(|e| e.to_string())?;
    Ok((address, tokio::spawn(async move { while listener.accept().await.is_ok() {} }).abort_handle()))
}

/// Registers an instance of each service, with a check of `target` at an interval.
async fn register(api: SocketAddr, services: Vec<u16>, (target, interval_s): (SocketAddr, u8)) -> Res<()> {
    let mut connection = Connection::open(api, None).await?;
    for service in services {
        let body = format!(
            r#"{{"Name": "s{service}", "Port": 80, "Check": {{"TCP": "{target}", "Interval": "{interval_s}s"}}}}"#
        );
        connection.request("PUT /v1/agent/service/register", "", &body).await?;
    }
    Ok(())
}

/// Agent N has the services from N on. Aborting its task is the death of its host.
async fn simulate(settings: Settings, ring: &Ring, target: SocketAddr) -> Res<Vec<AbortHandle>> {
    let (mut hosts, mut starting) = (Vec::new(), JoinSet::new());
    for (number, node) in (0..settings.agents).zip(ring.nodes().cycle()) {
        let client = || {
            client::Client::builder([node.endpoint()])
                .route_to_leader(false)
                .deadline(Duration::from_secs(5))
                .connect_lazily()
                .map_err(|e| e.to_string())
        };
        let host_settings = HostSettings {
            ca_file: None,
            scripts: Scripts::default(),
            state_dir: None,
            memory_bytes: 256 << 20,
            request_bytes_max: 512 << 10,
            timeout: Duration::from_secs(10),
            log: |_, _| {},
        };
        let host = Arc::new(Host::new(number.into(), client()?, client()?, host_settings));
        let http = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.map_err(|e| e.to_string())?;
        let (api, [high, low]) = (http.local_addr().map_err(|e| e.to_string())?, number.to_be_bytes());
        let alive = async move {
            tokio::select! {
                never = host.run([127, 1, high, low].into(), BTreeMap::new()) => never,
                () = Ports { http, dns: None, sources: Default::default() }.serve(&host) => {}
            }
        };
        hosts.push(tokio::spawn(alive).abort_handle());
        let services =
            (number..).take(settings.instances.into()).map(|service| service % settings.agents).collect();
        starting.spawn(register(api, services, (target, 10)));
        if starting.len() >= STARTING_MAX
            && let Some(registered) = starting.join_next().await
        {
            registered.map_err(|e| e.to_string())??;
        }
    }
    starting.join_all().await.into_iter().collect::<Res<()>>().map(|()| hosts)
}

/// Gives an agent's process the instances of one host, and waits until its DNS has them.
async fn load_agent(ip: Ipv4Addr, settings: Settings, target: SocketAddr) -> Res<()> {
    let services = Vec::from_iter((settings.agents..).take(settings.instances.into()));
    register((ip, HTTP_PORT).into(), services.clone(), (target, 10)).await?;
    for service in services {
        time_until_listed((ip, PORT).into(), service, 1).await?;
    }
    Ok(())
}

async fn print_idle_cpu_time(what: &str, ring: &Ring, seconds: u32) -> Res<()> {
    let (clock, pids) = (CpuClock::new()?, ring.pids());
    let before = clock.cpu_time(&pids)?;
    sleep(Duration::from_secs(seconds.into())).await;
    println!(
        "CPU time of all nodes per second, {what}: {:.0?}",
        clock.cpu_time(&pids)?.saturating_sub(before) / seconds
    );
    Ok(())
}

async fn wait_until_all_listed(settings: Settings, ip: Ipv4Addr) -> Res<()> {
    for service in 0..settings.agents {
        time_until_listed((ip, PORT).into(), service, settings.instances).await?;
    }
    Ok(())
}

/// Replaces the ring by an empty one. The writes of another client show whether the returning agents crowd it
/// out.
async fn time_return(settings: Settings, ring: &mut Ring, ip: Ipv4Addr) -> Res<()> {
    block_in_place(|| {
        ring.destroy()?;
        ring.spawn_missing()?;
        ring.wait_ready()
    })?;
    let (began, clock) = (Instant::now(), CpuClock::new()?);
    let cpu_before = clock.cpu_time(&ring.pids())?;
    let other = ring.client(0..ring.size()).connect().await.map_err(|e| e.to_string())?;
    let (mut slowest, mut failures) = (Duration::ZERO, Vec::new());
    let writes = async {
        loop {
            let sent = Instant::now();
            failures.extend(other.put("other", client::Value::string("")).await.err());
            slowest = slowest.max(sent.elapsed());
            sleep(10 * POLL_INTERVAL).await;
        }
    };
    tokio::select! {
        listed = wait_until_all_listed(settings, ip) => listed?,
        () = writes => {}
    }
    let cpu_time = clock.cpu_time(&ring.pids())?.saturating_sub(cpu_before);
    println!(
        "all in DNS of an empty ring after {:.1?}, for {cpu_time:.1?} of the nodes' CPU time",
        began.elapsed()
    );
    println!(
        "another client meanwhile: {} failed writes, and the slowest took {slowest:.1?}",
        failures.len()
    );
    if let Some(error) = failures.first() {
        println!("the first failure: {error}");
    }
    Ok(())
}

async fn time_failures(settings: Settings, ip: Ipv4Addr, hosts: &[AbortHandle]) -> Res<()> {
    let (dns, mut of_checks, mut of_hosts) = (SocketAddr::from((ip, PORT)), Vec::new(), JoinSet::new());
    for number in 0..FAILURES {
        // These hosts have no service in common.
        let host = number * u16::from(settings.instances);
        hosts[usize::from(host)].abort();
        of_hosts.spawn(time_until_listed(dns, host, settings.instances - 1));

        let (service, (target, port)) = (u16::MAX - number, open_port().await?);
        register((ip, HTTP_PORT).into(), vec![service], (target, 1)).await?;
        time_until_listed(dns, service, 1).await?;
        // The failures are spread over the check's interval.
        sleep(Duration::from_secs(number.into()) / u32::from(FAILURES)).await;
        port.abort();
        of_checks.push(time_until_listed(dns, service, 0).await?);
    }
    let of_hosts = of_hosts.join_all().await.into_iter().collect::<Res<Vec<_>>>()?;
    for (what, mut times) in [("an instance that is checked every second", of_checks), ("a host", of_hosts)] {
        times.sort();
        println!("from the failure of {what} to DNS: {times:.2?}");
    }
    Ok(())
}

/// Returns the memory of the agent's process.
async fn measure(
    settings: Settings,
    ring: &mut Ring,
    agents: &Runtime,
    ip: Ipv4Addr,
    target: SocketAddr,
) -> Res<u64> {
    print_idle_cpu_time("without agents", ring, 5).await?;
    let flags = format!(
        "agent --name real --endpoint {} --http-listen {ip} --dns-listen {ip}:{PORT} --dns-zone consul",
        ring.endpoint(0)
    );
    let (agent, began) = (Daemon::start("agent", bare_command()?.args(flags.split(' ')))?, Instant::now());
    let hosts = block_in_place(|| agents.block_on(simulate(settings, ring, target)))?;
    println!("registered after {:.1?}", began.elapsed());
    load_agent(ip, settings, target).await?;
    wait_until_all_listed(settings, ip).await?;
    println!("all in DNS after {:.1?}", began.elapsed());
    print_idle_cpu_time("with idle agents", ring, settings.seconds).await?;
    println!("resident memory of all nodes: {} MiB", resident_bytes(&ring.pids())? >> 20);
    let memory_bytes = resident_bytes(&[agent.pid()])?;
    time_return(settings, ring, ip).await?;
    time_failures(settings, ip, &hosts).await?;
    hosts.iter().for_each(AbortHandle::abort);
    Ok(memory_bytes)
}

pub(crate) fn run(settings: &Settings) -> Res<()> {
    platform::raise_open_files_limit();
    let (agents, runtime, folder, ip) = (runtime()?, runtime()?, scratch("consul")?, loopback(AGENT));
    let (target, _) = agents.block_on(open_port())?;
    let own_bytes =
        runtime.block_on(measure(*settings, &mut durable_ring(&folder, &[])?, &agents, ip, target))?;
    // Consul's agent knows only the three servers. A thousand members would add to its memory.
    let consul = ConsulCluster::start(&folder)?;
    let agent = consul.start_client(ip)?;
    until("Consul's agent listens", TIMEOUT, || http::get((ip, HTTP_PORT).into(), "/v1/agent/self"))?;
    runtime.block_on(load_agent(ip, *settings, target))?;
    println!(
        "resident memory of an idle agent: {} KiB, and of Consul's: {} KiB",
        own_bytes >> 10,
        resident_bytes(&[agent.pid()])? >> 10
    );
    Ok(())
}
