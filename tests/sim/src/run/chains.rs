//! Runs the clients of the scenario `deltas`. The first of them follow the ring with chains, and the others
//! write.

use super::{HEAL_TIME, Run};
use crate::cluster::SimTimer;
use crate::deltas::{ChainFollower, Writers};
use crate::invariants::{Violation, violated};
use crate::machine::Machine;
use crate::rng::{RngStream, SimRng};
use crate::run_kind::Scenario;
use crate::settings::deltas::FOLLOWERS;
use messages::{Reply, Request, RequestId};
use ring::NodeId;
use std::collections::BTreeMap;

#[derive(Debug)]
pub(super) struct ChainClients {
    followers: Vec<ChainFollower>,
    writers: Writers,
    /// The client of each open request.
    pub(super) open: BTreeMap<RequestId, usize>,
    violation: Option<String>,
}

impl ChainClients {
    pub(super) fn new(seed: u64) -> ChainClients {
        let mut draw = SimRng::new(seed, RngStream::Deltas);
        let followers =
            (0..FOLLOWERS).map(|_| ChainFollower::new(SimRng::new(draw.bits(), RngStream::Deltas))).collect();
        ChainClients { followers, writers: Writers::new(draw), open: BTreeMap::new(), violation: None }
    }

    pub(super) fn check(&self) -> Result<(), Violation> {
        self.violation.clone().map_or(Ok(()), |text| violated("deltas", text))
    }
}

impl<M: Machine> Run<M> {
    pub(super) fn issue_chain_call(&mut self, client: usize, node: NodeId) -> Result<(), Violation> {
        let ChainClients { followers, writers, .. } = &mut self.chains;
        let (node, request) = if let Some(follower) = followers.get_mut(client) {
            let node = self.workload.draw().pick(&self.cluster.serving()).map_or(node, |any| any.id);
            let (node, request) = follower.next_request(&self.cluster, writers, node);
            (node, Request::Backup(Box::new(request)))
        } else {
            self.issued += 1;
            (node, writers.next_request(client))
        };
        self.chains.open.insert(self.cluster.request(node, request)?, client);
        Ok(())
    }

    pub(super) fn on_chain_reply(&mut self, client: usize, reply: Option<Reply>) {
        let ChainClients { followers, writers, violation, .. } = &mut self.chains;
        let pause = if let Some(follower) = followers.get_mut(client) {
            follower.on_reply(&mut self.cluster, reply)
        } else {
            writers.on_reply(client, reply);
            Ok(writers.quiet_time(self.cluster.now())
                + self.workload.draw().heavy_tailed(self.settings.think_time))
        };
        match pause {
            Ok(pause) => self.cluster.schedule(pause, SimTimer::Client(client)),
            Err(text) => *violation = violation.take().or(Some(text)),
        }
    }

    /// After healing, continues each chain until a probe finds no further change.
    pub(super) fn catch_up_chains(&mut self) -> Result<(), Violation> {
        if self.settings.scenario != Scenario::Deltas {
            return Ok(());
        }
        let end = self.cluster.now() + self.settings.scaled(HEAL_TIME);
        for client in 0..FOLLOWERS {
            self.chains.followers[client].is_current = false;
            while !self.chains.followers[client].is_current {
                let node = self.cluster.serving().first().map(|node| node.id);
                let Some(node) = node.filter(|_| self.cluster.now() < end) else {
                    return violated("I6", format!("a chain does not catch up\n{}", self.cluster.describe()));
                };
                self.issue_chain_call(client, node)?;
                let limit = self.settings.config.operation_deadline * 3;
                self.until(limit, "a step of a chain was never answered", Run::is_answered_now)?;
            }
        }
        self.chains.check()
    }
}
