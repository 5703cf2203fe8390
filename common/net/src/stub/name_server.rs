//! Asks one name server for the addresses of a name, with `hickory-resolver`.

use core::time::Duration;
use futures_util::future::{BoxFuture, Either, select};
use hickory_proto::op::ResponseCode;
use hickory_proto::rr::{Name, RecordType};
use hickory_resolver::config::{
    ConnectionConfig, NameServerConfig, ProtocolConfig, ResolveHosts, ResolverConfig,
};
use hickory_resolver::net::runtime::TokioRuntimeProvider;
use hickory_resolver::net::tcp::TcpClientStream;
use hickory_resolver::net::udp::UdpClientStream;
use hickory_resolver::net::xfer::DnsExchange;
use hickory_resolver::net::{DnsError, NetError};
use hickory_resolver::{ConnectionProvider, PoolContext, Resolver};
use resolv_conf::Config;
use std::net::{IpAddr, SocketAddr};
use std::pin::pin;

/// The limits that glibc puts on `resolv.conf`.
const ATTEMPTS_MAX: u32 = 5;
const TIMEOUT_MAX_S: u32 = 30;
/// How long the addresses of one family wait for the other's. Some firewalls drop the queries for IPv6.
const OTHER_FAMILY_WAIT: Duration = Duration::from_millis(1500);

/// The addresses of `name`, which are none if it does not exist. Those of one family suffice if the other
/// query fails.
pub(super) async fn ask(address: SocketAddr, config: &Config, name: &Name) -> Result<Vec<IpAddr>, NetError> {
    let resolver = resolver(address, config)?;
    let ipv4 = pin!(lookup(&resolver, name, RecordType::A));
    if config.no_aaaa {
        return ipv4.await;
    }
    let ipv6 = pin!(lookup(&resolver, name, RecordType::AAAA));
    let (Either::Left((first, other)) | Either::Right((first, other))) = select(ipv4, ipv6).await;
    match first {
        Ok(mut ips) if !ips.is_empty() => {
            if let Ok(Ok(more)) = tokio::time::timeout(OTHER_FAMILY_WAIT, other).await {
                ips.extend(more);
            }
            Ok(ips)
        }
        // The first query has failed or found nothing, so the other gets its full time. The name counts as
        // absent only if both have found nothing.
        none => match other.await? {
            ips if ips.is_empty() => none,
            ips => Ok(ips),
        },
    }
}

async fn lookup(
    resolver: &Resolver<Connector>,
    name: &Name,
    kind: RecordType,
) -> Result<Vec<IpAddr>, NetError> {
    match resolver.lookup(name.clone(), kind).await {
        Ok(found) => Ok(found.answers().iter().filter_map(|record| record.data.ip_addr()).collect()),
        // Without the zone's SOA, an empty response may be a referral, which says nothing about the name
        // (RFC 2308).
        Err(NetError::Dns(DnsError::NoRecordsFound(none))) => {
            if none.response_code == ResponseCode::NXDomain || none.soa.is_some() {
                return Ok(Vec::new());
            }
            Err(NetError::Message("it has no address for the name, or offers no recursion"))
        }
        Err(error) => Err(error),
    }
}

fn resolver(address: SocketAddr, config: &Config) -> Result<Resolver<Connector>, NetError> {
    let ip = address.ip();
    let server = if config.use_vc { NameServerConfig::tcp(ip) } else { NameServerConfig::udp_and_tcp(ip) };
    let connector = Connector { address, runtime: TokioRuntimeProvider::default() };
    let mut builder =
        Resolver::builder_with_config(ResolverConfig::from_name_servers(vec![server]), connector);
    let options = builder.options_mut();
    options.timeout = Duration::from_secs(config.timeout.clamp(1, TIMEOUT_MAX_S).into());
    // hickory counts the attempts after the first.
    options.attempts = usize::try_from(config.attempts.clamp(1, ATTEMPTS_MAX) - 1).unwrap_or(0);
    // Some servers reject or drop a query with EDNS, and hickory would not ask again without it.
    options.edns0 = config.edns0;
    options.cache_size = 0;
    options.use_hosts_file = ResolveHosts::Never;
    builder.build()
}

/// Connects to a whole socket address. hickory's settings lack the zone that a link-local server needs.
#[derive(Clone)]
struct Connector {
    address: SocketAddr,
    runtime: TokioRuntimeProvider,
}

impl ConnectionProvider for Connector {
    type Conn = DnsExchange<TokioRuntimeProvider>;
    type FutureConn = BoxFuture<'static, Result<Self::Conn, NetError>>;
    type RuntimeProvider = TokioRuntimeProvider;

    fn new_connection(
        &self,
        _: IpAddr,
        config: &ConnectionConfig,
        context: &PoolContext,
    ) -> Result<Self::FutureConn, NetError> {
        let (Connector { address, runtime }, timeout) = (self.clone(), context.options.timeout);
        if config.protocol == ProtocolConfig::Tcp {
            return Ok(Box::pin(TcpClientStream::exchange(address, None, timeout, None, runtime)));
        }
        let udp = UdpClientStream::builder(address, runtime).with_timeout(Some(timeout));
        Ok(Box::pin(async move { Ok(udp.with_os_port_selection(true).exchange()) }))
    }

    fn runtime_provider(&self) -> &TokioRuntimeProvider {
        &self.runtime
    }
}
