//! CPU time: a process is busy for as long as the bytes that it has processed take.
//!
//! Invariants:
//! 1. As in the server's event loop, the timers run after the work. The inputs that have arrived meanwhile
//!    follow as one batch, with one flush.

use super::{Cluster, Queued};
use crate::invariants::Violation;
use crate::machine::Machine;
use crate::process::Input;
use ring::NodeId;

impl<M: Machine> Cluster<M> {
    /// Checks the memory of a node that has handled its inputs, and makes it busy for the time that they
    /// took.
    pub(super) fn begin_work(&mut self, node: NodeId) -> Result<(), Violation> {
        let Some(resources) = &mut self.resources else { return Ok(()) };
        let Some(p) = self.processes.get_mut(&node).filter(|p| p.backlog.is_none()) else { return Ok(()) };
        let Some(time) = resources.on_handled(node, p.machine.partitions())? else { return Ok(()) };
        p.backlog = Some(Vec::new());
        let serial = p.serial;
        self.transcript.line(self.now, format_args!("{node} is busy for {time:?}"));
        self.queue_at(self.now + time, Queued::Idle { node, serial });
        Ok(())
    }

    pub(super) fn end_work(&mut self, node: NodeId, serial: u64) -> Result<(), Violation> {
        let Some(p) = self.processes.get_mut(&node).filter(|p| p.serial == serial) else { return Ok(()) };
        let (me, backlog) = (p.me, p.backlog.take().unwrap_or_default());
        if p.is_paused {
            backlog.into_iter().rev().for_each(|input| p.waiting.push_front(input));
            return Ok(());
        }
        for input in [Input::Timeout].into_iter().chain(backlog) {
            self.feed(me, input);
        }
        self.drain_effects(node)
    }
}
