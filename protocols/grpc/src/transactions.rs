//! `kvnode.v1.Transactions`.
//!
//! Between calls, a transaction exists only as the log that the client carries, so any node serves any call.

use super::kv::{BatchResults, Finisher};
use super::transaction_fields::{commit_id_bytes, decode_log, lists_or_forgets};
use crate::limits::{check_operations, refusal_of_unread};
use crate::{GrpcApi, RpcResult, channel_retries, commits};
use http_server::protocol::OverConnectionLimit;
use messages::Reply;
use messages::api::{TxOutcome, TxRequest, TxResponse};
use messages::tx::Pace;
use proto::error::ApiError;
use proto::methods::transactions::EXECUTE;
use proto::transaction_log;
use proto::v1::transactions_server::Transactions;
use proto::v1::{self, ExecuteRequest, ExecuteResponse};
use runtime::budget::Account;
use runtime::offload;
use service::error::transaction_conflict;
use service::limits::VALUES_BYTES_MAX;
use sha2::{Digest, Sha256};
use store::{CommitId, CommitSessionId, EditResult};
use telemetry::traces::TraceParent;
use tokio::time::Instant;
use tonic::{Request, Response, async_trait};

/// Derives the commit ID from a client's 16 bytes. All of them are hashed, since a client may put a fixed
/// number into the first half. Only a session's last commit is remembered, so each commit is its own session.
fn commit_id(bytes: &[u8]) -> Result<Option<CommitId>, ApiError> {
    if bytes.is_empty() {
        return Ok(None);
    }
    let [a, b, c, d, e, f, g, h, ..] = <[u8; 32]>::from(Sha256::digest(commit_id_bytes(bytes)?));
    Ok(Some(CommitId { session: CommitSessionId(u64::from_be_bytes([a, b, c, d, e, f, g, h])), seq: 1 }))
}

impl GrpcApi {
    /// Converts a call to the core's request, and to what builds the result of each operation.
    pub(crate) fn prepare_execute(
        &self,
        account: &Account,
        mut r: ExecuteRequest,
    ) -> Result<(TxRequest, Vec<Finisher>), ApiError> {
        check_operations(EXECUTE, r.operations.len(), self.info().batch_operations_max)?;
        let mut log = decode_log(account, &r.log, r.repeated_commit)?;
        // Conditions at the start of a commit's operations move into its log, as reads.
        let has_checks = r.commit && self.take_checks(&mut r.operations, &mut log)?;
        // A retry keeps its place in the queues of reservations, which is its start time.
        if r.place != 0 {
            log.trailer.started_us.get_or_insert(r.place);
        }
        let is_empty = log.entries.is_empty() && r.operations.is_empty();
        // An empty transaction changes nothing, so its commit ID is not recorded.
        let op = if is_empty { None } else { commit_id(&r.commit_id)? };
        let (mut steps, mut finishes) = (Vec::new(), Vec::new());
        for op in r.operations {
            let (step, finish) = self
                .step(op)
                .map_err(|p| refusal_of_unread(r.repeated_commit && p.is_limit_exceeded(), p))?;
            steps.push(step);
            finishes.push(finish);
        }
        // A call that only reads returns all its values, so the core can refuse it early if they cannot fit.
        // Values beyond `VALUES_BYTES_MAX` are omitted instead, so a higher limit needs no check.
        let only_gets =
            op.is_none() && log.entries.is_empty() && steps.iter().all(|step| step.change.is_none());
        let response_bytes_max =
            account.text_value_bytes_max().filter(|bytes| only_gets && *bytes < VALUES_BYTES_MAX);
        let tx_request = TxRequest {
            response_bytes_max,
            log,
            steps,
            commit: r.commit,
            op,
            is_retry: r.repeated_commit,
            conflicts: r.conflicts,
            pace: Pace { last_run_ms: r.last_run_milliseconds, wait_ms: r.wait_milliseconds },
            is_read_only: r.only_reads,
            has_checks,
            ..TxRequest::default()
        };
        Ok((tx_request, finishes))
    }
}

/// The bytes of the values in the response to a call of a transaction.
pub(crate) fn response_bytes(reply: &Reply) -> usize {
    if let Reply::Transacted(done) = reply { value_bytes(done) } else { 0 }
}

pub(crate) fn value_bytes(done: &TxResponse) -> usize {
    let read_bytes: usize = done.results.iter().map(offload::reply_bytes).sum();
    // A small patch can put a large value into the log.
    let writes = done.log.entries.values().filter_map(|entry| entry.write.as_ref()?.as_ref());
    read_bytes.min(VALUES_BYTES_MAX)
        + writes.map(|value| value.as_bytes().len()).sum::<usize>()
        + done.log.range_bytes()
        + done.edit_result().map_or(0, EditResult::wire_bytes)
}

