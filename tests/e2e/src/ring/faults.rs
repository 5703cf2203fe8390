//! Faults and restarts. A method that ends one returns once the ring is healthy again, so faults never
//! overlap.

use super::Ring;
use crate::Res;
use crate::daemon::{output, signal};
use crate::network::{cut_off, reconnect};
use std::process::Command;

/// One kind of fault that a single node suffers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// SIGKILL. The node is restarted at the same address, empty unless it is durable.
    Kill,
    /// SIGSTOP. Its connections stay open and nothing is answered.
    Pause,
    /// It loses its peers, but keeps its clients.
    Partition,
}

impl Ring {
    /// Starts a fault on a node. It lasts until [`Ring::recover`].
    pub fn inject(&mut self, fault: Fault, index: usize) -> Res<()> {
        match fault {
            Fault::Kill => self.take(index)?.kill(),
            Fault::Pause => self.node(index)?.signal("STOP"),
            Fault::Partition => cut_off(self.ip(index)),
        }
    }

    /// Ends a fault, and waits until the ring is healthy.
    pub fn recover(&mut self, fault: Fault, index: usize) -> Res<()> {
        match fault {
            Fault::Kill => self.spawn(index)?,
            Fault::Pause => self.node(index)?.signal("CONT")?,
            Fault::Partition => reconnect()?,
        }
        self.wait_healthy()
    }

    /// Stops and restarts each node in turn, waiting for a healthy ring in between.
    pub fn rolling_restart(&mut self) -> Res<()> {
        (0..self.size).try_for_each(|index| self.stop(index).and_then(|()| self.start_node(index)))
    }

    /// Kills all processes at once with SIGKILL. [`Ring::start_missing`] restarts them.
    pub fn kill_all(&mut self) -> Res<()> {
        signal("KILL", &self.pids())?;
        self.nodes.fill_with(|| None);
        Ok(())
    }

    /// Kills all nodes and deletes their data directories.
    pub fn destroy(&mut self) -> Res<()> {
        self.kill_all()?;
        let directories = (0..self.nodes.len()).filter_map(|index| self.data_dir(index));
        output(Command::new("rm").arg("-rf").args(directories)).map(drop)
    }
}
