//! The sending half of the transport, and the state that all peer connections share.

use super::duplicates::Duplicate;
use super::frame_budget::FrameBudget;
use super::link::{self, Link};
use super::{PeerError, PeerInputHandler, PeerOptions};
use crate::memory_budget::MemoryBudget;
use crate::node_tls::NodeTls;
use core::time::Duration;
use messages::{Message, Trace};
use parking_lot::Mutex;
use proto::peer::Identity;
use ring::{NodeId, NodeRef, RingId};
use rustc_hash::FxHashMap;
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::UNIX_EPOCH;
use telemetry::metrics::Traffic;
use tokio::sync::watch;
use tokio::time::Instant;

/// Problems remembered, one per address.
const PROBLEMS_MAX: usize = 64;
/// Minimum time between two warnings of one kind about one address.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);
/// Warnings tracked for rate limiting. Beyond this, the log may repeat itself.
const WARNINGS_TRACKED_MAX: usize = 1024;
/// Closed links are removed once in this many flushes.
const FLUSHES_PER_CLEANUP: u32 = 1024;

/// State shared by all of a node's peer connections.
#[derive(Debug)]
pub struct Peers {
    pub(super) me: NodeRef,
    pub(super) options: PeerOptions,
    pub(super) identity: Identity,
    /// The other process with this node's id that was in contact last.
    pub(super) duplicate: watch::Sender<Option<Duplicate>>,
    ring: AtomicU64,
    waiting: AtomicUsize,
    problems: Mutex<BTreeMap<SocketAddr, PeerError>>,
    traffic: Arc<Traffic>,
    memory_budget: Arc<MemoryBudget>,
    /// Memory budgets for large inbound and outbound frames.
    pub(super) inbound: FrameBudget,
    pub(super) outbound: FrameBudget,
    warned_at: Mutex<BTreeMap<(IpAddr, &'static str), Instant>>,
}

impl Peers {
    /// Creates the shared state for the node `me`.
    pub fn new(me: NodeRef, options: PeerOptions) -> Arc<Peers> {
        let memory_budget = Arc::default();
        let started = options.started_at.duration_since(UNIX_EPOCH).unwrap_or_default();
        let started_unix_ms = u64::try_from(started.as_millis()).unwrap_or(u64::MAX);
        Arc::new(Peers {
            me,
            identity: Identity { ring_name: options.ring_name.clone(), started_unix_ms },
            duplicate: watch::Sender::new(None),
            inbound: FrameBudget::new(options.inbound_bytes_max, &memory_budget),
            outbound: FrameBudget::new(options.outbound_bytes_max, &memory_budget),
            options,
            ring: AtomicU64::new(0),
            waiting: AtomicUsize::new(0),
            problems: Mutex::new(BTreeMap::new()),
            traffic: Arc::default(),
            memory_budget,
            warned_at: Mutex::new(BTreeMap::new()),
        })
    }

    /// This node.
    pub fn me(&self) -> NodeRef {
        self.me
    }

    /// The TLS configuration, if any.
    pub fn secure(&self) -> Option<&Arc<NodeTls>> {
        self.options.secure.as_ref()
    }

    /// The node's memory budget, which peer frames share with client requests and data.
    pub fn memory_budget(&self) -> &Arc<MemoryBudget> {
        &self.memory_budget
    }

    /// The traffic counters.
    pub fn traffic(&self) -> &Arc<Traffic> {
        &self.traffic
    }

    /// Sets the ring id that is sent in handshakes and frames.
    pub fn set_ring(&self, ring: Option<RingId>) {
        self.ring.store(ring.map_or(0, |r| r.0), Ordering::Relaxed);
    }

    /// The ring that this node is in.
    pub fn ring(&self) -> Option<RingId> {
        Some(self.ring.load(Ordering::Relaxed)).filter(|r| *r != 0).map(RingId)
    }

    /// The current connection problems, one per address.
    pub fn problems(&self) -> Vec<PeerError> {
        self.problems.lock().values().cloned().collect()
    }

    /// Records or clears the problem with an address. Returns whether that changed anything.
    pub(super) fn record_problem(&self, addr: SocketAddr, problem: Option<&PeerError>) -> bool {
        let mut problems = self.problems.lock();
        match problem {
            None => problems.remove(&addr).is_some(),
            Some(p) if problems.get(&addr) == Some(p) => false,
            Some(p) => {
                if problems.len() >= PROBLEMS_MAX && !problems.contains_key(&addr) {
                    problems.pop_first();
                }
                problems.insert(addr, p.clone());
                true
            }
        }
    }

