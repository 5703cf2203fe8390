//! Transactions on plain keys.
//!
//! Invariant: a retried commit is reported as not applied only if its first attempt cannot have been applied
//! either. A *retry* here is a repetition: the client sends the same commit again, because it got no answer.

use crate::Api;
use crate::error::{closed, explain, failure};
use messages::api::{TxRequest, TxResponse};
use messages::{Failure, Reply, Request};
use proto::error::ApiError;
use telemetry::traces::TraceParent;
use tokio::time::Instant;

impl Api {
    /// Executes the steps of a transaction, and commits if it says so. The caller has waited since `began`.
    pub async fn transact(
        &self,
        parent: Option<TraceParent>,
        mut txn: TxRequest,
        began: Instant,
    ) -> Result<TxResponse, ApiError> {
        let key = txn.steps.first().map(|s| String::from_utf8_lossy(s.key.as_bytes()).into_owned());
        let (key, is_retry) = (key.unwrap_or_default(), txn.is_retry);
        let unknown = || failure(&Failure::Unknown { waited: began.elapsed() }, &key);
        if is_retry && txn.op.is_none() && txn.may_write() {
            // `op` is the commit ID. Without one, a retry could apply the writes twice.
            return Err(unknown());
        }
        // After a conflict, the transaction reserves those of its keys that the caller may write.
        self.handle.caller().reserve_keys(&mut txn);
        let is_one_call = txn.log.entries.is_empty();
        let request = Request::Transact(Box::new(txn));
        let reply = async { self.handle.submit_in(parent, request).await?.answer().await };
        match reply.await {
            Ok(Reply::Transacted(done)) => Ok(*done),
            // With an empty transaction log, the whole transaction is in this call. `fenced` tells its client
            // that no delayed sending can be applied any more, so that it may run the transaction again
            // (`docs/design/commits.md`).
            Ok(Reply::Failed(f @ Failure::CommitUnknown)) if is_one_call => {
                Err(failure(&f, &key).diagnostic().clone().with("fenced", true).into())
            }
            // These are true of the first attempt too: a key is for internal use, or the outcome is unknown
            // for good.
            Ok(Reply::Failed(f @ (Failure::KeyReserved | Failure::CommitUnknown))) => Err(failure(&f, &key)),
            // A retry that fails on this node's limits or state says nothing about the first attempt.
            Ok(Reply::Failed(_)) | Err(_) if is_retry => Err(unknown()),
            Ok(reply) => Err(explain(&key, &reply)),
            Err(e) => Err(closed(e)),
        }
    }
}
