//! The containers of a ring or of an etcd cluster.
//!
//! Both run kvnode's image, into which etcd's program is mounted. Both run on one thread, as they should with
//! less than a core. The engine stops a container for the rest of each tenth of a second, so both wait five
//! seconds before they give up on a member.

use benches::installed_etcd::InstalledEtcd;
use benches::metrics::wait_settled;
use harness::daemon::output;
use harness::docker::{Container, Image, Network, docker};
use harness::poll::{ensure, until};
use harness::process::CLIENT_PORT;
use harness::{Res, grpc, http};
use std::net::{Ipv4Addr, SocketAddr};
use std::process::Command;
use std::time::Duration;

/// The first address in [`harness::docker::SUBNET`] that the servers use.
const FIRST_IP: Ipv4Addr = Ipv4Addr::new(10, 2, 1, 3);
const ETCD_PEER_PORT: u16 = 2380;
const CPU_PERIOD_US: u32 = 100_000;
const SETTLE_TIMEOUT: Duration = Duration::from_mins(2);

#[derive(Clone, Copy, Debug)]
pub(super) enum System {
    Kvnode,
    Etcd(&'static InstalledEtcd),
}

impl System {
    pub(super) fn name(self) -> &'static str {
        match self {
            System::Kvnode => "kvnode",
            System::Etcd(etcd) => &etcd.name,
        }
    }
}

/// Dropping it removes the containers.
pub(super) struct Cluster {
    pub(super) system: System,
    pub(super) size: u8,
    containers: Vec<Container>,
}

fn ips(size: u8) -> impl Iterator<Item = Ipv4Addr> {
    (FIRST_IP..).take(size.into())
}

fn node_options(ip: Ipv4Addr) -> Vec<String> {
    vec![
        format!("--env=LISTEN_ADDRESS={ip}"),
        format!("--env=JOIN_IP={FIRST_IP}"),
        "--env=KVNODE_IO_THREADS=0".to_owned(),
        "--env=KVNODE_SUSPECT_AFTER=3s".to_owned(),
        "--env=KVNODE_DEAD_AFTER=5s".to_owned(),
    ]
}

fn etcd_options(etcd: &InstalledEtcd, ip: Ipv4Addr, size: u8) -> Vec<String> {
    let peer_url = |ip| format!("http://{ip}:{ETCD_PEER_PORT}");
    let members: Vec<String> = ips(size).map(|ip| format!("{ip}={}", peer_url(ip))).collect();
    let mut options = vec![
        format!("--volume={}:/etcd:ro", etcd.program.display()),
        "--entrypoint=/etcd".to_owned(),
        "--tmpfs=/members:mode=1777".to_owned(),
        "--env=GOMAXPROCS=1".to_owned(),
        "--env=NO_PROXY=*".to_owned(),
        "--env=ETCD_DATA_DIR=/members/data".to_owned(),
        "--env=ETCD_HEARTBEAT_INTERVAL=500".to_owned(),
        "--env=ETCD_ELECTION_TIMEOUT=5000".to_owned(),
        format!("--env=ETCD_NAME={ip}"),
        format!("--env=ETCD_INITIAL_CLUSTER={}", members.join(",")),
        format!("--env=ETCD_LISTEN_PEER_URLS={}", peer_url(ip)),
        format!("--env=ETCD_INITIAL_ADVERTISE_PEER_URLS={}", peer_url(ip)),
        format!("--env=ETCD_LISTEN_CLIENT_URLS=http://{ip}:{CLIENT_PORT}"),
        format!("--env=ETCD_ADVERTISE_CLIENT_URLS=http://{ip}:{CLIENT_PORT}"),
    ];
    // Debian's etcd is linked dynamically. For a static program, `ldd` fails.
    let linked = output(Command::new("ldd").arg(&etcd.program)).unwrap_or_default();
    let libraries = linked.split_whitespace().filter(|word| word.starts_with('/'));
    options.extend(libraries.map(|library| format!("--volume={library}:{library}:ro")));
    options
}

impl Cluster {
    /// Starts the servers, without waiting for them.
    pub(super) fn start(image: &Image, network: &Network, system: System, size: u8) -> Res<Cluster> {
        let run = |ip: Ipv4Addr| {
            let mut options = match system {
                System::Kvnode => node_options(ip),
                System::Etcd(etcd) => etcd_options(etcd, ip, size),
            };
            // A health check would take its CPU time from the server's share.
            options.extend([
                format!("--network={}", network.id()),
                format!("--ip={ip}"),
                "--no-healthcheck".to_owned(),
            ]);
            Container::run(image, &Vec::from_iter(options.iter().map(String::as_str)))
        };
        Ok(Cluster { system, size, containers: ips(size).map(run).collect::<Res<_>>()? })
    }

    /// The containers' own client addresses. A published port would add the engine's proxy to each call.
    pub(super) fn addrs(&self) -> Vec<SocketAddr> {
        ips(self.size).map(|ip| SocketAddr::from((ip, CLIENT_PORT))).collect()
    }

    /// Waits until all servers are healthy members, and no replica or leader of a ring moves.
    pub(super) fn wait_settled(&self) -> Res<()> {
        for (container, addr) in self.containers.iter().zip(self.addrs()) {
            let check = || match self.system {
                System::Kvnode => grpc::sees_members(&addr.to_string(), self.size.into())
                    .and_then(|()| grpc::sees_fully_replicated(&addr.to_string())),
                System::Etcd(_) => {
                    http::get(addr, "/health").and_then(|(status, body)| ensure(status == 200, || body))
                }
            };
            until(&format!("{addr} is healthy"), SETTLE_TIMEOUT, check)
                .map_err(|e| format!("{e}; its log:\n{}", container.log()))?;
        }
        match self.system {
            System::Kvnode => wait_settled(&self.addrs(), SETTLE_TIMEOUT),
            System::Etcd(_) => Ok(()),
        }
    }

    /// Gives each server this share of one core, or lifts the limit.
    pub(super) fn limit_cpu(&self, percent: Option<u32>) -> Res<()> {
        let quota_us = percent.map_or(-1, |percent| i64::from(CPU_PERIOD_US / 100 * percent));
        let options = [format!("--cpu-period={CPU_PERIOD_US}"), format!("--cpu-quota={quota_us}")];
        self.docker(&["update", &options[0], &options[1]]).map(drop)
    }

    pub(super) fn pids(&self) -> Res<Vec<u32>> {
        let pids = self.docker(&["inspect", "--format", "{{.State.Pid}}"])?;
        pids.lines().map(|pid| pid.parse().map_err(|_| format!("not a process id: {pid}"))).collect()
    }

    /// Runs a `docker` command on all containers.
    fn docker(&self, args: &[&str]) -> Res<String> {
        docker(&Vec::from_iter(args.iter().copied().chain(self.containers.iter().map(Container::id))))
    }
}
