//! The calls of `Transactions.Execute`, and the transaction log that they carry.
//!
//! Invariant: after a lost response, a commit is reported as not applied only while the ring must still remember its id.

use crate::Client;
use crate::attempts::{Effect, jittered};
use crate::batch::{Answer, Operation, decode_results};
use crate::error::{Detail, Error};
use crate::route::Target;
use bytes::Bytes;
use proto::v1;
use proto::v1::transactions_client::TransactionsClient;
use std::collections::BTreeMap;
use std::sync::OnceLock;
use std::time::{Duration, SystemTime};
use tokio::time::{Instant, sleep, timeout_at};
use tonic::Code;

/// The server's limit. A transaction can span several calls.
pub(super) const OPERATIONS_PER_CALL_MAX: usize = 1000;
/// The ring remembers a commit for a minute. After that, a node of 0.5 reports a conflict even if it was applied.
const COMMIT_REMEMBERED: Duration = Duration::from_secs(50);
/// The pause before a commit is repeated.
const REPEAT_PAUSE: Duration = Duration::from_millis(50);

/// The result of each operation.
pub(super) type Answers = Vec<Result<Answer, Error>>;
/// The result of a get of each key.
pub(super) type Reads = BTreeMap<String, Result<Answer, Error>>;
/// A response, and the endpoint that sent it.
type Response = (v1::ExecuteResponse, String);

/// What the ring has read and prepared for one attempt of a transaction.
#[derive(Clone, Debug)]
pub(super) struct Log {
    client: Client,
    conflicts: u32,
    encoded: Bytes,
    /// Its calls go to the leader of this key.
    first_key: OnceLock<String>,
}

impl Log {
    pub(super) fn new(client: &Client, conflicts: u32) -> Log {
        Log { client: client.clone(), conflicts, encoded: Bytes::new(), first_key: OnceLock::new() }
    }

    /// An empty log for a separate transaction.
    pub(super) fn separate(&self) -> Log {
        Log::new(&self.client, self.conflicts)
    }

    /// The same for reads that are no snapshot. They reserve nothing, because no commit would end that.
    pub(super) fn separate_for_reads(&self) -> Log {
        Log::new(&self.client, 0)
    }

    /// Whether its reads reserve their keys, unless they are of one state.
    pub(super) fn is_retried(&self) -> bool {
        self.conflicts > 0
    }

    pub(super) fn size_bytes(&self) -> usize {
        self.encoded.len()
    }

    fn request(&self, operations: &[Operation]) -> v1::ExecuteRequest {
        if let Some(first) = operations.first() {
            self.first_key.get_or_init(|| first.key().to_owned());
        }
        v1::ExecuteRequest {
            log: self.encoded.clone(),
            operations: operations.iter().map(|o| o.0.clone().into()).collect(),
            conflicts: self.conflicts,
            ..v1::ExecuteRequest::default()
        }
    }

    async fn call(&self, request: &v1::ExecuteRequest, effect: Effect) -> Result<Response, Error> {
        let call = |channel| {
            let mut service = TransactionsClient::new(channel).max_decoding_message_size(usize::MAX);
            let request = request.clone();
            async move { service.execute(request).await }
        };
        // The leader may be the node that has lost the first response.
        let target = if request.repeated_commit {
            Target::Endpoint
        } else {
            Target::of(self.first_key.get().map(String::as_str))
        };
        let sent = self.client.run_within(self.client.attempt_timeout(), target, effect, call).await;
        let (response, node) = sent.map_err(Error::of_operation)?;
        Ok((response.into_inner(), node.address.clone()))
    }

    async fn extend(&mut self, request: v1::ExecuteRequest) -> Result<Answers, Error> {
        let (response, endpoint) = self.call(&request, Effect::Read).await?;
        self.encoded = response.log;
        decode_results(response.results, request.operations.len(), &endpoint)
    }

    /// Runs operations in one call, without committing them.
    pub(super) async fn execute(&mut self, operations: &[Operation]) -> Result<Answers, Error> {
        self.extend(self.request(operations)).await
    }

    /// Reads any number of keys. With `together`, the first call of a log reads one state.
    pub(super) async fn read(&mut self, mut keys: Vec<String>, together: bool) -> Result<Reads, Error> {
        let mut reads = Reads::new();
        while !keys.is_empty() {
            let gets: Vec<_> = keys.iter().take(OPERATIONS_PER_CALL_MAX).map(|k| Operation::get(k)).collect();
            let request = v1::ExecuteRequest { only_reads: together, ..self.request(&gets) };
            let answers = self.extend(request).await?;
            for (index, (key, answer)) in keys.iter().zip(answers).enumerate() {
                // A value that did not fit in the response is requested again.
                if index == 0 || !answer.as_ref().is_err_and(|e| e.has_code(errors::TOO_MANY_OPERATIONS)) {
                    reads.insert(key.clone(), answer);
                }
            }
            keys.retain(|key| !reads.contains_key(key));
        }
        Ok(reads)
    }

