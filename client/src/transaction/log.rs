//! The calls of `Transactions.Execute`, and the transaction log that they carry.

use super::retries::Retry;
use crate::Client;
use crate::attempts::Effect;
use crate::batch::{Answer, Answers, Operation, decode_results};
use crate::channel::Channel;
use crate::error::Error;
use crate::route::Target;
use bytes::Bytes;
use proto::methods::transactions::EXECUTE;
use proto::v1;
use std::collections::BTreeMap;
use std::sync::OnceLock;
use std::time::Duration;
use tokio::time::Instant;

/// The server's limit. A transaction can span several calls.
pub(super) const OPERATIONS_PER_CALL_MAX: usize = 1000;

/// The result of a get of each key.
pub(super) type Reads = BTreeMap<String, Result<Answer, Error>>;
/// A response, and the endpoint that sent it.
type Response = (v1::ExecuteResponse, String);

/// What the ring has read and prepared for one run of a transaction.
#[derive(Clone, Debug)]
pub(super) struct Log {
    client: Client,
    retry: Retry,
    encoded: Bytes,
    /// Its calls go to the leader of this key.
    first_key: OnceLock<String>,
    /// The least key that it has written, or else the least that it has read. The flag is true for a read, so
    /// that written keys sort first. A node takes the log's point from the same key's partition.
    decider: Option<(bool, String)>,
    /// When its first call was sent, and for how long after that it can stand for a point.
    point_lifetime: Option<(Instant, Duration)>,
}

impl Log {
    pub(super) fn new(client: &Client, retry: Retry) -> Log {
        Log {
            client: client.clone(),
            retry,
            encoded: Bytes::new(),
            first_key: OnceLock::new(),
            decider: None,
            point_lifetime: None,
        }
    }

    /// An empty log for a separate transaction, which does not take this one's place in the queues for keys.
    pub(super) fn separate(&self) -> Log {
        Log::new(&self.client, Retry { place: 0, ..self.retry })
    }

    /// An empty log for reads that need not be of one state. They reserve nothing, because no commit would
    /// end the reservation.
    pub(super) fn separate_for_reads(&self) -> Log {
        Log::new(&self.client, Retry::default())
    }

    /// Whether an earlier run has met a conflict. Its reads then reserve their keys, except those that ask
    /// for one consistent state.
    pub(super) fn is_retried(&self) -> bool {
        self.retry.conflicts > 0
    }

    pub(super) fn encoded(&self) -> Bytes {
        self.encoded.clone()
    }

    /// The key whose partition should decide the commit. The flag says that the key is only read, so that
    /// written keys sort first.
    pub(super) fn decider(&self) -> Option<(bool, &str)> {
        self.decider.as_ref().map(|(is_read, key)| (*is_read, key.as_str()))
    }

    /// Whether the log's read point is recent enough to serve as the point of its commit.
    pub(super) fn stands_for_point(&self) -> bool {
        self.decider.is_some()
            && self.point_lifetime.is_some_and(|(sent, lifetime)| sent.elapsed() < lifetime)
    }

    pub(super) fn wire_bytes(&self) -> usize {
        self.encoded.len()
    }

    fn request(&self, operations: &[Operation]) -> v1::ExecuteRequest {
        if let Some(first) = operations.first() {
            self.first_key.get_or_init(|| first.key().to_owned());
        }
        v1::ExecuteRequest {
            log: self.encoded.clone(),
            operations: operations.iter().map(|o| o.kind.clone().into()).collect(),
            conflicts: self.retry.conflicts,
            place: self.retry.place,
            last_run_milliseconds: self.retry.last_run_ms,
            wait_milliseconds: self.retry.wait_ms,
            ..v1::ExecuteRequest::default()
        }
    }

    async fn call(&self, request: &v1::ExecuteRequest) -> Result<Response, Error> {
        let call = |channel: Channel| channel.unary::<v1::ExecuteResponse>(EXECUTE, request);
        let target = Target::of(self.first_key.get().map(String::as_str));
        let sent = self.client.run_within(self.client.attempt_timeout(), target, Effect::Read, call).await;
        let (response, node) = sent?;
        Ok((response, node.address.clone()))
    }

