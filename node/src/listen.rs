//! Finding and binding the addresses of a node.
//!
//! An overlay network may come up after the node: WireGuard at boot, or Weave in a container that already
//! runs. So the node waits for a configured address, and revises an automatic one until it first serves. With
//! `--listen auto`, that is the address from which the machine's routes reach a join address.

use crate::run_error::RunError;
use crate::seeds::resolve;
use config::erlang::ErlangSettings;
use config::{AutoAddress, Host, Listen, Settings};
use core::pin::pin;
use core::time::Duration;
use runtime::listener;
use std::io;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use tokio::net::TcpListener;
use tokio::time::{Instant, sleep, timeout};
use tracing::{info, warn};

/// How often a starting node checks whether its address has appeared or changed.
const ADDRESS_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// A node's listening sockets and advertised addresses.
pub(crate) struct Sockets {
    /// For other nodes.
    pub(crate) overlay: TcpListener,
    /// The address to which `overlay` is bound. With `--advertise`, it differs from `addr`.
    pub(crate) bound: SocketAddr,
    /// The join address whose route has selected `bound`, with `--listen auto`.
    pub(crate) selected_by: Option<SocketAddr>,
    /// Where other nodes reach this node.
    pub(crate) addr: SocketAddr,
    pub(crate) clients: TcpListener,
    /// The address to which `clients` is bound, which may be a wildcard.
    pub(crate) clients_bound: SocketAddr,
    /// Where clients reach this node.
    pub(crate) client_addr: SocketAddr,
    /// Additional client ports for etcd clients, each with the key space that it is bound to.
    pub(crate) etcd: Vec<(TcpListener, Option<String>)>,
    /// The DNS server for service discovery, if enabled.
    pub(crate) dns: Option<dns_server::Server>,
    /// The Erlang interface, if enabled.
    pub(crate) erlang: Option<scalaris::erlang::Server>,
}

impl Sockets {
    /// Binds all ports. Until the join timeout, it waits for an address that this machine does not have yet.
    pub(crate) async fn open(settings: &Settings) -> Result<Sockets, RunError> {
        let began = Instant::now();
        let has_time = || settings.join_timeout.is_none_or(|limit| began.elapsed() < limit);
        loop {
            match Sockets::bind_all(settings).await {
                Err(ref error @ RunError::NotOurs { addr, .. }) if has_time() && !is_example(addr.ip()) => {
                    warn!(fix = error.fix(), "waiting for the address to appear: {error}");
                    sleep(ADDRESS_CHECK_INTERVAL).await;
                    while has_time()
                        && UdpSocket::bind(addr).is_err_and(|e| e.kind() == io::ErrorKind::AddrNotAvailable)
                    {
                        sleep(ADDRESS_CHECK_INTERVAL).await;
                    }
                }
                result => return result,
            }
        }
    }

    async fn bind_all(settings: &Settings) -> Result<Sockets, RunError> {
        let (at, selected_by) = match (settings.listen, settings.advertise) {
            // A separate address is advertised, so the bind address may be a wildcard.
            (Listen::Addr(at), Some(_)) => (at, None),
            _ => overlay_address(settings.listen, &settings.join, settings.join_timeout).await?,
        };
        let overlay = bind(at, "overlay", "--listen (LISTEN_ADDRESS)").await?;
        let bound = overlay.local_addr().map_err(RunError::internal)?;
        let addr = advertised(bound, settings.advertise);
        let clients_at = settings.client_addr(bound);
        let clients = bind(clients_at, "client", "--http-listen (KVNODE_HTTP_LISTEN)").await?;
        let clients_bound = clients.local_addr().map_err(RunError::internal)?;
        // A wildcard client listener is advertised at the overlay's IP address.
        let is_same_host = clients_bound.ip().is_unspecified() || clients_bound.ip() == bound.ip();
        let as_overlay = is_same_host.then(|| SocketAddr::new(addr.ip(), 0));
        let client_addr = advertised(clients_bound, settings.http_advertise.or(as_overlay));
        let mut etcd = Vec::new();
        for listen in &settings.etcd_listen {
            let listener = bind(listen.address, "etcd", "--etcd-listen (KVNODE_ETCD_LISTEN)").await?;
            etcd.push((listener, listen.key_space.clone()));
        }
        let dns = match settings.dns_listen {
            Some(addr) => Some(bind_dns(addr).await?),
            None => None,
        };
        let erlang = match &settings.erlang {
            Some(erlang) => {
                let ip = erlang.listen.ip();
                let is_same_host = ip.is_unspecified() || ip == clients_bound.ip();
                Some(bind_erlang(erlang, if is_same_host { client_addr.ip() } else { ip }).await?)
            }
            None => None,
        };
        Ok(Sockets {
            overlay,
            bound,
            selected_by,
            addr,
            clients,
            clients_bound,
            client_addr,
            etcd,
            dns,
            erlang,
        })
    }
}

/// Whether an address is reserved for documentation, so that no network will provide it.
fn is_example(ip: IpAddr) -> bool {
    matches!(ip, IpAddr::V4(ip) if ip.is_documentation())
}

