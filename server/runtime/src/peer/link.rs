//! The outbound link to one address: its connection, and the task that reconnects.
//!
//! An iteration of the event loop *stages* its messages, and then writes them directly in a flush. The task
//! writes what the socket did not accept then, and reports to the core. The send queue is dropped with its
//! connection, since the protocols have to recover from what a broken connection has lost anyway.
//!
//! A connection reaches one node, but messages may be for other nodes that had or have the address. A message
//! without a connection to its recipient is *held*. The task connects for the oldest held message, and drops
//! those whose recipient turns out not to be there (`departed`). The recipient `NodeId::ANY` stands for
//! whichever node is at the address.
//!
//! If full-size packets get lost on the path, a connection uses smaller ones (`mtu_limit`), and is replaced
//! once they pass again.

use super::connect::{PeerConnection, connect, wait_for_full_mtu};
use super::departed::Departed;
use super::sender::{Attachment, Sender};
use super::{PeerError, PeerInput, PeerInputHandler, Peers, token};
use crate::node_tls::RotationWatch;
use crate::task;
use core::cell::RefCell;
use core::future::pending;
use core::time::Duration;
use messages::api::AddressReport;
use messages::link::LinkEvent;
use messages::link::queue::QueueLimits;
use messages::link::size::size_estimate;
use messages::{Message, Trace};
use ring::backoff::Backoff;
use ring::{NodeId, NodeRef};
use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use tokio::net::TcpStream;
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use tracing::{debug, info, warn};

/// A connection that lasted this long resets the reconnect backoff.
const STABLE_AFTER: Duration = Duration::from_secs(1);
/// How often a backlog that does not change is reported.
const BACKLOG_REPORT_INTERVAL: Duration = Duration::from_millis(100);
/// After a rotation of the secret, a connection has this long to write its backlog.
const ROTATION_DRAIN_MAX: Duration = Duration::from_secs(1);

/// A message that waits for a connection to its recipient.
#[derive(Debug)]
struct HeldMessage {
    to: NodeId,
    wire_bytes: usize,
    message: Message,
    attachment: Attachment,
}

#[derive(Debug, Default)]
struct LinkState {
    held: VecDeque<HeldMessage>,
    held_bytes: usize,
    /// The connection, with its send queue.
    open: Option<Sender>,
    /// This link's part of [`Peers::waiting`].
    waiting: usize,
    /// Whether a message was staged since the last flush.
    is_staged: bool,
    is_closed: bool,
}

impl LinkState {
    /// Queues a message on the connection if that reaches its recipient, and otherwise holds it. Beyond the
    /// size limit, the oldest held messages are dropped.
    fn push(&mut self, next: HeldMessage, peers: &Peers) {
        if let Some(open) = self.open.as_mut().filter(|open| open.reaches(next.to)) {
            return open.push(next.message, next.wire_bytes, next.attachment);
        }
        self.held_bytes += next.wire_bytes;
        self.held.push_back(next);
        let bytes_max = peers.options.queue_bytes_max;
        while let Some(oldest) = self.held.pop_front_if(|m| self.held_bytes - m.wire_bytes > bytes_max) {
            self.held_bytes -= oldest.wire_bytes;
        }
    }

    fn recount(&mut self, peers: &Peers) {
        let waiting = self.held.len() + self.open.as_ref().map_or(0, Sender::waiting);
        peers.replace_waiting(core::mem::replace(&mut self.waiting, waiting), waiting);
    }
}

