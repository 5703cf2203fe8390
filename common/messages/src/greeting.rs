//! What two members tell each other about themselves, beyond their entries in the member table.

use crate::compat::Level;
use ring::NodeId;
use ring::members::MemberInfo;
use serde::{Deserialize, Serialize};

/// A point in the history of a data directory. Peers remember it, to recognise an older copy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BootMark {
    /// The boot count: how often the node had been started before.
    pub boot: u64,
    /// A random number drawn at that start.
    pub token: u64,
    /// The last batch that was synced in that boot.
    pub batch: u64,
}

/// Whether a member is willing to lead, or why it is not. The first two encode like the flag of protocols 3
/// to 6.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Willingness {
    /// It is willing.
    Willing,
    /// Its process is about to exit.
    Stopping,
    /// It keeps running, but its disk has stalled recently.
    SlowDisk,
}

/// The sender's state, and what it knows about the receiver.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Greeting {
    /// The sender's entry in the member table, which has its current address.
    pub info: MemberInfo,
    /// Its release.
    pub version: String,
    /// The feature level of its ring.
    pub feature_level: Level,
    /// The highest level that it supports.
    pub feature_level_max: Level,
    /// Its boot, and its last synced batch.
    pub mark: BootMark,
    /// Whether it is stopping or has a stalled disk.
    pub willingness: Willingness,
    /// The nodes that have left or were removed.
    pub retired: Vec<NodeId>,
    /// The version of this state, which is incremented whenever the level, `willingness` or `retired`
    /// changes.
    pub revision: u64,
    /// Whether the sender has found the mark that the receiver remembers of it in the history of its data
    /// directory, which shows that the directory is no older copy.
    pub is_verified: bool,
    /// The boot token of the receiver to which the next two fields respond, or 0.
    pub echo: u64,
    /// The latest revision of the receiver that the sender has applied.
    pub acked_revision: u64,
    /// The latest mark that the receiver has reported to the sender, in any boot.
    pub remembered: Option<BootMark>,
    /// Whether the receiver has yet to acknowledge `revision`.
    pub wants_reply: bool,
}
