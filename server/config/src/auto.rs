//! Derives addresses from the settings, including `--listen auto`.
//!
//! A container can be attached to several networks: the one its user chose, one for egress, and one for
//! published ports. Peers can reach it only on the first. From inside, `/etc/hosts` tells them apart:
//! container engines list the container's hostname there with its addresses on the user-chosen networks.

use super::{CLIENT_PORT, Listen, Settings};
use core::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

/// Addresses reserved for documentation. They follow the default route, and nothing is ever sent to them.
const ROUTE_PROBE_ADDRESSES: [IpAddr; 2] =
    [IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1)), IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1))];

/// A local address that was selected automatically as the peer address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AutoAddress {
    /// The address.
    pub ip: IpAddr,
    /// Why it was selected.
    pub reason: AddressReason,
}

/// Why an address was selected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AddressReason {
    /// It is the source address of the route to this join address.
    TowardsHost(SocketAddr),
    /// The hostname maps to it, and the default route uses another address that peers may be unable to reach.
    Hostname {
        /// The source address of the default route.
        instead_of: IpAddr,
    },
    /// It is the source address of the default route.
    DefaultRoute,
    /// There is no route, so loopback is used.
    NoRoute,
}

impl fmt::Display for AddressReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            AddressReason::TowardsHost(host) => write!(f, "it routes to the join address {host}"),
            AddressReason::Hostname { instead_of } => {
                write!(f, "/etc/hosts maps this machine's hostname to it; {instead_of} is only for egress")
            }
            AddressReason::DefaultRoute => write!(f, "it is the source address of the default route"),
            AddressReason::NoRoute => write!(f, "only loopback has a route"),
        }
    }
}

impl AutoAddress {
    /// Selects the address for a node that joins through `host`. Fails if there is no route to it.
    pub fn towards(host: SocketAddr) -> std::io::Result<AutoAddress> {
        let source = source_towards(host)?;
        Ok(pick(source, AddressReason::TowardsHost(host), default_source(), &hostname_addresses()))
    }

    /// Selects the address for a node without a usable join address.
    pub fn without_seed() -> AutoAddress {
        match default_source() {
            Some(source) => pick(source, AddressReason::DefaultRoute, Some(source), &hostname_addresses()),
            None => match hostname_addresses().first() {
                Some(ip) => AutoAddress {
                    ip: *ip,
                    reason: AddressReason::Hostname { instead_of: Ipv4Addr::LOCALHOST.into() },
                },
                None => AutoAddress { ip: Ipv4Addr::LOCALHOST.into(), reason: AddressReason::NoRoute },
            },
        }
    }
}

/// Returns `source`, unless it is also the `default` route's source and the hostname has another address
/// among `named`. The default route may then be the one for egress.
fn pick(source: IpAddr, why: AddressReason, default: Option<IpAddr>, named: &[IpAddr]) -> AutoAddress {
    let is_default_route = default == Some(source);
    // A source that the hostname maps to stays only if it leads to a join address. Without a join address,
    // nothing shows that peers can reach it.
    let may_stay = named.contains(&source) && why != AddressReason::DefaultRoute;
    let other = named.iter().find(|ip| **ip != source && ip.is_ipv4() == source.is_ipv4());
    match other {
        Some(ip) if is_default_route && !may_stay => {
            AutoAddress { ip: *ip, reason: AddressReason::Hostname { instead_of: source } }
        }
        _ => AutoAddress { ip: source, reason: why },
    }
}

/// The local addresses that `/etc/hosts` lists for this machine's hostname.
fn hostname_addresses() -> Vec<IpAddr> {
    let hosts = std::fs::read_to_string("/etc/hosts").unwrap_or_default();
    let mut ips = addresses_of(&platform::host_name(), &hosts);
    ips.retain(|ip| UdpSocket::bind((*ip, 0)).is_ok());
    ips
}

/// The non-loopback addresses of `name` in a file in `/etc/hosts` format.
fn addresses_of(name: &str, hosts: &str) -> Vec<IpAddr> {
    let of_line = |line: &str| {
        let mut words = line.split('#').next().unwrap_or_default().split_whitespace();
        let ip = words.next()?.parse::<IpAddr>().ok()?;
        words.any(|w| w == name).then_some(ip)
    };
    hosts.lines().filter_map(of_line).filter(|ip| !ip.is_loopback()).collect()
}

fn default_source() -> Option<IpAddr> {
    ROUTE_PROBE_ADDRESSES.into_iter().find_map(|ip| source_towards(SocketAddr::new(ip, 9)).ok())
}

