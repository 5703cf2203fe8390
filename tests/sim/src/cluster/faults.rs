//! Process faults: crashes, pauses, slowdowns, clock jumps and false suspicions.

use super::{Cluster, PendingCrash, Queued};
use crate::invariants::Violation;
use crate::machine::Machine;
use crate::process::{Input, ProcessKind};
use crate::volume::Exit;
use core::time::Duration;
use dht::ExternalMemory;
use ring::{NodeId, NodeRef};
use std::collections::BTreeSet;
use std::net::SocketAddr;
use storage::memory_disk::Loss;

/// How a process dies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outage {
    /// It is killed. What it has written stays in the page cache.
    Kill,
    /// Its machine loses power.
    PowerCut(Loss),
    /// All machines with a volume lose power.
    RingPowerCut(Loss),
}

impl<M: Machine> Cluster<M> {
    /// Kills a process and discards its memory. Peers may see their connection break.
    pub fn crash(&mut self, node: NodeId) {
        self.end_process(node, Exit::Killed);
    }

    /// Starts a process in place of one that has crashed, with the addresses of `others` as its join
    /// addresses.
    pub fn restart(
        &mut self,
        addr: SocketAddr,
        kind: ProcessKind,
        others: &[NodeRef],
    ) -> Result<(), Violation> {
        let seeds = others.iter().map(|n| n.addr).filter(|other| *other != addr).collect();
        match kind {
            ProcessKind::Durable(id) => self.boot(addr, id, seeds, false).map(drop),
            ProcessKind::Memory | ProcessKind::Gateway => self.start_at(kind, addr, seeds, false).map(drop),
        }
    }

    /// Makes a process die in this way.
    pub fn inject_outage(&mut self, node: NodeId, outage: Outage) {
        let kind = self.processes.get(&node).map(|p| p.kind);
        self.crash(node);
        match (outage, kind) {
            (Outage::PowerCut(loss), Some(ProcessKind::Durable(volume))) => self.cut_power(volume, loss),
            (Outage::RingPowerCut(loss), _) => self.cut_all_power(loss),
            (Outage::Kill | Outage::PowerCut(_), _) => {}
        }
    }

    pub(super) fn end_process(&mut self, node: NodeId, exit: Exit) {
        let Some(me) = self.processes.get(&node).map(|p| p.me) else { return };
        self.transcript.note(self.now, "crash", &[node.0]);
        if let Some(p) = self.processes.get(&node).filter(|_| self.transcript.is_printed()) {
            self.transcript.line(self.now, format_args!("crash {}", p.machine.describe()));
        }
        self.remove(node, exit);
        let others: Vec<NodeRef> = self.processes.values().map(|p| p.me).collect();
        for to in others {
            if self.network.passes(me.addr, to.addr)
                && let Some(at) = self.network.hint(self.now)
            {
                self.queue_at(at, Queued::Input { to, input: Input::Lost { peer: me } });
            }
        }
    }

    /// Kills a process after it has sent `effects` more messages and replies, possibly partway through the
    /// output of one input. With `keeps_quorum`, the crash is skipped if a partition would lose its quorum.
    pub fn crash_after(&mut self, node: NodeId, effects: u64, keeps_quorum: bool) {
        self.pending_crash =
            Some(PendingCrash { node, effects_left: effects, keeps_quorum, outage: Outage::Kill });
    }

    /// Like [`Cluster::crash_after`], for any outage and whatever becomes of the quorums.
    pub fn inject_outage_after(&mut self, node: NodeId, effects: u64, outage: Outage) {
        self.pending_crash = Some(PendingCrash { node, effects_left: effects, keeps_quorum: false, outage });
    }

    /// Whether a crash is pending.
    pub fn has_pending_crash(&self) -> bool {
        self.pending_crash.is_some()
    }

    /// Cancels the pending crash of the process at this address.
    pub fn cancel_pending_crash(&mut self, at: SocketAddr) {
        let is_elsewhere = |f: &PendingCrash| self.processes.get(&f.node).is_some_and(|p| p.me.addr != at);
        self.pending_crash = self.pending_crash.take().filter(is_elsewhere);
    }

    /// Counts one outgoing message or reply. Returns true if the process crashed before sending it.
    pub(super) fn count_down_to_crash(&mut self, node: NodeId) -> bool {
        let Some(f) = self.pending_crash.as_mut().filter(|f| f.node == node) else { return false };
        if f.effects_left > 0 {
            f.effects_left -= 1;
            return false;
        }
        let (keeps_quorum, outage) = (f.keeps_quorum, f.outage);
        self.pending_crash = None;
        if keeps_quorum {
            let left = self.replication_health(&BTreeSet::from([node]));
            if left.spare_min < 0 || self.replication_health(&BTreeSet::new()).membership_mismatch.is_some() {
                return false;
            }
        }
        if node.is_durable() {
            self.coverage.count("death while sending");
        }
        self.inject_outage(node, outage);
        true
    }

    /// Drops the messages that would arrive later than `after` from now, which are the replays of earlier
    /// faults.
    pub fn drop_late_messages(&mut self, after: Duration) {
        let is_message = |q: &Queued| matches!(q, Queued::Input { input: Input::Message { .. }, .. });
        self.queue.drop_after(self.network.drained_at().max(self.now + after), is_message);
    }

