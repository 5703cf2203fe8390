//! The state that all of a node's peer connections share.

use super::forwarded::ForwardedWrites;
use super::frame_budget::FrameBudget;
use super::lockout::Lockout;
use super::{PeerError, PeerOptions};
use crate::budget::Budget;
use crate::in_transit::InTransit;
use crate::node_tls::NodeTls;
use core::time::Duration;
use messages::compat::Level;
use parking_lot::Mutex;
use proto::peer::Identity;
use ring::{NodeRef, RingId};
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, AtomicUsize, Ordering};
use std::time::UNIX_EPOCH;
use telemetry::metrics::Traffic;
use tls::MaybeTlsStream;
use tokio::sync::watch;
use tokio::time::Instant;

/// Problems remembered, one per address.
const PROBLEMS_MAX: usize = 64;
/// Minimum time between two warnings of one kind about one address.
const WARNING_INTERVAL: Duration = Duration::from_mins(1);
/// Warnings tracked for rate limiting. Beyond this, the log may repeat itself.
const WARNINGS_TRACKED_MAX: usize = 1024;

/// Stands for the feature level of a node that is in no ring.
const NO_LEVEL: u32 = u32::MAX;

/// Another process with this node's id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Duplicate {
    /// Its advertised address.
    pub addr: SocketAddr,
    /// Whether it is a member of a ring.
    pub is_serving: bool,
    /// Whether it started before this process. It is true for exactly one of the two.
    pub is_earlier: bool,
}

/// State shared by all of a node's peer connections.
#[derive(Debug)]
pub struct Peers {
    pub(super) me: NodeRef,
    pub(super) options: PeerOptions,
    pub(super) identity: Identity,
    /// The other process with this node's id that was in contact last.
    duplicate: watch::Sender<Option<Duplicate>>,
    /// The id of the ring that handshakes name, or 0 while this node is in none.
    ring: AtomicU64,
    /// The number of the ring's feature level, or [`NO_LEVEL`].
    ring_level: AtomicU32,
    /// The ring that frames name. It changes only after the core's earlier messages have reached the
    /// transport.
    pub(super) frame_ring: Mutex<Option<RingId>>,
    /// The number of messages that are queued or being written, over all links.
    waiting: AtomicUsize,
    /// The current connection problem of each address, for the node's reports.
    problems: Mutex<BTreeMap<SocketAddr, PeerError>>,
    /// Whether a ring rejects this node's release or security settings, so that it must not create a ring.
    lockout: Mutex<Lockout>,
    traffic: Arc<Traffic>,
    budget: Arc<Budget>,
    /// Memory budgets for large inbound and outbound frames.
    pub(super) inbound: FrameBudget,
    pub(super) outbound: FrameBudget,
    /// The large writes that this node has sent to leaders, so that their return in a log entry needs no
    /// copy.
    pub(crate) forwarded: ForwardedWrites,
    /// What is on its way between the event loop and the transport's thread, if there is one.
    pub(super) to_core: InTransit,
    pub(crate) from_core: InTransit,
    warned_at: Mutex<BTreeMap<(IpAddr, &'static str), Instant>>,
}

impl Peers {
    /// Creates the shared state for the node `me`.
    pub fn new(me: NodeRef, options: PeerOptions) -> Arc<Peers> {
        Peers::loading(me, options, 0)
    }

