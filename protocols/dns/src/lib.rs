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

use query::Query;
use response::Transport;
use service::collections::Collections;
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr};
use tokio::net::TcpListener;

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
    pub async fn run(self, collections: Collections) {
        tokio::join!(udp::serve(self.udp, &collections), tcp::serve(&self.tcp, &collections));
    }
}

/// The fuzz target: parses any bytes and answers them from a fixed registry. Panics if the response is malformed.
pub fn fuzz(message: &[u8]) {
    let Some(query) = Query::parse(message) else { return };
    let instances = [(Ipv4Addr::LOCALHOST, 80).into(), (Ipv6Addr::LOCALHOST, 80).into()];
    let answer = zone::answer(&query, Some(&instances), Ipv4Addr::LOCALHOST.into());
    let bytes = response::encode(&query, answer, Transport::Udp).expect("every answer can be encoded");
    let response = hickory_proto::op::Message::from_vec(&bytes).expect("the response is well formed");
    assert_eq!(response.id, query.header.id);
    assert!(bytes.len() <= usize::from(response::size_limit(&query, Transport::Udp)));
}
