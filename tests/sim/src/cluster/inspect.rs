//! Read-only views of the cluster for the driver.

use super::Cluster;
use crate::consumer::applied::AppliedStates;
use crate::health::ReplicationHealth;
use crate::machine::Machine;
use crate::process::{Process, ProcessKind};
use core::time::Duration;
use messages::{Event, RequestId};
use paxos::Membership;
use ring::{NodeId, NodeRef, PartitionId, RingId};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

impl<M: Machine> Cluster<M> {
    /// The processes that exist, paused ones too.
    pub fn processes(&self) -> impl Iterator<Item = &Process<M>> {
        self.processes.values()
    }

    /// The process at an address.
    pub fn process_at(&self, addr: SocketAddr) -> Option<&Process<M>> {
        self.processes.get(self.at_address.get(&addr)?)
    }

    /// The events emitted at an address since [`Cluster::record_events`].
    pub fn emitted_events(&self, addr: SocketAddr) -> &[Event] {
        self.emitted_events.as_ref().and_then(|all| all.get(&addr)).map_or(&[], Vec::as_slice)
    }

    /// The processes that serve clients.
    pub fn serving(&self) -> Vec<NodeRef> {
        self.processes.values().filter(|p| p.is_serving()).map(|p| p.me).collect()
    }

    /// The states in which replicas were seen. They are recorded only in runs with consumers.
    pub(crate) fn applied_states(&self) -> &AppliedStates {
        &self.applied_states
    }

    /// The summed uptime of all processes, past and present.
    pub fn total_uptime(&self) -> Duration {
        self.processes.values().fold(self.uptime, |sum, p| sum + p.age(self.now))
    }

    /// The oldest request to a running process that has been pending for longer than `deadline`.
    pub fn overdue(&self, deadline: Duration) -> Option<(RequestId, NodeId)> {
        self.all_overdue(deadline).next()
    }

    /// All such requests, oldest first.
    pub(crate) fn all_overdue(&self, deadline: Duration) -> impl Iterator<Item = (RequestId, NodeId)> {
        let is_running = move |n: &NodeId| self.processes.get(n).is_some_and(|p| !p.is_paused);
        self.requests
            .iter()
            .filter(move |(_, (node, submitted_at))| {
                self.now.since(*submitted_at) > deadline && is_running(node)
            })
            .map(|(id, (node, _))| (*id, *node))
    }

    /// The number of copies in the newest layout that a process of the largest ring follows.
    pub fn copies(&self) -> usize {
        let ring = self.ring();
        let nodes = self.processes.values().filter(|p| ring.is_some() && p.ring == ring);
        let newest = nodes.filter_map(|p| Some(p.machine.core()?.layout())).max();
        newest.map_or(self.settings.config.replication_factor.into(), |layout| layout.copies.count())
    }

    /// The replication health of the largest ring, as if the nodes in `without` were down.
    pub fn replication_health(&self, without: &BTreeSet<NodeId>) -> ReplicationHealth {
        let ring = self.ring();
        let in_ring = self.processes.values().filter(|p| ring.is_some() && p.ring == ring);
        let nodes: Vec<_> = in_ring.map(|p| (p.me.id, p.machine.partitions().collect())).collect();
        let stays = |p: &&Process<M>| p.ring == ring && !p.is_leaving && p.kind != ProcessKind::Gateway;
        let stay = self.processes.values().filter(stays).count();
        let members = self.copies().min(stay.max(1));
        ReplicationHealth::of(&nodes, without, self.settings.config.partitions, members)
    }

    /// Whether a majority of every partition's newest membership runs, and one of those members leads it.
    pub fn has_all_quorums(&self) -> bool {
        let has_quorum = |(id, members): &(&PartitionId, &&Membership)| {
            let running = members.nodes.iter().filter_map(|n| self.processes.get(&n.id));
            let replicas: Vec<_> =
                running.filter_map(|p| p.machine.partitions().find(|p| p.id == **id)).collect();
            replicas.len() >= members.quorum()
                && replicas.iter().any(|p| p.log.is_serving() && p.log.members().index == members.index)
        };
        ring::to_u64(self.memberships().iter().filter(has_quorum).count())
            == u64::from(self.settings.config.partitions)
    }

    /// The newest membership that any process knows of each partition.
    pub fn memberships(&self) -> BTreeMap<PartitionId, &Membership> {
        let mut newest: BTreeMap<PartitionId, &Membership> = BTreeMap::new();
        for p in self.processes.values().flat_map(|p| p.machine.partitions()) {
            let known = newest.entry(p.id).or_insert(p.log.members());
            if known.index < p.log.members().index {
                *known = p.log.members();
            }
        }
        newest
    }

    /// The state of every process, for the report of a violation.
    pub fn describe(&self) -> String {
        self.processes.values().map(|p| p.machine.describe()).collect()
    }

    /// Describes a partition whose members are in fewer zones than they could be, if there is one.
    pub fn crowded_partition(&self) -> Option<String> {
        let zone = |n: &NodeRef| {
            let addr = self.processes.get(&n.id).map_or(n.addr, |p| p.me.addr);
            self.settings.topology.zone_at(addr).ok_or(n.id)
        };
        let replicas = || self.processes.values().flat_map(|p| p.machine.partitions());
        let in_use = replicas().flat_map(|p| &p.log.members().nodes).map(zone).collect::<BTreeSet<_>>().len();
        let is_crowded = |nodes: &[NodeRef]| {
            nodes.iter().map(zone).collect::<BTreeSet<_>>().len() < in_use.min(nodes.len())
        };
        let crowded = replicas().find(|p| is_crowded(&p.log.members().nodes))?;
        Some(format!("{} does not use the {in_use} zones: {:?}", crowded.id, crowded.log.members()))
    }

    /// The ring that most processes are in.
    pub fn ring(&self) -> Option<RingId> {
        let mut votes: BTreeMap<RingId, usize> = BTreeMap::new();
        for ring in self.processes.values().filter_map(|p| p.ring) {
            *votes.entry(ring).or_default() += 1;
        }
        votes.into_iter().max_by_key(|v| v.1).map(|v| v.0)
    }
}
