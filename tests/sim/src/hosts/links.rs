//! Script verbs for the links between hosts.

use super::Hosts;
use crate::cluster::{Held, HoldId};
use crate::machine::Machine;
use crate::network::{FaultId, address};
use core::time::Duration;
use messages::Message;
use std::collections::BTreeSet;
use std::net::SocketAddr;

/// [`Hosts::isolate`] also cuts off the hosts up to this number that start later.
const ISOLATED_FROM_MAX: u16 = 16;

fn links(from: &[u16], to: &[u16]) -> BTreeSet<(SocketAddr, SocketAddr)> {
    from.iter().flat_map(|f| to.iter().map(|t| (address(*f), address(*t)))).collect()
}

impl<M: Machine> Hosts<M> {
    /// Drops all messages from the hosts in `from` to those in `to`.
    pub fn cut(&mut self, from: &[u16], to: &[u16]) -> FaultId {
        self.cluster.network().cut(links(from, to))
    }

    /// Drops all messages between two groups of hosts, in both directions.
    pub fn separate(&mut self, one: &[u16], other: &[u16]) -> FaultId {
        self.cluster.network().cut(&links(one, other) | &links(other, one))
    }

    /// Drops all messages between a host and the others.
    pub fn isolate(&mut self, host: u16) -> FaultId {
        let others: Vec<u16> = (1..=ISOLATED_FROM_MAX).filter(|other| *other != host).collect();
        self.separate(&[host], &others)
    }

    /// Drops one kind of message, such as `Accept`, from the hosts in `from` to those in `to`.
    pub fn mute(&mut self, from: &[u16], to: &[u16], kind: &str) -> FaultId {
        self.cluster.network().mute_kind(links(from, to), &format!("message {kind}"))
    }

    /// Keeps back the matching messages from the hosts in `from` to those in `to`, until
    /// [`Cluster::release`](crate::cluster::Cluster::release).
    pub fn hold(&mut self, from: &[u16], to: &[u16], is_held: fn(&Message) -> bool) -> HoldId {
        self.cluster.hold(links(from, to), Held::Matching(is_held))
    }

    /// Makes host `to` handle a message at once, as if host `from` had sent it.
    pub fn inject(&mut self, from: u16, to: u16, message: Message) {
        let (from, to) = (self.at(from), self.at(to));
        self.cluster.inject_message(from, to, message).expect("no invariant is violated");
    }

    /// Delays all messages between these hosts.
    pub fn delay(&mut self, hosts: &[u16], delay: Duration) -> FaultId {
        self.cluster.network().clog(links(hosts, hosts), delay)
    }

    /// Makes the links from the hosts in `from` to those in `to` share a rate.
    pub fn limit_rate(&mut self, from: &[u16], to: &[u16], bytes_per_second: usize) {
        self.cluster.limit_rate(links(from, to), bytes_per_second);
    }

    /// Ends one network fault.
    pub fn reconnect(&mut self, fault: FaultId) {
        self.cluster.network().end(fault);
    }

    /// Ends all network faults.
    pub fn heal(&mut self) {
        self.cluster.network().heal();
        self.cluster.release_all();
        self.cluster.lift_rate_limits();
    }
}