/// The link to whichever process listens at one address.
#[derive(Debug)]
pub(super) struct Link {
    pub(super) addr: SocketAddr,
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
        let has_bypassed = self.try_bypass(to, &message, trace, peers);
        let state = &mut *self.state.borrow_mut();
        if !has_bypassed {
            let wire_bytes = size_estimate(&message);
            // A message that this node only relays for another is charged to the budget for outbound frames.
            let is_relayed = matches!(&message, Message::Relay { origin, .. } if origin.id != peers.me.id);
            let attachment =
                Attachment { trace, _grant: is_relayed.then(|| peers.outbound.charge(wire_bytes)) };
            state.push(HeldMessage { to, wire_bytes, message, attachment }, peers);
            state.recount(peers);
        }
        !core::mem::replace(&mut state.is_staged, true)
    }

    /// Encodes a message into the write buffer if it need not queue, and returns whether it did. A flush has
    /// to follow.
    pub(super) fn try_bypass(
        &self,
        to: NodeId,
        message: &Message,
        trace: Option<Trace>,
        peers: &Peers,
    ) -> bool {
        let state = &mut *self.state.borrow_mut();
        let bypasses = state
            .open
            .as_mut()
            .is_some_and(|open| open.reaches(to) && open.try_bypass(message, trace, peers));
        if bypasses {
            state.recount(peers);
        }
        bypasses
    }

    /// Writes what was staged, and leaves to the task what cannot be written at once.
    pub(super) fn flush(&self, peers: &Peers) {
        let state = &mut *self.state.borrow_mut();
        state.is_staged = false;
        // A write error is only passed to the task as a wakeup: its own write then finds the connection
        // broken.
        let is_done =
            state.open.as_mut().is_some_and(|open| open.write(peers).is_ok() && !open.is_report_due);
        state.recount(peers);
        if !is_done || state.waiting > 0 {
            self.wake.notify_one();
        }
    }

    pub(super) fn is_closed(&self) -> bool {
        self.state.borrow().is_closed
    }

    /// Closes the link and drops its queued messages.
    pub(super) fn close(&self, peers: &Peers) {
        let old = self.state.replace(LinkState { is_closed: true, ..LinkState::default() });
        peers.replace_waiting(old.waiting, 0);
        self.wake.notify_one();
    }

    /// Replaces the connection, and gives a new one the messages that were held for it.
    fn set_open(&self, open: Option<Sender>, peers: &Peers) {
        let state = &mut *self.state.borrow_mut();
        (state.open, state.held_bytes) = (open.filter(|_| !state.is_closed), 0);
        core::mem::take(&mut state.held).into_iter().for_each(|held| state.push(held, peers));
        state.recount(peers);
    }

    /// Drops the held messages whose recipient fails `should_keep`, and returns those recipients.
    fn retain(&self, peers: &Peers, should_keep: impl Fn(NodeId) -> bool) -> Vec<NodeId> {
        let mut gone = Vec::new();
        let state = &mut *self.state.borrow_mut();
        state.held.retain(|i| {
            let keep = should_keep(i.to);
            if !keep && i.to != NodeId::ANY && !gone.contains(&i.to) {
                gone.push(i.to);
            }
            keep
        });
        state.held_bytes = state.held.iter().map(|i| i.wire_bytes).sum();
        state.recount(peers);
        gone
    }

    /// Waits for a held message and returns its recipient; `None` if the link has closed.
    async fn next_receiver(&self, idle_after: Duration) -> Option<NodeId> {
        loop {
            {
                let state = self.state.borrow();
                if state.is_closed {
                    return None;
                }
                if let Some(first) = state.held.front() {
                    return Some(first.to);
                }
            }
            if timeout(idle_after, self.wake.notified()).await.is_err() {
                let state = &mut *self.state.borrow_mut();
                state.is_closed |= state.held.is_empty();
            }
        }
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
    /// A secret was promoted or retired, so both sides have to present their certificates again.
    Rotated,
}

/// The link's task. Until the link closes, it connects to the recipient of the oldest held message, writes
/// while that connection lasts, and backs off after failures. If those last for `unreachable_after`, it drops
/// all held messages.
async fn run(link: Rc<Link>, peers: Arc<Peers>, on_input: PeerInputHandler) {
    let options = &peers.options;
    let mut backoff = Backoff::new(options.backoff_min, options.backoff_max);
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
        // The connection starts with the last MTU limit, unless full-size packets have passed since.
        let before = mtu_limit.filter(|_| !core::mem::take(&mut is_mtu_restored));
        let rotations = RotationWatch::new(peers.secure());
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
                // A peer that has proved no token is disconnected once this node requires one.
                let refused = token::until_refused(&peers, connection.is_proved);
                let reason = tokio::select! {
                    biased;
                    () = refused => DisconnectReason::Broken("the peer has proved no token".to_owned()),
                    reason = write_all_messages(&link, &peers, &on_input, connection, &gone, rotations) => reason,
                };
                link.set_open(None, &peers);
                match reason {
                    DisconnectReason::Idle | DisconnectReason::OtherReceiver | DisconnectReason::Rotated => {}
                    DisconnectReason::MtuRestored => is_mtu_restored = true,
                    DisconnectReason::Broken(cause) => {
                        debug!(peer = %peer, cause, "connection lost");
                        // The process at the address may have ended, so any durable node may be there next.
                        gone.forget_durable();
                        notify_lost(&link, &on_input, &[peer.id]);
                        // Keep backing off if connections break right after they open.
                        if since.elapsed() > STABLE_AFTER {
                            backoff.reset();
                        }
                        sleep(jittered(backoff.next_delay())).await;
                    }
                }
            }
            Err(e) => {
                report(&link, &peers, &e);
                // Another node has answered. Its messages can go out at once, and all other recipients are
                // gone.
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
                sleep(jittered(backoff.next_delay())).await;
            }
        }
    }
}

/// Connects, and tells the core what is at the address. An address is normally reported as occupied as soon
/// as it accepts the connection. `has_stranger` says that the last connection was accepted by something that
/// is no member. The report then waits for the result of the handshake.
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
    // These errors show that something at the address has answered, and that it is no member. `Closed` is not
    // among them, because a proxy in front of a node that is cut off closes its connections too.
    if let Err(
        PeerError::Connect { is_refused: true, .. }
        | PeerError::NotKvnode { .. }
        | PeerError::RingName { .. }
        | PeerError::Itself { .. },
    ) = result
    {
        report(AddressReport::Refused);
    }
    // Handshakes with a ring have failed ever since this node started, as with other security settings.
    if result.is_err() && peers.lockout().is_some() {
        report(AddressReport::LockedOut);
    }
    result
}

