//! A small seeded network simulation for member tables, with delay, loss, link failures and pauses.

mod cluster;
mod single_node;

use super::*;
use crate::space::Position;
use core::time::Duration;
use rand_core::Rng;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

fn node(i: u64) -> NodeRef {
    let port = 1000 + u16::try_from(i).expect("few nodes");
    NodeRef { id: NodeId(i), addr: SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), port) }
}

fn info(i: u64, incarnation: u64, state: MemberState) -> MemberInfo {
    let end: Position = u128::from(i.wrapping_mul(0x9e37_79b9_7f4a_7c15));
    MemberInfo { incarnation, state, position: end, keys: incarnation, ..MemberInfo::new(node(i)) }
}

/// Which messages are lost, by (time, from, to).
type Filter = Box<dyn Fn(Time, NodeId, NodeId) -> bool>;

struct Net {
    now: Time,
    nodes: BTreeMap<NodeId, Members>,
    /// Until when each node is paused. `NEVER` for a killed node.
    stopped: BTreeMap<NodeId, Time>,
    /// In order of arrival.
    wire: BTreeMap<(Time, u64), (NodeRef, NodeRef, Gossip)>,
    sent: u64,
    /// The entries of the member table in those messages.
    entries_sent: u64,
    loss_percent: u64,
    /// Extra latency for every message, as in an overloaded cluster.
    late: Duration,
    is_cut: Filter,
    rng: ChaCha8Rng,
    events: Vec<(Time, NodeId, MemberEvent)>,
    /// Events, and also messages if `is_recorded`.
    transcript: Vec<String>,
    is_recorded: bool,
}

const NEVER: Time = Time(u64::MAX);

impl Net {
    /// `n` nodes that all joined through the first.
    fn new(n: u64, seed: u64) -> Net {
        let mut net = Net {
            now: Time::from_millis(1000),
            nodes: BTreeMap::new(),
            stopped: BTreeMap::new(),
            wire: BTreeMap::new(),
            sent: 0,
            entries_sent: 0,
            loss_percent: 0,
            late: Duration::ZERO,
            is_cut: Box::new(|_, _, _| false),
            rng: ChaCha8Rng::seed_from_u64(seed),
            events: Vec::new(),
            transcript: Vec::new(),
            is_recorded: false,
        };
        for i in 1..=n {
            net.join(i, if i == 1 { None } else { Some(1) });
        }
        net
    }

    fn join(&mut self, i: u64, through: Option<u64>) {
        let me = info(i, 1, MemberState::Alive);
        let mut members = Members::new(DetectorConfig::default(), me, i * 31);
        if let Some(t) = through {
            let host = &self.nodes[&NodeId(t)];
            members.merge(self.now, host.in_ring().cloned().collect());
        }
        self.nodes.insert(NodeId(i), members);
        self.flush(NodeId(i));
    }

    fn flush(&mut self, id: NodeId) {
        while let Some(output) = self.nodes.get_mut(&id).and_then(Members::poll_output) {
            match output {
                MembersOutput::Event(e) => {
                    self.transcript.push(format!("{} {id} {e:?}", self.now));
                    self.events.push((self.now, id, e));
                }
                MembersOutput::Send(to, gossip) => {
                    self.sent += 1;
                    self.entries_sent += crate::to_u64(gossip.members().len());
                    let delay = self.late + Duration::from_micros(500 + self.rng.next_u64() % 4500);
                    let is_lost = self.rng.next_u64() % 100 < self.loss_percent;
                    if !is_lost && !(self.is_cut)(self.now, id, to.id) {
                        let from = NodeRef { id, addr: node(id.0).addr };
                        self.wire.insert((self.now + delay, self.sent), (from, to, gossip));
                    }
                }
            }
        }
    }

    fn stopped_until(&self, id: NodeId) -> Time {
        self.stopped.get(&id).copied().unwrap_or(Time(0))
    }

    fn timer(&self, id: NodeId) -> (Time, NodeId) {
        (self.nodes[&id].next_timeout().unwrap_or(NEVER).max(self.stopped_until(id)), id)
    }

    /// Runs for `d`. Messages to a paused node are delivered when it resumes.
    fn run(&mut self, d: Duration) {
        let end = self.now + d;
        let mut timers: BTreeSet<_> = self.nodes.keys().map(|id| self.timer(*id)).collect();
        loop {
            let timer = timers.first().copied();
            let arrival = self.wire.keys().next().copied();
            let next_timer = timer.map_or(NEVER, |t| t.0);
            let next_arrival = arrival.map_or(NEVER, |a| a.0);
            if next_timer.min(next_arrival) > end {
                break;
            }
            if next_timer <= next_arrival {
                let Some((at, id)) = timers.pop_first() else { break };
                self.now = self.now.max(at);
                self.nodes.get_mut(&id).expect("known").handle_timeout(self.now);
                self.flush(id);
                timers.insert(self.timer(id));
            } else if let Some(key) = arrival
                && let Some((from, to, gossip)) = self.wire.remove(&key)
            {
                self.now = self.now.max(key.0);
                let until = self.stopped_until(to.id);
                if until == NEVER || !self.nodes.contains_key(&to.id) {
                    continue;
                }
                if until > self.now {
                    self.wire.insert((until + Duration::from_micros(1), key.1), (from, to, gossip));
                    continue;
                }
                if self.is_recorded {
                    self.transcript.push(format!("{} {from} -> {to} {gossip:?}", self.now));
                }
                timers.remove(&self.timer(to.id));
                self.nodes.get_mut(&to.id).expect("known").handle_gossip(self.now, from, gossip);
                self.flush(to.id);
                timers.insert(self.timer(to.id));
            }
        }
        self.now = end;
    }

    fn kill(&mut self, i: u64) {
        self.stopped.insert(NodeId(i), NEVER);
    }

    fn pause(&mut self, i: u64, d: Duration) {
        self.stopped.insert(NodeId(i), self.now + d);
    }

    /// The time and observer of each occurrence of `event`.
    fn seen(&self, event: MemberEvent) -> Vec<(Time, NodeId)> {
        self.events.iter().filter(|e| e.2 == event).map(|e| (e.0, e.1)).collect()
    }

    fn count(&self, is: impl Fn(&MemberEvent) -> bool) -> usize {
        self.events.iter().filter(|e| is(&e.2)).count()
    }

    /// Whether each node in `alive` sees exactly those nodes in the ring, and suspects none.
    fn agree_on(&self, alive: &[u64]) -> bool {
        let want: BTreeSet<NodeId> = alive.iter().map(|i| NodeId(*i)).collect();
        want.iter().all(|id| {
            let m = &self.nodes[id];
            let have: BTreeSet<NodeId> = m.in_ring().map(|i| i.node.id).collect();
            have == want && want.iter().all(|o| m.is_live(*o))
        })
    }
}

fn is_death(e: &MemberEvent) -> bool {
    matches!(e, MemberEvent::Dead(_))
}

fn is_alarm(e: &MemberEvent) -> bool {
    matches!(e, MemberEvent::Dead(_) | MemberEvent::Suspected(_))
}
