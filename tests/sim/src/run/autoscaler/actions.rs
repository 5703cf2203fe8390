//! What the steps of the autoscaler consist of.

use crate::volume::VolumeId;
use core::time::Duration;
use ring::{NodeId, NodeRef, Time};

/// One item of a step.
#[derive(Clone, Copy, Debug)]
pub(super) enum Action {
    /// Starts a node. A memory-only one ignores the volume.
    Start {
        host: u16,
        volume: VolumeId,
    },
    /// Sends SIGTERM, and SIGKILL after `grace`. An evicted node is started again some time after its exit.
    Signal {
        node: NodeRef,
        grace: Duration,
        restart_after: Option<Duration>,
    },
    Inject {
        fault: SecondFault,
        duration: Duration,
    },
    ResumeDisk(VolumeId),
    /// Asks any node for another layout, which it may refuse.
    ChangeLayout,
}

/// A fault that is aimed at a step. It may last longer than those of the nemesis, and occurs in every
/// profile.
#[derive(Clone, Copy, Debug)]
pub(super) enum SecondFault {
    Pause,
    Isolation,
    /// No node reaches any other.
    Outage,
    /// A node that is to stay is killed, and started again.
    Crash,
    /// In a memory-only ring, this is an outage.
    StalledDisk,
}

impl SecondFault {
    pub(super) const ALL: [SecondFault; 5] = [
        SecondFault::Pause,
        SecondFault::Isolation,
        SecondFault::Outage,
        SecondFault::Crash,
        SecondFault::StalledDisk,
    ];
}

/// A durable node that was scaled away.
#[derive(Clone, Copy, Debug)]
pub(super) struct Stopped {
    pub(super) id: NodeId,
    pub(super) host: u16,
    pub(super) volume: VolumeId,
    pub(super) at: Time,
}
