//! The event loop: owns a node's core. Its thread also serves all sockets, unless there are IO threads for
//! the clients (`client_threads`), and with them one for the peers (`crate::peer`).
//!
//! A task on that thread passes its input straight to the core, without a channel or a thread hop.
//! After all runnable tasks have run, the loop runs one iteration and executes every pending effect. Inputs
//! that arrived together are therefore batched: one Accept, one leadership check and one write per peer.
//!
//! Invariants:
//! 1. Only the loop's thread touches the core. Nothing on it blocks on a socket, a disk, a client or a
//!    long-held lock, and slow work is offloaded (`crate::offload`).
//! 2. The time passed to the core is monotonic.
//! 3. Every request completes exactly once: with the core's reply, at its deadline, or when the loop stops.
//! 4. Each iteration bounds the number of client requests and the time spent on them, so peers never starve.
//! 5. Outgoing peer messages never wait for a socket or a timer. At most they wait for the iterations that
//!    start within `BATCH_TIME_MAX`, plus one.
//! 6. While several tenants are active, their operations reach the core through `fair_queue`.

mod admission;
mod client_threads;
mod clock;
mod core_handle;
mod fair_queue;
mod io_loop;
mod iteration_meter;
mod key_sampling;
mod thread;
mod waiter;
mod window;

use crate::budget::{Account, Class, Grant, Tenant, wait_max};
use crate::peer::{PeerInput, PeerInputHandler, Peers, Transport, TransportHandle};
use crate::resident::ResidentWatch;
use crate::wal::{BatchSender, WalInput};
use admission::RequestAdmission;
use clock::CachedClock;
use core::cell::{Cell, RefCell};
use core::future::poll_fn;
use core::ops::RangeInclusive;
use core::task::{Poll, Waker};
use core::time::Duration;
use dht::{Core, PREFETCHED_MESSAGES_MAX};
use fair_queue::{FairQueue, Turn};
use io_loop::ReplySender;
use iteration_meter::{IterationMeter, thread_cpu_time};
use messages::compat::Protocol;
use messages::counters::MessageKind;
use messages::{Effect, Event, Failure, Message, Reply, Request, RequestId, Trace};
use platform::Alarm;
use ring::{NodeRef, Time};
use rustc_hash::FxHashMap;
use std::collections::{BTreeSet, VecDeque};
use std::rc::{Rc, Weak};
use std::sync::Arc;
use telemetry::metrics::outcome;
use telemetry::recent::RecentActivity;
use telemetry::traces::Tracer;
use tokio::sync::mpsc;
use tracing::warn;
use waiter::{ReplyHandler, ReplyWaiter, Submission, operation_kind, takes_turns};

pub use admission::AdmissionTicket;
pub use client_threads::ClientThreads;
pub use clock::Clock;
pub use core_handle::CoreHandle;
pub use thread::{ClientListener, LoopSetup, LoopThread, run, start};
pub use waiter::{DeadlineExpired, PROBE_KEY, ReplyCallback};

/// With this many operations in flight, consecutive iterations share their packets to peers. With fewer, no
/// more input is likely to arrive; with more, packets are full anyway.
const BATCHING_OPERATIONS: RangeInclusive<usize> = 3..=64;
/// The longest time over which iterations share packets.
const BATCH_TIME_MAX: Duration = Duration::from_micros(400);
/// The alarm wakes the loop for its next timeout. If that timeout moves later by at least this much, the
/// alarm is re-armed, at most [`REARMS_MAX`] times per such period.
const EARLY_MIN: Duration = Duration::from_millis(10);
/// On an idle node every ping reply moves the next timeout, and answered pings should cause no wakeup.
const REARMS_MAX: usize = 4;
/// Messages from the node to itself that are handled per iteration.
const SELF_MESSAGES_PER_ITERATION_MAX: usize = 512;

