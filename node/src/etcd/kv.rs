//! Keys: `etcdserverpb.KV`.

use super::errors::trouble;
use super::{Etcd, responses, request};
use crate::collections::Trouble;
use proto::etcd::etcdserverpb::kv_server::Kv;
use proto::etcd::etcdserverpb::{
    CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse,
    RangeRequest, RangeResponse, ResponseHeader, TxnRequest, TxnResponse,
};
use store::collection::{Done, Op, Txn, TxnDone};
use store::{Edit, Edited};
use tonic::{Request, Response, Status, async_trait};

/// A write call, converted to an edit of the collection.
pub(super) struct Change<T> {
    pub(super) edit: Edit,
    /// Builds the response from the edit's result.
    pub(super) answer: fn(Option<ResponseHeader>, Edited) -> Result<T, Status>,
}

/// Extracts the transaction's result from the result of an edit.
fn txn_done(edited: Edited) -> Result<TxnDone, Status> {
    edited.txn.ok_or_else(|| trouble(Trouble::Unexpected))
}

fn one_done(edited: Edited) -> Result<Done, Status> {
    txn_done(edited)?.results.pop().ok_or_else(|| trouble(Trouble::Unexpected))
}

fn just(op: Op) -> Edit {
    Edit::Txn(Txn::just(op))
}

pub(super) fn put(r: &PutRequest) -> Result<Change<PutResponse>, Status> {
    request::check_length(r)?;
    let answer = |header, edited| match one_done(edited)? {
        Done::Put { before } => Ok(responses::put(header, before.as_ref())),
        Done::Range(_) | Done::Deleted { .. } | Done::Txn(_) => Err(trouble(Trouble::Unexpected)),
    };
    Ok(Change { edit: just(request::put(r)?), answer })
}

pub(super) fn delete(r: &DeleteRangeRequest) -> Result<Change<DeleteRangeResponse>, Status> {
    let answer = |header, edited| match one_done(edited)? {
        Done::Deleted { count, before } => Ok(responses::deleted(header, count, &before)),
        Done::Range(_) | Done::Put { .. } | Done::Txn(_) => Err(trouble(Trouble::Unexpected)),
    };
    Ok(Change { edit: just(request::delete(r)?), answer })
}

pub(super) fn txn(r: &TxnRequest) -> Result<Change<TxnResponse>, Status> {
    request::check_length(r)?;
    let answer = |header, edited: Edited| {
        let revision = edited.revision;
        Ok(responses::txn(header, revision, &txn_done(edited)?))
    };
    Ok(Change { edit: Edit::Txn(request::txn(r, request::OPERATIONS_MAX)?), answer })
}

impl Etcd {
    pub(super) async fn edit(&self, edit: Edit) -> Result<Edited, Status> {
        self.collections().edit(&self.collection, edit).await.map_err(trouble)
    }

    /// Runs a transaction. Returns the revision after it, and its result.
    pub(super) async fn transact(&self, txn: Txn) -> Result<(u64, TxnDone), Status> {
        let edited = self.edit(Edit::Txn(txn)).await?;
        Ok((edited.revision, txn_done(edited)?))
    }

    async fn change<T>(&self, change: Result<Change<T>, Status>) -> Result<Response<T>, Status> {
        let Change { edit, answer } = change?;
        let edited = self.edit(edit).await?;
        let header = self.header(edited.revision).await?;
        answer(header, edited).map(Response::new)
    }
}

#[async_trait]
impl Kv for Etcd {
    async fn range(&self, r: Request<RangeRequest>) -> Result<Response<RangeResponse>, Status> {
        let range = request::range(r.get_ref())?;
        let range = &range;
        let ranged = if r.get_ref().serializable {
            self.read_serializable(|c| async move { c.range(&self.collection, range).await }).await?
        } else {
            self.collections().range(&self.collection, range).await.map_err(trouble)?
        };
        Ok(Response::new(responses::range(self.header(ranged.revision).await?, &ranged)))
    }

    async fn put(&self, r: Request<PutRequest>) -> Result<Response<PutResponse>, Status> {
        self.change(put(r.get_ref())).await
    }

    async fn delete_range(
        &self,
        r: Request<DeleteRangeRequest>,
    ) -> Result<Response<DeleteRangeResponse>, Status> {
        self.change(delete(r.get_ref())).await
    }

    async fn txn(&self, r: Request<TxnRequest>) -> Result<Response<TxnResponse>, Status> {
        self.change(txn(r.get_ref())).await
    }

    async fn compact(&self, r: Request<CompactionRequest>) -> Result<Response<CompactionResponse>, Status> {
        let revision = u64::try_from(r.get_ref().revision).unwrap_or(0);
        let revision = self.edit(Edit::Compact { revision }).await?.revision;
        Ok(Response::new(CompactionResponse { header: self.header(revision).await? }))
    }
}
