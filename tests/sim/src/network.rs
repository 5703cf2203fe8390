//! The simulated network: decides whether, when and how often a message arrives.
//!
//! Invariants:
//! 1. Messages are delayed, lost, duplicated, reordered and replayed as the run's settings specify, but an
//!    attempt of a client operation is delivered at most once.
//! 2. A cut link drops a message whether it was sent before or during the cut.
//! 3. A node's messages to itself always arrive immediately.

use crate::names;
use crate::relay;
use crate::rng::SimRng;
use crate::traffic::TrafficMeter;
use core::time::Duration;
use messages::Message;
use ring::Time;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

/// How often a sender tries again to connect over a link that rejects it.
const RECONNECT_INTERVAL: Duration = Duration::from_millis(500);

/// The overlay address of host number `host`.
pub fn address(host: u16) -> SocketAddr {
    let [high, low] = host.to_be_bytes();
    SocketAddr::from(([10, 0, high, low], 14195))
}

/// The number of the host with this address.
pub fn host(addr: SocketAddr) -> u16 {
    let IpAddr::V4(ip) = addr.ip() else { return 0 };
    let [_, _, high, low] = ip.octets();
    u16::from_be_bytes([high, low])
}

/// How the network of a run behaves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NetworkConditions {
    /// The mean delay of a message.
    pub delay: Duration,
    /// The loss rate.
    pub loss_per_mille: u64,
    /// The duplication rate.
    pub duplicate_per_mille: u64,
    /// The rate of replays: copies that arrive very late.
    pub replay_per_mille: u64,
    /// The maximum delay of a replay.
    pub replay_delay_max: Duration,
    /// Whether each link is FIFO, apart from replays.
    pub is_ordered: bool,
    /// The probability that a message to a dead process reports a lost connection to its sender.
    pub hint_per_mille: u64,
}

impl NetworkConditions {
    /// A network without faults.
    pub fn reliable(delay: Duration) -> NetworkConditions {
        NetworkConditions {
            delay,
            loss_per_mille: 0,
            duplicate_per_mille: 0,
            replay_per_mille: 0,
            replay_delay_max: Duration::ZERO,
            is_ordered: true,
            hint_per_mille: 1000,
        }
    }

    /// Whether messages are lost, duplicated, replayed or reordered.
    pub fn is_faulty(&self) -> bool {
        self.loss_per_mille + self.duplicate_per_mille + self.replay_per_mille > 0 || !self.is_ordered
    }
}

/// The faults of the network that took effect.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NetworkStats {
    /// Messages sent.
    pub sent: u64,
    /// Lost by chance.
    pub lost: u64,
    /// Blocked by a cut.
    pub cut: u64,
    /// Copies delivered beside the original.
    pub duplicated: u64,
    /// Copies delivered very late.
    pub replayed: u64,
}

/// Identifies an active cut or clog.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct FaultId(pub u64);

/// Links that drop every message, or only the kind with index `only` in the list of message names.
#[derive(Debug)]
struct Cut {
    links: BTreeSet<(SocketAddr, SocketAddr)>,
    only: Option<usize>,
}

/// The network.
#[derive(Debug)]
pub struct Network {
    conditions: NetworkConditions,
    draw: SimRng,
    cuts: BTreeMap<FaultId, Cut>,
    clogs: BTreeMap<FaultId, (BTreeSet<(SocketAddr, SocketAddr)>, Duration)>,
    /// Each of these selects messages that are dropped on every link.
    filters: BTreeMap<FaultId, fn(&Message) -> bool>,
    newest: BTreeMap<(SocketAddr, SocketAddr), Time>,
    /// The cut links whose senders get an error, and when each gets the next one.
    rejecting: BTreeMap<(SocketAddr, SocketAddr), Time>,
    fault_next: u64,
    tally: NetworkStats,
    /// Counts what is sent, while a script has set it.
    pub meter: Option<TrafficMeter>,
}

