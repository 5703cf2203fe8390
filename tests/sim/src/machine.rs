//! The interface through which the simulator drives and inspects a node.
//!
//! The simulator is generic over it, so that it can be tested with toy stores known to be correct or buggy.

use crate::settings::Settings;
use dht::partition::Partition;
use dht::{DhtNode, Replay, RestoreError};
use messages::storage::WriteBatch;
use messages::{Effect, Message, Request, RequestId};
use ring::{NodeRef, RingId, Time};

/// One node without IO.
pub trait Machine: Sized {
    /// Whether replication checks apply. False for toy stores without replicas.
    const IS_REPLICATED: bool;

    /// A new process.
    fn new(settings: &Settings, me: NodeRef, seed: u64, now: Time) -> Self;
    /// A durable process with the state from its disk. A toy store keeps nothing there.
    fn restore(
        settings: &Settings,
        me: NodeRef,
        seed: u64,
        now: Time,
        _replay: Replay,
    ) -> Result<Self, RestoreError> {
        Ok(Self::new(settings, me, seed, now))
    }
    /// The real node, unless this is a toy store.
    fn core(&self) -> Option<&DhtNode> {
        None
    }
    /// The next batch to write and sync.
    fn poll_write(&mut self) -> Option<WriteBatch> {
        None
    }
    /// The batch in flight is durable.
    fn handle_synced(&mut self, _now: Time, _end_position: u64) {}
    /// Whether the disk is nearly full.
    fn set_disk_full(&mut self, _is_full: bool) {}
    /// The files of its data directory were deleted.
    fn set_disk_gone(&mut self) {}

    /// Sets whether only the WAL's preallocated space is left.
    fn set_space_exhausted(&mut self, _is_exhausted: bool) {}
    /// A handshake with `peer` has negotiated this protocol.
    fn handle_peer_protocol(&mut self, _peer: NodeRef, _protocol: u32) {}
    /// Whether the node accepts this message from a member of `ring`.
    fn accepts(&self, _ring: Option<RingId>, _message: &Message) -> bool {
        true
    }
    /// A message from another node.
    fn handle_message(&mut self, now: Time, from: NodeRef, message: Message);
    /// A request of a client or of the process.
    fn handle_request(&mut self, now: Time, id: RequestId, request: Request);
    /// A hint that the connection to `peer` broke.
    fn handle_connection_lost(&mut self, now: Time, peer: NodeRef);
    /// Called when the time from `next_timeout` is reached.
    fn handle_timeout(&mut self, now: Time);
    /// The next effect for the simulator to carry out.
    fn poll_effect(&mut self) -> Option<Effect>;
    /// When `handle_timeout` is to be called next.
    fn next_timeout(&self) -> Option<Time>;
    /// The partitions of which it has a replica.
    fn partitions(&self) -> impl Iterator<Item = &Partition> + Clone;
    /// Falsely suspects a live member.
    fn suspect_wrongly(&mut self, _now: Time, _random: u64) {}
    /// Whether the node has no unfinished transaction work.
    fn has_no_transactions(&self) -> bool {
        true
    }
    /// A dump of the node's state, for the report of a failed run.
    fn describe(&self) -> String {
        String::new()
    }
}

impl Machine for DhtNode {
    const IS_REPLICATED: bool = true;

    fn new(settings: &Settings, me: NodeRef, seed: u64, now: Time) -> DhtNode {
        DhtNode::new(settings.config.clone(), me, None, seed, now)
    }
    fn restore(
        settings: &Settings,
        me: NodeRef,
        seed: u64,
        now: Time,
        replay: Replay,
    ) -> Result<DhtNode, RestoreError> {
        DhtNode::durable(settings.config.clone(), me, None, seed, now, replay)
    }
    fn core(&self) -> Option<&DhtNode> {
        Some(self)
    }
    fn poll_write(&mut self) -> Option<WriteBatch> {
        DhtNode::poll_write(self)
    }
    fn handle_synced(&mut self, now: Time, end_position: u64) {
        DhtNode::handle_synced(self, now, end_position);
    }
    fn set_disk_full(&mut self, is_full: bool) {
        DhtNode::set_disk_full(self, is_full);
    }
    fn set_disk_gone(&mut self) {
        DhtNode::set_disk_gone(self);
    }

    fn set_space_exhausted(&mut self, is_exhausted: bool) {
        DhtNode::set_space_exhausted(self, is_exhausted);
    }
    fn handle_peer_protocol(&mut self, peer: NodeRef, protocol: u32) {
        DhtNode::handle_peer_protocol(self, peer, protocol);
    }
    fn accepts(&self, ring: Option<RingId>, message: &Message) -> bool {
        DhtNode::accepts(self, ring, message)
    }
    fn handle_message(&mut self, now: Time, from: NodeRef, message: Message) {
        DhtNode::handle_message(self, now, from, message);
    }
    fn handle_request(&mut self, now: Time, id: RequestId, request: Request) {
        DhtNode::handle_request(self, now, id, request);
    }
    fn handle_connection_lost(&mut self, now: Time, peer: NodeRef) {
        DhtNode::handle_connection_lost(self, now, peer);
    }
    fn handle_timeout(&mut self, now: Time) {
        DhtNode::handle_timeout(self, now);
    }
    fn poll_effect(&mut self) -> Option<Effect> {
        DhtNode::poll_effect(self)
    }
    fn next_timeout(&self) -> Option<Time> {
        DhtNode::next_timeout(self)
    }
    fn partitions(&self) -> impl Iterator<Item = &Partition> + Clone {
        DhtNode::partitions(self)
    }
    fn suspect_wrongly(&mut self, now: Time, random: u64) {
        self.suspect_for_tests(now, random);
    }
    fn has_no_transactions(&self) -> bool {
        DhtNode::has_no_transactions(self)
    }
    fn describe(&self) -> String {
        DhtNode::describe(self)
    }
}
