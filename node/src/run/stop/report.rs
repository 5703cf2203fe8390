//! The last log line of a stopping node, which says what it leaves behind and what the operator has to do about it.

use messages::api::{StopReason, StopReport};
use std::path::Path;
use tracing::{error, info, warn};

/// Why a node did not wait for its handover.
fn cause(reason: StopReason) -> &'static str {
    match reason {
        StopReason::NotNeeded => "no partition that needs this node could take a handover",
        StopReason::TooFewMembers => "too few members stay to relieve this node",
        StopReason::TimedOut => "--stop-timeout has run out",
        StopReason::Interrupted => "a second signal has ended the handover",
    }
}

/// Reports the end of a node whose replicas stay in its data directory.
pub(super) fn log_durable_end(left: StopReport, dir: &Path) {
    let StopReport { reason, members_staying, replicas, without_quorum, .. } = left;
    let (dir, cause, fix) =
        (dir.display(), cause(reason), "start the node again with the same data directory");
    if without_quorum == 0 || members_staying == 0 {
        // If no member stays, the whole ring stops, and the loss of its quorums is intended.
        info!(replicas, without_quorum, %dir, "stopped; start the node with the same data directory to resume");
    } else if reason == StopReason::TimedOut {
        error!(replicas, without_quorum, %dir, fix, "handover timed out; some partitions have no quorum without this node");
    } else {
        warn!(replicas, without_quorum, %dir, cause, fix, "stopped; some partitions have no quorum without this node");
    }
}

/// Reports the end of a node whose replicas end with it. `was_last` means that its ring had no other member at the signal.
pub(super) fn log_memory_only_end(left: StopReport, was_last: bool) {
    let StopReport { reason, members_staying, replicas, without_quorum, last_copies } = left;
    if was_last {
        info!(replicas, "the last node of its ring has ended; the ring's data is gone");
    } else if replicas == 0 {
        info!(replicas, "left the ring");
    } else if members_staying == 0 {
        warn!(
            replicas,
            without_quorum,
            last_copies,
            "left the ring with its replicas, because no member is known to stay"
        );
    } else if without_quorum == 0 {
        let fix = "the other members have these partitions; add a node if 'kvnode status' keeps reporting too few replicas";
        error!(replicas, without_quorum, last_copies, fix, "left the ring without handing over all replicas");
    } else {
        let (cause, fix) =
            (cause(reason), "see 'kvnode status' at another node, and 'kvnode salvage --help'");
        error!(
            replicas,
            without_quorum, last_copies, cause, fix, "left the ring without handing over all replicas"
        );
    }
}
