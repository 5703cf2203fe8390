//! The interface through which the simulator creates and inspects a node.
//!
//! The simulator is generic over it, so that it can be tested with toy stores known to be correct or buggy.

use crate::settings::Settings;
use dht::partition::Partition;
use dht::{Core, DhtNode, Replay, RestoreError};
use ring::{NodeRef, Time};

/// A core that the simulator can also create and inspect.
pub trait Machine: Core + Sized {
    /// Whether replication checks apply. False for toy stores without replicas.
    const IS_REPLICATED: bool;

    /// A new process.
    fn new(settings: &Settings, me: NodeRef, seed: u64, now: Time) -> Self;
    /// A durable process with the state from its disk. A toy store keeps nothing there.
    fn restore(
        settings: &Settings,
        me: NodeRef,
        seed: u64,
        now: Time,
        _replay: Replay,
    ) -> Result<Self, RestoreError> {
        Ok(Self::new(settings, me, seed, now))
    }
    /// The real node, unless this is a toy store.
    fn core(&self) -> Option<&DhtNode> {
        None
    }
    /// The partitions of which it has a replica.
    fn partitions(&self) -> impl Iterator<Item = &Partition> + Clone;
    /// Falsely suspects a live member.
    fn suspect_wrongly(&mut self, _now: Time, _random: u64) {}
    /// Whether the node has no unfinished transaction work.
    fn has_no_transactions(&self) -> bool {
        true
    }
    /// A dump of the node's state, for the report of a failed run.
    fn describe(&self) -> String {
        String::new()
    }
}

impl Machine for DhtNode {
    const IS_REPLICATED: bool = true;

    fn new(settings: &Settings, me: NodeRef, seed: u64, now: Time) -> DhtNode {
        DhtNode::new(settings.config_of(seed), me, None, seed, now)
    }
    fn restore(
        settings: &Settings,
        me: NodeRef,
        seed: u64,
        now: Time,
        replay: Replay,
    ) -> Result<DhtNode, RestoreError> {
        DhtNode::durable(settings.config_of(seed), me, None, seed, now, replay)
    }
    fn core(&self) -> Option<&DhtNode> {
        Some(self)
    }
    fn partitions(&self) -> impl Iterator<Item = &Partition> + Clone {
        DhtNode::partitions(self)
    }
    fn suspect_wrongly(&mut self, now: Time, random: u64) {
        self.suspect_for_tests(now, random);
    }
    fn has_no_transactions(&self) -> bool {
        DhtNode::has_no_transactions(self)
    }
    fn describe(&self) -> String {
        DhtNode::describe(self)
    }
}
