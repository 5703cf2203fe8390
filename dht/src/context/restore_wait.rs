//! Keeps a new ring closed to clients until a backup has been restored into it (`--await-restore`, or backups in `--backup-to`).
//!
//! The node that creates the ring marks the ring's id. So every member knows from its first moment, and nothing has to be
//! written. Each node keeps a `RestoreWait`, and updates it from the partitions that it sees. While that is `Closed`, `refusal`
//! filters its requests. A restore closes all partitions, loads them, and opens them again. A *standby* is a ring that keeps
//! applying another ring's backups, and stays closed until it is promoted.
//!
//! Invariants:
//! 1. A waiting ring has no data before a restore begins, so its nodes can still switch to another ring that has data.
//! 2. A node that enters a ring with data refuses nothing, unless it finds a restore unfinished.
//! 3. A node that has seen the ring open never closes it again.

use super::Context;
use messages::api::backup::{BackupError, BackupRequest};
use messages::api::{Failure, Reply, Request};
use messages::history::HistoryRead;
use ring::RingId;
use store::restore::RestoreState;

/// The last six hex digits of the id of a ring that was created to await a restore. Such ids are on disk, so this must not
/// change.
const MARK: u64 = 0xba_c0de;
const MARK_MASK: u64 = 0xff_ffff;

/// Whether a ring was created to await a restore. It may have been opened since.
pub fn is_marked_for_restore(ring: RingId) -> bool {
    ring.0 & MARK_MASK == MARK
}

/// The id of a new ring, which is never 0.
pub(crate) fn ring_id(random: u64, awaits_restore: bool) -> RingId {
    if awaits_restore {
        return RingId((random & !MARK_MASK) | MARK);
    }
    let id = RingId(random.max(1));
    // A random id must not have the mark by accident.
    if is_marked_for_restore(id) { RingId(id.0 ^ 1) } else { id }
}

/// Whether this node's ring awaits a restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RestoreWait {
    Closed,
    /// The ring is marked and has data, and this node has yet to see a partition that was restored.
    PresumedOpen,
    Open,
}

impl RestoreWait {
    /// The state of a node that enters this ring.
    pub(crate) fn on_entering(ring: RingId, has_data: bool) -> RestoreWait {
        match (is_marked_for_restore(ring), has_data) {
            (false, _) => RestoreWait::Open,
            (true, true) => RestoreWait::PresumedOpen,
            (true, false) => RestoreWait::Closed,
        }
    }

    #[inline]
    pub(crate) fn is_closed(self) -> bool {
        self == RestoreWait::Closed
    }

    /// Updates the state from one partition's. One is enough, because a restore opens no partition before all are loaded.
    /// `is_in_use` says whether the partition has a client's key, lease or lock.
    #[inline]
    pub(crate) fn observe(&mut self, restore: RestoreState, is_in_use: impl FnOnce() -> bool) {
        if *self != RestoreWait::Open {
            match restore {
                RestoreState::Loading(_) | RestoreState::Standby(_) => *self = RestoreWait::Closed,
                // An empty partition that no restore has touched shows nothing. One that is in use shows that the ring is open.
                RestoreState::None if !is_in_use() => {}
                RestoreState::None | RestoreState::Finished(_) => *self = RestoreWait::Open,
            }
        }
    }
}

/// The reply with which a closed ring refuses a request, or `None` if it serves the request.
pub(crate) fn refusal(ctx: &Context, request: &Request) -> Option<Reply> {
    let failure = if ctx.config.is_standby { Failure::AwaitingPromotion } else { Failure::AwaitingRestore };
    let is_served = match request {
        Request::Backup(step) => {
            let is_restore = matches!(
                **step,
                BackupRequest::BeginRestore { .. }
                    | BackupRequest::Load { .. }
                    | BackupRequest::FinishRestore { .. }
                    | BackupRequest::Standby(_)
            );
            let error = BackupError::Failed(failure);
            return (!is_restore).then(|| Reply::Backup(Box::new(Err(error))));
        }
        // The ring's own collection has the users and settings. A write to it would give an empty ring data (invariant 1), so
        // it is allowed only once a restore has begun, which counts as data.
        Request::Query { collection, .. } => collection.is_ring_collection(),
        Request::Edit { collection, .. } => collection.is_ring_collection() && ctx.members.has_data(),
        Request::History(read) => matches!(**read, HistoryRead::Summary(_)),
        Request::Get { .. }
        | Request::Change { .. }
        | Request::Keys(_)
        | Request::Find(_)
        | Request::Sweep(_)
        | Request::LocalSweep(_)
        | Request::ClientSnapshot(_)
        | Request::WatchKeys(_)
        | Request::ReadStale { .. }
        | Request::Transact(_)
        | Request::Point(_)
        | Request::Scan { .. }
        | Request::ListCollections => false,
        Request::Start { .. }
        | Request::Seeds(_)
        | Request::SeedsUnresolved(_)
        | Request::SetIndexes(_)
        | Request::SetHistoryRules(_)
        | Request::Status
        | Request::Stats
        | Request::Inspect { .. }
        | Request::Verify { .. }
        | Request::Differences
        | Request::KeepReplica { .. }
        | Request::LocalCollections
        | Request::Members
        | Request::Ring
        | Request::Locate { .. }
        | Request::LookUp(_)
        | Request::ChangeLayout { .. }
        | Request::ForceRecovery { .. }
        | Request::Dissolve { .. }
        | Request::Leave
        | Request::Stop
        | Request::Remove { .. }
        | Request::FinishUpgrade { .. } => true,
    };
    (!is_served).then_some(Reply::Failed(failure))
}
