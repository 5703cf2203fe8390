//! The outbound link to one peer: its connection, its send queue, and the task that reconnects.
//!
//! While the connection is open and the queue is empty, an iteration's messages are encoded into the buffer
//! and written directly. The task writes what the socket does not accept immediately. It also handles large
//! messages, which are encoded on another thread.

use super::connect::{PeerConnection, connect, wait_for_full_mtu};
use super::departed::Departed;
use super::frame::FrameBuffer;
use super::writer::{Writer, split};
use super::{PeerError, PeerInput, PeerInputHandler, Peers};
use crate::memory_budget::Reservation;
use crate::offload;
use crate::task;
use bytes::Buf;
use core::cell::RefCell;
use core::future::pending;
use core::time::Duration;
use messages::api::AddressReport;
use messages::{Message, Trace};
use proto::peer::size_estimate;
use ring::members::Gossip;
use ring::{NodeId, NodeRef};
use std::collections::VecDeque;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use tokio::io::AsyncReadExt;
use tokio::net::tcp::OwnedReadHalf;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};
use tracing::{debug, info, warn};

/// A full-size packet is sent at least this often, to detect a path that has started to drop them.
const FULL_PACKET_INTERVAL: Duration = Duration::from_secs(1);
/// How long a large frame waits for memory that other links hold. The peer of such a link may be paused.
const FRAME_PERMIT_WAIT: Duration = Duration::from_millis(200);
/// A connection that lasted this long resets the reconnect backoff.
const STABLE_AFTER: Duration = Duration::from_secs(1);

/// A queued message and its recipient.
#[derive(Debug)]
struct QueuedMessage {
    to: NodeId,
    size: usize,
    message: Message,
    trace: Option<Trace>,
    /// The memory of a message that is relayed for another node. This node's own share their values with its logs.
    _reservation: Option<Reservation>,
}

/// An established connection. All its unwritten messages are in `frames`.
#[derive(Debug)]
struct OpenConnection {
    peer: NodeRef,
    protocol: u32,
    writer: Writer,
    frames: FrameBuffer,
    has_sent: bool,
    /// The payload of a full-size packet, and when the last one was written.
    packet_bytes: usize,
    packet_at: Instant,
}

impl OpenConnection {
    /// Pads the pending write to a full-size packet if none was sent recently.
    fn pad_if_due(&mut self) {
        let is_full = self.frames.len() >= self.packet_bytes;
        if is_full || self.packet_at.elapsed() >= FULL_PACKET_INTERVAL {
            self.packet_at = Instant::now();
            if !is_full {
                self.frames.pad_to_packet(self.packet_bytes);
            }
        }
    }
}

#[derive(Debug, Default)]
struct LinkState {
    queue: VecDeque<QueuedMessage>,
    /// The estimated size of the queue.
    bytes: usize,
    /// The connection, while its task has nothing to do.
    open: Option<OpenConnection>,
    is_staged: bool,
    is_closed: bool,
}

/// The link to whichever process listens at one address.
#[derive(Debug)]
pub(super) struct Link {
    addr: SocketAddr,
    state: RefCell<LinkState>,
    wake: Notify,
}

/// Starts a link. Its task connects on demand, and exits after the idle timeout.
pub(super) fn start(addr: SocketAddr, peers: &Arc<Peers>, on_input: &PeerInputHandler) -> Rc<Link> {
    let link = Rc::new(Link { addr, state: RefCell::default(), wake: Notify::new() });
    task::spawn_local(run(Rc::clone(&link), Arc::clone(peers), Rc::clone(on_input)));
    link
}

