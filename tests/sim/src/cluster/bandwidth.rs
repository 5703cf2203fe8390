//! Links with a rate: the server's send queue feeds a bottleneck that has a bounded buffer.
//!
//! A message that has crossed the bottleneck goes on through the network, with its delay and its faults.
//!
//! Invariants:
//! 1. A connection takes a fragment from its queue only while the buffer has room, as a socket does.
//! 2. A queue ends with its sender.

use super::{Cluster, Queued};
use crate::invariants::Violation;
use crate::machine::Machine;
use crate::process::Input;
use crate::size::encoded_bytes;
use core::time::Duration;
use messages::Message;
use messages::link::queue::{MessageBatch, QueueLimits, SendQueue};
use messages::link::size::size_estimate;
use messages::link::{Class, Lane, LinkEvent, PerClass};
use ring::{NodeRef, Time, to_u64};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::SocketAddr;

/// What a socket and the bottleneck's buffer hold together.
const BUFFER_TIME: Duration = Duration::from_millis(50);
const FRAGMENTS_PER_SECOND: usize = 50;
const MESSAGE_HEADER_BYTES: usize = 5;
const QUEUE_BYTES_MAX: usize = 64 << 20;

#[derive(Debug)]
struct Bottleneck {
    links: BTreeSet<(SocketAddr, SocketAddr)>,
    bytes_per_second: usize,
    busy_until: Time,
}

/// A fragment in the buffer.
#[derive(Debug)]
struct BufferedFragment {
    crossed_at: Time,
    lane: Lane,
    /// The messages that it completes.
    messages: Vec<(Message, ())>,
}

#[derive(Debug)]
struct LimitedConnection {
    serial: u64,
    queue: SendQueue<()>,
    /// Their sizes are the encoded bytes that are left.
    under_way: PerClass<Option<MessageBatch<()>>>,
    buffer: VecDeque<BufferedFragment>,
    next_step: Option<Time>,
}

impl LimitedConnection {
    /// Fills the buffer, and returns the bytes that it took. A connection with nothing in it always gets a
    /// turn.
    fn write(&mut self, now: Time, mut bottleneck: Option<&mut Bottleneck>) -> usize {
        let mut written_bytes = 0;
        while self.buffer.is_empty()
            || bottleneck.as_ref().is_none_or(|b| b.busy_until.since(now) < BUFFER_TIME)
        {
            let Some(class) = self.queue.next_class(|_| true) else {
                break;
            };
            let slot = &mut self.under_way[class.index()];
            let batch = slot.get_or_insert_with(|| {
                let batch = self.queue.begin(now, class).expect("a class has a turn only if it has a batch");
                let wire_bytes =
                    batch.messages.iter().map(|m| MESSAGE_HEADER_BYTES + encoded_bytes(&m.0)).sum();
                MessageBatch { wire_bytes, ..batch }
            });
            let (mut bytes, mut crossed_at) = (batch.wire_bytes, now);
            if let Some(b) = &mut bottleneck {
                if class > Class::Small {
                    bytes = bytes.min(b.bytes_per_second / FRAGMENTS_PER_SECOND);
                }
                b.busy_until = b.busy_until.max(now)
                    + Duration::from_micros(to_u64(bytes * 1_000_000 / b.bytes_per_second));
                crossed_at = b.busy_until;
            }
            batch.wire_bytes -= bytes;
            written_bytes += bytes;
            self.queue.advance(now, class, bytes, batch.wire_bytes);
            let lane = batch.lane;
            let messages = slot.take_if(|b| b.wire_bytes == 0).map_or_else(Vec::new, |b| b.messages);
            self.buffer.push_back(BufferedFragment { crossed_at, lane, messages });
        }
        written_bytes
    }
}

/// The links that have a rate.
#[derive(Debug, Default)]
pub(super) struct Bandwidth {
    bottlenecks: Vec<Bottleneck>,
    connections: BTreeMap<(NodeRef, NodeRef), LimitedConnection>,
    carried_bytes: usize,
    backlog_peak_bytes: usize,
}

