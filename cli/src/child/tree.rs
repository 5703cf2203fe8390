//! Finds and kills the processes that a command has started, which this process runs as its child, as `kvnode
//! lock` does.
//!
//! An *orphan* is a descendant whose parent has exited. On Linux it becomes a child of this process. Other
//! systems give it to init, so that waiting for children does not reveal it.

use platform::Descendants;
use platform::types::Process;
use rustix::io::Errno;
use rustix::process::{Pid, Signal, WaitOptions, WaitStatus, kill_process, wait};
use std::io;
use std::time::Duration;

/// The pause between two rounds of SIGKILL. A process may have forked just before the last round reached it.
pub(super) const KILL_INTERVAL: Duration = Duration::from_millis(20);

/// The descendants of this process.
#[derive(Debug)]
pub(super) struct Tree {
    descendants: Descendants,
    /// Descendants that existed before, as after `logger & exec kvnode lock`. They are not part of the tree.
    inherited: Vec<Pid>,
}

impl Tree {
    /// The descendants that are started from now on.
    pub(super) fn adopt() -> io::Result<Tree> {
        let mut tree = Tree { descendants: Descendants::track()?, inherited: Vec::new() };
        // Without children there is nothing to exclude.
        if reap(|_, _| ()) {
            tree.inherited = tree.processes().iter().map(|process| process.pid).collect();
        }
        Ok(tree)
    }

    /// Keeps the command and its process group in the tree on a system that gives orphans to init.
    pub(super) fn follow(&mut self, command: Pid) {
        self.descendants.follow(command);
    }

    /// All its processes, parents first: a script that is signalled after its child would go on to its next
    /// line.
    pub(super) fn processes(&mut self) -> Vec<Process> {
        self.descendants.list(&self.inherited)
    }

    /// Whether orphans are left that init has taken over. It is meant for when this process has no child
    /// left.
    pub(super) fn has_strays(&mut self) -> bool {
        !Descendants::ADOPTS_ORPHANS && !self.processes().is_empty()
    }

    /// Kills all its processes, and waits until those that this user may signal are gone.
    pub(super) async fn kill(&mut self) {
        loop {
            reap(|_, _| ());
            let killed = self.processes().into_iter().filter(|p| kill_process(p.pid, Signal::KILL).is_ok());
            if killed.count() == 0 {
                return;
            }
            tokio::time::sleep(KILL_INTERVAL).await;
        }
    }
}

/// Reaps every child that has exited. Returns whether any child is left.
pub(super) fn reap(mut on_exit: impl FnMut(Pid, WaitStatus)) -> bool {
    loop {
        match wait(WaitOptions::NOHANG) {
            Ok(Some((pid, status))) => on_exit(pid, status),
            Ok(None) => return true,
            Err(e) => return e != Errno::CHILD,
        }
    }
}
