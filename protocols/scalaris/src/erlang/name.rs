//! The name of this node in Erlang's distribution protocol, such as `node@host`.
//!
//! A client gives up unless the name in the server's challenge is the one that it dialled, but it never sends
//! that name, so the node has to guess. With a configured host there is only one name. Without one, the *full
//! name* has the advertised address, as in `node@10.0.0.5`. A client on this machine may not use that: the
//! Java client replaces `localhost` by its own host name, and `erl -sname` cannot dial an address. Such a
//! client is offered the name with its own host, as in `node@myhost`.

use core::time::Duration;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::net::{IpAddr, Ipv4Addr};
use tokio::time::{Instant, timeout};

/// How long resolving the machine's host name may delay the start.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(3);
/// A Java client that rejects a name retries at once.
const RETRY_TIME_MAX: Duration = Duration::from_secs(5);
/// How many rejections are remembered.
const REJECTIONS_MAX: usize = 256;

/// The names under which clients dial this node.
#[derive(Debug)]
pub(crate) struct NodeNames {
    /// The part of the name before `@`.
    alive: String,
    full: String,
    /// The addresses of this machine's host name; `None` if the name has a configured host.
    host_addresses: Option<Vec<IpAddr>>,
    /// Clients that have just rejected the name with their own host.
    rejections: Mutex<VecDeque<(String, Instant)>>,
}

/// What is known of a client before it is challenged.
pub(crate) struct Dialler<'a> {
    pub(crate) name: &'a str,
    /// Whether it is an Erlang runtime, as opposed to a library like JInterface.
    pub(crate) is_runtime: bool,
    /// The client's address.
    pub(crate) from: IpAddr,
    /// The address of this node that the client has connected to.
    pub(crate) to: IpAddr,
}

impl NodeNames {
    /// `configured` is a name with or without a host.
    pub(crate) fn new(configured: &str, advertised: IpAddr, host_addresses: Vec<IpAddr>) -> NodeNames {
        let (alive, full, host_addresses) = match configured.split_once('@') {
            Some((alive, _)) => (alive, configured.to_owned(), None),
            None => (configured, format!("{configured}@{advertised}"), Some(host_addresses)),
        };
        NodeNames { alive: alive.to_owned(), full, host_addresses, rejections: Mutex::default() }
    }

    /// The part before `@`, which epmd knows.
    pub(crate) fn alive(&self) -> &str {
        &self.alive
    }

    /// The name that clients on any machine can dial.
    pub(crate) fn full(&self) -> &str {
        &self.full
    }

    /// The name that `client` has most likely dialled.
    pub(crate) fn for_client(&self, client: &Dialler<'_>) -> String {
        let host = client.name.rsplit('@').next().unwrap_or_default();
        let uses_own_host = self.host_addresses.as_ref().is_some_and(|addresses| {
            let is_local = client.from.is_loopback() || client.from == client.to;
            let is_host_dialled =
                addresses.contains(&client.to) || host == "localhost" && client.to == Ipv4Addr::LOCALHOST;
            // An Erlang runtime whose own host has no dot or colon uses short names (`erl -sname`), and so
            // cannot have dialled an address. A library is judged by whether it has connected to an address
            // of that host.
            let is_likely = if client.is_runtime { !host.contains(['.', ':']) } else { is_host_dialled };
            is_local && is_likely && !self.take_rejection(client.name)
        });
        if uses_own_host { format!("{}@{host}", self.alive) } else { self.full.clone() }
    }

    /// Notes that `client` hung up on the name `offered`, so that its retry gets the full name. That would
    /// not help a runtime, which was offered another name only because it cannot dial an address.
    pub(crate) fn rejected(&self, client: &Dialler<'_>, offered: &str) {
        if offered != self.full && !client.is_runtime {
            let mut rejections = self.rejections.lock();
            rejections.truncate(REJECTIONS_MAX - 1);
            rejections.push_front((client.name.to_owned(), Instant::now()));
        }
    }

    /// Whether this client has just rejected the name with its own host. A rejection counts only once.
    fn take_rejection(&self, client: &str) -> bool {
        let mut rejections = self.rejections.lock();
        rejections.retain(|(_, at)| at.elapsed() < RETRY_TIME_MAX);
        let found = rejections.iter().position(|(name, _)| name == client);
        found.and_then(|index| rejections.remove(index)).is_some()
    }
}

/// The addresses to which this machine's host name resolves. It is empty if the lookup fails or times out.
pub(crate) async fn host_addresses() -> Vec<IpAddr> {
    let host = platform::host_name();
    let resolved = timeout(LOOKUP_TIMEOUT, net::resolve(&host, 0)).await;
    let mut addresses: Vec<IpAddr> = resolved.into_iter().flatten().flatten().map(|addr| addr.ip()).collect();
    addresses.sort_unstable();
    addresses.dedup();
    addresses
}
