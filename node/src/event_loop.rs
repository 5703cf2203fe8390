//! The owner of a node's core, on the one thread that also has the peers' sockets and the clients' usual calls.
//!
//! Whoever reads something from a socket gives it to the core at once, without a channel or another thread between
//! them. When all tasks that could run have had their turn, the loop has its own: it carries out every effect, so that
//! what came together leaves together: one Accept, one Confirm and one write for each peer.
//!
//! Keeps:
//! 1. Only the thread of the loop touches the core; nothing on it waits for a socket, a client or a lock that is held
//!    for long, and what takes long is done elsewhere ([`crate::aside`]).
//! 2. Time given to the core never runs backwards.
//! 3. Every request is answered once: by the core, by its deadline, or by the end of the loop.
//! 4. In one turn clients give the core a bounded number of requests and take a bounded time; peers are not held up.
//! 5. What is for peers waits for no socket and no timer: at most for the turns that begin within [`GATHER_TIME_MAX`], and one more.

mod alarm;
mod asker;
mod core;
mod intake;
mod thread;

use alarm::Alarm;
use asker::{Answering, Asker, operation_kind};
use intake::Intake;

pub use self::core::Core;
pub(crate) use asker::{Answer, Late};
pub(crate) use intake::Ticket;
pub use thread::{Begin, Running, run, start};

use crate::metrics::{OperationKind, Traffic, outcome};
use crate::peer::{Hear, PeerInput, Peers, Transport};
use crate::traces::{Parent, Tracer};
use ::core::cell::{Cell, RefCell};
use ::core::future::poll_fn;
use ::core::ops::RangeInclusive;
use ::core::task::{Context, Poll, Waker};
use ::core::time::Duration;
use dht::counters::MessageKind;
use dht::{Effect, Event, Message, Reply, Request, RequestId, Trace};
use ring::{NodeRef, Time};
use rustc_hash::FxHashMap;
use std::collections::{BTreeSet, VecDeque};
use std::rc::Rc;
use std::sync::Arc;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tracing::warn;

/// With so many operations open, turns share their packets to peers. With fewer nothing more comes, with more packets are full anyway.
const GATHERED_OPERATIONS: RangeInclusive<usize> = 3..=64;
/// They do so for this time at most.
const GATHER_TIME_MAX: Duration = Duration::from_micros(400);
/// An alarm that rings so much too early is set anew, at most [`SETS_MAX`] times in this time.
const EARLY_MIN: Duration = Duration::from_millis(10);
/// At rest each answer to a ping moves the alarm, and nothing is to ring for those that have come.
const SETS_MAX: usize = 4;
/// Messages of the node to itself that are taken in one turn.
const OWN_PER_TURN_MAX: usize = 512;

/// The microseconds since a start, which are the core's time.
#[derive(Clone, Copy, Debug)]
pub struct Clock(Instant);

impl Clock {
    /// A clock that starts now.
    pub fn start() -> Clock {
        Clock(Instant::now())
    }

    /// The core's time.
    pub fn now(&self) -> Time {
        Time::from_micros(u64::try_from(self.0.elapsed().as_micros()).unwrap_or(u64::MAX))
    }
}

struct State {
    core: Box<dyn Core>,
    transport: Transport,
    events: mpsc::Sender<Event>,
    askers: FxHashMap<RequestId, Asker>,
    /// How many of them wait for an operation, and not for news.
    operations: usize,
    deadlines: BTreeSet<(Time, RequestId)>,
    tracer: Option<Tracer>,
    request_last: u64,
    to_self: VecDeque<(Message, Option<Trace>)>,
}

struct Inner {
    clock: Clock,
    lately: Cell<Time>,
    me: NodeRef,
    traffic: Arc<Traffic>,
    state: RefCell<State>,
    /// The replies of this turn, which come after its messages.
    replies: RefCell<Vec<(RequestId, Reply)>>,
    /// The core has taken something since the last turn.
    is_due: Cell<bool>,
    /// Wakes the task that has the turns.
    turns: RefCell<Option<Waker>>,
    intake: RefCell<Intake>,
}

/// The loop, for whoever runs on its thread. Cloning shares it.
#[derive(Clone)]
pub struct EventLoop(Rc<Inner>);