impl Link {
    /// Stages a message. Returns whether it is the first since the last flush.
    pub(super) fn stage(&self, to: NodeId, message: Message, trace: Option<Trace>, peers: &Peers) -> bool {
        let state = &mut *self.state.borrow_mut();
        peers.add_waiting(1);
        let size = size_estimate(&message);
        match &mut state.open {
            Some(open)
                if (to == open.peer.id || to == NodeId::ANY)
                    && state.queue.is_empty()
                    && message.protocol_min() <= open.protocol
                    && !offload::is_large(size) =>
            {
                open.frames.put(&message, trace, peers, open.peer);
            }
            _ => {
                let is_relayed =
                    matches!(&message, Message::Relay { origin, .. } if origin.id != peers.me.id);
                let _reservation = is_relayed.then(|| peers.outbound.charge(size));
                // A ping behind megabytes of entries would make a busy peer look dead.
                let is_urgent = matches!(message, Message::Gossip(Gossip::Ping { .. } | Gossip::Ack { .. }));
                let position =
                    is_urgent.then(|| state.queue.iter().position(|i| offload::is_large(i.size))).flatten();
                state.bytes += size;
                state.queue.insert(
                    position.unwrap_or(state.queue.len()),
                    QueuedMessage { to, size, message, trace, _reservation },
                );
                self.shed_load(state, peers);
            }
        }
        !core::mem::replace(&mut state.is_staged, true)
    }

    /// Trims an overfull queue, the newest large messages first, so that a few values cannot displace control traffic.
    /// The oldest large message stays and does not count, or one above the limit would never be sent.
    fn shed_load(&self, state: &mut LinkState, peers: &Peers) {
        while state.bytes > peers.options.queue_bytes_max && state.queue.len() > 1 {
            let mut large = state.queue.iter().enumerate().filter(|(_, i)| offload::is_large(i.size));
            let (kept, newest) = (
                large.next().map(|(position, i)| (position, i.size)),
                large.next_back().map(|(position, _)| position),
            );
            if state.bytes - kept.map_or(0, |(_, size)| size) <= peers.options.queue_bytes_max {
                break;
            }
            let oldest_small = usize::from(kept.is_some_and(|(position, _)| position == 0));
            let Some(dropped) = state.queue.remove(newest.unwrap_or(oldest_small)) else { break };
            state.bytes -= dropped.size;
            peers.sub_waiting(1);
            debug!(peer = %self.addr, "dropped a message: the peer's send queue is full");
        }
    }

    /// Writes what was staged, and leaves to the task what cannot be written at once.
    pub(super) fn flush(&self, peers: &Peers) {
        let state = &mut *self.state.borrow_mut();
        state.is_staged = false;
        let mut is_done = state.queue.is_empty();
        if let Some(open) = &mut state.open
            && !open.frames.is_empty()
        {
            open.has_sent = true;
            open.pad_if_due();
            let bytes = open.frames.finish();
            // The task detects a broken connection.
            let written = open.writer.try_write(bytes).unwrap_or(0);
            bytes.advance(written);
            if bytes.is_empty() && !open.writer.has_unsent() {
                peers.sub_waiting(open.frames.clear());
            } else {
                is_done = false;
            }
        }
        if !is_done {
            self.wake.notify_one();
        }
    }

    pub(super) fn is_closed(&self) -> bool {
        self.state.borrow().is_closed
    }

    /// Closes the link and drops its queued messages.
    pub(super) fn close(&self, peers: &Peers) {
        let state = &mut *self.state.borrow_mut();
        state.is_closed = true;
        peers.sub_waiting(state.queue.len());
        state.queue.clear();
        state.bytes = 0;
        self.wake.notify_one();
    }

    /// Drops the messages whose recipient fails `should_keep`, and returns those recipients.
    fn retain(&self, peers: &Peers, should_keep: impl Fn(NodeId) -> bool) -> Vec<NodeId> {
        let mut gone = Vec::new();
        let state = &mut *self.state.borrow_mut();
        let before = state.queue.len();
        state.queue.retain(|i| {
            let keep = should_keep(i.to);
            if !keep && i.to != NodeId::ANY && !gone.contains(&i.to) {
                gone.push(i.to);
            }
            keep
        });
        state.bytes = state.queue.iter().map(|i| i.size).sum();
        peers.sub_waiting(before - state.queue.len());
        gone
    }

