//! A deterministic, seeded network simulation for many Chord nodes.

use crate::chord::{Chord, ChordConfig, ChordMessage, ChordOutput, Peer};
use crate::ident::{NodeId, NodeRef};
use crate::space::Position;
use crate::time::Time;
use core::cmp::Reverse;
use core::time::Duration;
use rand_chacha::ChaCha8Rng;
use rand_core::{Rng, SeedableRng};
use std::collections::BinaryHeap;

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Event {
    Deliver(usize, usize, usize),
    Wake(usize),
}

/// One node and its simulation state.
pub(super) struct Machine {
    pub(super) chord: Chord,
    pub(super) is_up: bool,
    /// The side of the network partition. Machines on different sides cannot communicate.
    pub(super) side: u8,
    pub(super) sent: u64,
    woken_at: Option<Time>,
}

pub(super) struct Net {
    pub(super) now: Time,
    pub(super) machines: Vec<Machine>,
    /// The message loss rate, in thousandths.
    pub(super) loss: u32,
    /// The extra delay of one message in a hundred.
    pub(super) delay: Duration,
    pub(super) config: ChordConfig,
    pub(super) found: Vec<(u64, Position, Vec<Peer>, u32)>,
    pub(super) failed: usize,
    rng: ChaCha8Rng,
    events: BinaryHeap<Reverse<(Time, u64, Event)>>,
    messages: Vec<Option<ChordMessage>>,
    free: Vec<usize>,
    count: u64,
}

impl Net {
    pub(super) fn new(seed: u64, config: ChordConfig) -> Net {
        Net {
            now: Time::from_millis(1),
            machines: Vec::new(),
            loss: 0,
            delay: Duration::ZERO,
            config,
            found: Vec::new(),
            failed: 0,
            rng: ChaCha8Rng::seed_from_u64(seed),
            events: BinaryHeap::new(),
            messages: Vec::new(),
            free: Vec::new(),
            count: 0,
        }
    }

    pub(super) fn random(&mut self, below: usize) -> usize {
        usize::try_from(self.rng.next_u64() % u64::try_from(below).expect("small")).expect("small")
    }

    pub(super) fn random_position(&mut self) -> Position {
        u128::from(self.rng.next_u64()) << 64 | u128::from(self.rng.next_u64())
    }

    /// Starts a machine at `position`, as a ring of its own.
    pub(super) fn start(&mut self, position: Position) -> usize {
        let id = u32::try_from(self.machines.len()).expect("few") + 1;
        let node = NodeRef { id: NodeId(u64::from(id)), addr: (id.to_be_bytes(), 1).into() };
        let chord = Chord::new(self.config.clone(), Peer { node, position }, self.rng.next_u64(), self.now);
        self.machines.push(Machine { chord, is_up: true, side: 0, sent: 0, woken_at: None });
        let nth = self.machines.len() - 1;
        self.drain_outputs(nth);
        nth
    }

    /// Starts a machine that joins through `host` or machine 0, knowing only their addresses.
    pub(super) fn join(&mut self, position: Position, host: usize) -> usize {
        let nth = self.start(position);
        let hosts = [host, 0].map(|h| NodeRef { id: NodeId::ANY, ..self.machines[h].chord.me().node });
        self.with(nth, |chord, now| chord.join(now, &hosts));
        nth
    }

    /// Calls a machine and processes its outputs.
    pub(super) fn with<T>(&mut self, nth: usize, call: impl FnOnce(&mut Chord, Time) -> T) -> T {
        let out = call(&mut self.machines[nth].chord, self.now);
        self.drain_outputs(nth);
        out
    }

    pub(super) fn run(&mut self, time: Duration) {
        let end = self.now + time;
        while self.events.peek().is_some_and(|Reverse((at, ..))| *at <= end) {
            let Some(Reverse((at, _, event))) = self.events.pop() else { break };
            self.now = at;
            match event {
                Event::Deliver(from, to, message) => {
                    let message = self.messages[message].take().inspect(|_| self.free.push(message));
                    let (f, t) = (&self.machines[from], &self.machines[to]);
                    if t.is_up && f.side == t.side {
                        let from = f.chord.me().node;
                        let message = message.expect("each is delivered once");
                        self.with(to, |chord, now| chord.handle_message(now, from, message));
                    }
                }
                Event::Wake(nth) => {
                    let machine = &mut self.machines[nth];
                    if machine.is_up && machine.woken_at.take_if(|t| *t <= at).is_some() {
                        self.with(nth, Chord::handle_timeout);
                    }
                }
            }
        }
        self.now = end;
    }