impl EventLoop {
    fn new(
        core: Box<dyn Core>,
        clock: Clock,
        peers: &Arc<Peers>,
        events: mpsc::Sender<Event>,
        tracer: Option<Tracer>,
    ) -> EventLoop {
        EventLoop(Rc::new_cyclic(|inner| {
            let inner = inner.clone();
            let hear: Hear = Rc::new(move |input| {
                if let Some(inner) = inner.upgrade() {
                    EventLoop(inner).hear(input);
                }
            });
            let state = State {
                core,
                transport: Transport::new(Arc::clone(peers), hear),
                events,
                askers: FxHashMap::default(),
                operations: 0,
                deadlines: BTreeSet::new(),
                tracer,
                request_last: 0,
                to_self: VecDeque::new(),
            };
            Inner {
                clock,
                lately: Cell::new(clock.now()),
                replies: RefCell::default(),
                me: peers.me(),
                traffic: Arc::clone(peers.traffic()),
                state: RefCell::new(state),
                is_due: Cell::new(true),
                turns: RefCell::new(None),
                intake: RefCell::default(),
            }
        }))
    }

    /// The core's time.
    pub(crate) fn now(&self) -> Time {
        self.0.lately.set(self.0.clock.now());
        self.lately()
    }

    /// The time of the latest input or turn, which costs no look at the clock.
    pub(crate) fn lately(&self) -> Time {
        self.0.lately.get()
    }

    /// There is something to be carried out once the tasks that can run have run.
    fn stir(&self) {
        if !self.0.is_due.replace(true)
            && let Some(turns) = &*self.0.turns.borrow()
        {
            turns.wake_by_ref();
        }
    }

    /// Gives what the transport heard to the core.
    pub(crate) fn hear(&self, input: PeerInput) {
        let now = self.now();
        let state = &mut *self.0.state.borrow_mut();
        match input {
            PeerInput::Messages { from, ring, messages, traces } => {
                let mut traces = traces.into_iter().peekable();
                for (i, message) in messages.into_iter().enumerate() {
                    self.0.traffic.received(MessageKind::of(&message));
                    let trace = traces.next_if(|(at, _)| *at == i);
                    if !state.core.hears(ring, &message) {
                        continue;
                    }
                    match trace {
                        Some((_, trace)) => state.take_traced(&self.0.clock, from, message, trace),
                        None => state.core.handle_message(now, from, message),
                    }
                }
            }
            PeerInput::Heard(peer) => state.core.handle_sign_of_life(now, peer),
            PeerInput::Lost(peer) => state.core.handle_connection_lost(now, peer),
            PeerInput::PacketSize(peer, bytes) => state.core.handle_packet_size(peer, bytes),
        }
        self.stir();
    }

    /// Ready if the core takes more of this connection in this turn; otherwise it is woken in its order.
    pub(crate) fn poll_room(&self, ticket: &mut Ticket, context: &Context<'_>) -> Poll<()> {
        self.0.intake.borrow_mut().poll_room(self.now(), ticket, context.waker())
    }

    /// Waits until the core takes a request. It goes by [`EventLoop::lately`]: whoever then asks nothing is to look at the clock.
    pub(crate) async fn room(&self, ticket: &mut Ticket) {
        poll_fn(|context| self.0.intake.borrow_mut().poll_room(self.lately(), ticket, context.waker())).await;
    }

    /// Gives the core a request; `answer` gets the reply, or hears that it did not come `within` the time given.
    pub(crate) fn ask(
        &self,
        request: Request,
        parent: Option<Parent>,
        within: Option<Duration>,
        answer: Answer,
    ) {
        self.begin(request, parent, within, Answering::Plain(answer));
    }

    /// The same without a deadline; `answer` also gets the times of request and reply.
    pub(crate) fn ask_timed(&self, request: Request, answer: impl FnOnce(Reply, Time, Time) + 'static) {
        self.begin(request, None, None, Answering::Timed(Box::new(answer)));
    }

