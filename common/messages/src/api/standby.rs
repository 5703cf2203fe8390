//! The requests with which the server drives a standby or a demotion through its core, and their replies.
//!
//! Each concerns all or many partitions. A standby moves to another backup in *steps*, such as collecting
//! changes and applying them (`StandbyStep`). All steps of one such attempt carry the number of its stage.

use ring::{PartitionId, Partitions};
use store::backup::{BackupPage, BackupPosition};
use store::restore::RestoreState;
use store::standby::StandbyStep;

/// A request of the node that follows the source, or that promotes the standby.
#[derive(Clone, Debug, PartialEq)]
pub enum StandbyRequest {
    /// Reads the state of every partition. The reply is [`StandbyReply::States`].
    Inspect,
    /// Takes a step in every partition. The step `Stage`, which adds changes, goes only to their partitions,
    /// and `Apply` is repeated until nothing is left. The reply is [`StandbyReply::Done`] or
    /// [`StandbyReply::Refused`].
    Step {
        /// The number of the stage to which the step belongs.
        stage: u64,
        /// The step.
        step: StandbyStep,
    },
    /// Reads a page of each of these partitions, after a position or for `None` from its start. The reply is
    /// [`StandbyReply::Pages`].
    Read(Vec<(PartitionId, Option<BackupPosition>)>),
    /// Closes every partition of an open ring to clients, at this stage. The reply is as for `Step`. Needs
    /// feature level 8.
    Demote(u64),
    /// Undoes the demotion at this stage. The reply is as for `Step`. Needs feature level 8.
    Reopen(u64),
    /// Asks which salvage has last set the ring's own collection back. The reply is
    /// [`StandbyReply::RecoveryId`].
    RecoveryId,
}

/// The result of a [`StandbyRequest`].
#[derive(Clone, Debug, PartialEq)]
pub enum StandbyReply {
    /// The state of every partition.
    States {
        /// How this ring assigns keys to partitions.
        partitions: Partitions,
        /// The states, in no particular order.
        states: Vec<RestoreState>,
    },
    /// The pages, in no particular order.
    Pages(Vec<(PartitionId, BackupPage)>),
    /// Every partition has taken the step.
    Done,
    /// The state of these partitions does not allow the step. All others have taken it.
    Refused(Vec<PartitionId>),
    /// The [`recovery_id`](store::recovery::recovery_id) of that collection's partition.
    RecoveryId(u64),
}
