//! Resolves the seed hosts (`--join`), starts the core with their addresses, and resolves them again
//! periodically. A name is looked up far more often while its node is missing from the ring, because that
//! node may return at another address.

use crate::test_hooks;
use config::Host;
use core::time::Duration;
use futures_util::future::join_all;
use messages::{Reply, Request};
use parking_lot::Mutex;
use runtime::handle::NodeHandle;
use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::sync::Arc;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tracing::{info, warn};

const RESOLVE_INTERVAL_JOINING: Duration = Duration::from_secs(1);
const RESOLVE_INTERVAL_JOINED: Duration = Duration::from_secs(30);
/// How often a member checks that all seed hosts are still members. A seed that restarts at another address
/// and lists itself bootstraps its own ring, unless its former ring reclaims it during probation.
const MEMBER_CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// After a seed host is lost, names are resolved at every check for this long, then less often.
const FAST_RESOLVE_PERIOD: Duration = Duration::from_mins(10);
const RESOLVE_INTERVAL_LOST: Duration = Duration::from_secs(1);
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(5);

/// Resolves `hosts`. Returns the addresses, and an error message for each host that failed.
pub(crate) async fn resolve(hosts: &[Host]) -> (Vec<SocketAddr>, Vec<String>) {
    let (found, failed) = resolve_each(hosts).await;
    (distinct(found), failed)
}

fn distinct(found: Vec<Vec<SocketAddr>>) -> Vec<SocketAddr> {
    BTreeSet::from_iter(found.into_iter().flatten()).into_iter().collect()
}

/// Like [`resolve`], with the addresses of each host apart.
async fn resolve_each(hosts: &[Host]) -> (Vec<Vec<SocketAddr>>, Vec<String>) {
    let (mut found, mut failed) = (Vec::new(), Vec::new());
    // Concurrently: the name of a node that is down may take the whole timeout.
    let lookups = hosts.iter().map(|h| timeout(RESOLVE_TIMEOUT, net::resolve(&h.host, h.port)));
    for (h, result) in hosts.iter().zip(join_all(lookups.collect::<Vec<_>>()).await) {
        match result {
            Ok(Ok(addrs)) => found.push(addrs),
            Ok(Err(e)) => failed.push(format!("the host name `{}` does not resolve: {e}", h.host)),
            Err(_) => failed.push(format!(
                "the host name `{}` does not resolve: no answer from DNS within {} s",
                h.host,
                RESOLVE_TIMEOUT.as_secs()
            )),
        }
    }
    (found, failed)
}

/// How a node gets into a ring.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StartMode {
    /// It creates a ring, unless an existing one admits or reclaims it during its probation.
    Create,
    /// It joins a ring, and may create one only if it is among the seeds.
    Join,
    /// It joins a ring, and never creates one.
    JoinOnly,
    /// It is a member already, by its data directory.
    Restored,
}

/// The parameters with which the core is started once a host resolves.
#[derive(Clone, Debug)]
pub(crate) struct StartRequest {
    /// The seed hosts.
    pub(crate) hosts: Vec<Host>,
    /// Whether the node may create a ring.
    pub(crate) mode: StartMode,
    /// The replication factor that the ring must have, if it was set explicitly.
    pub(crate) replication_factor: Option<u8>,
    /// The address at which this node listens, and the one that it advertises. A seed that leads to the first
    /// is replaced by the second, by which the core recognises itself.
    pub(crate) own: (SocketAddr, SocketAddr),
    /// Whether this node listens on arbitrary free ports that no ring knows, so that it needs no probation.
    pub(crate) is_throwaway: bool,
}

impl StartRequest {
    /// Like [`resolve`], with this node's own address as the core is to see it.
    pub(crate) async fn resolve(&self) -> (Vec<SocketAddr>, Vec<String>) {
        let (found, failed) = resolve_each(&self.hosts).await;
        (self.seeds_of(found), failed)
    }