    /// Makes a process falsely suspect a live member.
    pub fn suspect_wrongly(&mut self, node: NodeId, random: u64) -> Result<(), Violation> {
        let Some(p) = self.processes.get_mut(&node).filter(|p| !p.is_paused) else { return Ok(()) };
        p.machine.suspect_wrongly(p.clock.local(self.now), random);
        self.transcript.note(self.now, "wrong suspicion", &[node.0]);
        self.drain_effects(node)
    }

    /// Lets something outside the core take all memory of every process, or give it back.
    pub fn set_memory_taken(&mut self, is_taken: bool) {
        self.transcript.note(self.now, "memory taken", &[u64::from(is_taken)]);
        self.transcript.line(self.now, format_args!("all memory is taken: {is_taken}"));
        for p in self.processes.values_mut() {
            let limit_bytes =
                self.settings.topology.config_at(p.me.addr, &self.settings.config).memory_bytes_max;
            let reserve_bytes = if is_taken { limit_bytes } else { 0 };
            p.machine.set_external_memory(ExternalMemory { reserve_bytes, ..ExternalMemory::default() });
        }
    }

    /// Tells a process how much of its memory limit its machine cannot supply.
    pub fn withhold_memory(&mut self, node: NodeId, withheld_bytes: usize) {
        self.transcript.note(self.now, "memory withheld", &[node.0, ring::to_u64(withheld_bytes)]);
        if let Some(p) = self.processes.get_mut(&node) {
            p.machine.set_external_memory(ExternalMemory { withheld_bytes, ..ExternalMemory::default() });
        }
    }

    /// Tells every process that it is larger than its limit, or that it no longer is.
    pub fn set_growth_paused(&mut self, is_paused: bool) {
        self.transcript.note(self.now, "growth paused", &[u64::from(is_paused)]);
        self.processes.values_mut().for_each(|p| p.machine.set_growth_paused(is_paused));
    }

    /// Pauses a process, as `SIGSTOP` does.
    pub fn pause(&mut self, node: NodeId) {
        if let Some(p) = self.processes.get_mut(&node) {
            p.is_paused = true;
            self.transcript.note(self.now, "pause", &[node.0]);
            self.transcript.line(self.now, format_args!("pause {node}"));
        }
    }

    /// Resumes a paused process and delivers its queued inputs.
    pub fn resume(&mut self, node: NodeId) -> Result<(), Violation> {
        let Some(p) = self.processes.get_mut(&node) else { return Ok(()) };
        p.is_paused = false;
        let me = p.me;
        let mut waiting = core::mem::take(&mut p.waiting);
        self.transcript.note(self.now, "resume", &[node.0]);
        self.transcript.line(self.now, format_args!("resume {node}"));
        waiting.push_back(Input::Timeout);
        for input in waiting {
            self.deliver(me, input)?;
        }
        Ok(())
    }

    /// Makes a process take `each` per input. `None` restores full speed and handles the queued inputs
    /// immediately.
    pub fn slow_down(&mut self, node: NodeId, each: Option<Duration>) -> Result<(), Violation> {
        let Some(p) = self.processes.get_mut(&node) else { return Ok(()) };
        p.slowness = each;
        self.transcript.note(self.now, "slow", &[node.0, u64::from(each.is_some())]);
        self.transcript.line(self.now, format_args!("{node} takes {each:?} per input"));
        if each.is_some() || p.is_paused {
            return Ok(());
        }
        let me = p.me;
        for input in core::mem::take(&mut p.waiting) {
            self.deliver(me, input)?;
        }
        Ok(())
    }

    /// Moves a process's clock forward by `by`, or freezes it for that long.
    pub fn jump_clock(&mut self, node: NodeId, by: Duration, is_forward: bool) -> Result<(), Violation> {
        let Some(p) = self.processes.get_mut(&node) else { return Ok(()) };
        p.clock.jump(self.now, by, is_forward);
        if !is_forward {
            self.stale_checker.on_freeze(self.now, by);
        }
        // Force the timer to be rescheduled.
        p.wake = None;
        self.transcript.note(self.now, "clock", &[node.0, u64::from(is_forward)]);
        self.transcript
            .line(self.now, format_args!("the clock of {node} jumps {by:?}, forward: {is_forward}"));
        if p.is_paused { Ok(()) } else { self.drain_effects(node) }
    }

    /// Lets a slow process handle its oldest queued input.
    pub(super) fn handle_slow_input(&mut self, node: NodeId) -> Result<(), Violation> {
        let Some(p) = self.processes.get_mut(&node).filter(|p| !p.is_paused) else { return Ok(()) };
        let Some(each) = p.slowness else { return Ok(()) };
        let Some(input) = p.waiting.pop_front() else { return Ok(()) };
        let me = p.me;
        if matches!(input, Input::Timeout) {
            p.wake = None;
        }
        if !p.waiting.is_empty() {
            self.queue_at(self.now + each, Queued::SlowInput(node));
        }
        self.handle(me, input)
    }
}
