//! An orchestrator, such as Kubernetes or Swarm, that knows nothing about a ring except its nodes' health
//! checks.
//!
//! Invariants:
//! 1. A rolling restart stops a node only while all nodes are ready, by the rule that the server applies to
//!    its status.
//! 2. A process that has not been ready within its start period is killed and started again.

use crate::hosts::Hosts;
use core::time::Duration;
use messages::Request;
use messages::api::Phase;
use ring::NodeId;
use std::collections::BTreeSet;

const CHECK_INTERVAL_MS: u64 = 100;
/// How long a process may take to exit after SIGTERM.
const GRACE_PERIOD: Duration = Duration::from_secs(15);
/// A rolling restart halts at a host whose process was started this often without becoming ready.
const STARTS_MAX: usize = 2;

/// How a process is stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Signal {
    /// SIGKILL.
    Kill,
    /// SIGTERM, and SIGKILL after a grace period.
    Terminate,
}

/// Restarts the processes of some hosts.
#[derive(Debug)]
pub struct Orchestrator {
    hosts: Vec<u16>,
    signal: Signal,
    start_period: Duration,
    /// The running processes that have had their replicas.
    filled: BTreeSet<NodeId>,
}

impl Orchestrator {
    /// Takes charge of hosts whose processes are running.
    pub fn new(hosts: &[u16], signal: Signal, start_period: Duration) -> Orchestrator {
        Orchestrator { hosts: hosts.to_vec(), signal, start_period, filled: BTreeSet::new() }
    }

    /// Runs the readiness check of a host. The server also needs a successful read, so it is never ready
    /// earlier.
    pub fn is_ready(&mut self, h: &mut Hosts, host: u16) -> bool {
        let status = h.status(host);
        if status.is_filled() {
            self.filled.insert(status.node.id);
        }
        let is_filled = self.filled.contains(&status.node.id) || status.is_excused_from_filling();
        status.phase == Phase::Member && status.is_serving() && is_filled && status.is_recovered()
    }

    /// Restarts every host in turn.
    ///
    /// # Errors
    ///
    /// A host that did not become ready, so that the restart has halted.
    pub fn restart_all(&mut self, h: &mut Hosts) -> Result<(), u16> {
        self.wait_until_ready(h)?;
        for host in self.hosts.clone() {
            self.restart(h, host, self.signal);
            let mut starts = 1;
            while let Err(unready) = self.wait_until_ready(h) {
                if unready != host || starts == STARTS_MAX {
                    return Err(unready);
                }
                self.restart(h, host, Signal::Kill);
                starts += 1;
            }
        }
        Ok(())
    }

    fn wait_until_ready(&mut self, h: &mut Hosts) -> Result<(), u16> {
        let end = h.cluster.now() + self.start_period;
        loop {
            let mut unready = self.hosts.clone();
            unready.retain(|host| !self.is_ready(h, *host));
            match unready.first() {
                None => return Ok(()),
                Some(host) if h.cluster.now() >= end => return Err(*host),
                Some(_) => h.advance_ms(CHECK_INTERVAL_MS),
            }
        }
    }

    fn restart(&mut self, h: &mut Hosts, host: u16, signal: Signal) {
        let id = h.at(host);
        if signal == Signal::Terminate {
            let end = h.cluster.now() + GRACE_PERIOD;
            let request = h.submit(host, Request::Stop);
            while h.take(request).is_none() && h.cluster.now() < end {
                h.advance_ms(CHECK_INTERVAL_MS);
            }
        }
        self.filled.remove(&id);
        if id.is_durable() {
            h.start_durable(host, &self.hosts);
        } else {
            h.start(host, &self.hosts, false);
        }
    }
}