impl Settings {
    /// The peer address. For `auto`, it is the source address towards the first join address that resolves,
    /// or else [`AutoAddress::without_seed`]. Every call selects it again, and may block on name resolution.
    pub fn peer_addr(&self) -> SocketAddr {
        let port = match self.listen {
            Listen::Addr(a) => return a,
            Listen::Auto { port } => port,
        };
        let mut known =
            self.join.iter().filter_map(|h| net::resolve_blocking(&h.host, h.port).ok()).flatten();
        let picked =
            known.find_map(|h| AutoAddress::towards(h).ok()).unwrap_or_else(AutoAddress::without_seed);
        SocketAddr::new(picked.ip, port)
    }

    /// The client address to bind, given the peer address.
    pub fn client_addr(&self, overlay: SocketAddr) -> SocketAddr {
        self.http_listen.unwrap_or_else(|| SocketAddr::new(overlay.ip(), CLIENT_PORT))
    }

    /// The address at which a local client reaches this node. May block on name resolution.
    pub fn local_client_addr(&self) -> SocketAddr {
        reachable(self.http_listen.unwrap_or_else(|| self.client_addr(self.peer_addr())))
    }
}

/// The source address that the kernel would use to reach `to`. No packet is sent.
fn source_towards(to: SocketAddr) -> std::io::Result<IpAddr> {
    let any: IpAddr = if to.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0))?;
    socket.connect(to)?;
    Ok(socket.local_addr()?.ip())
}

/// Converts a bound address into one to connect to: a wildcard becomes IPv4 loopback. `[::]` is bound
/// dual-stack, and a container may not have `::1`.
pub fn reachable(bound: SocketAddr) -> SocketAddr {
    // Returning it unchanged keeps its IPv6 zone.
    if !bound.ip().is_unspecified() {
        return bound;
    }
    SocketAddr::new(Ipv4Addr::LOCALHOST.into(), bound.port())
}

#[cfg(test)]
mod tests {
    use super::*;

    const OVERLAY: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 0, 1, 9));
    const EGRESS: IpAddr = IpAddr::V4(Ipv4Addr::new(172, 18, 0, 3));
    const BRIDGE: IpAddr = IpAddr::V4(Ipv4Addr::new(172, 19, 0, 2));

    fn host(last: u8) -> AddressReason {
        AddressReason::TowardsHost(SocketAddr::from(([10, 0, 1, last], 14195)))
    }

    #[test]
    fn wildcard_addresses_are_reached_through_loopback() {
        for (bound, here) in [
            ("0.0.0.0:8000", "127.0.0.1:8000"),
            ("[::]:8000", "127.0.0.1:8000"),
            ("10.2.1.3:9000", "10.2.1.3:9000"),
            ("[fe80::3%2]:8000", "[fe80::3%2]:8000"),
        ] {
            assert_eq!(reachable(bound.parse().expect("an address")).to_string(), here);
        }
    }

    #[test]
    fn hosts_files_name_the_chosen_networks() {
        let text = "127.0.0.1\tlocalhost\n127.0.1.1 eb35 # eb35\n10.0.1.9\teb35caa182b4 eb35\n# 10.0.0.1 eb35\n\
                    fd00::9 eb35\n10.0.1.8 eb351\n";
        assert_eq!(addresses_of("eb35", text), [OVERLAY, "fd00::9".parse().expect("an address")]);
        assert!(addresses_of("localhost", text).is_empty());
    }

    #[test]
    fn a_container_is_reached_in_the_network_that_was_chosen() {
        // Attached to an overlay network, while the default route uses another network.
        assert_eq!(pick(EGRESS, AddressReason::DefaultRoute, Some(EGRESS), &[OVERLAY]).ip, OVERLAY);
        assert_eq!(pick(EGRESS, host(3), Some(EGRESS), &[OVERLAY]).ip, OVERLAY);
        assert_eq!(
            pick(OVERLAY, host(3), Some(EGRESS), &[OVERLAY]),
            AutoAddress { ip: OVERLAY, reason: host(3) }
        );
        // Also attached to a host bridge, which then has the default route.
        assert_eq!(pick(BRIDGE, AddressReason::DefaultRoute, Some(BRIDGE), &[BRIDGE, OVERLAY]).ip, OVERLAY);
        assert_eq!(pick(BRIDGE, host(3), Some(BRIDGE), &[BRIDGE, OVERLAY]).ip, BRIDGE);
    }

    #[test]
    fn a_machine_without_a_name_in_its_networks_keeps_the_default_route() {
        for named in [&[][..], &[EGRESS]] {
            let picked = pick(EGRESS, AddressReason::DefaultRoute, Some(EGRESS), named);
            assert_eq!(picked, AutoAddress { ip: EGRESS, reason: AddressReason::DefaultRoute });
        }
    }
}
