//! What a round of the churn works with.

use client::Client;
use std::error::Error;
use std::fmt;
use std::net::SocketAddr;
use std::time::Duration;
use tonic::transport::{Channel, Endpoint};

/// On a busy machine, the pause between two snapshots can exceed the default deadline.
pub(crate) const DEADLINE: Duration = Duration::from_secs(15);

/// The result of a step, with the error of any protocol.
pub(crate) type Step<T> = Result<T, Box<dyn Error + Send + Sync>>;

/// An answer that no fault excuses.
#[derive(Debug)]
pub(super) struct WrongResult(pub(super) String);

impl fmt::Display for WrongResult {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl Error for WrongResult {}

/// The lasting connections to one node. They are opened again after its restart.
#[derive(Clone)]
pub(super) struct Gateway {
    pub(super) addr: SocketAddr,
    pub(super) native: Client,
    pub(super) etcd: Channel,
}

impl Gateway {
    pub(super) fn new(addr: SocketAddr) -> Step<Gateway> {
        let native = Client::builder([addr.to_string()]).deadline(DEADLINE).connect_lazily()?;
        Ok(Gateway { addr, native, etcd: channel(addr)? })
    }
}

/// A new connection, which its first call opens.
pub(super) fn channel(addr: SocketAddr) -> Step<Channel> {
    Ok(Endpoint::from_shared(format!("http://{addr}"))?.tcp_nodelay(true).connect_lazy())
}
