//! The three kinds of commits, which differ in how they keep a repeated request from being applied twice.
//!
//! This file builds the two things that depend on the kind: the conclusion and the denial.
//!
//! The conclusion is logged in the decision partition, which remembers the commit's id for a while. If the
//! partition has forgotten no id after the commit's point, an unknown id is new. For example, with the point
//! 100, an unknown id is new as long as only the ids of entries before 100 are forgotten.

use super::resolving::OtherSendings;
use super::{Coordinator, CoordinatorOutput};
use messages::api::{Reply, TxRequest};
use messages::commit::CommitPoint;
use store::transaction::access::{Accesses, Conclusion};
use store::transaction::commit_id::CommitTicket;
use store::transaction::once::{OnceConclusion, OnceTicket};
use store::{Action, CommitId};

/// How a call commits. The request alone decides that, so it is the same for all sendings.
#[derive(Clone, Copy, Debug)]
pub(super) enum CommitKind {
    /// Every sending carries the same id and point, so the commit is applied at most once, however late one
    /// arrives. See `once`.
    WithPoint { id: CommitId, point: CommitPoint },
    /// The decision partition keeps the id for a minute. `is_repeated` is the client's own statement that it
    /// has sent the commit before, a *declared repetition*. See `resolving`.
    WithId { id: CommitId, is_repeated: bool },
    /// Nothing identifies the commit, or the call does not commit.
    WithoutId,
}

impl CommitKind {
    /// The kind of a call. A request that asks for a commit with a point has `once`. If the client has named
    /// no point there, `txn::admission` has already filled one in.
    pub(super) fn of(request: &TxRequest) -> CommitKind {
        if let Some(once) = &request.once
            && let Some(point) = once.point
        {
            return CommitKind::WithPoint { id: once.id, point };
        }
        // `op` is the id of a commit without a point.
        match request.op {
            Some(id) if request.commit => CommitKind::WithId { id, is_repeated: request.is_retry },
            Some(_) | None => CommitKind::WithoutId,
        }
    }

    pub(super) fn point(self) -> Option<CommitPoint> {
        if let CommitKind::WithPoint { point, .. } = self { Some(point) } else { None }
    }

    /// Whether the decision partition has to record the outcome even if nothing is written.
    pub(super) fn always_concludes(self) -> bool {
        self.point().is_some()
    }

    /// The id, if the client has declared a repetition.
    pub(super) fn repeated_id(self) -> Option<CommitId> {
        if let CommitKind::WithId { id, is_repeated: true } = self { Some(id) } else { None }
    }
}

impl Coordinator {
    /// The action that decides the commit. `accesses` are the transaction's reads and writes in the decision
    /// partition.
    pub(super) fn conclusion(&self, accesses: Accesses) -> Action {
        let tx = self.tx;
        let participants = self.participants_to_log();
        let ticket = match self.kind {
            CommitKind::WithPoint { id, point } => {
                let ticket = OnceTicket { id, point: point.position };
                let collection = self.call.request.collection().cloned();
                let conclusion = OnceConclusion { ticket, tx, participants, accesses, collection };
                return Action::ConcludeOnce(Box::new(conclusion));
            }
            CommitKind::WithId { id, is_repeated } => {
                // `read` is the log position at which the transaction has read in the decision partition, if
                // it has. That read came before the first sending, so it can serve as a point.
                Some(CommitTicket { id, read: self.read_point(self.decider), is_repeated })
            }
            CommitKind::WithoutId => None,
        };
        Action::Conclude(Box::new(Conclusion { tx, participants, ticket, accesses }))
    }

    /// Replies that the call has applied nothing, once that is certain for all of its sendings. `sendings` is
    /// what the cause of the denial proves about the others: whether one may have committed already, or may
    /// still do so.
    pub(super) fn deny(&mut self, denial: Reply, sendings: OtherSendings) {
        match self.kind {
            CommitKind::WithPoint { id, point } => {
                // The decision partition records the denial first, so that it refuses later sendings.
                self.deny_once(OnceTicket { id, point: point.position }, denial)
            }
            // A proxy may have repeated the request without declaring that, so this asks for the id's outcome
            // if it is in doubt.
            CommitKind::WithId { id, is_repeated: false } => self.deny_with_id(id, denial, sendings),
            // Neither needs a lookup here. A declared repetition that has a conflict goes to
            // `Coordinator::resolve` instead, which looks up the earlier sendings. A commit without an id
            // cannot be looked up.
            CommitKind::WithId { is_repeated: true, .. } | CommitKind::WithoutId => {
                self.outputs.push_back(CoordinatorOutput::Reply(denial));
            }
        }
    }
}