    fn begin(&self, request: Request, parent: Option<Parent>, within: Option<Duration>, answer: Answering) {
        let now = self.now();
        self.0.intake.borrow_mut().took(now);
        let operation = operation_kind(&request);
        if operation.is_some_and(|kind| kind != OperationKind::Probe) {
            self.note_keys(&request);
        }
        let state = &mut *self.0.state.borrow_mut();
        state.request_last += 1;
        let id = RequestId(state.request_last);
        let tracer = state.tracer.as_mut();
        let span = tracer.zip(operation).and_then(|(t, kind)| t.begin_operation(kind, parent, now));
        state.core.set_trace(span.map(|s| s.trace()));
        let deadline = within.map(|d| now + d);
        if let Some(at) = deadline {
            state.deadlines.insert((at, id));
        }
        state.operations += usize::from(operation.is_some());
        state.askers.insert(id, Asker { answer, began: now, operation, deadline, span: span.map(Box::new) });
        state.core.handle_request(now, id, request);
        self.stir();
    }

    /// Counts the keys that a client uses.
    fn note_keys(&self, request: &Request) {
        let hot = &self.0.traffic.recent.hot;
        if let Request::Get { key } | Request::Change { key, .. } = request {
            hot.used(key);
        } else if let Request::Transact(t) = request {
            t.steps.iter().for_each(|s| hot.used(&s.key));
        }
    }

    /// Has a turn whenever something is due, for ever.
    async fn turn_for_ever(&self, alarm: Alarm) {
        // When the alarm rings, and when it was set the last times.
        let mut armed: Option<Time> = None;
        let mut sets = VecDeque::from([Time(0); SETS_MAX]);
        let inner = &*self.0;
        inner.turns.replace(Some(poll_fn(|context| Poll::Ready(context.waker().clone())).await));
        loop {
            let has_rung = self.due(&alarm).await;
            self.gather().await;
            let now = self.lately();
            armed.take_if(|at| has_rung || *at <= now);
            // One that comes too early costs less than moving it in each turn, unless turns are rare.
            let may_set = sets.front().is_none_or(|set| now.since(*set) >= EARLY_MIN);
            let is_early = |due: Time, at: Time| due < at || due.since(at) >= EARLY_MIN && may_set;
            // What is due in the same millisecond has one turn.
            let rounded = |due: Time| Time::from_micros(due.0.next_multiple_of(1000));
            if let Some(due) = inner.state.borrow().next_timeout().map(rounded)
                && armed.is_none_or(|armed| is_early(due, armed))
            {
                armed = Some(due);
                sets.pop_front();
                sets.push_back(now);
                alarm.set(due.since(self.now())).expect("a timer takes any time");
            }
        }
    }

    /// Waits until a turn is due and the tasks that could run have run. Tells whether the alarm has rung.
    async fn due(&self, alarm: &Alarm) -> bool {
        let (mut has_rung, mut has_waited) = (false, false);
        poll_fn(|context| {
            has_rung |= alarm.listen(context).expect("a timer can be read");
            if has_rung || self.0.is_due.get() {
                if has_waited {
                    return Poll::Ready(has_rung);
                }
                context.waker().wake_by_ref();
            }
            has_waited = true;
            Poll::Pending
        })
        .await
    }

