//! An authoritative DNS server for the zone `kvnode`, which publishes the registered services (`docs/dns.md`).
//!
//! Invariants:
//! 1. Every answer about a service comes from a linearizable read that began after the query arrived. If the read fails,
//!    the answer is SERVFAIL, never NXDOMAIN or stale data.
//! 2. A response is never answered, so two servers cannot form a loop.
//!
//! `query`, `zone` and `response` are functions without IO. `registry` reads the ring. `udp` and `tcp` are the transports.

mod query;
mod registry;
mod response;
mod tcp;
#[cfg(test)]
mod tests;
mod udp;
mod zone;

use crate::collections::Collections;
use crate::listen::bind;
use crate::run_error::RunError;
use query::Query;
use response::Transport;
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use tokio::net::TcpListener;

/// The DNS port, over UDP and TCP.
#[derive(Debug)]
pub(crate) struct Server {
    udp: udp::Socket,
    tcp: TcpListener,
}

impl Server {
    pub(crate) async fn bind(addr: SocketAddr) -> Result<Server, RunError> {
        const SETTING: &str = "--dns-listen (KVNODE_DNS_LISTEN)";
        let tcp = bind(addr, "DNS", SETTING).await?;
        let failed =
            |e: io::Error| RunError::Bind { port: "DNS", addr, setting: SETTING, cause: e.to_string() };
        let udp = udp::Socket::bind(tcp.local_addr().map_err(failed)?).await.map_err(failed)?;
        Ok(Server { udp, tcp })
    }

    /// Serves for as long as the node runs.
    pub(crate) async fn run(self, collections: Collections) -> Result<(), RunError> {
        tokio::join!(udp::serve(self.udp, &collections), tcp::serve(&self.tcp, &collections));
        Ok(())
    }
}

/// The fuzz target: parses any bytes and answers them from a fixed registry. Panics if the response is malformed.
pub(crate) fn fuzz(message: &[u8]) {
    let Some(query) = Query::parse(message) else { return };
    let instances = [(Ipv4Addr::LOCALHOST, 80).into(), (Ipv6Addr::LOCALHOST, 80).into()];
    let answer = zone::answer(&query, Some(&instances), Ipv4Addr::LOCALHOST.into());
    let bytes = response::encode(&query, answer, Transport::Udp).expect("every answer can be encoded");
    let response = hickory_proto::op::Message::from_vec(&bytes).expect("the response is well formed");
    assert_eq!(response.id, query.header.id);
    assert!(bytes.len() <= usize::from(response::size_limit(&query, Transport::Udp)));
}