    /// The join addresses for the core, given the addresses of each host.
    fn seeds_of(&self, mut found: Vec<Vec<SocketAddr>>) -> Vec<SocketAddr> {
        let (bound, own) = self.own;
        found.iter_mut().flatten().filter(|s| is_bound(**s, bound)).for_each(|s| *s = own);
        // A node that is among its seeds may create the ring, and first waits for an answer from every
        // address. A name such as `localhost` has both an IPv4 and an IPv6 address, and its node listens at
        // only one. So a host keeps only the addresses of this node's family, if it has any.
        if found.iter().flatten().any(|s| *s == own) {
            let is_own_family = |s: &SocketAddr| s.is_ipv4() == own.is_ipv4();
            for addresses in found.iter_mut().filter(|addresses| addresses.iter().any(is_own_family)) {
                addresses.retain(is_own_family);
            }
        }
        let mut seeds = distinct(found);
        // With its own address among the seeds, the core could create a ring.
        seeds.retain(|s| self.mode != StartMode::JoinOnly || *s != own);
        seeds
    }

    /// Whether some host is not this node. One that does not resolve may be another node that is down.
    pub(crate) async fn has_peers(&self) -> bool {
        let (seeds, failed) = self.resolve().await;
        seeds.iter().any(|s| *s != self.own.1) || !failed.is_empty()
    }

    fn request(&self, mut seeds: Vec<SocketAddr>) -> Request {
        // The core may create a ring if it is given no address, or its own among them.
        if self.mode == StartMode::Create && !seeds.is_empty() {
            seeds.push(self.own.1);
        }
        let skip_probation =
            (self.is_throwaway || test_hooks::skips_probation()) && seeds.iter().all(|s| *s == self.own.1);
        Request::Start { seeds, skip_probation, replication_factor: self.replication_factor }
    }
}

/// Whether `addr` reaches a listener bound at `bound`, directly or through a wildcard address.
fn is_bound(addr: SocketAddr, bound: SocketAddr) -> bool {
    // Binding succeeds only for an address of this machine.
    let is_here = || UdpSocket::bind((addr.ip(), 0)).is_ok();
    addr == bound || bound.ip().is_unspecified() && addr.port() == bound.port() && is_here()
}

/// What the latest lookup of the join addresses has found.
#[derive(Debug, Default)]
pub(crate) struct Lookup {
    pub(crate) addresses: Mutex<Vec<SocketAddr>>,
    pub(crate) failures: Mutex<Vec<String>>,
}

/// Starts the core as soon as a host resolves, and keeps its seed addresses up to date.
pub(crate) async fn start_and_resolve(
    start: StartRequest,
    handle: NodeHandle,
    joined: watch::Receiver<bool>,
    lookup: Arc<Lookup>,
) {
    let mut is_started = false;
    let mut known = Vec::new();
    let mut members = SeedMembership::default();
    let has_names = start.hosts.iter().any(|h| h.host.parse::<IpAddr>().is_err());
    loop {
        let (mut seeds, failed) = start.resolve().await;
        let is_unresolved = !failed.is_empty();
        if !failed.is_empty() {
            // The name of a stopped container may not resolve until it is back, so keep its last address.
            let all: BTreeSet<SocketAddr> = seeds.into_iter().chain(known.iter().copied()).collect();
            seeds = all.into_iter().collect();
        }
        record_failures(&lookup.failures, failed);
        lookup.addresses.lock().clone_from(&seeds);
        // Without any address, the core would assume that it is the first node.
        if matches!(start.mode, StartMode::Create | StartMode::Restored) || !seeds.is_empty() {
            if seeds != known {
                info!(addresses = ?seeds, "join addresses");
                known.clone_from(&seeds);
            }
            // The flag says that a name has not resolved. The core must never see an incomplete list without
            // it, so the flag is set before the list is sent, and cleared after.
            let flag = Request::SeedsUnresolved(is_unresolved);
            let list = if is_started { Request::Seeds(seeds) } else { start.request(seeds) };
            for request in if is_unresolved { [flag, list] } else { [list, flag] } {
                if handle.request(request).await.is_err() {
                    return;
                }
            }
            is_started = true;
        }
        if start.hosts.is_empty() {
            return;
        }
        let is_member = *joined.borrow();
        match (is_member, has_names) {
            (false, _) => sleep(RESOLVE_INTERVAL_JOINING).await,
            (true, false) => sleep(RESOLVE_INTERVAL_JOINED).await,
            (true, true) => members.wait(&handle, &known).await,
        }
    }
}