    /// Makes a call, and keeps the log that it returns.
    async fn advance(&mut self, request: &v1::ExecuteRequest) -> Result<Response, Error> {
        let sent = Instant::now();
        let (mut response, endpoint) = self.call(request).await?;
        self.encoded = core::mem::take(&mut response.log);
        let lifetime = Duration::from_millis(response.point_lifetime_milliseconds.into());
        let (_, shortest) = self.point_lifetime.get_or_insert((sent, lifetime));
        *shortest = lifetime.min(*shortest);
        Ok((response, endpoint))
    }

    async fn extend(&mut self, operations: &[Operation], only_reads: bool) -> Result<Answers, Error> {
        let request = v1::ExecuteRequest { only_reads, ..self.request(operations) };
        let (response, endpoint) = self.advance(&request).await?;
        let answers = decode_results(response.results, operations.len(), &endpoint)?;
        // The key of any other result, such as one that is too long, may be missing from the log.
        let logged = operations
            .iter()
            .zip(&answers)
            .filter(|(_, answer)| matches!(answer, Ok(_) | Err(Error::NotFound(_))));
        let least =
            logged.map(|(o, _)| (o.is_get(), o.key())).min().map(|(is_get, key)| (is_get, key.to_owned()));
        self.decider = self.decider.take().into_iter().chain(least).min();
        Ok(answers)
    }

    /// Runs operations in one call, without committing them.
    pub(super) async fn execute(&mut self, operations: &[Operation]) -> Result<Answers, Error> {
        self.extend(operations, false).await
    }

    /// Reads any number of keys. `together` declares the transaction read-only, so that the first call of a
    /// log reads its keys at one instant.
    pub(super) async fn read(&mut self, mut keys: Vec<String>, together: bool) -> Result<Reads, Error> {
        let mut reads = Reads::new();
        while !keys.is_empty() {
            let gets: Vec<_> = keys.iter().take(OPERATIONS_PER_CALL_MAX).map(|k| Operation::get(k)).collect();
            let answers = self.extend(&gets, together).await?;
            keep_reads(&mut reads, &gets, answers);
            keys.retain(|key| !reads.contains_key(key));
        }
        Ok(reads)
    }

    /// Lists one page of keys, or counts them. The commit then checks that range.
    pub(super) async fn read_range(&mut self, range: v1::ItemRange) -> Result<v1::ItemRangeResult, Error> {
        let mut request = self.request(&[]);
        request.operations.push(v1::ItemOperation { range: Some(range), ..Default::default() }.into());
        let (mut response, endpoint) = self.advance(&request).await.map_err(of_plain_range)?;
        response.ranges.pop().ok_or_else(|| Error::malformed_response(&endpoint, "no result of a range"))
    }

    /// Leaves only its reads and ranges. The log must have a range, because a node of 0.9 would keep the
    /// writes of any other.
    pub(super) async fn forget_writes(&mut self) -> Result<(), Error> {
        let request = v1::ExecuteRequest { forgets_writes: true, ..self.request(&[]) };
        self.advance(&request).await.map(drop)
    }

    /// Fails with a conflict unless all reads have held at one instant. The log must have no writes.
    pub(super) async fn validate(&self) -> Result<(), Error> {
        self.call(&v1::ExecuteRequest { commit: true, ..self.request(&[]) }).await.map(drop)
    }
}

/// A node of 0.9 takes a range of plain keys for a misplaced operation of a collection. Only the cause tells
/// that from other malformed values.
fn of_plain_range(error: Error) -> Error {
    if let Some(detail) = error.detail()
        && error.has_code(errors::VALUE_MALFORMED)
        && detail.cause.starts_with("an Operation of the kind 'item' outside")
    {
        return Error::unknown_option("the node cannot list plain keys in a transaction", &detail.endpoint);
    }
    error
}

/// Keeps the results of gets, except of those whose values did not fit in the response. They have to be
/// requested again.
pub(super) fn keep_reads(reads: &mut Reads, gets: &[Operation], answers: Answers) {
    for (index, (get, answer)) in gets.iter().zip(answers).enumerate() {
        // The first result is always kept, so that the callers' loops make progress.
        if index == 0 || !answer.as_ref().is_err_and(|e| e.has_code(errors::TOO_MANY_OPERATIONS)) {
            reads.insert(get.key().to_owned(), answer);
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
