//! Counts the bytes that messages would take on a real network.
//!
//! Assumes: what a node sends to a peer at one instant shares a packet, and TCP acknowledges each packet with
//! another. That holds for the small and infrequent messages of an idle ring.

use crate::names;
use crate::size::encoded_bytes;
use messages::Message;
use ring::Time;
use std::collections::BTreeMap;
use std::net::SocketAddr;

/// The Ethernet, IP and TCP headers of a packet and of its acknowledgement, and a frame's length, ring id and
/// checksum.
const PACKET_OVERHEAD_BYTES: usize = 2 * 66 + 16;
/// The length and the kind of a message in a frame.
const MESSAGE_OVERHEAD_BYTES: usize = 5;

/// The traffic between all nodes.
#[derive(Debug, Default)]
pub struct TrafficMeter {
    /// The bytes by the name of the message. A packet's overhead counts for its first message.
    pub bytes: BTreeMap<&'static str, usize>,
    /// When each directed link was last used.
    used_at: BTreeMap<(SocketAddr, SocketAddr), Time>,
}

impl TrafficMeter {
    pub(crate) fn record(&mut self, now: Time, link: (SocketAddr, SocketAddr), message: &Message) {
        let packets = usize::from(self.used_at.insert(link, now) != Some(now));
        *self.bytes.entry(names::message(message).1).or_default() +=
            packets * PACKET_OVERHEAD_BYTES + MESSAGE_OVERHEAD_BYTES + encoded_bytes(message);
    }

    /// The number of directed links that were used.
    pub fn links(&self) -> usize {
        self.used_at.len()
    }
}