struct LoopState {
    core: Box<dyn Core>,
    transport: TransportHandle,
    wal: Option<BatchSender>,
    /// The memory of the WAL batch that is being written.
    wal_grant: Grant,
    /// How much of its deadline an operation may spend in this node's queues.
    wait_max: Duration,
    events: mpsc::Sender<Event>,
    waiters: FxHashMap<RequestId, ReplyWaiter>,
    /// How many of the waiters wait for an operation, as opposed to a watch or an administrative request.
    operations: usize,
    deadlines: BTreeSet<(Time, RequestId)>,
    fair_queue: FairQueue<Request>,
    /// Operations that found their tenant's queue full, or waited in it for too long. The next iteration
    /// answers them.
    refused: Vec<RequestId>,
    tracer: Option<Tracer>,
    meter: IterationMeter,
    /// Watches the process's resident size, and decides when to defragment and to shrink queues.
    resident: ResidentWatch,
    request_last: u64,
    /// The core's messages to its own node, which it gets in a later iteration.
    to_self: VecDeque<(Message, Option<Trace>)>,
}

struct Inner {
    clock: CachedClock,
    peers: Arc<Peers>,
    recent: Arc<RecentActivity>,
    state: RefCell<LoopState>,
    /// This iteration's replies, which are delivered after its peer messages.
    replies: RefCell<Vec<(RequestId, Reply)>>,
    /// The core has received input since the last iteration.
    is_due: Cell<bool>,
    /// Wakes the task that runs the iterations.
    driver: RefCell<Option<Waker>>,
    admission: RefCell<RequestAdmission>,
    io_threads: RefCell<Vec<ReplySender>>,
}

/// A handle to the event loop for tasks on its thread. Clones share the loop.
#[derive(Clone)]
struct EventLoop(Rc<Inner>);

impl EventLoop {
    fn new(
        core: Box<dyn Core>,
        clock: Clock,
        peers: &Arc<Peers>,
        events: mpsc::Sender<Event>,
        tracer: Option<Tracer>,
        recent: Arc<RecentActivity>,
        wal: Option<BatchSender>,
    ) -> EventLoop {
        peers.set_ring_level(core.ring_level());
        EventLoop(Rc::new_cyclic(|inner| {
            let on_input = EventLoop::peer_input_handler(Weak::clone(inner));
            let (operations_max, operation_deadline) = core.operation_limits();
            let wait_max = wait_max(operation_deadline);
            let state = LoopState {
                core,
                transport: TransportHandle::Direct(Transport::new(Arc::clone(peers), on_input)),
                wal,
                events,
                waiters: FxHashMap::default(),
                operations: 0,
                deadlines: BTreeSet::new(),
                fair_queue: FairQueue::new(operations_max, wait_max),
                wait_max,
                wal_grant: Account::of_node(peers.budget()).grant(Class::Wal),
                refused: Vec::new(),
                tracer,
                meter: IterationMeter::new(clock.now(), thread_cpu_time()),
                resident: ResidentWatch::default(),
                request_last: 0,
                to_self: VecDeque::new(),
            };
            Inner {
                clock: CachedClock::new(clock),
                replies: RefCell::default(),
                peers: Arc::clone(peers),
                recent,
                state: RefCell::new(state),
                is_due: Cell::new(true),
                driver: RefCell::new(None),
                admission: RefCell::default(),
                io_threads: RefCell::default(),
            }
        }))
    }

    #[inline]
    fn now(&self) -> Time {
        self.0.clock.now()
    }

    /// The time of the latest input or iteration. Does not read the clock.
    #[inline]
    fn cached_now(&self) -> Time {
        self.0.clock.cached()
    }

    /// Schedules an iteration for after the runnable tasks have run.
    fn schedule_iteration(&self) {
        if !self.0.is_due.replace(true)
            && let Some(driver) = &*self.0.driver.borrow()
        {
            driver.wake_by_ref();
        }
    }

    fn peer_input_handler(inner: Weak<Inner>) -> PeerInputHandler {
        Rc::new(move |input| {
            if let Some(inner) = inner.upgrade() {
                EventLoop(inner).on_peer_input(input);
            }
        })
    }

