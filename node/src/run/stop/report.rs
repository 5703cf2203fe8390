//! The last log line and the exit code of a stopping node, which say what it leaves behind and what the operator has to do about it.

use super::StopOutcome;
use errors::Exit;
use messages::Reply;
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

/// Reports a memory-only node that is still needed when its time has run out.
pub(super) fn log_overstay() {
    let fix = "see 'kvnode status' at another node, and bring back the members that it misses; a second signal exits and \
               loses the data";
    warn!(
        fix,
        "staying beyond --stop-timeout: an exit would lose data that the other members have not taken over"
    );
}

/// The exit code of a node whose replicas end with it. A ring that stops as a whole is meant to lose its data.
pub(super) fn memory_only_exit(left: &StopOutcome) -> Exit {
    match left {
        Ok(Ok(Reply::Stopped(left))) if left.without_quorum == 0 || left.members_staying == 0 => Exit::Done,
        Ok(Ok(Reply::Stopped(_))) => Exit::Findings,
        Ok(_) | Err(_) => Exit::Internal,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stop_that_leaves_the_other_members_without_a_quorum_does_not_exit_with_0() {
        let code = |members_staying, without_quorum| {
            let left = StopReport { members_staying, replicas: 9, without_quorum, ..StopReport::default() };
            memory_only_exit(&Ok(Ok(Reply::Stopped(left)))).number()
        };
        assert_eq!([code(1, 1), code(1, 0), code(0, 9)], [8, 0, 0]);
    }
}
