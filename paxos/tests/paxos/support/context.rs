//! State shared by all simulated processes: the clock, the RNG, the oracle and process liveness.

use super::breach::Breach;
use super::message::{TestCallId, TestMessage, TestOpResult};
use super::oracle::Oracle;
use super::plan::SchedulePlan;
use super::rng::SeededRng;
use ring::{NodeId, NodeRef};
use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};

pub const PARTITIONS: usize = 2;

/// The simulator's view of a process.
pub struct ProcessStatus {
    pub addr: usize,
    pub is_alive: bool,
    /// Another process was started at its address.
    pub is_replaced: bool,
    pub stalls_until: u64,
}

pub struct Context {
    pub now: u64,
    pub plan: SchedulePlan,
    pub rng: SeededRng,
    pub oracle: Oracle,
    pub breach: Breach,
    pub is_healed: bool,
    pub trace: bool,
    pub processes: Vec<ProcessStatus>,
    /// The newest process at each address.
    pub process_at: Vec<usize>,
    /// The target placement of each partition, as addresses.
    pub target_members: Vec<Vec<usize>>,
    pub cut_until: u64,
    pub cut: u64,
    pub sent: Vec<(NodeRef, NodeRef, TestMessage)>,
    pub answers: Vec<(TestCallId, TestOpResult)>,
    /// The client call of each (partition, write). Any member that learns of the decision acknowledges it.
    pub write_calls: BTreeMap<(usize, u32), TestCallId>,
    pub elections: u64,
    pub snapshots: u64,
    pub proofs: u64,
    pub last_death: u64,
}

/// The index of the process with this id.
pub fn process_index(id: NodeId) -> usize {
    usize::try_from((id.0 >> 48) - 1).unwrap()
}

impl Context {
    /// The id and address of a process.
    pub fn node(&self, process: usize) -> NodeRef {
        let port = u16::try_from(self.processes[process].addr + 1).unwrap();
        NodeRef {
            id: NodeId((process as u64 + 1) << 48),
            addr: SocketAddr::from((Ipv4Addr::LOCALHOST, port)),
        }
    }

    pub fn target_members(&self, p: usize) -> Vec<NodeRef> {
        self.target_members[p].iter().map(|a| self.node(self.process_at[*a])).collect()
    }

    pub fn is_up(&self, process: usize) -> bool {
        let status = &self.processes[process];
        status.is_alive && status.stalls_until <= self.now
    }

    /// Whether `me` currently receives nothing from `other`.
    pub fn is_silent(&self, me: usize, other: usize) -> bool {
        !self.is_up(other) || self.is_cut(other, me)
    }

    /// Whether a network fault blocks this link: a two-way split, or random links cut both ways or one way.
    pub fn is_cut(&self, from: usize, to: usize) -> bool {
        if self.is_healed || self.now >= self.cut_until {
            return false;
        }
        let (a, b) = (self.processes[from].addr, self.processes[to].addr);
        let pair = |a: usize, b: usize| {
            let mixed = (self.cut ^ (a * 64 + b) as u64).wrapping_mul(0x9E37_79B9_7F4A_7C15);
            mixed >> 40 & 1 == 1
        };
        match self.cut >> 60 & 3 {
            0 | 1 => (self.cut >> a ^ self.cut >> b) & 1 == 1,
            2 => pair(a.min(b), a.max(b)),
            _ => pair(a, b),
        }
    }

    pub fn kill(&mut self, process: usize) {
        self.processes[process].is_alive = false;
        self.last_death = self.now;
        self.log(|| format!("{process} dies"));
    }

    pub fn log(&self, text: impl FnOnce() -> String) {
        if self.trace {
            println!("{:6} {}", self.now, text());
        }
    }
}
