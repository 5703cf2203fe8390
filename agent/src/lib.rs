//! `kvnode agent`: what runs on each host in the place of Consul's client agent (`docs/guide/discovery.md`).
//!
//! Invariants:
//! 1. The agent keeps what callers have registered through it. While the ring is unavailable, it answers
//!    requests about those registrations itself, and it writes back the ones that the ring has lost.
//! 2. It lends no rights to callers. Its own token and certificate serve only the heartbeat, DNS and the list
//!    of members. Callers' requests, also those that it repeats, carry the callers' tokens and use other
//!    connections.
//!
//! `api` is the HTTP port, whose requests `forward` takes to a node. `host_routes` can answer from
//! `registrations` instead, within the callers' `permissions`. `dns` asks the nodes about the zone.
//! `heartbeats`, `write_back`, `ring_choice` and `saver` run in the background.

mod api;
mod dns;
mod forward;
mod heartbeats;
mod host;
mod host_routes;
pub mod log;
mod permissions;
mod private_file;
mod process_routes;
mod registrations;
mod ring_choice;
mod saver;
pub mod scripts;
mod state_dir;
mod write_back;

pub use host::{Host, HostSettings};

use config::discovery::Recursion;
use config::sources::Sources;
use core::time::Duration;
use host::Contact;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use tokio::net::TcpListener;
use tokio::time::{sleep, timeout};

/// How long callers wait for the first heartbeat. Until then the host may count as dead, and get no session.
const FIRST_HEARTBEAT_WAIT: Duration = Duration::from_secs(3);
/// How long the agent keeps running after `agent/leave`, so that it can send the response and deregister the
/// Docker containers that it has registered.
const LEAVE_DELAY: Duration = Duration::from_secs(1);

impl Host {
    /// Keeps the host and its registrations in the ring, until this is dropped. [`Ports::serve`] must run
    /// too.
    pub async fn run(&self, address: IpAddr, meta: BTreeMap<String, String>) -> ! {
        tokio::select! {
            never = heartbeats::run(self, address, meta) => never,
            never = ring_choice::follow_members(self) => never,
            never = write_back::run(self) => never,
        }
    }
}

/// The ports of an agent.
pub struct Ports {
    /// For Consul's API.
    pub http: TcpListener,
    /// The DNS port, with the name of its zone and its recursors.
    pub dns: Option<(dns_server::Server, String, Recursion)>,
    /// The addresses that both ports serve without a token.
    pub sources: Sources,
}

impl Ports {
    /// Serves until a caller asks the agent to leave.
    pub async fn serve(self, host: &Arc<Host>) {
        let Ports { http, dns, sources } = self;
        let dns = async {
            if let Some((server, zone, recursion)) = dns {
                server
                    .only_for(sources.clone())
                    .run(
                        Box::new(dns::RemoteZone::new(host.own.clone(), zone)),
                        recursion,
                        Arc::clone(&host.budget),
                    )
                    .await;
            }
        };
        let api = async {
            let tried = host.wait_for_contact(|contact| contact != Contact::Starting);
            // If the first heartbeat has had no outcome in time, the agent starts to answer from its own
            // records, as in an outage.
            if timeout(FIRST_HEARTBEAT_WAIT, tried).await.is_err() {
                heartbeats::set_contact(host, Contact::Outage);
            }
            api::serve(&http, &sources, host).await
        };
        let left = async {
            host.is_leaving.notified().await;
            sleep(LEAVE_DELAY).await;
        };
        tokio::select! {
            _ = futures_util::future::join(dns, api) => {}
            never = host.permissions.refresh_periodically() => never,
            never = ring_choice::follow_successors(host) => never,
            never = saver::run(host) => never,
            () = left => {}
        }
    }
}
