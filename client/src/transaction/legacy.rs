//! Commits with `Execute` or `Edit`, where a ring or a collection lacks `Commit`.
//!
//! Invariant: after a lost response, a commit is reported as not applied only while the ring must still remember its id.

use super::draft::{CollectionDraft, Committed, Draft, REPEAT_PAUSE};
use super::failure::{not_committed, operation_failed};
use super::guard::{check_locks, lock_conditions, lock_reads};
use super::log::{Answers, Log, Response, check_answers};
use super::points::new_commit_id;
use crate::attempts::{Effect, jittered};
use crate::batch::{Operation, decode_results};
use crate::collection::operations::answers;
use crate::collection::{Compare, Edit, Edited};
use crate::error::{Detail, Error, THE_CLIENT};
use errors::{Diagnostic, key_text};
use proto::v1;
use proto::v1::edit_result::Kind as Done;
use std::time::{Duration, SystemTime};
use tokio::time::{Instant, sleep, timeout_at};

/// The ring remembers a commit for a minute. After that, a node of 0.5 reports a conflict even if it was applied.
const COMMIT_REMEMBERED: Duration = Duration::from_secs(50);

/// `edit` is that of the draft's operations in its collection.
pub(super) async fn commit(draft: &Draft<'_>, edit: Edit) -> Result<Committed, Error> {
    match (draft.log, &draft.collection) {
        (_, Some(part)) if draft.needs_commit_call() => Err(unsupported(part.collection.name())),
        (_, Some(part)) => {
            Ok(Committed { plain: Some(Vec::new()), items: Some(commit_edit(part, edit).await?) })
        }
        (Some(log), None) => Ok(Committed {
            plain: commit_plain(log, draft.operations, draft.deadline).await?,
            items: Some(Vec::new()),
        }),
        (None, None) => Ok(Committed::empty()),
    }
}

fn unsupported(collection: &str) -> Error {
    let report = Diagnostic::new(
        errors::UPGRADE_UNFINISHED,
        "the ring cannot commit plain keys together with a collection or a lock, or require a lease; nothing was applied",
        format!("it is below feature level 6, or \"{}\" is the service registry", key_text(collection)),
        "upgrade all nodes and run 'kvnode upgrade finish --endpoint HOST:PORT'",
    );
    Error::Rejected(Detail::of(report, THE_CLIENT))
}

/// Commits in one edit, which compares the locks and the reads. A lost response leaves the outcome unknown.
async fn commit_edit(part: &CollectionDraft<'_>, edit: Edit) -> Result<Answers, Error> {
    if part.guards.is_empty() && part.reads.is_empty() {
        let (response, node) = part.collection.send_edit(edit, Effect::Write).await?;
        return answers(part.operations, response, &node.address);
    }
    let unchanged = part.reads.iter().map(|read| Compare::changed(&read.key, read.changed));
    let guarded = lock_conditions(part.guards).chain(unchanged).fold(Edit::new(), Edit::when);
    let guarded = guarded.edit(edit).otherwise(lock_reads(part.guards));
    let (mut response, node) = part.collection.send_edit(guarded, Effect::Write).await?;
    if !response.succeeded {
        check_locks(part.guards, &Edited::of(response, &node.address)?)?;
        return Err(not_committed("other clients changed the keys that it read"));
    }
    let Some(Done::Edit(nested)) = response.results.pop().and_then(|result| result.kind) else {
        return Err(Error::malformed_response(&node.address, "an edit has no result"));
    };
    answers(part.operations, v1::EditResponse { revision: response.revision, ..nested }, &node.address)
}

async fn commit_plain(
    log: &Log,
    operations: &[Operation],
    deadline: Instant,
) -> Result<Option<Answers>, Error> {
    match execute_commit(log, operations, deadline).await {
        // Before feature level 4, a node may refuse a commit id for keys that are not in the log.
        Err(e) if !operations.is_empty() && e.has_code(errors::LOG_MALFORMED) => {
            let mut log = log.clone();
            let answers = log.execute(operations).await?;
            check_answers(operations, &answers)?;
            execute_commit(&log, &[], deadline).await?;
            Ok(Some(answers))
        }
        result => result,
    }
}

/// Runs operations and commits, at most once. After a lost response, their results may be missing.
async fn execute_commit(
    log: &Log,
    operations: &[Operation],
    deadline: Instant,
) -> Result<Option<Answers>, Error> {
    let commit_id = new_commit_id();
    let request = v1::ExecuteRequest { commit: true, commit_id, ..log.request(operations) };
    #[allow(clippy::disallowed_methods, reason = "a wrong wall clock only leaves an outcome unknown")]
    let (forgotten_at, sent_at) = (Instant::now() + COMMIT_REMEMBERED, SystemTime::now());
    let (response, endpoint) = match log.call(&request, Effect::Write).await {
        Err(lost @ Error::Unknown(_)) => {
            repeat(log, request, deadline, forgotten_at, sent_at).await.ok_or(lost)??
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
    log: &Log,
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
        let result = timeout_at(forgotten_at, log.call(&request, Effect::Write)).await.ok()?;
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
