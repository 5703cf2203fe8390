//! The calls by which a client has a write applied at most once: it reads a point, and sends it with its
//! commit. Any other call can carry a ticket instead, which is recorded before the call runs.
//!
//! Invariant: a commit's plain keys and its part in a collection are both authorized as its caller before
//! anything is read or submitted as the node.

use crate::Api;
use crate::collections::CollectionError;
use crate::error::{closed, collection_error, explain};
use auth::{Caller, audit};
use core::time::Duration;
use errors::Diagnostic;
use messages::api::{Denial, TxOutcome, TxRequest, TxResponse};
use messages::commit::{CommitPoint, OnceCommit, PointRequest};
use messages::{Failure, Reply, Request};
use proto::error::ApiError;
use store::transaction::once::CollectionDenial;
use store::{CollectionEdit, CommitId, CommitSessionId, Key, StoreError};
use telemetry::traces::TraceParent;

/// The id of a commit or a ticket, from the 16 bytes that a client has chosen.
pub fn commit_id(bits: u128) -> CommitId {
    let half = |bits: u128| u64::try_from(bits & u128::from(u64::MAX)).unwrap_or_default();
    CommitId { session: CommitSessionId(half(bits >> 64)), seq: half(bits) }
}

impl Api {
    /// Records the id of a call's ticket, as a commit without keys. That succeeds for at most one sending,
    /// which may then run.
    pub async fn use_ticket(&self, id: u128, point: CommitPoint) -> Result<(), ApiError> {
        let point = Some(CommitPoint { started_us: None, ..point });
        let once = Some(Box::new(OnceCommit { id: commit_id(id), point, collection: None }));
        let txn = TxRequest { commit: true, once, records_id: true, ..TxRequest::default() };
        let pending = self.handle.submit_in(None, Request::Transact(Box::new(txn))).await.map_err(closed)?;
        let reply = pending.answer().await.map_err(closed)?;
        let cause = if let Reply::Transacted(done) = &reply {
            // Every sending is told "committed", but only the one that has recorded the id gets a
            // `next_point`.
            if matches!(done.outcome, TxOutcome::Committed(_)) && done.next_point.is_some() {
                return Ok(());
            }
            "its request has arrived before, so a proxy has probably repeated it after losing the response"
        } else if reply == Reply::Failed(Failure::CommitUnknown) {
            "the ring has no record of its ticket, and cannot rule out that it has forgotten it"
        } else {
            return Err(explain("", &reply));
        };
        let message = "the outcome of the write is unknown; it was applied at most once";
        let fix = "read the key to see whether it was applied";
        Err(Diagnostic::new(errors::COMMIT_UNKNOWN, message, cause, fix).into())
    }

    /// Reads the point for a commit. Also returns for how long it should be used.
    pub async fn commit_point(
        &self,
        parent: Option<TraceParent>,
        mut request: PointRequest,
    ) -> Result<(CommitPoint, Duration), ApiError> {
        self.handle.caller().limit_point_request(&mut request);
        let (decider, is_collection) = (request.decider.clone(), request.is_collection);
        let pending =
            self.handle.submit_in(parent, Request::Point(Box::new(request))).await.map_err(closed)?;
        let reply = pending.answer().await.map_err(closed)?;
        if let Reply::Point { point, lifetime } = reply {
            Ok((*point, lifetime))
        } else if let (Reply::Failed(failure), true) = (&reply, is_collection) {
            Err(collection_error(&decider, CollectionError::Failure(failure.clone())))
        } else {
            Err(explain(&String::from_utf8_lossy(decider.as_bytes()), &reply))
        }
    }

    /// Submits a commit with a point, and returns the core's reply.
    pub async fn commit(&self, parent: Option<TraceParent>, txn: TxRequest) -> Result<Reply, ApiError> {
        let edit = txn.collection().and_then(|part| part.edit.as_ref());
        let grants_leases = matches!(edit, Some(CollectionEdit::GrantingTxn(_)));
        let mut reply = self.submit_commit(parent, txn).await?;
        if grants_leases
            && let Reply::Transacted(done) = &mut reply
            && let TxOutcome::Denied(Denial::Collection(denial)) = &mut done.outcome
            && *denial == CollectionDenial::Refused(StoreError::LeaseExists)
        {
            // The random ID of a new lease was in use. Reported as a conflict, that makes the client run the
            // transaction again, which draws another ID.
            *denial = CollectionDenial::Changed(Vec::new());
        }
        Ok(reply)
    }

    /// Authorizes a commit and submits it. `leases` are those whose keys the caller must also be allowed to
    /// write, and `admit` checks that an edit of the registry fits into it.
    async fn submit_commit(
        &self,
        parent: Option<TraceParent>,
        mut txn: TxRequest,
    ) -> Result<Reply, ApiError> {
        let leases = self.handle.caller().authorize_transaction(&txn)?;
        let (mut handle, mut reads_revision) = (self.handle.clone(), false);
        if let Some(part) = txn.once.as_mut().and_then(|once| once.collection.as_mut()) {
            self.account().charge_to_collection(&part.name);
            if let Some(edit) = &part.edit {
                let admitted = self.collections().admit(&part.name, edit).await;
                admitted.map_err(|error| collection_error(&part.name, error))?;
            }
            if !leases.is_empty() {
                let checked = self.collections().check_leases(&part.name, &leases, None, Key::clone).await;
                checked.map_err(|error| collection_error(&part.name, error))?;
                // The handle would demand permission for the whole collection, because a request does not
                // show a lease's keys. All is checked by now, so the node submits it as itself.
                handle = handle.on_behalf_of(Caller::default());
            }
            // The audit log needs the revision before the edit, so a read is added, and its result is removed
            // again below.
            reads_revision =
                self.account().is_audited() && part.edit.as_mut().is_some_and(audit::add_revision_read);
        }
        let pending = handle.submit_in(parent, Request::Transact(Box::new(txn))).await.map_err(closed)?;
        let mut reply = pending.answer().await.map_err(closed)?;
        if reads_revision && let Reply::Transacted(done) = &mut reply {
            remove_revision_read(done);
        }
        Ok(reply)
    }
}

fn remove_revision_read(done: &mut TxResponse) {
    if let TxOutcome::Denied(Denial::Collection(CollectionDenial::ConditionFailed(edited))) =
        &mut done.outcome
    {
        audit::remove_revision_read(edited);
    }
    done.edited.iter_mut().for_each(audit::remove_revision_read);
}
