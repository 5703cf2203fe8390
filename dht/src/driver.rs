//! The interface through which the event loop and the simulator drive a core.
//!
//! A driver passes inputs to the `handle_*` methods, executes the effects from `poll_effect` until none is
//! left, and sets its timer to `next_timeout`. On a durable node, it also writes each batch from `poll_write`
//! to the write-ahead log (WAL), and then calls `handle_synced`.

use crate::context::memory::{ExternalMemory, MemoryUsage};
use crate::node::DhtNode;
use crate::node::defragment::DefragmentCursor;
use core::time::Duration;
use messages::api::{AddressReport, Phase};
use messages::compat::{Level, Protocol};
use messages::link::LinkEvent;
use messages::storage::{WalSpace, WriteBatch};
use messages::tx_report::TxReport;
use messages::{Effect, Message, Request, RequestId, Trace};
use ring::{NodeRef, RingId, Time};
use std::net::SocketAddr;
use store::defragment::Heap;

/// A state machine that consumes inputs and emits effects. [`DhtNode`] is the real one, and tests substitute
/// others.
///
/// A method whose omission would lose an input has no default, so that a wrapper cannot forget to pass it on.
pub trait Core {
    /// How many operations of clients may be in flight, and how long each may take.
    fn operation_limits(&self) -> (usize, Duration);

    /// Loads what the next few messages need into the CPU's cache. It has no effect except on speed.
    fn prefetch(&self, messages: &[Message]);

    /// Whether a long job that runs in small steps has its next step due now. The driver must then call
    /// `handle_timeout` without rounding its timer up to the next millisecond.
    fn needs_exact_timeout(&self) -> bool;

    /// Handles a request from a client or from the process itself.
    fn handle_request(&mut self, now: Time, id: RequestId, request: Request);

    /// Returns the next effect to execute.
    fn poll_effect(&mut self) -> Option<Effect>;

    /// Handles a message from another node.
    fn handle_message(&mut self, now: Time, from: NodeRef, message: Message);

    /// The connection to a node broke or could not be made.
    fn handle_connection_lost(&mut self, now: Time, peer: NodeRef);

    /// Reports what the network layer has learnt about an address while it connected there.
    fn handle_address(&mut self, now: Time, addr: SocketAddr, report: AddressReport);

    /// Reports the protocol version that a handshake with a peer has negotiated.
    fn handle_peer_protocol(&mut self, peer: NodeRef, protocol: Protocol);

    /// Returns the next batch for the WAL, if none is in flight.
    fn poll_write(&mut self) -> Option<WriteBatch>;

    /// The batch in flight is durable. `end_position` grows by the disk space that each batch takes.
    fn handle_synced(&mut self, now: Time, end_position: u64);

    /// Sets whether the disk is nearly full.
    fn set_disk_full(&mut self, is_full: bool);

    /// Sets the space that is left for the WAL.
    fn set_wal_space(&mut self, space: WalSpace);

    /// Files of the WAL have vanished, so no further batch becomes durable.
    fn set_disk_gone(&mut self);

    /// The batches up to this one are damaged, so the core has to write their state again from memory.
    fn rewrite_wal(&mut self, last_batch: u64);

    /// Whether the driver has to start a *scrub* now, which reads the whole WAL to find damage.
    fn poll_scrub(&mut self) -> bool;

    /// The scrub that [`Core::poll_scrub`] has asked for has ended.
    fn handle_scrubbed(&mut self, has_damage: bool);

    /// The size that the WAL can reach with the current data, before its oldest batches can be deleted.
    fn wal_peak_bytes(&self) -> u64;

    /// Reports the largest packet that reaches a peer; `None` if there is no restriction.
    fn handle_packet_size(&mut self, peer: NodeRef, packet_bytes: Option<u16>);

    /// Reports that a large message from a peer is arriving, which shows that the peer is alive.
    fn handle_peer_activity(&mut self, now: Time, from: NodeRef);

    /// Reports how much waits to be sent to a peer, or that fragments of a message from it are arriving.
    fn handle_link(&mut self, now: Time, peer: NodeRef, event: LinkEvent);

    /// Handles the timers that were due at [`Core::next_timeout`].
    fn handle_timeout(&mut self, now: Time);

    /// When [`Core::handle_timeout`] is to be called next.
    fn next_timeout(&self) -> Option<Time>;

    /// Whether the core accepts this message from a member of `ring`. `None` stands for a node without a
    /// ring.
    fn accepts(&self, ring: Option<RingId>, message: &Message) -> bool;

    /// The ring's feature level, or `None` until the core has joined a ring. The driver needs it to decide
    /// whether peers have to authenticate with a token.
    fn ring_level(&self) -> Option<Level> {
        None
    }

    /// Sets the trace context for the next input only.
    fn set_trace(&mut self, trace: Option<Trace>);

    /// Returns the next report on a transaction's execution.
    fn poll_report(&mut self) -> Option<TxReport>;

    /// Bytes of stored data, including writes in flight.
    fn memory_usage(&self) -> MemoryUsage;

    /// Sets the parts of the memory limit that the process needs outside the core.
    fn set_external_memory(&mut self, external: ExternalMemory);

    /// Sets whether the writes that add data have to wait, because the process is larger than its limit.
    fn set_growth_paused(&mut self, is_paused: bool);

