//! The records by which the nodes of a standby share the work of following, in the ring's own collection.
//! None is backed up.

use crate::backup::schedule::claim::Claim;
use crate::ring_collection::{RecordWrite, RingRecords};
use serde::{Deserialize, Serialize};
use store::Key;

/// Asks the node that follows the source to list the destination at once. A promotion renews it while it
/// waits.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Wanted {
    /// The Unix time of the request, which only tells two requests apart.
    pub(super) asked_ms: u64,
    /// The point that is to be loaded instead of the newest.
    pub(super) file: Option<String>,
}

impl Wanted {
    pub(super) const KEY: &[u8] = b"standby/wanted";

    pub(super) fn stored(records: &RingRecords) -> Option<Wanted> {
        serde_json::from_slice(records.get(Wanted::KEY)?.bytes()).ok()
    }

    pub(super) fn to_write(&self) -> RecordWrite {
        RecordWrite {
            key: Key::new(Wanted::KEY),
            bytes: Some(serde_json::to_vec(self).expect("it is plain data")),
        }
    }

    pub(super) fn deletion() -> RecordWrite {
        RecordWrite { key: Key::new(Wanted::KEY), bytes: None }
    }
}

/// What the node that follows the source reports. Times are Unix times by the source's clocks. An unknown
/// time is 0, and a text that does not apply is empty.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Progress {
    /// The standby has every write up to this time, even if its point is older.
    pub(super) current_ms: u64,
    /// The time of the newest link or sign of life in the destination.
    pub(super) alive_ms: u64,
    /// The full backup that is being loaded or compared.
    pub(super) reading: String,
    /// Why the standby does not move on.
    pub(super) problem: String,
    /// What is wrong with a link that the standby did not need.
    pub(super) damage: String,
    /// Identifies the last [`Wanted`] for which the standby has reached the point that it then listed.
    pub(super) answered_ms: u64,
}

/// Which node follows the source.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Turn {
    /// It rises with each claim.
    pub(super) term: u64,
    /// The peer address of the node that has or had the turn.
    pub(super) node: String,
    pub(super) is_held: bool,
    pub(super) destination: String,
    pub(super) progress: Progress,
}

impl Claim for Turn {
    const KEY: &[u8] = b"standby/turn";

    fn is_in_force(&self, stored: &Turn) -> bool {
        (self.term, &self.node) == (stored.term, &stored.node)
    }
}
