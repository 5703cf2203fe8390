//! The peer transport: TCP connections between nodes and their send queues.
//!
//! A node sends to a peer over a connection that it opens, and receives over the connection that the peer
//! opens. The messages of one lane (`messages::link`) arrive in order while the connection lasts.
//! The small messages of an iteration go out in one write.
//!
//! The transport runs on the event loop's thread or, in a node with IO threads, on one of its own (`thread`).
//! The encoding and decoding of large messages is offloaded from either.
//!
//! Invariants:
//! 1. A message for a node id is written only to a process that claimed that id in the handshake.
//! 2. Each send queue is bounded in bytes. The core learns its backlog, and the protocols above tolerate
//!    loss.
//! 3. Sending never blocks: what the socket does not accept immediately is queued in the link.
//! 4. Large frames use a bounded share of the node's memory (`frame_budget`).
//! 5. A message is written only to a connection whose protocol version has it.
//! 6. No address excludes a durable id for good: such a node can return at any address.
//! 7. Nodes with different ring names exchange no message.
//! 8. A node with a login exchanges messages only with peers that prove its token (`token`). One without a
//!    login exchanges none with a public address, unless that has a certificate or is trusted.

mod accept;
mod checksum;
mod connect;
mod departed;
mod duplicates;
mod error;
mod forwarded;
mod fragment;
mod frame;
mod frame_budget;
mod handshake;
mod link;
mod lockout;
mod padding;
mod receiver;
mod sender;
mod shared;
mod thread;
mod token;
mod transport;
mod unsent_limit;
mod writer;

pub use accept::serve_peers;
pub use connect::report_loading;
pub use duplicates::find_duplicate;
pub use error::{PACKETS_FIX, PeerError, TOO_OLD_FIX};
pub use shared::{Duplicate, Peers};
pub(crate) use thread::{PeerThread, TransportHandle};
pub use transport::Transport;

use crate::node_tls::NodeTls;
use auth::AccessControl;
use core::time::Duration;
use messages::api::AddressReport;
use messages::link::LinkEvent;
use messages::{Message, Trace};
use ring::{NodeRef, RingId};
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::SystemTime;

/// However small a node is, it decodes the largest transaction that a client can send through another node.
const DECODED_BYTES_MIN: usize = 64 << 20;

/// Input from the transport to the event loop.
#[derive(Debug)]
pub enum PeerInput {
    /// Messages of a node. Those of one lane are in the order in which it sent them.
    Messages {
        /// The sender, as identified in the handshake.
        from: NodeRef,
        /// The sender's ring at the time of sending.
        ring: Option<RingId>,
        /// The messages.
        messages: Vec<Message>,
        /// The trace contexts of traced messages, by index in `messages`.
        traces: Vec<(usize, Trace)>,
        /// The size of their frames, without compression.
        frame_bytes: usize,
    },
    /// A handshake with this node has negotiated this protocol version. It precedes the messages of that
    /// connection.
    Protocol(NodeRef, u32),
    /// A large message from this node is arriving, so it is alive.
    Activity(NodeRef),
    /// The backlog of the link to this node has changed, or fragments from it are arriving.
    Link(NodeRef, LinkEvent),
    /// The connection to a node broke or could not be made.
    Lost(NodeRef),
    /// The largest packet size that reaches this node has changed; `None` if there is no restriction.
    PacketSize(NodeRef, Option<u16>),
    /// What a connection has shown about an address.
    Address(SocketAddr, AddressReport),
}

/// Receives the transport's input.
pub type PeerInputHandler = Rc<dyn Fn(PeerInput)>;

/// The transport's limits and timeouts.
#[derive(Clone, Debug)]
pub struct PeerOptions {
    /// A larger frame is never sent, and receiving one closes the connection.
    pub frame_bytes_max: usize,
    /// Receiving a frame that needs more memory than this when decoded closes the connection.
    pub decoded_bytes_max: usize,
    /// An operation's attempt, or the reply to one, that has been queued for this long is dropped.
    pub operation_deadline: Duration,
    /// The size limit of one peer's send queue.
    pub queue_bytes_max: usize,
    /// The total size of large frames being read at once.
    pub inbound_bytes_max: usize,
    /// The total size of large frames being written at once.
    pub outbound_bytes_max: usize,
    /// The TCP connect timeout.
    pub connect_timeout: Duration,
    /// The handshake timeout.
    pub handshake_timeout: Duration,
    /// The initial reconnect backoff. It doubles after each failure, with jitter.
    pub backoff_min: Duration,
    /// The maximum reconnect backoff.
    pub backoff_max: Duration,
    /// Messages that could not be sent for this long are dropped.
    pub unreachable_after: Duration,
    /// A connection over which nothing was sent for this long is closed.
    pub idle_after: Duration,
    /// A connection whose data stays unacknowledged for this long, plus some round trips, is closed
    /// (`TCP_USER_TIMEOUT`).
    pub unacknowledged_max: Duration,
    /// Incoming connections open at once.
    pub connections_max: usize,
    /// The TLS configuration; `None` for plaintext.
    pub secure: Option<Arc<NodeTls>>,
    /// The tokens that peers prove, or the addresses that they may have without one.
    pub access: Arc<AccessControl>,
    /// A peer with another ring name is refused.
    pub ring_name: Option<String>,
    /// When this process started. Of two processes with one node id, the later one gives way.
    pub started_at: SystemTime,
}

impl Default for PeerOptions {
    #[allow(clippy::disallowed_methods, reason = "the start time only breaks a tie, and any order would do")]
    fn default() -> PeerOptions {
        PeerOptions {
            frame_bytes_max: 64 << 20,
            decoded_bytes_max: usize::MAX,
            operation_deadline: dht::Config::default().operation_deadline,
            queue_bytes_max: 64 << 20,
            inbound_bytes_max: usize::MAX,
            outbound_bytes_max: usize::MAX,
            connect_timeout: Duration::from_millis(1500),
            handshake_timeout: Duration::from_secs(2),
            backoff_min: Duration::from_millis(20),
            backoff_max: Duration::from_millis(200),
            unreachable_after: Duration::from_secs(3),
            idle_after: Duration::from_mins(1),
            unacknowledged_max: Duration::from_millis(1500),
            connections_max: 4096,
            secure: None,
            access: Arc::default(),
            ring_name: None,
            started_at: SystemTime::now(),
        }
    }
}

impl PeerOptions {
    /// Scales the limits to a node with this memory limit.
    #[must_use]
    pub fn for_memory_limit(self, memory_bytes: usize) -> PeerOptions {
        PeerOptions {
            queue_bytes_max: self.queue_bytes_max.min(memory_bytes / 8),
            decoded_bytes_max: (memory_bytes / 2).max(DECODED_BYTES_MIN),
            inbound_bytes_max: memory_bytes / 8,
            outbound_bytes_max: memory_bytes / 16,
            ..self
        }
    }
}
