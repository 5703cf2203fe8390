//! Script verbs that inspect the replicas of partition 0, for rings that have only that partition.

use super::Hosts;
use crate::machine::Machine;
use crate::network::address;
use dht::partition::Partition;
use paxos::Replica;
use ring::PartitionId;
use store::{Command, Key};

impl<M: Machine> Hosts<M> {
    /// The replica at a host, if the host runs and has one.
    pub fn replica(&self, host: u16) -> Option<&Partition> {
        self.cluster.process_at(address(host))?.machine.partitions().find(|p| p.id == PartitionId(0))
    }

    /// The log of the replica at a host, which must have one.
    pub fn log(&self, host: u16) -> &Replica<Command> {
        &self.replica(host).unwrap_or_else(|| panic!("host {host} has no replica")).log
    }

    /// Whether the replica at a host has applied a write of this key.
    pub fn has_applied(&self, host: u16, key: &str) -> bool {
        self.replica(host).is_some_and(|p| p.records.lookup(&Key::new(key.as_bytes())).record.is_some())
    }

    /// Whether a host serves as leader. A deposed leader does until it learns of its successor.
    pub fn leads(&self, host: u16) -> bool {
        self.replica(host).is_some_and(|p| p.log.is_serving())
    }

    /// The leader among hosts 1 to 3, and then the two followers.
    pub fn roles(&self) -> [u16; 3] {
        let mut hosts = [1, 2, 3];
        hosts.sort_by_key(|host| !self.leads(*host));
        assert!(self.leads(hosts[0]) && !self.leads(hosts[1]), "exactly one host leads");
        hosts
    }
}