    /// The state of a node whose handshakes say that it has read this much of its data directory.
    pub(super) fn loading(me: NodeRef, options: PeerOptions, loaded_bytes: u64) -> Arc<Peers> {
        let budget = Arc::default();
        let started = options.started_at.duration_since(UNIX_EPOCH).unwrap_or_default();
        let started_unix_ms = u64::try_from(started.as_millis()).unwrap_or(u64::MAX);
        Arc::new(Peers {
            me,
            identity: Identity {
                ring_name: options.ring_name.clone(),
                started_unix_ms,
                loaded_bytes,
                ..Identity::default()
            },
            duplicate: watch::Sender::new(None),
            inbound: FrameBudget::new(options.inbound_bytes_max, &budget),
            outbound: FrameBudget::new(options.outbound_bytes_max, &budget),
            forwarded: ForwardedWrites::default(),
            options,
            ring: AtomicU64::new(0),
            ring_level: AtomicU32::new(NO_LEVEL),
            frame_ring: Mutex::new(None),
            waiting: AtomicUsize::new(0),
            problems: Mutex::new(BTreeMap::new()),
            lockout: Mutex::new(Lockout::new(Instant::now())),
            traffic: Arc::default(),
            budget,
            to_core: InTransit::default(),
            from_core: InTransit::default(),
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

    /// Whether the other end of a connection is acceptable without the proof of a token. With TLS it always
    /// is, because it has shown a node's certificate. Otherwise its address must be private or trusted.
    pub(super) fn admits(&self, stream: &MaybeTlsStream, remote: IpAddr) -> bool {
        let MaybeTlsStream::Plain(socket) = stream else { return true };
        let sources = self.options.access.sources();
        // Behind a NAT, a node reaches itself and the other nodes of its machine at the address that it
        // advertises.
        remote == self.me.addr.ip()
            || socket.local_addr().is_ok_and(|local| sources.admits(remote, local.ip()))
    }

    /// The node's memory budget, which peer frames share with client requests and data.
    pub fn budget(&self) -> &Arc<Budget> {
        &self.budget
    }

    /// The traffic counters.
    pub fn traffic(&self) -> &Arc<Traffic> {
        &self.traffic
    }

    /// Sets the ring id that is sent in handshakes.
    pub(crate) fn set_ring(&self, ring: Option<RingId>) {
        self.ring.store(ring.map_or(0, |r| r.0), Ordering::Relaxed);
    }

    /// The ring that this node is in.
    pub fn ring(&self) -> Option<RingId> {
        Some(self.ring.load(Ordering::Relaxed)).filter(|r| *r != 0).map(RingId)
    }

    /// Sets the feature level of the ring that this node has joined.
    #[inline]
    pub(crate) fn set_ring_level(&self, level: Option<Level>) {
        // Other threads read this cache line, and the level rarely changes.
        if self.ring_level() != level {
            self.ring_level.store(level.map_or(NO_LEVEL, Level::number), Ordering::Relaxed);
        }
    }

    #[inline]
    pub(super) fn ring_level(&self) -> Option<Level> {
        Some(self.ring_level.load(Ordering::Relaxed)).filter(|n| *n != NO_LEVEL).map(Level::from_number)
    }

    /// The current connection problems, one per address.
    pub fn problems(&self) -> Vec<PeerError> {
        self.problems.lock().values().cloned().collect()
    }

    /// Why handshakes with a ring have failed ever since this node started, with the fix.
    pub fn lockout(&self) -> Option<String> {
        self.lockout.lock().cause(Instant::now())
    }

    /// Records that the TLS settings of this node and another do not match.
    pub(super) fn record_tls_mismatch(&self, addr: SocketAddr, cause: tls::Error) {
        let text = format!("no secure connection to {}: {cause}", addr.ip());
        let fix = PeerError::Security { addr, cause }.fix();
        self.lockout.lock().record(Instant::now(), format!("{text}; {fix}"));
    }

    /// Records that this node cannot work with another node, which is in `ring`. A node that is in no ring
    /// cannot lock this one out (`lockout`).
    pub(super) fn record_mismatch(&self, ring: Option<RingId>, problem: &PeerError) {
        if ring.is_some() {
            self.lockout.lock().record(Instant::now(), format!("{problem}; {}", problem.fix()));
        }
    }

    /// Records or clears the problem with an address. Returns whether that changed anything.
    pub(super) fn record_problem(&self, addr: SocketAddr, problem: Option<&PeerError>) -> bool {
        if let Some(PeerError::Security { cause, .. }) = problem {
            self.record_tls_mismatch(addr, cause.clone());
        }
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

    /// Whether a warning of this kind about `ip` may be logged now, which is so once a minute.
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

    /// Replaces one link's part of that number.
    pub(super) fn replace_waiting(&self, before: usize, now: usize) {
        if before != now {
            // If the number has fallen, the wrapping addition subtracts.
            self.waiting.fetch_add(now.wrapping_sub(before), Ordering::Relaxed);
        }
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

    /// Whether the other side of a handshake is another process with this node's id. One with a different
    /// ring name does not count.
    pub(super) fn is_duplicate(&self, peer: NodeRef, identity: &Identity) -> bool {
        peer.id == self.me.id && peer.addr != self.me.addr && self.identity.name_conflict(identity).is_none()
    }

    /// Records the other side of a handshake if it is a duplicate, and returns it.
    pub(super) fn note_duplicate(
        &self,
        peer: NodeRef,
        ring: Option<RingId>,
        identity: &Identity,
    ) -> Option<Duplicate> {
        if !self.is_duplicate(peer, identity) {
            return None;
        }
        let is_earlier =
            (identity.started_unix_ms, peer.addr) < (self.identity.started_unix_ms, self.me.addr);
        let duplicate = Duplicate { addr: peer.addr, is_serving: ring.is_some(), is_earlier };
        self.duplicate.send_replace(Some(duplicate));
        Some(duplicate)
    }

    /// A receiver that is notified at every handshake with a duplicate.
    pub fn watch_duplicates(&self) -> watch::Receiver<Option<Duplicate>> {
        self.duplicate.subscribe()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ring::NodeId;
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
