//! Runs one operation on a plain key, as a call of its own or combined with others.

use crate::batch::{Answer, Operation, decode_result};
use crate::calls::kv;
use crate::channel::Channel;
use crate::route::Target;
use crate::{Client, Error};
use futures_util::future::BoxFuture;
use proto::operations::OperationKind as Op;
use proto::v1;
use proto::v1::collections_client::CollectionsClient;
use proto::v1::operation_result::Kind as Done;
use tonic::Status;

impl Client {
    /// Runs an operation with retries. The answer to a get has a value.
    pub(crate) fn run_operation(&self, operation: Operation) -> BoxFuture<'_, Result<Answer, Error>> {
        // An `async fn` would be compiled again in each crate that awaits it.
        Box::pin(async move {
            let call = |channel| attempt(channel, &operation.kind);
            let (done, node) = self.run(Target::Leader(operation.key()), operation.is_get(), call).await?;
            if operation.is_get() != matches!(done, Done::Get(_)) {
                return Err(Error::malformed_response(&node.address, "the result is of another operation"));
            }
            decode_result(Some(done), &node.address)
        })
    }
}

async fn attempt(channel: Channel, operation: &Op) -> Result<Done, Status> {
    // The state of a gRPC call is large, and a combined call never needs it.
    let single = async { Box::pin(call_singly(channel.clone(), operation.clone())).await };
    match channel.combiner() {
        Some(combiner) => combiner.call(&channel, operation, single).await,
        None => single.await,
    }
}

/// Calls the operation's own method, and gives its response the form that it has in a batch.
async fn call_singly(channel: Channel, operation: Op) -> Result<Done, Status> {
    Ok(match operation {
        Op::Get(r) => Done::Get(kv(channel).get(r).await?.into_inner()),
        Op::Put(r) => Done::Put(kv(channel).put(r).await?.into_inner()),
        Op::Delete(r) => Done::Delete(kv(channel).delete(r).await?.into_inner()),
        Op::TestAndSet(r) => Done::TestAndSet(kv(channel).test_and_set(r).await?.into_inner()),
        Op::AddOnNumber(r) => Done::AddOnNumber(kv(channel).add_on_number(r).await?.into_inner()),
        Op::AddDelOnList(r) => Done::AddDelOnList(kv(channel).add_del_on_list(r).await?.into_inner()),
        Op::SetTtl(r) => Done::Put(kv(channel).set_ttl(r).await?.into_inner()),
        Op::Patch(r) => Done::Put(v1::PutResponse { version: kv(channel).patch(r).await?.get_ref().version }),
        Op::PutFor(v1::PutForOperation { put, ttl_milliseconds }) => {
            let request = v1::PutForRequest { put, ttl_milliseconds };
            Done::Put(CollectionsClient::new(channel).put_for(request).await?.into_inner())
        }
        Op::KeepTtl(write) => {
            let request = v1::KeepTtlRequest { write: Some(write) };
            let v1::KeepTtlResponse { version, value } = kv(channel).keep_ttl(request).await?.into_inner();
            Done::AddOnNumber(v1::AddOnNumberResponse { version, value })
        }
    })
}
