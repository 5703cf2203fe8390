//! Commits with a point, which are applied at most once under any delay and may include one collection.
//!
//! Source: `docs/design/commits.md`.

use crate::tx::{Pace, Turn};
use core::time::Duration;
use ring::{PartitionId, RingId};
use serde::{Deserialize, Serialize};
use store::transaction::commit_id::ReadPoint;
use store::transaction::once::CollectionPart;
use store::{CommitId, Key};

/// Where a commit is decided, and a position which that log had reached before the commit was first sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommitPoint {
    /// The ring. A position means nothing in another one.
    pub ring: RingId,
    /// The decision partition.
    pub partition: PartitionId,
    /// The position.
    pub position: ReadPoint,
    /// If keys of a collection were reserved with this point, the [`Turn::started_us`] of that reservation.
    pub started_us: Option<u64>,
}

/// What a commit with a point has besides its plain keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OnceCommit {
    /// Its ID.
    pub id: CommitId,
    /// Its point. Without one, the gateway uses the read point of a key in the transaction log.
    pub point: Option<CommitPoint>,
    /// Its part in a collection, whose partition must be that of the point.
    pub collection: Option<CollectionPart>,
}

/// A client's request for a point.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PointRequest {
    /// The plain key or the collection whose partition is to decide.
    pub decider: Key,
    /// Whether that is a collection.
    pub is_collection: bool,
    /// The size of the commit. The point of a large one lasts longer.
    pub commit_bytes: u64,
    /// How often the transaction was retried after a conflict.
    pub conflicts: u32,
    /// The keys of the collection to reserve.
    pub reserved_keys: Vec<Key>,
    /// The prefixes of the collection to reserve.
    pub reserved_prefixes: Vec<Key>,
    /// The [`Turn::started_us`] of the transaction's last run, so that this run keeps its age in the queues
    /// for the reserved keys. `None` if it has had no turn.
    pub place: Option<u64>,
    /// How long the retry needs its turn, and may wait for it.
    pub pace: Pace,
}

impl PointRequest {
    /// A request that reserves nothing, for a small commit.
    pub fn new(decider: Key, is_collection: bool) -> PointRequest {
        PointRequest {
            decider,
            is_collection,
            commit_bytes: 0,
            conflicts: 0,
            pace: Pace::default(),
            reserved_keys: Vec::new(),
            reserved_prefixes: Vec::new(),
            place: None,
        }
    }
}

/// A gateway's read of a point at a leader.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PointRead {
    /// For how much longer than usual the leader should keep the IDs that are recorded after the point.
    pub extra_retention: Duration,
    /// What to reserve. The reply then waits for the transaction's turn.
    pub reservation: Option<ItemReservation>,
}

/// The byte that turns an entry of `ItemReservation::keys` into a prefix. No key that is UTF-8 has it.
/// Mistaking another key for a prefix only makes writes wait.
pub const ANY_SUFFIX: u8 = 0xff;

/// The keys of a collection that a retried transaction is about to read.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ItemReservation {
    /// The collection's name.
    pub collection: Key,
    /// The keys. One that ends with [`ANY_SUFFIX`] stands for all keys with the prefix before that byte.
    pub keys: Vec<Key>,
    /// The transaction's turn.
    pub turn: Turn,
}

impl PointRead {
    /// An upper bound of its encoded keys.
    pub fn wire_bytes(&self) -> usize {
        let keys = self.reservation.iter().flat_map(|r| r.keys.iter().chain([&r.collection]));
        keys.map(|key| 4 + key.as_bytes().len()).sum()
    }
}
