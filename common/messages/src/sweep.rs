//! The messages of a sweep, which reads a scan from many partitions with one request to each node.
//!
//! Source: `docs/design/reads.md`, "Scans".

use crate::partition_set::PartitionSet;
use crate::scan::{Scan, ScanPage};
use core::time::Duration;
use paxos::Index;
use serde::{Deserialize, Serialize};

/// The result of a scan of all partitions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Swept {
    /// The keys of the partitions that were read.
    pub page: ScanPage,
    /// The partitions that the caller has to read one by one. In a snapshot there are none.
    pub missing: PartitionSet,
    /// The number of partitions in the ring.
    pub partitions: usize,
    /// The age of the oldest replica that was read, if it is known. It is zero unless the scan is stale.
    pub age: Option<Duration>,
}

impl Swept {
    /// The index of each partition's last decided entry, which [`Scan::of_ends`] asks for. A partition that
    /// was not read has `None`.
    pub fn ends(&self) -> Vec<Option<Index>> {
        let mut ends = vec![None; self.partitions];
        for (partition, end) in &self.page.ends {
            if let Some(slot) = ends.get_mut(partition.index()) {
                *slot = Some(*end);
            }
        }
        ends
    }
}

/// Asks a node to read as many of the given partitions as it can.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScanRequest {
    /// The gateway's id for the sweep.
    pub sweep: u64,
    /// How many replies to this sweep the gateway has had from the receiver. The reply repeats the number, so
    /// that the gateway can tell it from a duplicate of an earlier one.
    pub part: u32,
    /// The sender's promise count for the receiver, as in an attempt.
    pub promise_count: u64,
    /// The partitions.
    pub partitions: PartitionSet,
    /// The scan. If the keys from other partitions fill the page already, its span ends where that page does.
    pub scan: Scan,
}

/// Replies to a [`ScanRequest`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScanReply {
    /// The id of the sweep.
    pub sweep: u64,
    /// As in the request.
    pub part: u32,
    /// The partitions that were read.
    pub partitions: PartitionSet,
    /// The first matching keys of those partitions together.
    pub page: ScanPage,
    /// Whether the sender can read more partitions if it is asked again.
    pub is_unfinished: bool,
    /// As in [`Swept`].
    pub age: Option<Duration>,
}

impl ScanReply {
    /// The approximate encoded size.
    pub fn wire_bytes(&self) -> usize {
        self.partitions.wire_bytes() + self.page.wire_bytes()
    }
}
