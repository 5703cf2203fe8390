//! A simulated process: a node, its clock and its run state.
//!
//! Invariants:
//! 1. Its clock has an arbitrary offset and may drift, jump forward or freeze, but it is monotonic.
//! 2. A paused process handles nothing. Its inputs are queued and handled in order when it resumes.
//! 3. A slow process handles one input at a time, in order, and each takes a fixed time.
//! 4. A busy process handles nothing until its work is done, and then all that has arrived as one batch.

use crate::machine::Machine;
use crate::volume::VolumeId;
use core::time::Duration;
use messages::compat::Protocol;
use messages::link::LinkEvent;
use messages::{Message, Request, RequestId};
use ring::{NodeId, NodeRef, RingId, Time};
use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;

/// Where a process keeps its replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProcessKind {
    /// A memory-only node.
    Memory,
    /// A virtual node of a process with a data directory. It holds no replicas.
    Gateway,
    /// A node with its data directory on this volume.
    Durable(VolumeId),
}

/// The process at one end of a connection.
#[derive(Clone, Copy, Debug)]
pub struct Origin {
    /// See [`Process::serial`].
    pub serial: u64,
    /// The newest peer protocol that it offers.
    pub protocol_max: Protocol,
}

/// An input to a process.
#[derive(Clone, Debug)]
pub enum Input {
    /// A message.
    Message {
        /// The sender.
        from: NodeRef,
        /// The sender's process, which may have ended since.
        origin: Origin,
        /// The ring that the sender was in.
        ring: Option<RingId>,
        /// The payload.
        message: Box<Message>,
    },
    /// A request of a client or of the operator.
    Request {
        /// The request id.
        id: RequestId,
        /// The payload.
        request: Request,
    },
    /// A connection broke.
    Lost {
        /// The peer at the other end.
        peer: NodeRef,
    },
    /// A link with a rate has something to report.
    Link {
        /// The peer at the other end.
        peer: NodeRef,
        /// The report.
        event: LinkEvent,
    },
    /// A handshake has finished.
    Connected {
        /// The peer at the other end.
        peer: NodeRef,
        /// The negotiated protocol.
        protocol: Protocol,
    },
    /// Its batch is durable.
    Synced {
        /// The WAL position at the end of the batch.
        end_position: u64,
    },
    /// Its timer fired.
    Timeout,
}

/// A clock that starts at `offset` and runs `rate_per_mille` thousandths as fast as the simulator's.
#[derive(Clone, Copy, Debug)]
pub struct Clock {
    /// The reading at the start of the run.
    pub offset: u64,
    /// Its speed.
    pub rate_per_mille: u64,
    /// The minimum reading. The clock is frozen until it catches up with this value.
    pub reached: Time,
}

impl Clock {
    /// The clock's reading at simulated time `now`.
    pub fn local(&self, now: Time) -> Time {
        let reading = self.offset.saturating_add(now.0.saturating_mul(self.rate_per_mille) / 1000);
        Time(reading).max(self.reached)
    }

    /// Whether the clock is frozen.
    pub fn is_frozen(&self, now: Time) -> bool {
        let passed = now.0.saturating_mul(self.rate_per_mille) / 1000;
        self.offset.saturating_add(passed) < self.reached.0
    }

    /// Jumps forward by `by`, or freezes for that long, from the current reading. Freezes do not accumulate;
    /// otherwise a clock could stop for minutes, and none of its node's deadlines would expire.
    pub fn jump(&mut self, now: Time, by: Duration, is_forward: bool) {
        self.reached = self.local(now);
        let passed = now.0.saturating_mul(self.rate_per_mille) / 1000;
        let offset = self.reached.0.saturating_sub(passed);
        let by = u64::try_from(by.as_micros()).unwrap_or(u64::MAX);
        self.offset = if is_forward { offset.saturating_add(by) } else { offset.saturating_sub(by) };
    }

    /// The earliest simulated time at which the clock reads at least `local`.
    pub fn global(&self, local: Time) -> Time {
        let passed = local.0.saturating_sub(self.offset);
        Time(passed.saturating_mul(1000).div_ceil(self.rate_per_mille.max(1)))
    }
}

