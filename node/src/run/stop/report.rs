//! The last log line and the exit code of a stopping node, which say what it leaves behind and what the
//! operator has to do about it.

use super::StopOutcome;
use errors::Exit;
use messages::Reply;
use messages::api::{Closure, NodeStatus, StopReason, StopReport};
use ring::RingId;
use service::backup::schedule::stop::LastWrites;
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

/// Reports the end of a node whose replicas end with it. `was_last` means that its ring had no other member
/// at the signal.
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

/// Why it would be a loss if a memory-only ring ended with this node.
#[derive(Clone, Copy, Debug)]
pub(super) enum Loss {
    /// Its backups lack writes.
    Unsaved,
    /// It was replaced, and has not saved its last writes.
    Replaced,
    /// Another ring answers at its addresses, so restarted members may have gone there.
    SplitFrom(RingId),
    /// It has yielded to this ring, which lacks its keys.
    YieldedTo(RingId),
}

impl Loss {
    /// What would be lost, if anything. `status` is the node's at its signal, and `last_writes` says whether
    /// the backups have the ring's last writes. Another ring matters only if this one has keys, and is open
    /// or has yielded.
    pub(super) fn of(status: Option<&NodeStatus>, last_writes: Option<LastWrites>) -> Option<Loss> {
        match last_writes {
            Some(LastWrites::Unsaved) => return Some(Loss::Unsaved),
            Some(LastWrites::Replaced) => return Some(Loss::Replaced),
            Some(LastWrites::Settled) | None => {}
        }
        let status = status.filter(|s| s.keys > 0)?;
        if let Some(Closure::Yielded { to }) = status.availability.closure {
            return Some(Loss::YieldedTo(to));
        }
        if status.availability.closure.is_none() { status.foreign_ring.map(Loss::SplitFrom) } else { None }
    }

    fn log(self) {
        match self {
            Loss::Unsaved => {
                let fix = "repair the destination; a restore brings back the writes up to saved_until, which an earlier line has";
                error!(fix, "the ring has ended, and its last writes may be lost");
            }
            Loss::Replaced => {
                let fix = "before you stop a replaced ring, run 'kvnode demote', which saves them";
                error!(fix, "a replaced ring has ended, and the writes since its last backup are lost");
            }
            Loss::SplitFrom(ring) => {
                let fix = "if that ring was created by accident, restore this ring's backups";
                error!(other = %ring, fix, "the ring's data has ended during a split brain");
            }
            Loss::YieldedTo(ring) => {
                let fix = "if they matter, import an export of them into the older ring, or write them again";
                error!(older = %ring, fix, "the keys of a ring that had yielded have ended with this node");
            }
        }
    }
}

/// The exit code of a node whose replicas end with it. A ring that stops as a whole is meant to lose its
/// data, except for a `loss`, which this logs.
pub(super) fn memory_only_exit(left: &StopOutcome, loss: Option<Loss>) -> Exit {
    match (left, loss) {
        // The ring's data ends with this node.
        (Ok(Ok(Reply::Stopped(left))), Some(loss)) if left.members_staying == 0 && left.replicas > 0 => {
            loss.log();
            Exit::Findings
        }
        (Ok(Ok(Reply::Stopped(left))), _) if left.without_quorum == 0 || left.members_staying == 0 => {
            Exit::Done
        }
        // Members stay, but some partitions are left without a quorum.
        (Ok(Ok(Reply::Stopped(_))), _) => Exit::Findings,
        // The core has not confirmed the stop in time.
        (Ok(_) | Err(_), _) => Exit::Internal,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn code(members_staying: usize, without_quorum: usize, loss: Option<Loss>) -> u8 {
        let left = StopReport { members_staying, replicas: 9, without_quorum, ..StopReport::default() };
        memory_only_exit(&Ok(Ok(Reply::Stopped(left))), loss).number()
    }

    #[test]
    fn a_stop_that_leaves_the_other_members_without_a_quorum_does_not_exit_with_0() {
        assert_eq!([code(1, 1, None), code(1, 0, None), code(0, 9, None)], [8, 0, 0]);
    }

    #[test]
    fn only_the_last_nodes_report_the_loss_of_a_ring() {
        for loss in [Loss::Unsaved, Loss::SplitFrom(RingId(1)), Loss::YieldedTo(RingId(1))] {
            assert_eq!([code(0, 9, Some(loss)), code(1, 0, Some(loss))], [8, 0]);
        }
    }
}