    /// Has a turn. With several clients more has mostly come by its end: the sockets are looked at again, without waiting, and the
    /// peers get what comes of all of it in one packet.
    async fn gather(&self) {
        let inner = &*self.0;
        let (began, is_busy) = (self.now(), GATHERED_OPERATIONS.contains(&inner.state.borrow().operations));
        inner.state.borrow_mut().take_due(began);
        let mut now = began;
        loop {
            self.turn(now, is_busy && now.since(began) < GATHER_TIME_MAX);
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

    fn turn(&self, now: Time, gathers: bool) {
        let inner = &*self.0;
        inner.is_due.set(false);

        let mut replies = inner.replies.borrow_mut();
        loop {
            let effect = inner.state.borrow_mut().core.poll_effect();
            match effect {
                Some(Effect::Reply { id, reply }) => replies.push((id, reply)),
                Some(Effect::Send { to, message, trace }) => self.send(to, message, trace),
                Some(Effect::Announce(event)) => self.announce(event),
                None => break,
            }
        }
        if !gathers {
            inner.state.borrow_mut().transport.flush();
        }
        if !replies.is_empty() {
            // Whoever is answered may ask again, for the next turn.
            let now = self.now();
            replies.drain(..).for_each(|(id, reply)| self.answer(now, id, reply));
        }
        self.end_late_calls(now);
        let state = &mut *inner.state.borrow_mut();
        inner.traffic.room.note_data(state.core.data_bytes());
        state.core.set_bytes_elsewhere(inner.traffic.room.beside_data());
        while let Some(report) = state.core.poll_report() {
            inner.traffic.recent.note(&report);
        }

        if inner.intake.borrow_mut().end_turn() || !state.to_self.is_empty() {
            inner.is_due.set(true);
        }
    }

    fn send(&self, to: NodeRef, message: Message, trace: Option<Trace>) {
        let state = &mut *self.0.state.borrow_mut();
        if to.id == self.0.me.id {
            state.to_self.push_back((message, trace));
            return;
        }
        self.0.traffic.sent(MessageKind::of(&message));
        if let Some(tracer) = &mut state.tracer {
            tracer.sends(to, &message, self.0.clock.now());
        }
        state.transport.stage_traced(to, message, trace);
    }

    fn answer(&self, now: Time, id: RequestId, reply: Reply) {
        let Some(asker) = self.0.state.borrow_mut().remove(id) else { return };
        if let Some(kind) = asker.operation {
            self.0.traffic.answered(kind, &reply, now.since(asker.began));
            if let (Some(tracer), Some(span)) = (&self.0.state.borrow().tracer, asker.span) {
                tracer.end_operation(*span, outcome(&reply), now);
            }
        }
        match asker.answer {
            Answering::Plain(answer) => answer(Ok(reply)),
            Answering::Timed(answer) => answer(reply, asker.began, now),
        }
    }

    fn announce(&self, event: Event) {
        self.0.traffic.happened(&event);
        let state = &mut *self.0.state.borrow_mut();
        // Before the next message goes out: others hear only members of their own ring.
        if let Event::Joined { ring, .. } | Event::FoundedAnew { ring, .. } = &event {
            state.transport.set_ring(Some(*ring));
        } else if let Event::Dissolved { .. } = &event {
            state.transport.set_ring(None);
        }
        if let Err(e) = state.events.try_send(event) {
            warn!("an event was not announced: {e}");
        }
    }

    /// Tells those whose deadline has come. The core finishes their operations on its own.
    fn end_late_calls(&self, now: Time) {
        loop {
            let late = {
                let state = &mut *self.0.state.borrow_mut();
                let first = state.deadlines.first().copied();
                let Some((_, id)) = first.filter(|(at, _)| *at <= now) else { return };
                state.remove(id)
            };
            if let Some(Asker { answer: Answering::Plain(answer), .. }) = late {
                answer(Err(Late));
            }
        }
    }
}

impl State {
    fn next_timeout(&self) -> Option<Time> {
        self.core.next_timeout().into_iter().chain(self.deadlines.first().map(|(at, _)| *at)).min()
    }

    /// What the node told itself, and what its time has come for.
    fn take_due(&mut self, now: Time) {
        for _ in 0..self.to_self.len().min(OWN_PER_TURN_MAX) {
            let Some((message, trace)) = self.to_self.pop_front() else { break };
            self.core.set_trace(trace);
            self.core.handle_message(now, self.transport.me(), message);
        }
        if self.core.next_timeout().is_some_and(|at| at <= now) {
            self.core.handle_timeout(now);
        }
    }

    /// A message that is part of a trace: what it causes is part of its span here, or, where this node does not
    /// trace, of the span it came from.
    fn take_traced(&mut self, clock: &Clock, from: NodeRef, message: Message, trace: Trace) {
        let now = clock.now();
        let tracer = self.tracer.as_mut();
        let span = tracer.and_then(|t| t.begin_message(from, &message, trace, now));
        self.core.set_trace(Some(span.map_or(trace, |s| s.trace())));
        self.core.handle_message(now, from, message);
        if let (Some(tracer), Some(span)) = (&self.tracer, span) {
            tracer.end_message(span, clock.now());
        }
    }

    fn remove(&mut self, id: RequestId) -> Option<Asker> {
        let asker = self.askers.remove(&id)?;
        self.operations -= usize::from(asker.operation.is_some());
        if let Some(at) = asker.deadline {
            self.deadlines.remove(&(at, id));
        }
        Some(asker)
    }
}