    /// Passes input from the peer transport to the core.
    fn on_peer_input(&self, input: PeerInput) {
        let now = self.now();
        let state = &mut *self.0.state.borrow_mut();
        match input {
            PeerInput::Messages { from, ring, messages, traces, .. } => {
                let mut traces = traces.into_iter().peekable();
                let mut messages = messages.into_iter();
                for i in 0..messages.len() {
                    if i.is_multiple_of(PREFETCHED_MESSAGES_MAX) {
                        state
                            .core
                            .prefetch(&messages.as_slice()[..messages.len().min(PREFETCHED_MESSAGES_MAX)]);
                    }
                    // The message is examined in place. One that is borrowed after a move would be copied
                    // once more.
                    let next = &messages.as_slice()[0];
                    self.0.peers.traffic().received(MessageKind::of(next));
                    // From another ring, the core accepts only a few messages, such as a request to join.
                    let is_accepted = state.core.accepts(ring, next);
                    let trace = traces.next_if(|(traced, _)| *traced == i);
                    if !is_accepted {
                        messages.next();
                        continue;
                    }
                    let Some(message) = messages.next() else { break };
                    match trace {
                        Some((_, trace)) => state.handle_traced(&self.0.clock, from, message, trace),
                        None => state.core.handle_message(now, from, message),
                    }
                }
            }
            PeerInput::Protocol(peer, protocol) => {
                state.core.handle_peer_protocol(peer, Protocol::from_number(protocol))
            }
            PeerInput::Activity(peer) => state.core.handle_peer_activity(now, peer),
            PeerInput::Link(peer, event) => state.core.handle_link(now, peer, event),
            PeerInput::Lost(peer) => state.core.handle_connection_lost(now, peer),
            PeerInput::Address(addr, report) => state.core.handle_address(now, addr, report),
            PeerInput::PacketSize(peer, bytes) => state.core.handle_packet_size(peer, bytes),
        }
        self.schedule_iteration();
    }

    /// Passes input from the WAL's writer to the core.
    fn on_wal_input(&self, input: WalInput) {
        let now = self.now();
        let LoopState { core, wal_grant, .. } = &mut *self.0.state.borrow_mut();
        match input {
            WalInput::Synced(end_position) => {
                wal_grant.force(0);
                core.handle_synced(now, end_position);
            }
            WalInput::DiskFull(is_full) => core.set_disk_full(is_full),
            WalInput::Space(space) => core.set_wal_space(space),
            WalInput::Damaged(last_batch) => core.rewrite_wal(last_batch),
            WalInput::Scrubbed { has_damage } => core.handle_scrubbed(has_damage),
            WalInput::DiskGone => core.set_disk_gone(),
        }
        self.schedule_iteration();
    }

    /// Starts a request, or queues it for its tenant's turn. The caller has just read the clock.
    fn submit(&self, submission: Submission, handler: ReplyHandler) {
        let (Submission { request, tenant, parent, began, waited, unread, timeout }, now) =
            (submission, self.cached_now());
        self.0.admission.borrow_mut().record_requests(now, 1);
        let operation = operation_kind(&request);
        // This samples the request for the statistics of hot keys. `compared` is a key that a failed
        // comparison would be blamed on.
        let compared =
            operation.and_then(|kind| key_sampling::record_keys(&self.0.recent.hot, &request, kind));
        let state = &mut *self.0.state.borrow_mut();
        state.request_last += 1;
        let id = RequestId(state.request_last);
        let tracer = state.tracer.as_mut();
        let span = tracer.zip(operation).and_then(|(t, kind)| t.begin_operation(kind, parent, began));
        let deadline = timeout.map(|d| began + d);
        if let Some(at) = deadline {
            state.deadlines.insert((at, id));
        }
        // The time that the call has already waited in queues counts as part of the operation.
        let began = Time(began.0.saturating_sub((Time(0) + waited).0));
        state.operations += usize::from(operation.is_some());
        let (handler, span) = (Some(handler), span.map(Box::new));
        let waiter = ReplyWaiter { handler, place: None, began, unread, operation, deadline, span, compared };
        let tenant = tenant.filter(|_| takes_turns(&request, operation));
        match tenant {
            // `arrive` is false if the operation has to wait, and `push` if the tenant's queue is full.
            Some(tenant) if !state.fair_queue.arrive(now, tenant) => {
                state.waiters.insert(id, waiter);
                if !state.fair_queue.push(began, tenant, id, request) {
                    state.refused.push(id);
                }
            }
            _ => state.start_request(now, tenant, id, request, waiter),
        }
        self.schedule_iteration();
    }

