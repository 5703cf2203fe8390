//! The sending half of the transport: passes each message to the link for its address.

use super::link::{self, Link};
use super::{PeerInputHandler, Peers};
use messages::{Message, Trace};
use ring::{NodeId, NodeRef, RingId};
use rustc_hash::FxHashMap;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;

/// Closed links are removed once in this many flushes.
const FLUSHES_PER_CLEANUP: u32 = 1024;
/// This many of the staged links are searched before the table of all links.
const SEARCHED_LINKS_MAX: usize = 4;

/// The sending half. Messages are staged during an iteration and sent by [`Transport::flush`].
pub struct Transport {
    peers: Arc<Peers>,
    on_input: PeerInputHandler,
    links: FxHashMap<SocketAddr, Rc<Link>>,
    /// The links that have got a message since the last flush.
    staged: Vec<Rc<Link>>,
    flushes: u32,
}

impl Transport {
    /// A transport without connections. To be used within a local runtime: each peer gets a task.
    pub fn new(peers: Arc<Peers>, on_input: PeerInputHandler) -> Transport {
        Transport { peers, on_input, links: FxHashMap::default(), staged: Vec::new(), flushes: 0 }
    }

    /// Sets the ring as whose member this node sends from now on.
    pub(super) fn set_ring(&mut self, ring: Option<RingId>) {
        // A frame names one ring for all its messages.
        self.flush();
        *self.peers.frame_ring.lock() = ring;
    }

    /// Stages a message for the next flush. A message to [`NodeId::ANY`] goes to whichever node listens at
    /// the address.
    pub fn stage(&mut self, to: NodeRef, message: Message) {
        self.stage_traced(to, message, None);
    }

    /// The same for a message that may be part of a trace.
    #[inline]
    pub fn stage_traced(&mut self, to: NodeRef, message: Message, trace: Option<Trace>) {
        assert!(!platform::IS_DEBUG_BUILD || to.id != self.peers.me.id, "a node does not send to itself");
        // Only `IdentityProbe` is sent to the node's own address, to check that it is reachable there.
        let is_own = to.id == NodeId::ANY && to.addr == self.peers.me.addr;
        if is_own && !matches!(message, Message::IdentityProbe { .. }) {
            return;
        }
        // In a small ring, searching the staged links is quicker than hashing the address. `try_bypass`
        // encodes the message straight into the link's write buffer, and returns false if the message has to
        // queue instead.
        let staged = self.staged.iter().take(SEARCHED_LINKS_MAX).find(|link| link.addr == to.addr);
        if !staged.is_some_and(|link| link.try_bypass(to.id, &message, trace, &self.peers)) {
            self.stage_on_any_link(to, message, trace);
        }
    }

    fn stage_on_any_link(&mut self, to: NodeRef, message: Message, trace: Option<Trace>) {
        let start_link = || link::start(to.addr, &self.peers, &self.on_input);
        let link = self.links.entry(to.addr).or_insert_with(start_link);
        if link.is_closed() {
            // The link closed after its idle timeout.
            *link = start_link();
        }
        // `stage` returns whether this is the link's first message since the last flush.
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
