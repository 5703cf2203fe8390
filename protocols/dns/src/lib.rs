//! An authoritative DNS server that publishes the registered services (`docs/reference/dns.md`).
//!
//! Invariants:
//! 1. An answer about a service comes from the node's catalog, and is no older than `--dns-stale-max`. Otherwise the response is
//!    SERVFAIL. A stale catalog never yields NXDOMAIN, so that resolvers ask another node about a name that this one does not know.
//! 2. A response is never answered, so two servers cannot form a loop.
//!
//! `query`, `zone` and `response` are functions without IO. `registry` reads the catalog. `udp` and `tcp` are the transports.

mod query;
mod registry;
mod response;
mod tcp;
#[cfg(test)]
mod tests;
mod udp;
mod zone;

use config::discovery::DiscoverySettings;
use query::Query;
use registry::Registry;
use response::Transport;
use service::Api;
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr};
use std::sync::Arc;
use tokio::net::TcpListener;
use zone::{Instances, Zone};

/// The DNS port, over UDP and TCP.
#[derive(Debug)]
pub struct Server {
    udp: udp::Socket,
    tcp: TcpListener,
}

impl Server {
    /// Binds the UDP socket at the address of `tcp`.
    pub async fn new(tcp: TcpListener) -> io::Result<Server> {
        Ok(Server { udp: udp::Socket::bind(tcp.local_addr()?).await?, tcp })
    }

    /// Serves for as long as the node runs.
    pub async fn run(self, api: Api, settings: DiscoverySettings) {
        api.catalog().start();
        let registry = Arc::new(Registry {
            zone: Zone::new(&settings),
            catalog: Arc::clone(api.catalog()),
            budget: Arc::clone(&api.info().budget),
            age_max: settings.dns_stale_max,
            traffic: Arc::clone(&api.info().traffic),
        });
        tokio::join!(udp::serve(self.udp, &registry), tcp::serve(&self.tcp, &registry));
    }
}

/// The fuzz target: parses any bytes and answers them from a fixed registry. Panics if the response is malformed.
pub fn fuzz(message: &[u8]) {
    let Some(query) = Query::parse(message) else { return };
    let instances = vec![(Ipv4Addr::LOCALHOST, 80).into(), (Ipv6Addr::LOCALHOST, 80).into()];
    let answer = Zone::new(&DiscoverySettings::default()).answer(&query, Ipv4Addr::LOCALHOST.into(), |_| {
        Instances::Known(zone::Targets { addresses: instances, hosts: Vec::new() })
    });
    let bytes = response::encode(&query, answer, Transport::Udp).expect("every answer can be encoded");
    let response = hickory_proto::op::Message::from_vec(&bytes).expect("the response is well formed");
    assert_eq!(response.id, query.header.id);
    assert!(bytes.len() <= usize::from(response::size_limit(&query, Transport::Udp)));
}