    /// Waits for a queued message and returns its recipient; `None` if the link has closed.
    async fn next_receiver(&self, idle_after: Duration) -> Option<NodeId> {
        loop {
            {
                let state = self.state.borrow();
                if state.is_closed {
                    return None;
                }
                if let Some(first) = state.queue.front() {
                    return Some(first.to);
                }
            }
            if timeout(idle_after, self.wake.notified()).await.is_err() {
                let state = &mut *self.state.borrow_mut();
                state.is_closed |= state.queue.is_empty();
            }
        }
    }

    /// Dequeues one batch of messages for a connection. Also returns the next recipient if it is another node.
    fn take(&self, open: &OpenConnection, peers: &Peers) -> (Vec<QueuedMessage>, Option<NodeId>) {
        let (peer, bytes_max) = (open.peer.id, peers.options.batch_bytes_max);
        let state = &mut *self.state.borrow_mut();
        let (mut taken, mut size) = (Vec::new(), 0);
        while let Some(first) = state.queue.front() {
            if first.to != peer && first.to != NodeId::ANY {
                return (taken, Some(first.to));
            }
            if size > 0 && size + first.size > bytes_max {
                break;
            }
            let Some(mut item) = state.queue.pop_front() else { break };
            state.bytes -= item.size;
            if !item.message.adapt_to(open.protocol) {
                peers.sub_waiting(1);
                continue;
            }
            size += item.size;
            taken.push(item);
        }
        (taken, None)
    }
}

/// How a connection ended.
enum DisconnectReason {
    /// It broke.
    Broken(String),
    /// The idle timeout expired, or the link was closed.
    Idle,
    /// A message waits for another process at this address.
    OtherReceiver,
    /// Full-size packets pass again.
    MtuRestored,
}

async fn run(link: Rc<Link>, peers: Arc<Peers>, on_input: PeerInputHandler) {
    let options = &peers.options;
    let mut backoff = options.backoff_min;
    let mut failing_since: Option<Instant> = None;
    let mut gone = Departed::default();
    let (mut mtu_limit, mut is_mtu_restored) = (None, false);
    let mut has_stranger = false;
    while let Some(expected) = link.next_receiver(options.idle_after).await {
        if gone.contains(expected) {
            let dropped = link.retain(&peers, |id| !gone.contains(id));
            notify_lost(&link, &on_input, &dropped);
            continue;
        }
        let before = mtu_limit.filter(|_| !core::mem::take(&mut is_mtu_restored));
        match connect_and_report(&link, &peers, &on_input, expected, before, &mut has_stranger).await {
            Ok(connection) => {
                let (since, peer) = (Instant::now(), connection.peer);
                failing_since = None;
                on_input(PeerInput::Protocol(peer, connection.protocol));
                if core::mem::replace(&mut mtu_limit, connection.mtu_limit) != connection.mtu_limit {
                    on_input(PeerInput::PacketSize(peer, mtu_limit));
                }
                if mtu_limit.is_some() {
                    report(&link, &peers, &PeerError::Packets { addr: link.addr, passing: mtu_limit });
                } else if peers.record_problem(link.addr, None)
                    && peers.may_log(link.addr.ip(), "reachable again")
                {
                    info!(peer = %peer, "peer is reachable again");
                }
                match write_all_messages(&link, &peers, &on_input, connection, &gone).await {
                    DisconnectReason::Idle | DisconnectReason::OtherReceiver => {}
                    DisconnectReason::MtuRestored => is_mtu_restored = true,
                    DisconnectReason::Broken(cause) => {
                        debug!(peer = %peer, cause, "connection lost");
                        gone.forget_durable();
                        notify_lost(&link, &on_input, &[peer.id]);
                        // Keep backing off if connections break right after they open.
                        if since.elapsed() > STABLE_AFTER {
                            backoff = options.backoff_min;
                        }
                        sleep(jittered(backoff)).await;
                        backoff = (backoff * 2).min(options.backoff_max);
                    }
                }
            }
            Err(e) => {
                report(&link, &peers, &e);
                if let PeerError::WrongNode { real, .. } = e
                    && expected != NodeId::ANY
                {
                    let dropped = link.retain(&peers, |id| id == real || id == NodeId::ANY);
                    gone.insert(&dropped);
                    notify_lost(&link, &on_input, &dropped);
                    continue;
                }
                notify_lost(&link, &on_input, &[expected]);
                let since = *failing_since.get_or_insert_with(Instant::now);
                if since.elapsed() > options.unreachable_after {
                    link.retain(&peers, |_| false);
                }
                sleep(jittered(backoff)).await;
                backoff = (backoff * 2).min(options.backoff_max);
            }
        }
    }
}