    /// Continues a pass that moves data out of half-empty pages of the heap. Returns whether it is complete.
    fn defragment(&mut self, cursor: &mut DefragmentCursor, heap: &mut dyn Heap) -> bool;

    /// Whether the gateway's operation with this id still awaits its result. The driver keeps the values of a
    /// forwarded write only for that long.
    fn is_operation_pending(&self, _operation: u64) -> bool {
        false
    }

    /// Frees the room that queues and tables have kept from a burst of requests.
    fn shrink_queues(&mut self) {}

    /// Sets how long the next request has waited before it reached the core. That time counts against its
    /// deadline.
    fn set_waited(&mut self, waited: Duration);
}

impl Core for DhtNode {
    fn operation_limits(&self) -> (usize, Duration) {
        (self.ctx.config.operations_max, self.ctx.config.operation_deadline)
    }

    fn ring_level(&self) -> Option<Level> {
        match self.ctx.phase {
            // A node on `Probation` has founded a ring, but may still be called back into its former one. A
            // node in `LevelWait` is a member that waits for the ring's level to be raised.
            Phase::Idle | Phase::Joining | Phase::Probation => None,
            Phase::LevelWait | Phase::Member | Phase::Leaving | Phase::Left => {
                Some(self.ctx.peers.feature_level)
            }
        }
    }

    fn prefetch(&self, messages: &[Message]) {
        self.replicas.prefetch(messages);
    }

    fn needs_exact_timeout(&self) -> bool {
        self.finds.ready_at(&self.ctx, &self.replicas) == Some(self.ctx.now)
            || self.cuts.next_timeout(&self.ctx, &self.replicas) == Some(self.ctx.now)
    }

    fn handle_request(&mut self, now: Time, id: RequestId, request: Request) {
        DhtNode::handle_request(self, now, id, request);
    }

    fn poll_effect(&mut self) -> Option<Effect> {
        DhtNode::poll_effect(self)
    }

    fn handle_message(&mut self, now: Time, from: NodeRef, message: Message) {
        DhtNode::handle_message(self, now, from, message);
    }

    fn handle_connection_lost(&mut self, now: Time, peer: NodeRef) {
        DhtNode::handle_connection_lost(self, now, peer);
    }

    fn handle_address(&mut self, now: Time, addr: SocketAddr, report: AddressReport) {
        DhtNode::handle_address(self, now, addr, report);
    }

    fn handle_peer_protocol(&mut self, peer: NodeRef, protocol: Protocol) {
        DhtNode::handle_peer_protocol(self, peer, protocol);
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

    fn set_wal_space(&mut self, space: WalSpace) {
        DhtNode::set_wal_space(self, space);
    }

    fn set_disk_gone(&mut self) {
        DhtNode::set_disk_gone(self);
    }

    fn rewrite_wal(&mut self, last_batch: u64) {
        DhtNode::rewrite_wal(self, last_batch);
    }

    fn poll_scrub(&mut self) -> bool {
        DhtNode::poll_scrub(self)
    }

    fn handle_scrubbed(&mut self, has_damage: bool) {
        DhtNode::handle_scrubbed(self, has_damage);
    }

    fn wal_peak_bytes(&self) -> u64 {
        DhtNode::wal_peak_bytes(self)
    }

    fn handle_packet_size(&mut self, peer: NodeRef, packet_bytes: Option<u16>) {
        DhtNode::handle_packet_size(self, peer, packet_bytes);
    }

    fn handle_peer_activity(&mut self, now: Time, from: NodeRef) {
        DhtNode::handle_peer_activity(self, now, from);
    }

    fn handle_link(&mut self, now: Time, peer: NodeRef, event: LinkEvent) {
        DhtNode::handle_link(self, now, peer, event);
    }

    fn handle_timeout(&mut self, now: Time) {
        DhtNode::handle_timeout(self, now);
    }

    fn next_timeout(&self) -> Option<Time> {
        DhtNode::next_timeout(self)
    }

    fn accepts(&self, ring: Option<RingId>, message: &Message) -> bool {
        DhtNode::accepts(self, ring, message)
    }

    fn set_trace(&mut self, trace: Option<Trace>) {
        DhtNode::set_trace(self, trace);
    }

    fn poll_report(&mut self) -> Option<TxReport> {
        DhtNode::poll_report(self)
    }

    fn memory_usage(&self) -> MemoryUsage {
        DhtNode::memory_usage(self)
    }

    fn set_external_memory(&mut self, external: ExternalMemory) {
        self.ctx.memory.external = external;
    }

    fn set_growth_paused(&mut self, is_paused: bool) {
        self.ctx.memory.is_growth_paused = is_paused;
    }

    fn defragment(&mut self, cursor: &mut DefragmentCursor, heap: &mut dyn Heap) -> bool {
        DhtNode::defragment(self, cursor, heap)
    }

    fn is_operation_pending(&self, operation: u64) -> bool {
        self.gateway.is_pending(operation)
    }

    fn shrink_queues(&mut self) {
        self.gateway.shrink();
        self.ctx.effects.shrink_to_fit();
        self.ctx.loopback.shrink_to_fit();
        self.ctx.local_results.shrink_to_fit();
    }

    fn set_waited(&mut self, waited: Duration) {
        self.ctx.waited = waited;
    }
}
