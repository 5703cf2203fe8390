//! Commits a transaction of plain keys, of a collection, or of both, at most once.
//!
//! A `Draft` has what one run has read and wants to write. Its `decider` is the key or collection whose
//! partition decides the commit, and supplies the point. `Failure::Run` lets the transaction run again after
//! a conflict, and `Failure::Transaction` ends it.
//!
//! Invariants:
//! 1. The ID, the point and the call are chosen before the first sending, and never change.
//! 2. A response is the verdict for all sendings. An error status speaks only for the sending that it
//!    answers.
//! 3. A commit that writes lets its transaction run again only if a response has denied it.
//!
//! Source: `docs/design/commits.md`.

use super::draft::{Draft, Turn};
use super::failure::{Failure, not_committed, operation_failed};
use super::guard::Guard;
use super::log::{Log, check_answers};
use super::points::{LARGE_COMMIT_BYTES, new_commit_id};
use crate::Client;
use crate::attempts::jittered;
use crate::batch::{Answers, Operation, decode_results};
use crate::error::Error;
use crate::route::Target;
use crate::unary::Write;
use bytes::Bytes;
use prost::Message;
use proto::methods::transactions::COMMIT;
use proto::v1;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The pause before a commit is repeated.
const REPEAT_PAUSE: Duration = Duration::from_millis(50);

/// A response, and the endpoint that sent it.
type Response = (v1::CommitResponse, String);

/// Succeeds if the commit was applied. Returns the results of `draft.operations`, or `None` if they were
/// lost. It takes the run's reservation from `turn`, and leaves the commit's size there for the next run.
pub(super) async fn commit(mut draft: Draft<'_>, turn: &mut Turn) -> Result<Option<Answers>, Failure> {
    let mut request = request(&mut draft);
    turn.commit_bytes = request.encoded_len();
    request.point = choose_point(&draft, turn).await.map_err(Failure::Transaction)?;
    let sent = Instant::now();
    let (mut response, endpoint) =
        send(&draft, &request).await.map_err(|error| without_verdict(&draft, error))?;
    // The response brings a point for later commits in the same partition. If the node has chosen this
    // commit's point itself, the client does not know that partition, and cannot keep the new point.
    if !request.point.is_empty()
        && let Some(next) = response.next_point.take()
    {
        draft.decider().remember(next, sent);
    }
    verdict(&draft, response, &endpoint).map_err(Failure::Run)
}

fn request(draft: &mut Draft<'_>) -> v1::CommitRequest {
    let mut request = v1::CommitRequest {
        commit_id: new_commit_id(),
        log: draft.log.map(Log::encoded).unwrap_or_default(),
        conflicts: draft.conflicts,
        ..Default::default()
    };
    if let Some(part) = &mut draft.collection {
        part.collection.name().clone_into(&mut request.collection);
        request.operations.append(&mut part.items);
        request.holding = part.guards.iter().map(Guard::to_wire).collect();
    }
    request.operations.extend(draft.operations.iter().map(Operation::to_wire));
    request
}

/// Returns the point of the run's reservation if that is still usable, and otherwise a recent one. An empty
/// point tells the node to take it from the transaction log.
async fn choose_point(draft: &Draft<'_>, turn: &mut Turn) -> Result<Bytes, Error> {
    let (decider, wire_bytes) = (draft.decider(), turn.commit_bytes);
    if let Some(reservation) = turn.reservation.take() {
        if reservation.serves(wire_bytes) {
            return Ok(reservation.point);
        }
        decider.release(reservation).await;
    }
    if wire_bytes < LARGE_COMMIT_BYTES
        && draft.collection.is_none()
        && draft.log.is_some_and(Log::stands_for_point)
    {
        return Ok(Bytes::new());
    }
    decider.point(wire_bytes, Instant::now()).await
}

/// Sends a request, and repeats it after an unknown outcome until there is a response or the deadline passes.
/// `COMMIT_UNKNOWN` ends the repetitions: the ring cannot tell the outcome from this point, and asking again
/// does not help. The error is "not applied" only if every sending was refused.
async fn send(draft: &Draft<'_>, request: &v1::CommitRequest) -> Result<Response, Error> {
    // A slow closure may have used up the transaction's time, which must not leave its outcome unknown.
    let deadline = draft.deadline.max(Instant::now() + draft.client.transaction_deadline());
    let lost = match call(draft.client, draft.decider().target(), request).await {
        Err(lost @ Error::Unknown(_)) if !lost.has_code(errors::COMMIT_UNKNOWN) => lost,
        result => return result,
    };
    loop {
        sleep(jittered(REPEAT_PAUSE)).await;
        if Instant::now() >= deadline {
            return Err(lost);
        }
        // The leader may be the node that has lost the first response, so repetitions go to the endpoints.
        // Their errors say nothing about the first sending (invariant 2), and are dropped.
        match call(draft.client, Target::Endpoint, request).await {
            Err(error) if !error.has_code(errors::COMMIT_UNKNOWN) => {}
            result => return result,
        }
    }
}

/// Fails over only while the request is refused.
async fn call(client: &Client, target: Target<'_>, request: &v1::CommitRequest) -> Result<Response, Error> {
    let write = Write { path: COMMIT, request, target, decider: None, attempt_max: client.attempt_timeout() };
    let (response, node) = client.write(write).await?;
    Ok((response, node.address.clone()))
}

/// The failure of a commit that got no response. A run without writes has no effect, so its outcome is never
/// unknown, and it can run again with a new point.
fn without_verdict(draft: &Draft<'_>, error: Error) -> Failure {
    let is_point_refused = error.has_code(errors::COMMIT_UNKNOWN);
    if is_point_refused {
        draft.client.0.points.clear();
    }
    if draft.has_writes {
        Failure::Transaction(error)
    } else if is_point_refused {
        Failure::Run(not_committed("the ring no longer accepts its point"))
    } else {
        Failure::Transaction(error.of_read())
    }
}

/// The results of an applied commit, or the denial as an error.
fn verdict(
    draft: &Draft<'_>,
    response: v1::CommitResponse,
    endpoint: &str,
) -> Result<Option<Answers>, Error> {
    if response.committed {
        // The commit was applied, so unusable results count as lost instead of failing it.
        let answers = decode_results(response.results, draft.operations.len(), endpoint);
        return Ok(answers.ok().filter(|answers| check_answers(draft.operations, answers).is_ok()));
    }
    let Some(denial) = response.denial.map(|denial| Error::from_result(denial, endpoint)) else {
        return Err(Error::malformed_response(endpoint, "a commit is neither applied nor denied"));
    };
    if denial.has_code(errors::TRANSACTION_OPERATION_FAILED) {
        let key = denial.detail().and_then(|detail| detail.metadata.get("key").cloned());
        return Err(operation_failed(key.unwrap_or_default(), endpoint.to_owned()));
    }
    Err(denial)
}