/// Connects, and tells the core what is at the address. `has_stranger` says that the last connection was accepted by
/// something that is no member, so that another accepted connection means nothing before its handshake.
async fn connect_and_report(
    link: &Link,
    peers: &Arc<Peers>,
    on_input: &PeerInputHandler,
    expected: NodeId,
    mtu_limit: Option<u16>,
    has_stranger: &mut bool,
) -> Result<PeerConnection, PeerError> {
    let (report, had_stranger) = (|report| on_input(PeerInput::Address(link.addr, report)), *has_stranger);
    let report_early = |found| {
        if found != AddressReport::Occupied || !had_stranger {
            report(found);
        }
    };
    let result = connect(link.addr, peers, expected, mtu_limit, &report_early).await;
    let is_occupied = result.as_ref().err().is_none_or(PeerError::may_hide_member);
    *has_stranger = !is_occupied && !matches!(result, Err(PeerError::Connect { .. }));
    report(if is_occupied { AddressReport::Occupied } else { AddressReport::Vacant });
    result
}

/// Logs a problem with an address if it has changed, at most once a minute per kind.
fn report(link: &Link, peers: &Peers, problem: &PeerError) {
    if !peers.record_problem(link.addr, Some(problem)) || !peers.may_log(link.addr.ip(), problem.kind()) {
        return;
    }
    match problem {
        PeerError::WrongNode { .. } | PeerError::Connect { .. } => info!(peer = %link.addr, "{problem}"),
        PeerError::Closed { .. }
        | PeerError::Silent { .. }
        | PeerError::RingName { .. }
        | PeerError::Duplicate { .. }
        | PeerError::Itself { .. }
        | PeerError::NotKvnode { .. }
        | PeerError::Malformed { .. }
        | PeerError::Version { .. }
        | PeerError::Packets { .. }
        | PeerError::Security { .. }
        | PeerError::Refused { .. } => warn!(peer = %link.addr, fix = problem.fix(), "{problem}"),
    }
}

/// Reports the lost connection to the core. Messages sent to an address alone have no node to report.
fn notify_lost(link: &Link, on_input: &PeerInputHandler, ids: &[NodeId]) {
    for id in ids.iter().filter(|id| **id != NodeId::ANY) {
        on_input(PeerInput::Lost(NodeRef { id: *id, addr: link.addr }));
    }
}

/// A random time between half of `pause` and all of it, so that nodes do not reconnect in lockstep.
fn jittered(pause: Duration) -> Duration {
    let half = pause / 2;
    let random = getrandom::u32().unwrap_or(u32::MAX / 2);
    half + half.mul_f64(f64::from(random) / f64::from(u32::MAX))
}

