//! Commits with a point, and the points themselves.
//!
//! Invariant: both halves of a commit are authorized as its caller before anything is read or submitted as the node.

use crate::Api;
use crate::collections::CollectionError;
use crate::error::{closed, collection_error, explain};
use auth::{Caller, audit};
use core::time::Duration;
use messages::api::{Denial, TxOutcome, TxRequest, TxResponse};
use messages::commit::{CommitPoint, PointRequest};
use messages::{Failure, Reply, Request};
use proto::error::ApiError;
use store::transaction::once::{CollectionDenial, CollectionPart};
use store::{CollectionEdit, Key, StoreError};
use telemetry::traces::TraceParent;

impl Api {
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
        let Some(CollectionPart { name, edit: Some(CollectionEdit::GrantingTxn(granting)), .. }) =
            txn.collection()
        else {
            return self.submit_commit(parent, txn).await;
        };
        let mut reply = self.submit_commit(parent, txn.clone()).await?;
        if reply == Reply::Failed(Failure::UpgradeNotFinished) {
            let granted = self.collections().grant_first(name, (**granting).clone()).await;
            let (edit, leases) = granted.map_err(|error| collection_error(name, error))?;
            let mut without_grants = txn.clone();
            if let Some(part) = without_grants.once.as_mut().and_then(|once| once.collection.as_mut()) {
                part.edit = Some(edit);
            }
            reply = self.submit_commit(parent, without_grants).await?;
            if matches!(reply, Reply::Transacted(_) | Reply::Failed(Failure::UpgradeNotFinished)) {
                self.collections().revoke_unused(name, &leases).await;
            }
        }
        if let Reply::Transacted(done) = &mut reply
            && let TxOutcome::Denied(Denial::Collection(denial)) = &mut done.outcome
            && *denial == CollectionDenial::Refused(StoreError::LeaseExists)
        {
            // The random ID of a new lease was in use. The next attempt gets another one.
            *denial = CollectionDenial::Changed(Vec::new());
        }
        Ok(reply)
    }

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
                // The handle cannot judge a lease by the request alone.
                handle = handle.on_behalf_of(Caller::default());
            }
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