/// The address that the route to `seed` selects instead of `bound`, if that changes before `serving`
/// completes.
pub(crate) async fn better_address(
    bound: IpAddr,
    seed: SocketAddr,
    serving: impl Future<Output = ()>,
) -> Option<IpAddr> {
    let mut serving = pin!(serving);
    loop {
        // The new route may be what has let the node join, so it is checked once more then.
        let serves = timeout(ADDRESS_CHECK_INTERVAL, &mut serving).await.is_ok();
        let better = AutoAddress::towards(seed).ok().map(|picked| picked.ip).filter(|ip| *ip != bound);
        if serves || better.is_some() {
            return better;
        }
    }
}

/// The address at which others reach a listener; port 0 stands for the one that is bound.
fn advertised(bound: SocketAddr, configured: Option<SocketAddr>) -> SocketAddr {
    let port = |a: SocketAddr| if a.port() == 0 { bound.port() } else { a.port() };
    configured.map_or(bound, |a| SocketAddr::new(a.ip(), port(a)))
}

/// The overlay address to bind and advertise, and the join address that has selected it.
async fn overlay_address(
    listen: Listen,
    join: &[Host],
    join_timeout: Option<Duration>,
) -> Result<(SocketAddr, Option<SocketAddr>), RunError> {
    match listen {
        Listen::Addr(addr) if addr.ip().is_unspecified() || addr.ip().is_multicast() => {
            let cause = format!("the overlay address {addr} cannot be advertised to other nodes");
            let fix = "set --listen (LISTEN_ADDRESS) to the address at which other nodes reach this one, or to auto; or advertise \
                       another address with --advertise (KVNODE_ADVERTISE)";
            Err(RunError::Other { code: errors::SETTING_INVALID, cause, fix: fix.to_owned() })
        }
        Listen::Addr(addr) => Ok((addr, None)),
        Listen::Auto { port } if join.is_empty() => Ok((log_picked(AutoAddress::without_seed(), port), None)),
        Listen::Auto { port } => {
            let began = Instant::now();
            loop {
                let (seeds, mut reasons) = resolve(join).await;
                for seed in &seeds {
                    match AutoAddress::towards(*seed) {
                        Ok(picked) => return Ok((log_picked(picked, port), Some(*seed))),
                        Err(e) => reasons.push(format!("no route to {seed}: {e}")),
                    }
                }
                if let Some(waited) = join_timeout.filter(|t| began.elapsed() >= *t) {
                    if seeds.is_empty() {
                        return Err(RunError::Unresolved { waited, reasons });
                    }
                    let hosts = join.iter().map(Host::to_string).collect();
                    return Err(RunError::JoinTimeout { waited, hosts, reasons });
                }
                warn!(reasons = reasons.join("; "), "no overlay address found yet; retrying");
                sleep(Duration::from_secs(1)).await;
            }
        }
    }
}

fn log_picked(picked: AutoAddress, port: u16) -> SocketAddr {
    info!(address = %picked.ip, why = %picked.reason, "selected the overlay address automatically");
    SocketAddr::new(picked.ip, port)
}

/// Listens at `addr`. `port` and `setting` are for the error.
async fn bind(addr: SocketAddr, port: &'static str, setting: &'static str) -> Result<TcpListener, RunError> {
    listener::bind(addr).await.map_err(|e| {
        if e.kind() == io::ErrorKind::AddrInUse {
            let cause = format!("the {port} port {addr} is taken by another process");
            let command = format!("ss -ltnp 'sport = :{}'", addr.port());
            let fix = format!("stop the process that listens there (`{command}` shows it) or set another port with {setting}");
            RunError::Other { code: errors::CANNOT_BIND, cause, fix }
        } else if e.kind() == io::ErrorKind::AddrNotAvailable {
            RunError::NotOurs { port, addr, setting }
        } else {
            cannot_bind(addr, port, setting, &e)
        }
    })
}

fn cannot_bind(addr: SocketAddr, port: &str, setting: &str, error: &io::Error) -> RunError {
    let cause = format!("the {port} port {addr} cannot be bound: {error}");
    let fix = format!("set another address or port with {setting}");
    RunError::Other { code: errors::CANNOT_BIND, cause, fix }
}

async fn bind_erlang(
    settings: &ErlangSettings,
    advertised: IpAddr,
) -> Result<scalaris::erlang::Server, RunError> {
    let (addr, port, setting) = (settings.listen, "Erlang", "--erlang-listen (KVNODE_ERLANG_LISTEN)");
    let server = scalaris::erlang::Server::new(
        bind(addr, port, setting).await?,
        &settings.name,
        advertised,
        settings.epmd_port,
    );
    server.await.map_err(|e| cannot_bind(addr, port, setting, &e))
}

async fn bind_dns(addr: SocketAddr) -> Result<dns_server::Server, RunError> {
    let (port, setting) = ("DNS", "--dns-listen (KVNODE_DNS_LISTEN)");
    let tcp = bind(addr, port, setting).await?;
    dns_server::Server::new(tcp).await.map_err(|e| cannot_bind(addr, port, setting, &e))
}
