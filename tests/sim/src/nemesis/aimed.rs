//! Faults whose target and duration a scenario chooses. They end, and count as outages, like the random ones.

use super::{ActiveFault, Nemesis};
use crate::cluster::Cluster;
use crate::machine::Machine;
use core::time::Duration;
use ring::NodeId;
use std::collections::BTreeSet;
use std::net::SocketAddr;

impl Nemesis {
    /// Pauses a node.
    pub fn pause_for<M: Machine>(&mut self, cluster: &mut Cluster<M>, node: NodeId, duration: Duration) {
        self.count(cluster, "long pause");
        cluster.pause(node);
        self.begin(cluster, ActiveFault::Paused(node), duration);
    }

    /// Cuts these links. The totals list the fault under `name`.
    pub fn cut_for<M: Machine>(
        &mut self,
        cluster: &mut Cluster<M>,
        name: &'static str,
        links: BTreeSet<(SocketAddr, SocketAddr)>,
        duration: Duration,
    ) {
        self.count(cluster, name);
        let now = cluster.now();
        cluster.transcript().line(now, format_args!("{name}: {links:?}"));
        let id = cluster.network().cut(links);
        self.begin(cluster, ActiveFault::Network(id), duration);
    }
}