impl Network {
    /// Creates a network with these conditions.
    pub fn new(conditions: NetworkConditions, draw: SimRng) -> Network {
        Network {
            conditions,
            draw,
            cuts: BTreeMap::new(),
            clogs: BTreeMap::new(),
            filters: BTreeMap::new(),
            newest: BTreeMap::new(),
            rejecting: BTreeMap::new(),
            fault_next: 0,
            tally: NetworkStats::default(),
            meter: None,
        }
    }

    /// The faults that took effect so far.
    pub fn tally(&self) -> NetworkStats {
        self.tally
    }

    /// Changes the conditions; cuts and clogs remain.
    pub fn set_conditions(&mut self, conditions: NetworkConditions) {
        self.conditions = conditions;
    }

    /// Removes every cut and clog, and makes the network reliable.
    pub fn heal(&mut self) {
        self.cuts.clear();
        self.clogs.clear();
        self.filters.clear();
        self.rejecting.clear();
        self.conditions = NetworkConditions::reliable(self.conditions.delay);
    }

    /// Blocks these directed links until [`Network::end`].
    pub fn cut(&mut self, links: BTreeSet<(SocketAddr, SocketAddr)>) -> FaultId {
        let id = self.fault_id();
        self.cuts.insert(id, Cut { links, only: None });
        id
    }

    /// Blocks these directed links until [`Network::heal`], like a firewall that refuses connections.
    pub fn reject(&mut self, links: BTreeSet<(SocketAddr, SocketAddr)>) {
        self.rejecting.extend(links.iter().map(|link| (*link, Time(0))));
        self.cut(links);
    }

    /// When, if at all, the sender of a lost message learns that it cannot connect.
    pub fn rejection(&mut self, now: Time, from: SocketAddr, to: SocketAddr) -> Option<Time> {
        *self.rejecting.get_mut(&(from, to)).filter(|next| **next <= now)? = now + RECONNECT_INTERVAL;
        self.hint(now)
    }

    /// When the last message arrives that holds up an ordered link.
    pub fn drained_at(&self) -> Time {
        self.newest.values().copied().max().unwrap_or_default()
    }

    /// Blocks one random kind of message on these directed links until [`Network::end`].
    pub fn mute(&mut self, links: BTreeSet<(SocketAddr, SocketAddr)>) -> FaultId {
        let (id, only) = (self.fault_id(), Some(self.draw.index(names::MESSAGES.len())));
        self.cuts.insert(id, Cut { links, only });
        id
    }

    /// Blocks the kind of message that has this name in [`names::MESSAGES`].
    pub fn mute_kind(&mut self, links: BTreeSet<(SocketAddr, SocketAddr)>, name: &str) -> FaultId {
        let only = names::MESSAGES.iter().position(|n| *n == name);
        assert!(only.is_some(), "there is no {name}");
        let id = self.fault_id();
        self.cuts.insert(id, Cut { links, only });
        id
    }

    /// Blocks the messages for which `is_lost` holds, on all links, until [`Network::end`].
    pub fn mute_matching(&mut self, is_lost: fn(&Message) -> bool) -> FaultId {
        let id = self.fault_id();
        self.filters.insert(id, is_lost);
        id
    }

    /// Adds `delay` to every message on these directed links until [`Network::end`].
    pub fn clog(&mut self, links: BTreeSet<(SocketAddr, SocketAddr)>, delay: Duration) -> FaultId {
        let id = self.fault_id();
        self.clogs.insert(id, (links, delay));
        id
    }

    /// Ends a cut or clog.
    pub fn end(&mut self, id: FaultId) {
        self.cuts.remove(&id);
        self.clogs.remove(&id);
        self.filters.remove(&id);
    }