    fn drain_outputs(&mut self, nth: usize) {
        while let Some(output) = self.machines[nth].chord.poll_output() {
            match output {
                ChordOutput::Send(to, message) => self.send(nth, to, message),
                ChordOutput::Found { lookup, position, successors, path } => {
                    self.found.push((
                        lookup,
                        position,
                        successors,
                        u32::try_from(path.len()).expect("small"),
                    ));
                }
                ChordOutput::Failed { .. } => self.failed += 1,
                ChordOutput::NeighboursChanged => {}
            }
        }
        let machine = &mut self.machines[nth];
        if let Some(at) = machine.chord.next_timeout()
            && machine.woken_at.is_none_or(|t| at < t)
        {
            machine.woken_at = Some(at);
            self.push(at.max(self.now), Event::Wake(nth));
        }
    }

    fn send(&mut self, from: usize, to: NodeRef, message: ChordMessage) {
        self.machines[from].sent += 1;
        let std::net::IpAddr::V4(addr) = to.addr.ip() else { return };
        let nth = usize::try_from(u32::from(addr)).expect("small") - 1;
        let chance = self.rng.next_u32();
        if chance % 1000 < self.loss
            || (to.id != NodeId::ANY && to.id != self.machines[nth].chord.me().node.id)
        {
            return;
        }
        let late = if (chance / 1000).is_multiple_of(100) { self.delay } else { Duration::ZERO };
        let at = self.now + Duration::from_micros(500 + u64::from(chance % 4000)) + late;
        let place = self.free.pop().unwrap_or_else(|| {
            self.messages.push(None);
            self.messages.len() - 1
        });
        self.messages[place] = Some(message);
        self.push(at, Event::Deliver(from, nth, place));
    }

    fn push(&mut self, at: Time, event: Event) {
        self.count += 1;
        self.events.push(Reverse((at, self.count, event)));
    }

    /// The running machines, in ring order.
    pub(super) fn order(&self) -> Vec<Peer> {
        let mut up: Vec<Peer> = self.machines.iter().filter(|m| m.is_up).map(|m| m.chord.me()).collect();
        up.sort_unstable_by_key(|p| (p.position, p.node.id));
        up
    }

    /// Counts the machines with a wrong predecessor or first successor, and those with a wrong list.
    pub(super) fn count_wrong(&self) -> (usize, usize) {
        let order = self.order();
        let at = |nth: usize| order[nth % order.len()];
        let (mut next, mut lists) = (0, 0);
        for m in self.machines.iter().filter(|m| m.is_up) {
            let nth = order.iter().position(|p| *p == m.chord.me()).expect("it is up");
            let length = self.config.successors.min(order.len() - 1);
            let list: Vec<Peer> = (1..=length).map(|i| at(nth + i)).collect();
            let before = (order.len() > 1).then(|| at(nth + order.len() - 1));
            let is_right = m.chord.predecessor() == before && m.chord.successors().first() == list.first();
            next += usize::from(!is_right || !m.chord.is_member());
            lists += usize::from(m.chord.successors() != list);
        }
        (next, lists)
    }

    /// Runs until all neighbours are correct. Returns the elapsed time, or `None` if it exceeds `most`.
    pub(super) fn run_until_converged(&mut self, most: Duration) -> Option<Duration> {
        let begin = self.now;
        while self.count_wrong() != (0, 0) {
            if self.now.since(begin) > most {
                return None;
            }
            self.run(Duration::from_millis(250));
        }
        Some(self.now.since(begin))
    }

    /// Stops a machine without notifying any peer.
    pub(super) fn crash(&mut self, nth: usize) {
        self.machines[nth].is_up = false;
    }
}