/// The seed hosts that have been members, and since when one of them is missing.
#[derive(Debug, Default)]
struct SeedMembership {
    were_members: BTreeSet<SocketAddr>,
    lost_since: Option<Instant>,
}

impl SeedMembership {
    /// Waits until names should be resolved again, which is sooner if a seed host has dropped out of the
    /// ring.
    async fn wait(&mut self, handle: &NodeHandle, known: &[SocketAddr]) {
        let began = Instant::now();
        loop {
            sleep(MEMBER_CHECK_INTERVAL).await;
            let Ok(Reply::Members(members)) = handle.request(Request::Members).await else { return };
            let alive = members.iter().filter(|m| m.condition.stays());
            let alive: BTreeSet<SocketAddr> = alive.map(|m| m.info.node.addr).collect();
            self.were_members.retain(|a| known.contains(a));
            self.were_members.extend(known.iter().filter(|a| alive.contains(a)));
            let interval = if self.were_members.is_subset(&alive) {
                self.lost_since = None;
                RESOLVE_INTERVAL_JOINED
            } else if self.lost_since.get_or_insert(began).elapsed() < FAST_RESOLVE_PERIOD {
                Duration::ZERO
            } else {
                RESOLVE_INTERVAL_LOST
            };
            if began.elapsed() >= interval {
                return;
            }
        }
    }
}

/// Keeps the errors of the latest lookup, and logs those that are new.
fn record_failures(failures: &Mutex<Vec<String>>, failed: Vec<String>) {
    let mut last = failures.lock();
    for f in failed.iter().filter(|f| !last.contains(f)) {
        warn!(
            fix = "check the name given with --join (JOIN_IP) and the DNS server; the lookup is retried",
            "{f}"
        );
    }
    *last = failed;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_knows_the_address_at_which_it_is_bound() {
        let at = |t: &str| t.parse::<SocketAddr>().expect("an address");
        assert!(is_bound(at("10.2.1.3:14195"), at("10.2.1.3:14195")));
        assert!(is_bound(at("127.0.0.9:14195"), at("0.0.0.0:14195")));
        assert!(!is_bound(at("127.0.0.9:1"), at("0.0.0.0:14195")));
        assert!(!is_bound(at("192.0.2.1:14195"), at("0.0.0.0:14195")), "of another machine");
    }

    #[test]
    fn a_first_node_does_not_wait_for_the_other_address_family_of_a_name() {
        let at = |host: &str| SocketAddr::new(host.parse().expect("an address"), 14195);
        let own = (at("10.2.1.3"), at("10.2.1.3"));
        let mode = StartMode::Join;
        let start =
            StartRequest { hosts: Vec::new(), mode, replication_factor: None, own, is_throwaway: false };
        let [first, second] = [3, 4].map(|n| vec![at(&format!("10.2.1.{n}")), at(&format!("fd00::{n}"))]);
        let all = vec![first, second.clone(), vec![at("fd00::5")]];
        assert_eq!(start.seeds_of(all), ["10.2.1.3", "10.2.1.4", "fd00::5"].map(at));
        assert_eq!(start.seeds_of(vec![second.clone()]), second, "a node that only joins tries both");
    }
}
