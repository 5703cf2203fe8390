//! The transport between nodes: who is connected to whom, and what waits to be sent.
//!
//! Every node sends to a peer over a connection that it opens itself, and hears a peer over the connection that
//! the peer opened: one connection per ordered pair, so that what is sent to a peer arrives in order while the
//! connection lasts. Whatever waits for a peer goes out in one write.
//!
//! All of it runs on the thread of the event loop; only long messages are encoded and decoded beside it.
//!
//! Keeps:
//! 1. A message for a node id is written only to a process that said in the handshake that it has this id.
//! 2. What waits for a peer is bounded in bytes; what is long goes first, and then the oldest. The protocol above tolerates loss.
//! 3. Sending never waits: what a peer does not take at once waits in its link.
//! 4. Long frames take a bounded part of the node's memory ([`turns`]).
//!
//! Relies on: node ids never being used again (`ring::ident`).

mod accept;
mod connect;
mod frame;
mod handshake;
mod link;
mod transport;
mod turns;
mod writer;

pub use accept::serve_peers;
pub use handshake::{PACKETS_FIX, PeerError};
pub use transport::{Peers, Transport};

use crate::secure::Secure;
use core::time::Duration;
use dht::{Message, Trace};
use ring::{NodeRef, RingId};
use std::rc::Rc;
use std::sync::Arc;

/// However small a node is, it decodes the largest transaction that a client can send through another node.
const DECODED_BYTES_MIN: usize = 64 << 20;

/// What the transport tells the event loop.
#[derive(Debug)]
pub enum PeerInput {
    /// Messages of a node, in the order in which it sent them.
    Messages {
        /// The sender, as it said in the handshake.
        from: NodeRef,
        /// The ring of which it was a member.
        ring: Option<RingId>,
        /// What it said.
        messages: Vec<Message>,
        /// The traces of those that are part of one, by their place.
        traces: Vec<(usize, Trace)>,
    },
    /// A node is there: a long message of it is coming in.
    Heard(NodeRef),
    /// The connection to a node broke or could not be made.
    Lost(NodeRef),
    /// A connection to a node was made, over which only packets up to this size pass, or all.
    PacketSize(NodeRef, Option<u16>),
}

/// Whoever is told what the transport hears, on its thread.
pub type Hear = Rc<dyn Fn(PeerInput)>;

/// The bounds and times of the transport.
#[derive(Clone, Debug)]
pub struct PeerOptions {
    /// A longer frame is not written, and ends the connection that brings it.
    pub frame_bytes_max: usize,
    /// A frame whose messages and lists take more memory when decoded ends the connection that brings it.
    pub decoded_bytes_max: usize,
    /// Messages are put together into frames of about this size.
    pub batch_bytes_max: usize,
    /// What waits for one peer.
    pub queue_bytes_max: usize,
    /// Long frames that are being read at once, in bytes.
    pub coming_bytes_max: usize,
    /// Long frames that are being written at once, in bytes.
    pub going_bytes_max: usize,
    /// How long a connection may take to be made.
    pub connect_timeout: Duration,
    /// How long the other side may take to greet.
    pub handshake_timeout: Duration,
    /// The pause after a failed attempt, doubled each time, with jitter.
    pub backoff_min: Duration,
    /// The longest pause.
    pub backoff_max: Duration,
    /// Messages that could not be sent for this long are dropped.
    pub unreachable_after: Duration,
    /// A connection over which nothing was sent for this long is closed.
    pub idle_after: Duration,
    /// A connection whose data were not acknowledged for this long is given up.
    pub unacknowledged_max: Duration,
    /// Incoming connections open at once.
    pub connections_max: usize,
    /// How TLS is spoken; none speaks none.
    pub secure: Option<Arc<Secure>>,
}

impl Default for PeerOptions {
    fn default() -> PeerOptions {
        PeerOptions {
            frame_bytes_max: 64 << 20,
            decoded_bytes_max: usize::MAX,
            batch_bytes_max: 1 << 20,
            queue_bytes_max: 64 << 20,
            coming_bytes_max: usize::MAX,
            going_bytes_max: usize::MAX,
            connect_timeout: Duration::from_millis(500),
            handshake_timeout: Duration::from_secs(2),
            backoff_min: Duration::from_millis(20),
            backoff_max: Duration::from_millis(200),
            unreachable_after: Duration::from_secs(3),
            idle_after: Duration::from_secs(60),
            unacknowledged_max: Duration::from_millis(1500),
            connections_max: 4096,
            secure: None,
        }
    }
}

impl PeerOptions {
    /// The same for a node that may use so much memory.
    #[must_use]
    pub fn within(self, memory_bytes: usize) -> PeerOptions {
        PeerOptions {
            queue_bytes_max: self.queue_bytes_max.min(memory_bytes / 8),
            decoded_bytes_max: (memory_bytes / 2).max(DECODED_BYTES_MIN),
            coming_bytes_max: memory_bytes / 8,
            going_bytes_max: memory_bytes / 16,
            ..self
        }
    }
}
