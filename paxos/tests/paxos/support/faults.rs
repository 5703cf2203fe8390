//! Fault injection: crashes, stalls, network partitions and changes of the target placement.

use super::breach::Breach;
use super::context::{Context, PARTITIONS, process_index};
use super::node::Node;
use super::world::World;
use paxos::Replica;

impl World {
    /// Injects random faults, possibly none.
    pub fn inject_fault(&mut self) {
        let cx = &mut self.cx;
        if cx.rng.permille(cx.plan.change) {
            randomize_placement(cx);
        }
        if cx.now > cx.cut_until && cx.rng.permille(cx.plan.cut) {
            cx.cut_until = cx.now + 50 + cx.rng.below(600);
            cx.cut = cx.rng.any();
            if cx.rng.permille(300) {
                cx.cut = 1 << cx.rng.index(cx.process_at.len());
            }
        }
        let addr = cx.rng.index(cx.process_at.len());
        let process = cx.process_at[addr];
        if cx.rng.permille(cx.plan.stall) {
            cx.processes[process].stalls_until = cx.now + cx.rng.below(500);
        } else if !cx.processes[process].is_alive {
            if cx.rng.permille(400) {
                self.start(addr);
            }
        } else if cx.rng.permille(cx.plan.crash) && (cx.plan.exceeds_tolerance || self.may_die(process)) {
            self.crash(process);
        }
    }

    fn crash(&mut self, process: usize) {
        let cx = &mut self.cx;
        let addr = cx.processes[process].addr;
        if cx.breach == Breach::MemoryLost {
            for hosted in &mut self.nodes[process].partitions {
                hosted.replica = hosted.replica.take().map(|r| Replica::from_snapshot(r.snapshot()));
            }
        } else if cx.rng.permille(cx.plan.replace) {
            cx.processes[process].is_replaced = true;
            cx.processes[process].stalls_until = cx.now + 100 + cx.rng.below(1000);
            cx.last_death = cx.now;
            cx.log(|| format!("{process} is replaced while it is stalled"));
            self.start(addr);
        } else {
            cx.kill(process);
            if cx.rng.permille(300) {
                self.start(addr);
            }
        }
    }

    /// Whether every active membership tolerates this crash: fewer than a quorum would be dead.
    fn may_die(&self, process: usize) -> bool {
        let cx = &self.cx;
        let is_gone = |n: usize| n == process || !cx.processes[n].is_alive || cx.processes[n].is_replaced;
        let is_one_replaced = cx.breach != Breach::OwnAddressUnchecked
            && cx.processes.iter().any(|l| l.is_alive && l.is_replaced);
        !is_one_replaced
            && cx.now > cx.last_death + 150
            && (0..PARTITIONS).all(|p| {
                cx.oracle.active_memberships(p).iter().all(|members| {
                    members.iter().filter(|id| is_gone(process_index(**id))).count() < members.len() / 2 + 1
                })
            })
    }

    /// Starts a new process at `addr`.
    pub fn start(&mut self, addr: usize) -> usize {
        let process = self.nodes.len();
        self.cx.processes.push(super::context::ProcessStatus {
            addr,
            is_alive: true,
            is_replaced: false,
            stalls_until: 0,
        });
        match self.cx.process_at.get_mut(addr) {
            Some(at) => *at = process,
            None => self.cx.process_at.push(process),
        }
        self.nodes.push(Node::new(self.cx.node(process)));
        self.cx.log(|| format!("{process} starts at {addr}"));
        self.tick_later(process);
        process
    }

    /// Lets `process` check who answers at a random member's address, which may yield a proof of death.
    pub fn probe_for_death(&mut self, process: usize) {
        let cx = &mut self.cx;
        let chance = if cx.is_healed { 800 } else { cx.plan.proof };
        let is_lost = cx.processes[process].is_replaced && cx.breach != Breach::OwnAddressUnchecked;
        let partitions = &self.nodes[process].partitions;
        let known: Vec<_> =
            partitions.iter().filter_map(|p| p.replica.as_ref()).flat_map(|r| &r.members().nodes).collect();
        if known.is_empty() || !cx.rng.permille(chance) {
            return;
        }
        let other = process_index(known[cx.rng.index(known.len())].id);
        let occupant = cx.process_at[cx.processes[other].addr];
        if is_lost {
            // It finds another process at its own address.
            return cx.kill(process);
        }
        let is_timeout = cx.breach == Breach::TimeoutProves && !cx.is_healed && cx.is_silent(process, other);
        if occupant != other && cx.is_up(occupant) || is_timeout {
            let id = cx.node(other).id;
            if self.nodes[process].process.prove_dead(id) {
                cx.proofs += 1;
                cx.log(|| format!("{process} knows that {other} is dead"));
            }
        }
    }
}

/// Picks a new random target placement for one partition.
pub fn randomize_placement(cx: &mut Context) {
    let p = cx.rng.index(PARTITIONS);
    let mut all: Vec<usize> = (0..cx.process_at.len()).collect();
    for i in 0..all.len() {
        let j = i + cx.rng.index(all.len() - i);
        all.swap(i, j);
    }
    let count = if cx.is_healed { cx.plan.replication } else { 1 + cx.rng.index(cx.plan.replication + 1) };
    all.truncate(count);
    cx.target_members[p] = all;
}