/// Converts the core's response. A conflict is an error, but a failed operation is a response.
pub(crate) fn response(done: TxResponse, finishes: Vec<Finisher>) -> Result<ExecuteResponse, ApiError> {
    let (committed, failed_key) = match &done.outcome {
        TxOutcome::Conflict(keys) => return Err(transaction_conflict(keys)),
        TxOutcome::Open | TxOutcome::Denied(_) => (false, None),
        TxOutcome::Committed(_) => (true, None),
        TxOutcome::Failed(key) => (false, Some(String::from_utf8_lossy(key.as_bytes()).into_owned())),
    };
    // An oversized value is omitted, so that the client still learns the outcome.
    let mut batch = BatchResults::new(finishes.len());
    finishes.into_iter().zip(done.results).for_each(|(finish, reply)| batch.add_reply(finish, reply));
    let log = transaction_log::encode(&done.log).into();
    let point_lifetime_milliseconds = commits::lifetime_ms(done.point_lifetime);
    let results = batch.results;
    Ok(ExecuteResponse {
        log,
        results,
        committed,
        failed_key,
        point_lifetime_milliseconds,
        ..Default::default()
    })
}

impl GrpcApi {
    /// Runs one call: in a collection, on plain keys with a listing or `forgets_writes`, or else in the core
    /// alone. A commit that the channel has repeated is refused if no ID keeps it from being applied twice.
    async fn run_execute(&self, r: Request<ExecuteRequest>) -> RpcResult<ExecuteResponse> {
        if let Some(over_limit) = r.extensions().get::<OverConnectionLimit>() {
            return Err(refusal_of_unread(r.get_ref().repeated_commit, over_limit.diagnostic()).into());
        }
        let (parent, is_repeated) = (self.parent(&r), channel_retries::is_repeated(&r));
        if !r.get_ref().collection.is_empty() {
            if is_repeated && r.get_ref().commit {
                return Err(channel_retries::refusal_without_id());
            }
            return Ok(Response::new(self.execute_items(r.into_inner()).await?));
        } else if lists_or_forgets(r.get_ref()) {
            return Ok(Response::new(Box::pin(self.execute_with_ranges(parent, r.into_inner())).await?));
        }
        let (request, finishes) = self.prepare_execute(self.account(), r.into_inner())?;
        if is_repeated && request.commit && request.op.is_none() && request.may_write() {
            return Err(channel_retries::refusal_without_id());
        }
        let done = self.0.transact(parent, request, Instant::now()).await?;
        self.hold_response(value_bytes(&done))?;
        Ok(Response::new(response(done, finishes)?))
    }

    async fn run_commit(&self, r: Request<v1::CommitRequest>) -> RpcResult<v1::CommitResponse> {
        if let Some(over_limit) = r.extensions().get::<OverConnectionLimit>() {
            return Err(ApiError::from(over_limit.diagnostic()).into());
        }
        Ok(Response::new(self.commit_request(self.parent(&r), r.into_inner()).await?))
    }

    pub(crate) async fn commit_request(
        &self,
        parent: Option<TraceParent>,
        r: v1::CommitRequest,
    ) -> Result<v1::CommitResponse, ApiError> {
        let (request, finisher) = self.prepare_commit_with_items(r).await?;
        let reply = self.0.commit(parent, request).await?;
        self.hold_response(response_bytes(&reply))?;
        finisher.finish(reply)
    }
}

#[async_trait]
impl Transactions for GrpcApi {
    async fn execute(&self, r: Request<ExecuteRequest>) -> RpcResult<ExecuteResponse> {
        let is_repeated_commit = r.get_ref().commit && channel_retries::is_repeated(&r);
        let result = self.run_execute(r).await;
        if is_repeated_commit { result.map_err(channel_retries::error_of_repetition) } else { result }
    }

    async fn commit(&self, r: Request<v1::CommitRequest>) -> RpcResult<v1::CommitResponse> {
        let is_repeated = channel_retries::is_repeated(&r);
        let result = self.run_commit(r).await;
        if is_repeated { result.map_err(channel_retries::error_of_repetition) } else { result }
    }

    async fn point(&self, r: Request<v1::PointRequest>) -> RpcResult<v1::CommitPoint> {
        if let Some(over_limit) = r.extensions().get::<OverConnectionLimit>() {
            return Err(ApiError::from(over_limit.diagnostic()).into());
        }
        let parent = self.parent(&r);
        let knows_places = r.get_ref().place.is_some();
        let mut request = commits::point_request(r.into_inner())?;
        let mut read = self.commit_point(parent, request.clone()).await;
        if !knows_places && read.as_ref().is_err_and(|e| e.diagnostic().code == errors::TRANSACTION_CONFLICT)
        {
            // A client that sends no `place` in the queue of reservations expects no conflict here. So it
            // gets its point without reserving its keys.
            request.reserved_keys.clear();
            request.reserved_prefixes.clear();
            read = self.commit_point(parent, request).await;
        }
        let (point, lifetime) = read?;
        Ok(Response::new(commits::point_to_wire(&point, lifetime)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::transaction_fields::COMMIT_ID_BYTES;

    #[test]
    fn every_byte_of_a_commits_id_counts() {
        let session = |bytes: &[u8]| commit_id(bytes).expect("an id").expect("one").session;
        let mut all = vec![session(&[7; COMMIT_ID_BYTES])];
        for i in 0..COMMIT_ID_BYTES {
            let mut bytes = [7; COMMIT_ID_BYTES];
            bytes[i] = 8;
            all.push(session(&bytes));
        }
        all.sort();
        all.dedup();
        assert_eq!(all.len(), COMMIT_ID_BYTES + 1);
        assert_eq!(commit_id(&[]).expect("none is fine"), None);
        assert!(commit_id(&[7; 15]).is_err() && commit_id(&[7; 17]).is_err());
    }
}