    /// Starts the waiting operations whose turn it is, within the iteration's budget. Returns whether it did
    /// anything.
    fn start_waiting(&self) -> bool {
        let state = &mut *self.0.state.borrow_mut();
        if state.fair_queue.next_timeout().is_none() {
            return false;
        }
        let began = self.now();
        let mut turns = 0;
        while admission::is_within_budget(turns, self.now().since(began))
            && let Some(turn) = state.fair_queue.pop(self.cached_now())
        {
            turns += 1;
            match turn {
                Turn::Start(id, tenant, request) if state.waiters[&id].handler.is_some() => {
                    let waiter =
                        state.waiters.remove(&id).expect("a request has its waiter until it is answered");
                    state.start_request(self.cached_now(), Some(tenant), id, request, waiter);
                }
                // An operation without a handler has passed its deadline, and is not started any more.
                Turn::Start(id, ..) | Turn::Refuse(id) => state.refused.push(id),
            }
        }
        turns > 0
    }

    /// Runs an iteration whenever one is due. Never returns.
    async fn drive(&self, alarm: Alarm) {
        // When the alarm fires next, and the last few times at which it was armed.
        let mut armed: Option<Time> = None;
        let mut sets = VecDeque::from([Time(0); REARMS_MAX]);
        let inner = &*self.0;
        inner.driver.replace(Some(poll_fn(|context| Poll::Ready(context.waker().clone())).await));
        loop {
            let has_fired = self.wait_until_due(&alarm).await;
            self.run_batch().await;
            // If the peers have a thread of their own, the core must not produce more than that can send.
            inner.peers.from_core.wait_for_room().await;
            let now = self.cached_now();
            armed.take_if(|at| has_fired || *at <= now);
            // An early wakeup is cheaper than re-arming in every iteration, unless iterations are rare.
            let may_set = sets.front().is_none_or(|set| now.since(*set) >= EARLY_MIN);
            // An alarm that is set for `at` is re-armed if `due` is before that, or far enough after it.
            let is_early = |due: Time, at: Time| due < at || due.since(at) >= EARLY_MIN && may_set;
            // Timeouts in the same millisecond share one iteration.
            let step_us = if inner.state.borrow().core.needs_exact_timeout() { 1 } else { 1000 };
            let rounded = |due: Time| Time::from_micros(due.0.next_multiple_of(step_us));
            if let Some(due) = inner.state.borrow().next_timeout().map(rounded)
                && armed.is_none_or(|armed| is_early(due, armed))
            {
                armed = Some(due);
                sets.pop_front();
                sets.push_back(now);
                alarm.set(due.since(self.now())).expect("a timer accepts any duration");
            }
        }
    }

    /// Waits until an iteration is due and the runnable tasks have run. Returns whether the alarm fired.
    async fn wait_until_due(&self, alarm: &Alarm) -> bool {
        let (mut has_fired, mut has_waited) = (false, false);
        poll_fn(|context| {
            has_fired |= alarm.poll_fired(context).expect("a timer can be read");
            if has_fired || self.0.is_due.get() {
                if has_waited {
                    return Poll::Ready(has_fired);
                }
                // Even an iteration that is due yields once, so that the runnable tasks add their input.
                context.waker().wake_by_ref();
            }
            has_waited = true;
            Poll::Pending
        })
        .await
    }

    /// Runs one or more iterations. With several clients, more input has usually arrived by the end of one,
    /// so the sockets are polled again without blocking, and each peer gets the combined output in one
    /// packet.
    async fn run_batch(&self) {
        let inner = &*self.0;
        let (began, is_busy) = (self.now(), BATCHING_OPERATIONS.contains(&inner.state.borrow().operations));
        inner.state.borrow_mut().process_due(began, inner.peers.me());
        let mut now = began;
        loop {
            self.iterate(now, is_busy && now.since(began) < BATCH_TIME_MAX);
            if !inner.state.borrow().transport.has_staged() {
                return;
            }
            tokio::task::yield_now().await;
            if !inner.is_due.get() {
                return inner.state.borrow_mut().transport.flush();
            }
            now = self.now();
        }
    }