/// A process.
#[derive(Debug)]
pub struct Process<M> {
    /// Its identity.
    pub me: NodeRef,
    /// Its number among all processes of the run, which tells the boots of a durable node apart.
    pub serial: u64,
    /// Its kind.
    pub kind: ProcessKind,
    /// The newest peer protocol that it offers.
    pub protocol_max: Protocol,
    /// The serial number of each node's newest process with which it has had a handshake.
    pub connections: BTreeMap<NodeId, u64>,
    /// The node that it runs.
    pub machine: M,
    /// Its clock.
    pub clock: Clock,
    /// When it was started.
    pub started: Time,
    /// Its join addresses.
    pub seeds: Vec<SocketAddr>,
    /// The ring it announced to be in.
    pub ring: Option<RingId>,
    /// Whether it was asked to leave.
    pub is_leaving: bool,
    /// Whether it is paused.
    pub is_paused: bool,
    /// The time per input, if it is slowed down.
    pub slowness: Option<Duration>,
    /// Inputs queued while it is paused or slow.
    pub waiting: VecDeque<Input>,
    /// The inputs that have arrived since it began its current work; `None` while it is idle.
    pub backlog: Option<Vec<Input>>,
    /// The time of its next scheduled timeout.
    pub wake: Option<Time>,
    /// The number of inputs handled, which paces the state checks.
    pub handled: u64,
}

impl<M> Process<M> {
    /// Whether clients may be sent to it.
    pub fn is_serving(&self) -> bool {
        self.ring.is_some() && !self.is_leaving && !self.is_paused
    }

    /// What its peers learn about it in a handshake.
    pub fn origin(&self) -> Origin {
        Origin { serial: self.serial, protocol_max: self.protocol_max }
    }

    /// Its uptime.
    pub fn age(&self, now: Time) -> Duration {
        now.since(self.started)
    }
}

impl<M: Machine> Process<M> {
    /// The ring that its replicas belong to. A durable node announces a new ring only once that is synced,
    /// and until then this is `None`.
    pub fn ring_of_replicas(&self) -> Option<RingId> {
        // A node accepts this message only from its own ring.
        self.ring.filter(|_| self.machine.accepts(self.ring, &Message::LeadershipCheck { check_id: 0 }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_timer_never_fires_before_its_local_time() {
        for rate_per_mille in [900, 1000, 1037, 1100] {
            let c = Clock { offset: 12345, rate_per_mille, reached: Time(0) };
            for t in [0, 1, 999, 1_000_000] {
                let local = c.local(Time(t)) + Duration::from_micros(777);
                assert!(c.local(c.global(local)) >= local);
            }
        }
    }

    #[test]
    fn a_backward_jump_freezes_the_clock() {
        let mut c = Clock { offset: 100_000, rate_per_mille: 1000, reached: Time(0) };
        c.jump(Time(50_000), Duration::from_millis(30), false);
        let readings: Vec<u64> = [50_000, 79_999, 80_000, 80_001].map(|t| c.local(Time(t)).0).to_vec();
        assert_eq!(readings, [150_000, 150_000, 150_000, 150_001]);
        assert_eq!(c.global(Time(150_001)), Time(80_001));
        c.jump(Time(90_000), Duration::from_millis(30), true);
        assert_eq!(c.local(Time(90_000)), Time(190_000));
    }

    #[test]
    fn clock_freezes_do_not_accumulate() {
        let mut c = Clock { offset: 100_000, rate_per_mille: 1000, reached: Time(0) };
        for at in [0, 10_000, 20_000] {
            c.jump(Time(at), Duration::from_millis(30), false);
        }
        let readings: Vec<u64> = [20_000, 50_000, 50_001].map(|t| c.local(Time(t)).0).to_vec();
        assert_eq!(readings, [100_000, 100_000, 100_001]);
        assert_eq!([20_000, 49_999, 50_000].map(|t| c.is_frozen(Time(t))), [true, true, false]);
        c.jump(Time(60_000), Duration::from_millis(30), false);
        c.jump(Time(70_000), Duration::from_millis(5), true);
        assert_eq!(c.local(Time(70_000)), Time(115_000));
    }
}