/// Writes queued messages until the connection ends.
async fn write_all_messages(
    link: &Link,
    peers: &Arc<Peers>,
    on_input: &PeerInputHandler,
    connection: PeerConnection,
    gone: &Departed,
) -> DisconnectReason {
    let options = &peers.options;
    let PeerConnection { stream, peer, protocol, packet_bytes, mtu_limit } = connection;
    let (mut reader, writer) = split(stream);
    let ended = wait_for_end(&mut reader);
    let idle = sleep(options.idle_after);
    let wider = async {
        match mtu_limit {
            Some(_) => wait_for_full_mtu(link.addr, peers, peer.id).await,
            None => pending().await,
        }
    };
    tokio::pin!(ended, idle, wider);
    let packet_at = Instant::now();
    let mut open = OpenConnection {
        peer,
        protocol,
        writer,
        frames: FrameBuffer::default(),
        has_sent: false,
        packet_bytes,
        packet_at,
    };
    loop {
        let (items, other) = link.take(&open, peers);
        if !items.is_empty() || !open.frames.is_empty() || open.writer.has_unsent() {
            let size = items.iter().map(|i| i.size).sum();
            let waiting = open.frames.messages() + items.len();
            let frame_permit = async {
                if offload::is_large(size) {
                    Some(peers.outbound.acquire_within(size, FRAME_PERMIT_WAIT).await)
                } else {
                    None
                }
            };
            let frame_permit = tokio::select! {
                frame_permit = frame_permit => frame_permit,
                cause = &mut ended => {
                    peers.sub_waiting(waiting);
                    return DisconnectReason::Broken(cause);
                }
            };
            open.frames = encoded(open.frames, items, size, peers, peer).await;
            open.has_sent = true;
            let written = tokio::select! {
                done = open.writer.write_all(open.frames.finish()) => done.map_err(|e| e.to_string()),
                cause = &mut ended => Err(cause),
            };
            peers.sub_waiting(open.frames.clear());
            drop(frame_permit);
            if let Err(cause) = written {
                return DisconnectReason::Broken(cause);
            }
            continue;
        }
        if other.is_some_and(|id| gone.contains(id)) {
            // Members occasionally still address a dead process. Keep the connection to its successor.
            let dropped = link.retain(peers, |id| !gone.contains(id));
            notify_lost(link, on_input, &dropped);
            continue;
        }
        if other.is_some() {
            return DisconnectReason::OtherReceiver;
        }
        if link.is_closed() {
            return DisconnectReason::Idle;
        }
        link.state.borrow_mut().open = Some(open);
        let (mut cause, mut is_idle, mut is_mtu_restored) = (None, false, false);
        tokio::select! {
            () = link.wake.notified() => {}
            () = &mut wider => is_mtu_restored = true,
            end = &mut ended => cause = Some(end),
            () = &mut idle => is_idle = true,
        }
        // Only this task ever takes the connection.
        let Some(back) = link.state.borrow_mut().open.take() else { return DisconnectReason::Idle };
        open = back;
        if let Some(cause) = cause {
            peers.sub_waiting(open.frames.messages());
            return DisconnectReason::Broken(cause);
        }
        if is_mtu_restored {
            peers.sub_waiting(open.frames.messages());
            return DisconnectReason::MtuRestored;
        }
        if is_idle {
            if !open.has_sent {
                return DisconnectReason::Idle;
            }
            open.has_sent = false;
            idle.as_mut().reset(Instant::now() + options.idle_after);
        }
    }
}

/// Appends `items` to `frames`, on a blocking thread if they are large.
async fn encoded(
    mut frames: FrameBuffer,
    items: Vec<QueuedMessage>,
    size: usize,
    peers: &Arc<Peers>,
    peer: NodeRef,
) -> FrameBuffer {
    let peers = Arc::clone(peers);
    if offload::is_large(size) {
        frames.reserve(size);
    }
    let encode = move || {
        items.iter().for_each(|i| frames.put(&i.message, i.trace, &peers, peer));
        frames
    };
    offload::run_blocking_if_large(size, encode).await
}

/// The peer sends nothing after the handshake. Reading only detects that the connection has closed.
async fn wait_for_end(reader: &mut OwnedReadHalf) -> String {
    let mut ignored = [0u8; 64];
    loop {
        match reader.read(&mut ignored).await {
            Ok(0) => return "the peer closed it".to_owned(),
            Ok(_) => {}
            Err(e) => return e.to_string(),
        }
    }
}
