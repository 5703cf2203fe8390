//! Keys: `etcdserverpb.KV`.

use super::errors::{over_budget, to_status};
use super::range_stream::ChunkStream;
use super::request::{SERIALIZABLE, staleness};
use super::{Etcd, RpcResult, request, responses};
use config::etcd::EtcdLimits;
use proto::etcd::etcdserverpb::kv_server::Kv;
use proto::etcd::etcdserverpb::{
    CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse,
    RangeRequest, RangeResponse, ResponseHeader, TxnRequest, TxnResponse,
};
use service::collections::{CollectionError, Collections};
use store::collection::{CollectionItem, Op, Txn, TxnOpResult, TxnResult};
use store::{CollectionEdit, EditResult};
use tonic::{Request, Response, Status, async_trait};

/// A write call, converted to an edit of the collection.
pub(super) struct PreparedEdit<T> {
    pub(super) edit: CollectionEdit,
    pub(super) respond: Respond<T>,
}

/// Builds the response from the edit's result.
pub(super) type Respond<T> = fn(Option<ResponseHeader>, EditResult) -> Result<T, Status>;

/// Extracts the transaction's result from the result of an edit.
fn txn_result(edited: EditResult) -> Result<TxnResult, Status> {
    edited.txn.ok_or_else(|| to_status(CollectionError::UnexpectedReply))
}

fn single_result(edited: EditResult) -> Result<TxnOpResult, Status> {
    txn_result(edited)?.results.pop().ok_or_else(|| to_status(CollectionError::UnexpectedReply))
}

fn single_op(op: Op) -> CollectionEdit {
    CollectionEdit::Txn(Txn::unconditional(op))
}

pub(super) fn put(r: &PutRequest, limits: EtcdLimits) -> Result<PreparedEdit<PutResponse>, Status> {
    request::check_length(r, limits.request_bytes_max)?;
    let answer = |header, edited| match single_result(edited)? {
        TxnOpResult::Put { previous: before } => Ok(responses::put(header, before.as_ref())),
        TxnOpResult::Range(_)
        | TxnOpResult::Deleted { .. }
        | TxnOpResult::Txn(_)
        | TxnOpResult::Updated { .. } => Err(to_status(CollectionError::UnexpectedReply)),
    };
    Ok(PreparedEdit { edit: single_op(request::put(r)?), respond: answer })
}

pub(super) fn delete(r: &DeleteRangeRequest) -> Result<PreparedEdit<DeleteRangeResponse>, Status> {
    let answer = |header, edited| match single_result(edited)? {
        TxnOpResult::Deleted { count, previous: before } => Ok(responses::deleted(header, count, &before)),
        TxnOpResult::Range(_)
        | TxnOpResult::Put { .. }
        | TxnOpResult::Txn(_)
        | TxnOpResult::Updated { .. } => Err(to_status(CollectionError::UnexpectedReply)),
    };
    Ok(PreparedEdit { edit: single_op(request::delete(r)?), respond: answer })
}

pub(super) fn txn(r: &TxnRequest, limits: EtcdLimits) -> Result<PreparedEdit<TxnResponse>, Status> {
    request::check_length(r, limits.request_bytes_max)?;
    let answer = |header, edited: EditResult| {
        let revision = edited.revision;
        Ok(responses::txn(header, revision, &txn_result(edited)?))
    };
    Ok(PreparedEdit { edit: CollectionEdit::Txn(request::txn(r, limits.operations_max)?), respond: answer })
}

impl Etcd {
    /// The handle for reads that etcd serves from a member's own state.
    pub(super) fn serializable(&self) -> Collections {
        self.collections().clone().with_staleness(Some(SERIALIZABLE))
    }

    pub(super) async fn edit(&self, edit: CollectionEdit) -> Result<EditResult, Status> {
        let edited = self.collections().edit(&self.collection, edit).await.map_err(to_status)?;
        self.leadership.heard(edited.revision);
        Ok(edited)
    }

    /// Runs a transaction. Returns the revision after it, and its result.
    pub(super) async fn transact(&self, txn: Txn) -> Result<(u64, TxnResult), Status> {
        let edited = self.edit(CollectionEdit::Txn(txn)).await?;
        Ok((edited.revision, txn_result(edited)?))
    }

    /// Takes the memory for a response with keys and values of this size, before it is built.
    pub(super) fn hold_response(&self, bytes: usize) -> Result<(), Status> {
        self.api.account().hold_response(bytes).map_err(over_budget)
    }

    async fn change<T>(&self, change: Result<PreparedEdit<T>, Status>) -> RpcResult<T> {
        let PreparedEdit { edit, respond: answer } = change?;
        let edited = self.edit(edit).await?;
        self.hold_response(edited.wire_bytes())?;
        let header = self.header(edited.revision).await?;
        answer(header, edited).map(Response::new)
    }
}

#[async_trait]
impl Kv for Etcd {
    type RangeStreamStream = ChunkStream;

    async fn range(&self, r: Request<RangeRequest>) -> RpcResult<RangeResponse> {
        let range = request::range(r.get_ref())?;
        let collections = self.collections().clone().with_staleness(staleness(r.get_ref()));
        let ranged = collections.range(&self.collection, &range).await.map_err(to_status)?;
        self.hold_response(ranged.items.iter().map(CollectionItem::wire_bytes).sum())?;
        if !r.get_ref().serializable {
            self.leadership.heard(ranged.revision);
        }
        Ok(Response::new(responses::range(self.header(ranged.revision).await?, &ranged)))
    }

    async fn range_stream(&self, r: Request<RangeRequest>) -> RpcResult<ChunkStream> {
        self.stream_range(r.get_ref()).await.map(Response::new)
    }

    async fn put(&self, r: Request<PutRequest>) -> RpcResult<PutResponse> {
        self.change(put(r.get_ref(), self.limits())).await
    }

    async fn delete_range(&self, r: Request<DeleteRangeRequest>) -> RpcResult<DeleteRangeResponse> {
        self.change(delete(r.get_ref())).await
    }

    async fn txn(&self, r: Request<TxnRequest>) -> RpcResult<TxnResponse> {
        self.change(txn(r.get_ref(), self.limits())).await
    }

    async fn compact(&self, r: Request<CompactionRequest>) -> RpcResult<CompactionResponse> {
        let revision = u64::try_from(r.get_ref().revision).unwrap_or(0);
        let revision = self.edit(CollectionEdit::Compact { revision }).await?.revision;
        Ok(Response::new(CompactionResponse { header: self.header(revision).await? }))
    }
}