/// Logs a problem with an address if it has changed, at most once a minute per kind.
fn report(link: &Link, peers: &Peers, problem: &PeerError) {
    if !peers.record_problem(link.addr, Some(problem)) || !peers.may_log(link.addr.ip(), problem.kind()) {
        return;
    }
    if matches!(problem, PeerError::WrongNode { .. } | PeerError::Connect { .. }) {
        info!(peer = %link.addr, "{problem}");
    } else {
        warn!(peer = %link.addr, fix = problem.fix(), "{problem}");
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
    rand::random_range(pause / 2..=pause)
}

/// Writes queued messages until the connection ends.
async fn write_all_messages(
    link: &Link,
    peers: &Arc<Peers>,
    on_input: &PeerInputHandler,
    connection: PeerConnection,
    gone: &Departed,
    mut rotations: RotationWatch,
) -> DisconnectReason {
    let options = &peers.options;
    let (peer, mtu_limit) = (connection.peer, connection.mtu_limit);
    let limits =
        QueueLimits { bytes_max: options.queue_bytes_max, operation_deadline: options.operation_deadline };
    let sender = Sender::new(connection, limits);
    let socket = Rc::clone(&sender.writer.socket);
    link.set_open(Some(sender), peers);
    let (ended, idle) = (wait_for_end(&socket), sleep(options.idle_after));
    let wider = async {
        match mtu_limit {
            Some(_) => wait_for_full_mtu(link.addr, peers, peer.id).await,
            None => pending().await,
        }
    };
    let (rotated, mut rotated_at) = (rotations.next(), None::<Instant>);
    tokio::pin!(ended, idle, wider, rotated);
    // The sender's jobs that encode frames in the background, and the frame that one has just finished.
    let (mut encoding, mut encoded) = (JoinSet::new(), None);
    let (mut is_mtu_restored, mut is_stalled) = (false, false);
    loop {
        let (report, wants_write, is_drained, written_at) = {
            let state = &mut *link.state.borrow_mut();
            let Some(open) = &mut state.open else { return DisconnectReason::Idle };
            encoded.take().into_iter().for_each(|frame| open.on_encoded(frame));
            if let Err(e) = open.write(peers) {
                return DisconnectReason::Broken(e.to_string());
            }
            for job in open.jobs.drain(..) {
                encoding.spawn_local(job.run(Arc::clone(peers)));
            }
            open.is_report_due |= core::mem::take(&mut is_stalled);
            (open.take_report(), open.wants_write(), open.waiting() == 0, open.written_at)
        };
        report.into_iter().for_each(|report| on_input(PeerInput::Link(peer, LinkEvent::Report(report))));
        // Held messages are for another node than the connected one, usually for a dead process that had the
        // address. They are dropped if that node is known to be gone, or if the connection is busy writing.
        // Otherwise the link reconnects to look for that node, once the send queue has drained.
        let is_gone = |id| gone.contains(id) || !is_drained && written_at.elapsed() < BACKLOG_REPORT_INTERVAL;
        notify_lost(link, on_input, &link.retain(peers, |id| !is_gone(id)));
        if is_drained && !link.state.borrow().held.is_empty() {
            return DisconnectReason::OtherReceiver;
        } else if is_drained && is_mtu_restored {
            return DisconnectReason::MtuRestored;
        } else if is_drained && rotated_at.is_some() {
            return DisconnectReason::Rotated;
        } else if rotated_at.is_some_and(|at| at.elapsed() > ROTATION_DRAIN_MAX) {
            return DisconnectReason::Broken("the secret was rotated".to_owned());
        } else if is_drained && idle.is_elapsed() {
            if written_at.elapsed() >= options.idle_after {
                return DisconnectReason::Idle;
            }
            idle.as_mut().reset(written_at + options.idle_after);
        }
        // A write may have stopped at its own limit, with room left in the socket. Other tasks run first.
        let writable = async {
            tokio::task::yield_now().await;
            socket.writable().await
        };
        tokio::select! {
            () = link.wake.notified() => {}
            _ = writable, if wants_write => {}
            Some(frame) = encoding.join_next() => match frame {
                Ok(frame) => encoded = Some(frame),
                Err(e) => return DisconnectReason::Broken(e.to_string()),
            },
            () = sleep(BACKLOG_REPORT_INTERVAL), if !is_drained => is_stalled = true,
            () = &mut wider, if !is_mtu_restored => is_mtu_restored = true,
            _ = &mut rotated, if rotated_at.is_none() => rotated_at = Some(Instant::now()),
            cause = &mut ended => return DisconnectReason::Broken(cause),
            () = &mut idle, if is_drained => {}
        }
    }
}

/// The peer sends nothing after the handshake. Reading only detects that the connection has closed.
async fn wait_for_end(socket: &TcpStream) -> String {
    loop {
        match socket.readable().await.and_then(|()| socket.try_read(&mut [0; 64])) {
            Ok(0) => return "the peer closed it".to_owned(),
            Err(e) if e.kind() != io::ErrorKind::WouldBlock => return e.to_string(),
            Ok(_) => tokio::task::yield_now().await,
            Err(_) => {}
        }
    }
}
