//! Faults that lose nothing, but make messages and answers late: holds, and staggered pauses.
//!
//! In a *staggered pause*, a leader first lags: some of its messages are held, so that requests wait there.
//! It is then paused for long enough to be deposed, and its links heal one by one around the time at which it
//! resumes, often with the messages of Paxos last. It may therefore get the answer to an old question before
//! it learns of its successor.

use super::{ActiveFault, Nemesis};
use crate::cluster::{Cluster, Held, HoldId};
use crate::machine::Machine;
use crate::process::Process;
use core::time::Duration;
use dht::partition::Partition;
use messages::Message;
use ring::{NodeId, NodeRef};
use std::collections::BTreeSet;
use std::net::SocketAddr;

/// About as many kinds of messages occur between busy nodes within seconds.
const KINDS_MAX: usize = 20;
/// The links of a paused node heal within this time of each other, which is about the time in which it would
/// suspect its peers.
const HEALING_MS_MAX: u64 = 500;

type Links = BTreeSet<(SocketAddr, SocketAddr)>;

fn both_ways(node: SocketAddr, peers: &[SocketAddr]) -> Links {
    peers.iter().flat_map(|peer| [(node, *peer), (*peer, node)]).collect()
}

fn peers_of<M: Machine>(cluster: &Cluster<M>, node: SocketAddr) -> Vec<SocketAddr> {
    cluster.processes().map(|p| p.me.addr).filter(|addr| *addr != node).collect()
}

impl Nemesis {
    /// Holds all messages on one link, or one kind of message at one node or everywhere.
    pub(super) fn hold<M: Machine>(&mut self, cluster: &mut Cluster<M>) {
        let all: Vec<SocketAddr> = cluster.processes().map(|p| p.me.addr).collect();
        let Some(node) = self.draw.pick(&all).filter(|_| !self.is_at_fault_limit()) else { return };
        let peers = peers_of(cluster, node);
        let Some(peer) = self.draw.pick(&peers) else { return };
        let kind = Held::NthKind(self.draw.index(KINDS_MAX));
        let (name, links, held) = match self.draw.below(4) {
            0 => ("held link", Links::from([(node, peer)]), Held::All),
            1 => ("held link", both_ways(node, &[peer]), Held::All),
            2 => ("one kind of message held", both_ways(node, &peers), kind),
            _ => {
                let links = all.iter().flat_map(|node| both_ways(*node, &peers_of(cluster, *node)));
                ("one kind of message held", links.collect(), kind)
            }
        };
        self.count(cluster, name);
        let (id, duration) = (cluster.hold(links, held), self.fault_duration(300, 8000));
        self.begin(cluster, ActiveFault::Hold(id), duration);
    }

    /// Begins a staggered pause. Under transactions it waits for a commit, unless the previous one still
    /// does.
    pub(super) fn stagger_pause<M: Machine>(&mut self, cluster: &mut Cluster<M>) {
        if !self.has_transactions || core::mem::replace(&mut self.awaits_commit, true) {
            self.lag(cluster, |p| p.log.is_leader());
        }
    }

    /// Called when a client has learnt that its commit of several keys has succeeded, which the participants
    /// have yet to learn.
    pub fn on_commit<M: Machine>(&mut self, cluster: &mut Cluster<M>) {
        if self.awaits_commit {
            self.lag(cluster, |p| {
                p.log.is_serving() && p.log.chosen() == p.log.last() && p.records.locks().next().is_some()
            });
        }
    }

    /// The nodes that lag, and are about to be paused.
    pub fn lagging_nodes(&self) -> impl Iterator<Item = NodeId> {
        self.active
            .values()
            .filter_map(|f| if let ActiveFault::Lagging(n, _) = f { Some(n.id) } else { None })
    }

    /// Begins a staggered pause of a node that has such a replica, if there is one.
    fn lag<M: Machine>(&mut self, cluster: &mut Cluster<M>, is_meant: fn(&Partition) -> bool) {
        let is_victim = |p: &&Process<M>| !p.is_paused && p.machine.partitions().any(is_meant);
        let victims: Vec<NodeRef> = cluster.processes().filter(is_victim).map(|p| p.me).collect();
        let Some(node) = self.draw.pick(&victims).filter(|_| !self.is_at_fault_limit()) else { return };
        let (mut peers, mut held) = (peers_of(cluster, node.addr), Held::All);
        if self.draw.chance(600) {
            held = Held::Matching(|message| matches!(message, Message::Attempt { .. }));
        } else {
            peers.retain(|_| self.draw.chance(500));
        }
        self.awaits_commit = false;
        self.count(cluster, "staggered pause");
        let (id, duration) = (cluster.hold(both_ways(node.addr, &peers), held), self.draw.millis(10, 200));
        self.begin(cluster, ActiveFault::Lagging(node, id), duration);
    }

    /// Pauses a node that has lagged, and holds each of its links for a time of its own.
    pub(super) fn pause_lagging<M: Machine>(&mut self, cluster: &mut Cluster<M>, node: NodeRef, lag: HoldId) {
        let outage = self.fault_duration(600, 4000);
        cluster.pause(node.id);
        let mut faults = vec![ActiveFault::Paused(node.id)];
        for peer in peers_of(cluster, node.addr) {
            faults.push(ActiveFault::Hold(cluster.hold(both_ways(node.addr, &[peer]), Held::All)));
        }
        if self.draw.chance(700) {
            // The lanes of the logs have the longest backlog.
            let links = both_ways(node.addr, &peers_of(cluster, node.addr));
            let id = cluster.hold(links, Held::Matching(|message| matches!(message, Message::Log { .. })));
            self.begin(cluster, ActiveFault::Hold(id), outage + Duration::from_millis(HEALING_MS_MAX + 100));
        }
        cluster.release(lag);
        for fault in faults {
            let duration = outage + self.draw.millis(0, HEALING_MS_MAX);
            self.begin(cluster, fault, duration);
        }
    }
}
