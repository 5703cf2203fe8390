//! The DNS zone that publishes the registered services (`docs/reference/dns.md`).
//!
//! Invariant: an answer about a service comes from the node's catalog, and is no older than
//! `--dns-stale-max`. Otherwise the response is SERVFAIL. A stale catalog never yields NXDOMAIN, so that
//! resolvers ask another node about a name that this one does not know.
//!
//! `zone` has the names and records, without IO, and `registry` reads the catalog. `dns_server` and
//! `over_http` serve them.

mod over_http;
mod registry;
#[cfg(test)]
mod tests;
mod zone;

use config::discovery::DiscoverySettings;
use dns_server::Server;
use dns_server::query::Query;
use dns_server::response::{self, Transport};
use http_server::protocol::{Protocol, ProtocolSetup};
use registry::Registry;
use service::Api;
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr};
use std::sync::Arc;
use zone::{Instances, Targets, Zone};

/// Serves the zone on the DNS port for as long as the node runs.
pub async fn serve(server: Server, api: Api) {
    let (settings, budget) = (&api.info().settings.discovery, Arc::clone(&api.info().budget));
    let server = server.only_for(api.info().access.sources().clone());
    server.run(Box::new(Registry::new(&api, settings)), settings.recursion.clone(), budget).await;
}

/// The zone on a node's client port.
pub fn protocol(_: &ProtocolSetup) -> io::Result<Box<dyn Protocol>> {
    Ok(Box::new(over_http::DnsProtocol))
}

/// The fuzz target: parses any bytes and answers them from a fixed registry. Panics if the response is
/// malformed.
pub fn fuzz(message: &[u8]) {
    let Some(query) = Query::parse(message) else { return };
    let instances = [(Ipv4Addr::LOCALHOST, 80).into(), (Ipv6Addr::LOCALHOST, 80).into()];
    let answer = Zone::new(&DiscoverySettings::default())
        .answer(&query, Ipv4Addr::LOCALHOST.into(), |_| Instances::Known(Targets::at(&instances)));
    let bytes = response::encode(&query, answer, Transport::Udp).expect("every answer can be encoded");
    let response = hickory_proto::op::Message::from_vec(&bytes).expect("the response is well formed");
    assert_eq!(response.id, query.header.id);
    assert!(bytes.len() <= usize::from(response::size_limit(&query, Transport::Udp)));
}