    /// Executes the core's effects, and does the periodic work. With `defers_flush`, messages to peers stay
    /// in the transport, to share their packets with those of the next iteration.
    fn iterate(&self, now: Time, defers_flush: bool) {
        let inner = &*self.0;
        inner.is_due.set(false);

        let mut replies = inner.replies.borrow_mut();
        replies
            .extend(inner.state.borrow_mut().refused.drain(..).map(|id| (id, Reply::Failed(Failure::Busy))));
        loop {
            let effect = inner.state.borrow_mut().core.poll_effect();
            match effect {
                Some(Effect::Reply { id, reply }) => replies.push((id, reply)),
                Some(Effect::Send { to, message, trace }) => self.send(to, message, trace),
                Some(Effect::Emit(event)) => self.emit(event),
                None => break,
            }
        }
        // Before the sockets are written, so that the sync overlaps with the round trip to the followers.
        inner.state.borrow_mut().start_write();
        if !defers_flush {
            inner.state.borrow_mut().transport.flush();
        }
        if !replies.is_empty() {
            // A callback may submit a new request, which belongs to the next iteration.
            let now = self.now();
            replies.drain(..).for_each(|(id, reply)| self.complete(now, id, reply));
        }
        self.expire_deadlines(now);
        inner.io_threads.borrow_mut().iter_mut().for_each(ReplySender::flush);
        let has_started = self.start_waiting();
        let state = &mut *inner.state.borrow_mut();
        let budget = inner.peers.budget();
        inner.peers.set_ring_level(state.core.ring_level());
        inner.peers.forwarded.retain(|operation| state.core.is_operation_pending(operation));
        // The budget learns what the core uses, and the core what the rest of the process needs.
        let external = budget.exchange_usage(state.core.memory_usage());
        state.core.set_external_memory(external);
        let is_defragmenting = state.resident.poll(now, &mut *state.core, budget);
        if state.resident.take_turn_to_shrink(now) {
            state.core.shrink_queues();
            state.waiters.shrink_to_fit();
            state.to_self.shrink_to_fit();
        }
        while let Some(report) = state.core.poll_report() {
            inner.recent.record(&report);
        }
        let ended = self.now();
        if state.meter.is_due(ended) {
            inner.peers.traffic().set_longest_iterations(state.meter.record(ended, thread_cpu_time()));
        }

        let has_work = has_started || is_defragmenting || !state.to_self.is_empty();
        // `end_iteration` wakes connections that wait for admission, and is true if that needs another
        // iteration.
        if inner.admission.borrow_mut().end_iteration() || has_work {
            inner.is_due.set(true);
        }
    }

    fn send(&self, to: NodeRef, message: Message, trace: Option<Trace>) {
        let state = &mut *self.0.state.borrow_mut();
        if to.id == self.0.peers.me().id {
            state.to_self.push_back((message, trace));
            return;
        }
        self.0.peers.traffic().sent(MessageKind::of(&message));
        if let Some(tracer) = &mut state.tracer {
            tracer.on_send(to, &message, self.0.clock.now());
        }
        state.transport.stage(to, message, trace);
    }

    /// Ends a request with the core's reply. If its deadline has passed, it has no handler and was answered
    /// then.
    fn complete(&self, now: Time, id: RequestId, reply: Reply) {
        let Some(waiter) = self.0.state.borrow_mut().remove(now, id) else { return };
        let Some(handler) = waiter.handler else { return };
        if let Some(compared) = waiter.compared {
            compared.record_reply(&self.0.recent.hot, &reply);
        }
        if let Some(kind) = waiter.operation {
            self.0.peers.traffic().record_operation(kind, &reply, now.since(waiter.began) + waiter.unread);
            if let (Some(tracer), Some(span)) = (&self.0.state.borrow().tracer, waiter.span) {
                tracer.end_operation(*span, outcome(&reply), now);
            }
        }
        self.deliver(handler, Ok(reply));
    }

    fn deliver(&self, handler: ReplyHandler, reply: Result<Reply, DeadlineExpired>) {
        match handler {
            ReplyHandler::Callback(callback) => callback(reply),
            ReplyHandler::IoThread(index, callback) => {
                self.0.io_threads.borrow_mut()[index].push(callback, reply)
            }
        }
    }

    /// Drops the callbacks, which may own a handle to this loop, and lets the IO threads end.
    fn abandon_requests(&self) {
        let waiters = core::mem::take(&mut self.0.state.borrow_mut().waiters);
        drop((waiters, self.0.io_threads.take()));
    }