    /// Fails with a conflict unless all reads have held at one instant. The log must have no writes.
    pub(super) async fn validate(&self) -> Result<(), Error> {
        self.call(&v1::ExecuteRequest { commit: true, ..self.request(&[]) }, Effect::Read).await.map(drop)
    }

    /// Runs operations and commits, at most once. After a lost response, their results may be missing.
    pub(super) async fn commit(
        &self,
        operations: &[Operation],
        deadline: Instant,
    ) -> Result<Option<Answers>, Error> {
        let commit_id = rand::random::<[u8; 16]>().to_vec().into();
        let request = v1::ExecuteRequest { commit: true, commit_id, ..self.request(operations) };
        #[allow(clippy::disallowed_methods, reason = "a wrong wall clock only leaves an outcome unknown")]
        let (forgotten_at, sent_at) = (Instant::now() + COMMIT_REMEMBERED, SystemTime::now());
        let (response, endpoint) = match self.call(&request, Effect::Write).await {
            Err(lost @ Error::Unknown(_)) => {
                self.repeat(request, deadline, forgotten_at, sent_at).await.ok_or(lost)??
            }
            result => result?,
        };
        let answers = decode_results(response.results, operations.len(), &endpoint).ok();
        if response.committed {
            return Ok(answers);
        }
        check_answers(operations, &answers.unwrap_or_default())?;
        Err(operation_failed(response.failed_key.unwrap_or_default(), endpoint))
    }

    /// Repeats a commit until a node has a final answer, or returns `None` when it is too late for one.
    async fn repeat(
        &self,
        request: v1::ExecuteRequest,
        deadline: Instant,
        forgotten_at: Instant,
        sent_at: SystemTime,
    ) -> Option<Result<Response, Error>> {
        let request = v1::ExecuteRequest { repeated_commit: true, ..request };
        loop {
            sleep(jittered(REPEAT_PAUSE)).await;
            if Instant::now() >= deadline.min(forgotten_at) {
                return None;
            }
            let result = timeout_at(forgotten_at, self.call(&request, Effect::Write)).await.ok()?;
            // The monotonic clock stops while the machine is suspended.
            let is_remembered =
                Instant::now() < forgotten_at && sent_at.elapsed().is_ok_and(|age| age < COMMIT_REMEMBERED);
            let is_final = match &result {
                Ok((response, _)) => response.committed,
                Err(e) if e.has_code(errors::TRANSACTION_CONFLICT) => is_remembered,
                // Without a log, the node cannot tell how long ago the commit was first sent.
                Err(e) if is_remembered && e.detail().is_some_and(|d| d.metadata.contains_key("fenced")) => {
                    return Some(Err(not_committed("its request was lost, or its node was too slow")));
                }
                // Any other failure says nothing about the first attempt.
                Err(e) => e.has_code(errors::COMMIT_UNKNOWN),
            };
            if is_final {
                return Some(result);
            }
        }
    }
}

/// Returns the first error of an operation, except that a get or a delete may find no key.
pub(super) fn check_answers(
    operations: &[Operation],
    answers: &[Result<Answer, Error>],
) -> Result<(), Error> {
    operations.iter().zip(answers).try_for_each(|(operation, answer)| match answer {
        Err(Error::NotFound(_)) if operation.is_read_or_delete() => Ok(()),
        Err(e) => Err(e.clone()),
        Ok(_) => Ok(()),
    })
}

/// A conflict that the client has found by itself. The transaction runs again.
pub(super) fn not_committed(cause: &str) -> Error {
    let detail = Box::new(Detail {
        code: errors::TRANSACTION_CONFLICT.code.into(),
        message: "the transaction was not committed".into(),
        cause: cause.into(),
        fix: "retry, or raise the deadline".into(),
        metadata: BTreeMap::new(),
        status: Code::Aborted,
        endpoint: "the client".into(),
    });
    Error::Conflict { detail, version: 0, value: None }
}

fn operation_failed(key: String, endpoint: String) -> Error {
    Error::Rejected(Box::new(Detail {
        code: errors::TRANSACTION_OPERATION_FAILED.code.into(),
        message: format!("the transaction was not committed: its operation on key \"{key}\" failed"),
        cause: "the operation returned an error with the reason".into(),
        fix: "return the operation's error from the closure".into(),
        metadata: BTreeMap::from([("key".to_owned(), key)]),
        status: Code::FailedPrecondition,
        endpoint,
    }))
}