    /// Fills `out` with the arrival time of each copy of a message; empty if the message is lost.
    pub fn arrivals(
        &mut self,
        now: Time,
        from: SocketAddr,
        to: SocketAddr,
        message: &Message,
        out: &mut Vec<Time>,
    ) {
        out.clear();
        self.tally.sent += 1;
        if from == to {
            out.push(now + Duration::from_micros(1));
            return;
        }
        self.meter.iter_mut().for_each(|meter| meter.record(now, (from, to), message));
        let is_once = relay::contents(message).iter().any(|m| matches!(m, Message::Attempt { .. }));
        let w = self.conditions;
        if self.draw.chance(w.replay_per_mille) {
            // For an at-most-once message, the replay replaces the original.
            out.push(now + w.replay_delay_max.min(self.draw.heavy_tailed(w.replay_delay_max / 4)));
            self.tally.replayed += 1;
            if is_once {
                return;
            }
        }
        let kind = names::message(message).0;
        if self.cuts.values().any(|c| c.only.is_none_or(|k| k == kind) && c.links.contains(&(from, to)))
            || self.filters.values().any(|is_lost| is_lost(message))
        {
            self.tally.cut += 1;
            return;
        }
        if self.draw.chance(w.loss_per_mille) {
            self.tally.lost += 1;
            return;
        }
        let clog = self.clogs.values().filter(|c| c.0.contains(&(from, to))).map(|c| c.1).max();
        let mut at = now + self.draw.heavy_tailed(w.delay) + clog.unwrap_or(Duration::ZERO);
        if w.is_ordered {
            let newest = self.newest.entry((from, to)).or_default();
            at = at.max(*newest);
            *newest = at;
        }
        out.push(at);
        if !is_once && self.draw.chance(w.duplicate_per_mille) {
            out.push(at + self.draw.heavy_tailed(w.delay * 2));
            self.tally.duplicated += 1;
        }
    }

    /// Whether a message that arrives now gets through.
    pub fn passes(&mut self, from: SocketAddr, to: SocketAddr) -> bool {
        let is_cut = self.is_cut(from, to);
        self.tally.cut += u64::from(is_cut);
        !is_cut
    }

    /// When, if at all, a peer learns that its connection to a dead process broke.
    pub fn hint(&mut self, now: Time) -> Option<Time> {
        let w = self.conditions;
        self.draw.chance(w.hint_per_mille).then(|| now + self.draw.heavy_tailed(w.delay))
    }

    fn is_cut(&self, from: SocketAddr, to: SocketAddr) -> bool {
        self.cuts.values().any(|c| c.only.is_none() && c.links.contains(&(from, to)))
    }

    fn fault_id(&mut self) -> FaultId {
        self.fault_next += 1;
        FaultId(self.fault_next)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rng::RngStream;

    fn addr(i: u8) -> SocketAddr {
        SocketAddr::from(([10, 0, 0, i], 14195))
    }

    #[test]
    fn a_cut_is_directed_and_ends() {
        let mut n = Network::new(
            NetworkConditions::reliable(Duration::from_millis(1)),
            SimRng::new(1, RngStream::Network),
        );
        let m = Message::IdentityReply { nonce: 1 };
        let mut out = Vec::new();
        let cut = n.cut(BTreeSet::from([(addr(1), addr(2))]));
        n.arrivals(Time(0), addr(1), addr(2), &m, &mut out);
        assert!(out.is_empty() && !n.passes(addr(1), addr(2)));
        n.arrivals(Time(0), addr(2), addr(1), &m, &mut out);
        assert_eq!(out.len(), 1);
        n.end(cut);
        n.arrivals(Time(0), addr(1), addr(2), &m, &mut out);
        assert_eq!(out.len(), 1);
    }

    #[test]
    fn an_attempt_never_arrives_twice() {
        let conditions = NetworkConditions {
            duplicate_per_mille: 500,
            replay_per_mille: 500,
            replay_delay_max: Duration::from_secs(9),
            ..NetworkConditions::reliable(Duration::from_millis(1))
        };
        let mut n = Network::new(conditions, SimRng::new(1, RngStream::Network));
        let work = messages::message::PartitionOp::Read(store::Key::new(b"k"));
        let m = Message::Attempt {
            partition: ring::PartitionId(0),
            operation: 1,
            attempt: 1,
            waits_for_locks: true,
            promise_count: 0,
            op: work,
        };
        let mut out = Vec::new();
        for _ in 0..500 {
            n.arrivals(Time(0), addr(1), addr(2), &m, &mut out);
            assert!(out.len() <= 1);
        }
    }
}
