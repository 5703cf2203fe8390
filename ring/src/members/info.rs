//! The information that a node gossips about itself. All of it is advisory.

use crate::ident::NodeRef;
use crate::space::Position;
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;

/// A member's lifecycle state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum MemberState {
    /// In the ring and responding.
    Alive,
    /// In the ring, and handing off its replicas before it leaves.
    Leaving,
    /// Has left after handing off all replicas.
    Left,
    /// Declared dead by the failure detector. It can refute this with a higher incarnation.
    Dead,
}

/// A node's entry in the member table. An entry with a higher (incarnation, state) supersedes a lower one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberInfo {
    /// The node's id and peer address.
    pub node: NodeRef,
    /// The address at which it serves clients.
    pub client_addr: Option<SocketAddr>,
    /// Incremented by the node itself on every change to its entry, and to refute its death.
    pub incarnation: u64,
    /// Its lifecycle state.
    pub state: MemberState,
    /// Its position on the ring.
    pub position: Position,
    /// The number of partitions of which it is a member.
    pub replicas: u32,
    /// The number of keys in all of its replicas.
    pub keys: u64,
    /// Its memory usage in bytes.
    pub bytes: u64,
    /// Whether its memory is full.
    pub is_full: bool,
    /// How late its timers fire, in coarse steps. A high value means that it gets too little CPU time.
    pub scheduling_delay_ms: u16,
    /// The largest packet that gets through between it and most peers, or 0 if no limit was detected.
    pub packet_bytes_max: u16,
}