    fn emit(&self, event: Event) {
        self.0.peers.traffic().record_event(&event);
        let state = &mut *self.0.state.borrow_mut();
        // Update before the next message is sent: peers accept messages only from their own ring.
        if let Event::Joined { ring, .. } | Event::Rebootstrapped { ring, .. } = &event {
            self.0.peers.set_ring(Some(*ring));
            state.transport.set_ring(Some(*ring));
        } else if let Event::EmptyRingAbandoned { .. } = &event {
            self.0.peers.set_ring(None);
            state.transport.set_ring(None);
        }
        if let Err(e) = state.events.try_send(event) {
            warn!("dropped a node event: {e}");
        }
    }

    /// Fails the requests whose deadline has passed. The core still finishes their operations.
    fn expire_deadlines(&self, now: Time) {
        loop {
            let late = {
                let state = &mut *self.0.state.borrow_mut();
                let first = state.deadlines.first().copied();
                let Some((_, id)) = first.filter(|(at, _)| *at <= now) else { return };
                state.deadlines.pop_first();
                state.waiters.get_mut(&id).and_then(|waiter| waiter.handler.take())
            };
            if let Some(handler) = late {
                self.deliver(handler, Err(DeadlineExpired));
            }
        }
    }
}

impl LoopState {
    fn next_timeout(&self) -> Option<Time> {
        let deadline = self.deadlines.first().map(|(at, _)| *at);
        [self.core.next_timeout(), deadline, self.fair_queue.next_timeout()].into_iter().flatten().min()
    }

    #[inline]
    fn start_request(
        &mut self,
        now: Time,
        tenant: Option<Tenant>,
        id: RequestId,
        request: Request,
        mut waiter: ReplyWaiter,
    ) {
        waiter.place = Some(self.fair_queue.record_start(now, tenant, waiter::weight(&request)));
        self.core.set_trace(waiter.span.as_ref().map(|span| span.trace()));
        self.core.set_waited(now.since(waiter.began).min(self.wait_max));
        self.waiters.insert(id, waiter);
        self.core.handle_request(now, id, request);
    }

    /// Hands the core's next batch to the WAL's writer.
    fn start_write(&mut self) {
        let Some(wal) = &mut self.wal else { return };
        if let Some(mut batch) = self.core.poll_write() {
            // The next start compares this time with the system's clock. The core's own wall clock would miss
            // the corrections of that clock since this start.
            batch.set_time(platform::unix_ms());
            self.wal_grant.force(storage::codec::held_bytes(&batch.records));
            wal.send(batch);
        }
        if self.core.poll_scrub() {
            wal.scrub();
        }
        wal.update_peak(self.core.memory_usage().total_bytes(), || self.core.wal_peak_bytes());
    }

    /// Handles the node's messages to itself, and expired timers.
    fn process_due(&mut self, now: Time, me: NodeRef) {
        for _ in 0..self.to_self.len().min(SELF_MESSAGES_PER_ITERATION_MAX) {
            let Some((message, trace)) = self.to_self.pop_front() else { break };
            self.core.set_trace(trace);
            self.core.handle_message(now, me, message);
        }
        if self.core.next_timeout().is_some_and(|at| at <= now) {
            self.core.handle_timeout(now);
        }
    }

    /// Handles a traced message. Its effects belong to the local span or, if this node does not trace, to the
    /// sender's span.
    fn handle_traced(&mut self, clock: &CachedClock, from: NodeRef, message: Message, trace: Trace) {
        let now = clock.now();
        let tracer = self.tracer.as_mut();
        let span = tracer.and_then(|t| t.begin_message(from, &message, trace, now));
        self.core.set_trace(Some(span.map_or(trace, |s| s.trace())));
        self.core.handle_message(now, from, message);
        if let (Some(tracer), Some(span)) = (&self.tracer, span) {
            tracer.end_message(span, clock.now());
        }
    }

    fn remove(&mut self, now: Time, id: RequestId) -> Option<ReplyWaiter> {
        let mut waiter = self.waiters.remove(&id)?;
        if let Some(place) = waiter.place.take() {
            self.fair_queue.record_reply(now, place);
        }
        self.operations -= usize::from(waiter.operation.is_some());
        if let Some(at) = waiter.deadline {
            self.deadlines.remove(&(at, id));
        }
        Some(waiter)
    }
}
