//! Refuses clients at a closed node, and in a ring that awaits a restore.
//!
//! Invariants:
//! 1. A closed node begins no read or write of a client's data. What it has begun before goes on.
//! 2. It still votes, takes backups and serves the ring's own collection, so logins and administration work.
//! 3. A node that has yielded takes only a partial backup, so that its keys never pass for those of the older
//!    ring.

use super::Context;
use messages::api::backup::{BackupError, BackupRequest};
use messages::api::{Closure, Failure, Reply, Request};
use messages::history::HistoryRead;
use paxos::Index;
use ring::{NodeRef, RingId};

/// The older ring to which this node's ring has yielded, after the two have found each other.
#[derive(Clone, Copy, Debug)]
pub(crate) struct OlderRing {
    pub(crate) ring: RingId,
    /// The member of that ring that was last in contact with this node.
    pub(crate) member: NodeRef,
    /// That ring's first version, which shows when it was created. It is 0 if this node does not know it.
    pub(crate) first_version: Index,
}

impl Context {
    /// Why this node is closed to clients, if it is. Of several reasons, the first one below is reported.
    #[inline]
    pub(crate) fn closure(&self) -> Option<Closure> {
        self.yielded_to
            .map(|older| Closure::Yielded { to: older.ring })
            .or(self.imposed_closure)
            .or(self.restore_wait.is_demoted().then_some(Closure::Demoted))
            .or(self.final_closure)
    }

    /// Handles `Request::SetClosure`, by which the server closes this node, or with `None` opens it.
    /// `Stopping` is kept apart as the *final* closure, so that no later request can undo it.
    pub(crate) fn set_closure(&mut self, closure: Option<Closure>) {
        if closure == Some(Closure::Stopping) {
            self.final_closure = closure;
        } else {
            self.imposed_closure = closure;
        }
    }

    /// The reply with which this node refuses a request, or `None` if it serves the request.
    #[inline]
    pub(crate) fn refusal(&self, request: &Request) -> Option<Reply> {
        if let Some(closure) = self.closure()
            // A node that has yielded also refuses ordinary backups (invariant 3).
            && (is_of_client(request) || self.yielded_to.is_some() && begins_ordinary_backup(request))
        {
            return Some(failed(request, Failure::Closed(closure)));
        }
        if self.awaits_restore() && !is_served_before_restore(self, request) {
            let is_standby = self.config.is_standby;
            let failure = if is_standby { Failure::AwaitingPromotion } else { Failure::AwaitingRestore };
            return Some(failed(request, failure));
        }
        None
    }
}

fn failed(request: &Request, failure: Failure) -> Reply {
    if matches!(request, Request::Backup(_)) {
        return Reply::Backup(Box::new(Err(BackupError::Failed(failure))));
    }
    Reply::Failed(failure)
}

/// Whether a request begins a backup other than a partial one (invariant 3).
fn begins_ordinary_backup(request: &Request) -> bool {
    let Request::Backup(step) = request else { return false };
    matches!(
        **step,
        BackupRequest::Begin | BackupRequest::BeginCollection { .. } | BackupRequest::BeginChainLink { .. }
    )
}

/// Whether a ring that awaits a restore serves this request: a step of the restore or of a standby, or
/// administration.
fn is_served_before_restore(ctx: &Context, request: &Request) -> bool {
    if let Request::Backup(step) = request {
        return matches!(
            **step,
            BackupRequest::BeginRestore { .. }
                | BackupRequest::Load { .. }
                | BackupRequest::FinishRestore { .. }
                | BackupRequest::Standby(_)
        );
    }
    // A write to the ring's own collection would give an empty ring data, which keeps its nodes from
    // switching to another ring. So it is allowed only once a restore has begun, which counts as data.
    let is_first_write = matches!(request, Request::Edit { .. }) && !ctx.members.has_data();
    !is_first_write && !is_of_client(request)
}

/// Whether a request reads or writes clients' data, other than for a backup or a restore of the whole ring.
fn is_of_client(request: &Request) -> bool {
    match request {
        Request::Backup(step) => {
            matches!(**step, BackupRequest::RaiseRevision { .. } | BackupRequest::Administer { .. })
        }
        Request::Query { collection, .. } | Request::Edit { collection, .. } => {
            !collection.is_ring_collection()
        }
        Request::History(read) => !matches!(**read, HistoryRead::Summary(_)),
        Request::Get { .. }
        | Request::Change { .. }
        | Request::Keys(_)
        | Request::ScanKeys(_)
        | Request::ClientSnapshot(_)
        | Request::WatchKeys(_)
        | Request::ReadStale { .. }
        | Request::Transact(_)
        | Request::Point(_)
        | Request::Scan { .. }
        | Request::ListCollections => true,
        Request::Start { .. }
        | Request::Seeds(_)
        | Request::SeedsUnresolved(_)
        | Request::SetClosure(_)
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
        | Request::FinishUpgrade { .. } => false,
    }
}
