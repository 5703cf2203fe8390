//! Fault injection: crashes, stalls, network partitions and changes of the target placement.

use super::breach::Breach;
use super::context::{Context, PARTITIONS, number};
use super::node::Node;
use super::world::World;
use paxos::Replica;

impl World {
    /// Injects random faults, possibly none.
    pub fn mishap(&mut self) {
        let cx = &mut self.cx;
        if cx.draw.permille(cx.plan.change) {
            draw_wanted(cx);
        }
        if cx.now > cx.cut_until && cx.draw.permille(cx.plan.cut) {
            cx.cut_until = cx.now + 50 + cx.draw.below(600);
            cx.cut = cx.draw.any();
            if cx.draw.permille(300) {
                cx.cut = 1 << cx.draw.index(cx.at.len());
            }
        }
        let addr = cx.draw.index(cx.at.len());
        let process = cx.at[addr];
        if cx.draw.permille(cx.plan.stall) {
            cx.lives[process].stalls_until = cx.now + cx.draw.below(500);
        } else if !cx.lives[process].is_alive {
            if cx.draw.permille(400) {
                self.start(addr);
            }
        } else if cx.draw.permille(cx.plan.crash) && (cx.plan.is_harsh || self.may_die(process)) {
            self.crash(process);
        }
    }

    fn crash(&mut self, process: usize) {
        let cx = &mut self.cx;
        let addr = cx.lives[process].addr;
        if cx.breach == Breach::MemoryLost {
            for part in &mut self.nodes[process].parts {
                part.replica = part.replica.take().map(|r| Replica::filled(r.snapshot()));
            }
        } else if cx.draw.permille(cx.plan.replace) {
            cx.lives[process].is_replaced = true;
            cx.lives[process].stalls_until = cx.now + 100 + cx.draw.below(1000);
            cx.last_death = cx.now;
            cx.say(|| format!("{process} is replaced while it is stalled"));
            self.start(addr);
        } else {
            cx.kill(process);
            if cx.draw.permille(300) {
                self.start(addr);
            }
        }
    }

    /// Whether every active membership tolerates this crash: fewer than a quorum would be dead.
    fn may_die(&self, process: usize) -> bool {
        let cx = &self.cx;
        let is_gone = |n: usize| n == process || !cx.lives[n].is_alive || cx.lives[n].is_replaced;
        let is_one_replaced =
            cx.breach != Breach::OwnAddressUnasked && cx.lives.iter().any(|l| l.is_alive && l.is_replaced);
        !is_one_replaced
            && cx.now > cx.last_death + 150
            && (0..PARTITIONS).all(|p| {
                cx.oracle.needed(p).iter().all(|members| {
                    members.iter().filter(|id| is_gone(number(**id))).count() < members.len() / 2 + 1
                })
            })
    }

    /// Starts a new process at `addr`.
    pub fn start(&mut self, addr: usize) -> usize {
        let process = self.nodes.len();
        self.cx.lives.push(super::context::Life {
            addr,
            is_alive: true,
            is_replaced: false,
            stalls_until: 0,
        });
        match self.cx.at.get_mut(addr) {
            Some(at) => *at = process,
            None => self.cx.at.push(process),
        }
        self.nodes.push(Node::new(self.cx.node(process)));
        self.cx.say(|| format!("{process} starts at {addr}"));
        self.tick_later(process);
        process
    }

    /// Lets `process` check who answers at a random member's address, which may yield a proof of death.
    pub fn look_for_dead(&mut self, process: usize) {
        let cx = &mut self.cx;
        let chance = if cx.is_healed { 800 } else { cx.plan.proof };
        let is_lost = cx.lives[process].is_replaced && cx.breach != Breach::OwnAddressUnasked;
        let parts = &self.nodes[process].parts;
        let known: Vec<_> =
            parts.iter().filter_map(|p| p.replica.as_ref()).flat_map(|r| &r.members().nodes).collect();
        if known.is_empty() || !cx.draw.permille(chance) {
            return;
        }
        let other = number(known[cx.draw.index(known.len())].id);
        let now_there = cx.at[cx.lives[other].addr];
        if is_lost {
            // It finds another process at its own address.
            return cx.kill(process);
        }
        let is_timeout = cx.breach == Breach::TimeoutProves && !cx.is_healed && cx.is_silent(process, other);
        if now_there != other && cx.is_up(now_there) || is_timeout {
            let id = cx.node(other).id;
            if self.nodes[process].process.prove_dead(id) {
                cx.proofs += 1;
                cx.say(|| format!("{process} knows that {other} is dead"));
            }
        }
    }
}

/// Picks a new random target placement for one partition.
pub fn draw_wanted(cx: &mut Context) {
    let p = cx.draw.index(PARTITIONS);
    let mut all: Vec<usize> = (0..cx.at.len()).collect();
    for i in 0..all.len() {
        let j = i + cx.draw.index(all.len() - i);
        all.swap(i, j);
    }
    let count = if cx.is_healed { cx.plan.replication } else { 1 + cx.draw.index(cx.plan.replication + 1) };
    all.truncate(count);
    cx.wanted[p] = all;
}
