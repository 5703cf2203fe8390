//! Finds this host's address from where the ring's nodes are.

use client::Client;
use config::AutoAddress;
use std::net::{IpAddr, SocketAddr, UdpSocket};

/// The addresses of the endpoints, and then those of the members if the user may list them.
pub(super) async fn of_nodes(endpoints: &[String], client: &Client) -> Vec<SocketAddr> {
    let mut addresses = Vec::new();
    for endpoint in endpoints {
        if let Ok((host, port)) = net::split_port(endpoint.rsplit('/').next().unwrap_or_default()) {
            addresses.extend(net::resolve(host, port).await.unwrap_or_default());
        }
    }
    let members = client.members().await.unwrap_or_default();
    addresses.extend(
        members.into_iter().filter_map(|member| member.node?.overlay_address.parse::<SocketAddr>().ok()),
    );
    addresses
}

/// Whether this process's network namespace has the address.
pub(super) fn is_own(ip: IpAddr) -> bool {
    ip.is_loopback() || UdpSocket::bind((ip, 0)).is_ok()
}

/// The address from which this process reaches the first of these nodes that is not on a loopback address.
pub(super) fn towards(nodes: &[SocketAddr]) -> Option<IpAddr> {
    nodes.iter().filter_map(|node| Some(AutoAddress::towards(*node).ok()?.ip)).find(|ip| !ip.is_loopback())
}