impl<M: Machine> Cluster<M> {
    /// Makes these directed links share a rate.
    pub fn limit_rate(&mut self, links: BTreeSet<(SocketAddr, SocketAddr)>, bytes_per_second: usize) {
        self.bandwidth.bottlenecks.push(Bottleneck { links, bytes_per_second, busy_until: self.now });
    }

    /// Ends all limits on rates.
    pub fn lift_rate_limits(&mut self) {
        self.bandwidth.bottlenecks.clear();
    }

    /// The bytes that links with a rate have carried.
    pub fn carried_bytes(&self) -> usize {
        self.bandwidth.carried_bytes
    }

    /// The largest backlog that a send queue has had.
    pub fn backlog_peak_bytes(&self) -> usize {
        self.bandwidth.backlog_peak_bytes
    }

    /// Queues a message if its link has a rate, or has had one and is expected to report. Otherwise returns
    /// it.
    pub(super) fn queue_for_link(&mut self, from: NodeRef, to: NodeRef, message: Message) -> Option<Message> {
        let Bandwidth { bottlenecks, connections, .. } = &mut self.bandwidth;
        if !connections.contains_key(&(from, to))
            && !bottlenecks.iter().any(|b| b.links.contains(&(from.addr, to.addr)))
        {
            return Some(message);
        }
        let serial = self.processes.get(&from.id)?.serial;
        if connections.get(&(from, to)).is_none_or(|c| c.serial != serial) {
            let operation_deadline = self.settings.config.operation_deadline;
            let queue = SendQueue::new(QueueLimits { bytes_max: QUEUE_BYTES_MAX, operation_deadline });
            let (under_way, buffer) = Default::default();
            connections
                .insert((from, to), LimitedConnection { serial, queue, under_way, buffer, next_step: None });
        }
        let wire_bytes = size_estimate(&message);
        connections.get_mut(&(from, to))?.queue.push(self.now, message, wire_bytes, ());
        self.schedule_link(from, to, self.now);
        None
    }

    fn schedule_link(&mut self, from: NodeRef, to: NodeRef, at: Time) {
        if let Some(c) =
            self.bandwidth.connections.get_mut(&(from, to)).filter(|c| c.next_step.is_none_or(|t| at < t))
        {
            c.next_step = Some(at);
            self.queue_at(at, Queued::Link { from, to });
        }
    }

    /// Passes on what has crossed the bottleneck, refills the buffer and reports to the sender.
    pub(super) fn step_link(&mut self, from: NodeRef, to: NodeRef) -> Result<(), Violation> {
        let (now, bandwidth) = (self.now, &mut self.bandwidth);
        let Some(c) = bandwidth.connections.get_mut(&(from, to)) else { return Ok(()) };
        if self.processes.get(&from.id).is_none_or(|p| p.serial != c.serial) {
            bandwidth.connections.remove(&(from, to));
            return Ok(());
        } else if c.next_step.take_if(|at| *at <= now).is_none() {
            return Ok(());
        }
        let crossed: Vec<_> =
            core::iter::from_fn(|| c.buffer.pop_front_if(|f| f.crossed_at <= now)).collect();
        let had_backlog = !c.queue.is_empty();
        let bottleneck = bandwidth.bottlenecks.iter_mut().find(|b| b.links.contains(&(from.addr, to.addr)));
        let written_bytes = c.write(now, bottleneck);
        let report = c.queue.report(written_bytes);
        bandwidth.carried_bytes += written_bytes;
        bandwidth.backlog_peak_bytes = bandwidth.backlog_peak_bytes.max(report.backlog_bytes.iter().sum());
        if let Some(at) = c.buffer.front().map(|first| first.crossed_at) {
            self.schedule_link(from, to, at);
        }
        for fragment in crossed {
            // TCP delivers only while its acks return.
            if fragment.messages.is_empty()
                && self.network.passes(from.addr, to.addr)
                && self.network.passes(to.addr, from.addr)
            {
                self.deliver(to, Input::Link { peer: from, event: LinkEvent::Arriving(fragment.lane) })?;
            }
            fragment.messages.into_iter().for_each(|(message, ())| self.transmit(from, to, message));
        }
        if had_backlog {
            self.deliver(from, Input::Link { peer: to, event: LinkEvent::Report(report) })?;
        }
        Ok(())
    }
}