    /// Rate-limits log lines about `ip` to one a minute per kind.
    pub(super) fn may_log(&self, ip: IpAddr, kind: &'static str) -> bool {
        let now = Instant::now();
        let mut warned_at = self.warned_at.lock();
        if warned_at.get(&(ip, kind)).is_some_and(|last| now.duration_since(*last) < WARNING_INTERVAL) {
            return false;
        }
        if warned_at.len() >= WARNINGS_TRACKED_MAX {
            warned_at.retain(|_, last| now.duration_since(*last) < WARNING_INTERVAL);
            if warned_at.len() >= WARNINGS_TRACKED_MAX {
                warned_at.clear();
            }
        }
        warned_at.insert((ip, kind), now);
        true
    }

    /// The number of messages queued or being written.
    pub fn waiting(&self) -> usize {
        self.waiting.load(Ordering::Relaxed)
    }

    pub(super) fn add_waiting(&self, n: usize) {
        self.waiting.fetch_add(n, Ordering::Relaxed);
    }

    pub(super) fn sub_waiting(&self, n: usize) {
        self.waiting.fetch_sub(n, Ordering::Relaxed);
    }

    /// Waits until all messages are written or dropped. Returns false if `limit` expires first.
    pub async fn flushed(&self, limit: Duration) -> bool {
        let until = Instant::now() + limit;
        while self.waiting() > 0 {
            if Instant::now() >= until {
                return false;
            }
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
        true
    }
}

/// The sending half, on the event loop's thread. Messages are staged during an iteration and sent by
/// [`Transport::flush`].
pub struct Transport {
    peers: Arc<Peers>,
    on_input: PeerInputHandler,
    links: FxHashMap<SocketAddr, Rc<Link>>,
    staged: Vec<Rc<Link>>,
    flushes: u32,
}

impl Transport {
    /// A transport without connections. To be used within a local runtime: each peer gets a task.
    pub fn new(peers: Arc<Peers>, on_input: PeerInputHandler) -> Transport {
        Transport { peers, on_input, links: FxHashMap::default(), staged: Vec::new(), flushes: 0 }
    }

    pub(crate) fn me(&self) -> NodeRef {
        self.peers.me
    }

    /// Sets the ring as whose member this node sends from now on.
    pub fn set_ring(&self, ring: Option<RingId>) {
        self.peers.set_ring(ring);
    }

    /// Stages a message for the next flush. A message to [`NodeId::ANY`] goes to whichever node listens at the
    /// address.
    pub fn stage(&mut self, to: NodeRef, message: Message) {
        self.stage_traced(to, message, None);
    }

    /// The same for a message that may be part of a trace.
    pub fn stage_traced(&mut self, to: NodeRef, message: Message, trace: Option<Trace>) {
        debug_assert!(to.id != self.peers.me.id, "a node does not send to itself");
        // Only `IdentityProbe` is sent to the node's own address, to check that it is reachable there.
        let is_own = to.id == NodeId::ANY && to.addr == self.peers.me.addr;
        if is_own && !matches!(message, Message::IdentityProbe { .. }) {
            return;
        }
        let begin = || link::start(to.addr, &self.peers, &self.on_input);
        let link = self.links.entry(to.addr).or_insert_with(begin);
        if link.is_closed() {
            // The link closed after its idle timeout.
            *link = begin();
        }
        if link.stage(to.id, message, trace, &self.peers) {
            self.staged.push(Rc::clone(link));
        }
    }

    /// Whether a flush has anything to do.
    pub(crate) fn has_staged(&self) -> bool {
        !self.staged.is_empty()
    }

    /// Writes the staged messages as far as the sockets accept them; link tasks write the rest. Never blocks.
    pub fn flush(&mut self) {
        for link in self.staged.drain(..) {
            link.flush(&self.peers);
        }
        self.flushes = self.flushes.wrapping_add(1);
        if self.flushes.is_multiple_of(FLUSHES_PER_CLEANUP) {
            self.links.retain(|_, link| !link.is_closed());
        }
    }
}

impl Drop for Transport {
    fn drop(&mut self) {
        self.links.drain().for_each(|(_, link)| link.close(&self.peers));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::Ipv4Addr;

    #[tokio::test(start_paused = true)]
    async fn a_warning_is_logged_once_a_minute_per_address_and_kind() {
        let me = NodeRef { id: NodeId(1), addr: SocketAddr::from(([127, 0, 0, 1], 1)) };
        let peers = Peers::new(me, PeerOptions::default());
        let (a, b) = (IpAddr::from(Ipv4Addr::new(10, 0, 0, 1)), IpAddr::from(Ipv4Addr::new(10, 0, 0, 2)));
        assert!(peers.may_log(a, "foreign") && !peers.may_log(a, "foreign"));
        assert!(peers.may_log(a, "malformed") && peers.may_log(b, "foreign"));
        tokio::time::advance(WARNING_INTERVAL).await;
        assert!(peers.may_log(a, "foreign"));
        for i in 0..3000u32 {
            assert!(peers.may_log(IpAddr::from(Ipv4Addr::from(i)), "foreign"));
        }
        assert!(peers.warned_at.lock().len() <= WARNINGS_TRACKED_MAX);
    }
}
