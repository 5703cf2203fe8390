//! The DNS port of a node or an agent. An [`Authority`] answers for its zone, and recursors for other names.
//!
//! Invariants:
//! 1. A response is never answered, so two servers cannot form a loop.
//! 2. A name in the zone is never sent to a recursor.
//!
//! `query` and `response` are functions without IO. `responder` decides who answers, and `udp` and `tcp` are
//! the transports.

pub mod over_http;
pub mod query;
mod recursor;
mod responder;
pub mod response;
mod tcp;
mod udp;

pub use responder::Authority;

use config::discovery::Recursion;
use config::sources::Sources;
use responder::Responder;
use runtime::budget::Budget;
use std::io;
use std::sync::Arc;
use tokio::net::TcpListener;

/// The DNS port, over UDP and TCP.
#[derive(Debug)]
pub struct Server {
    udp: udp::Socket,
    tcp: TcpListener,
    sources: Sources,
}

impl Server {
    /// Binds the UDP socket at the address of `tcp`.
    pub async fn new(tcp: TcpListener) -> io::Result<Server> {
        Ok(Server { udp: udp::Socket::bind(tcp.local_addr()?).await?, tcp, sources: Sources::default() })
    }

    /// Serves the clients that `sources` admits, instead of only the private ones. DNS has no credentials.
    #[must_use]
    pub fn only_for(self, sources: Sources) -> Server {
        Server { sources, ..self }
    }

    /// Serves until it is dropped.
    pub async fn run(self, authority: Box<dyn Authority>, recursion: Recursion, budget: Arc<Budget>) {
        let responder = Arc::new(Responder::new(authority, recursion, budget));
        tokio::join!(
            udp::serve(self.udp, &self.sources, &responder),
            tcp::serve(&self.tcp, &self.sources, &responder)
        );
    }
}
