//! Commits a transaction log. Only this module distinguishes single-key from multi-key commits.
//!
//! An *abort* is Scalaris' outcome for a commit that was not applied, and a *timeout* is one whose outcome is
//! unknown. A ticket's `logged_keys` are those of the log as the client has sent it. Their versions are the
//! same in all sendings, whereas each sending reads any other key again.

use super::ticket::Ticket;
use super::{CONCURRENT_OPERATIONS_MAX, Executor, WriteResult, change_failed};
use crate::api::log::{Entry, Log};
use crate::api::operation::Outcome;
use futures_util::future::join_all;
use messages::api::{Denial, TxOutcome, TxRequest};
use messages::commit::OnceCommit;
use messages::tx::{TxLog, TxLogEntry, WriteTtl};
use messages::{Failure, Reply, Request};
use proto::error::ApiError;
use service::error::unexpected;
use std::collections::BTreeSet;
use store::{Change, CommitId, Condition, Key, ObservedState};

/// How a commit has ended.
pub(super) struct CommitResult {
    pub(super) outcome: Outcome,
    /// Whether it was aborted because of another transaction, so that a retry may succeed.
    pub(super) is_conflict: bool,
    /// Whether an earlier sending has committed, whose operations may have had other results.
    pub(super) has_lost_results: bool,
}

impl From<Outcome> for CommitResult {
    fn from(outcome: Outcome) -> CommitResult {
        CommitResult { outcome, is_conflict: false, has_lost_results: false }
    }
}

fn conflict(keys: Vec<String>) -> CommitResult {
    CommitResult { is_conflict: true, ..Outcome::Abort(keys).into() }
}

/// The core's request to commit a log.
fn commit_request(log: &Log) -> TxRequest {
    let mut core_log = TxLog::default();
    for (key, entry) in &log.entries {
        let (key, seen) = (Key::new(key.as_bytes()), ObservedState::of(entry.version, entry.exists));
        if entry.is_failed {
            core_log.failed.get_or_insert_with(|| key.clone());
        }
        if entry.keeps_ttl {
            core_log.trailer.ttls.insert(key.clone(), WriteTtl::Keep);
        }
        core_log.entries.insert(key, TxLogEntry { seen, value: None, write: entry.write.clone().map(Some) });
    }
    TxRequest { log: core_log, commit: true, ..TxRequest::default() }
}

impl Executor<'_> {
    /// Commits a log. Without a `Ticket`, a single-key transaction becomes a plain write, conditional on
    /// the version read. If the caller `will_retry` after a conflict, the abort may name only some of the
    /// changed keys.
    pub(super) async fn commit(
        &self,
        mut log: Log,
        ticket: Option<&Ticket>,
        will_retry: bool,
    ) -> Result<CommitResult, ApiError> {
        if let Some(ticket) = ticket {
            return Box::pin(self.commit_once(&log, ticket)).await;
        }
        let failed = log.failed_keys();
        if !failed.is_empty() {
            return Ok(Outcome::Abort(failed).into());
        }
        if log.entries.len() > 1 {
            let reply = self.transact(commit_request(&log)).await?;
            return self.result_of(&log, reply, will_retry).await;
        }
        match log.entries.pop_first() {
            Some((key, entry)) => self.commit_one(key, entry).await,
            None => Ok(Outcome::Ok.into()),
        }
    }

    /// Commits a log at most once, however often it is sent. An abort holds for all sendings.
    ///
    /// Even a log whose operations have failed goes to the core, because the writes of an earlier sending may
    /// be the cause.
    async fn commit_once(&self, log: &Log, ticket: &Ticket) -> Result<CommitResult, ApiError> {
        let once = OnceCommit { id: ticket.id, point: Some(ticket.point), collection: None };
        let mut reply =
            self.transact(TxRequest { once: Some(Box::new(once)), ..commit_request(log) }).await?;
        let is_failed = log.entries.values().any(|entry| entry.is_failed);
        let written: Vec<_> = log.entries.iter().filter(|(_, entry)| entry.write.is_some()).collect();
        let writes_logged_keys =
            !written.is_empty() && written.iter().all(|(key, _)| ticket.logged_keys.contains(*key));
        if matches!(reply, Reply::Failed(Failure::CommitUnknown)) && !is_failed && writes_logged_keys {
            // A slow transaction has outlived its point. The versions in its log can still prove that no
            // earlier sending was applied, so it is sent again as a declared repetition.
            let mut request = commit_request(log);
            request.log.trailer.ring = Some(ticket.point.ring);
            // As in the other APIs, the id of such a commit is a session of its own, with the number 1.
            let op = Some(CommitId { seq: 1, ..ticket.id });
            reply = self.transact(TxRequest { op, is_retry: true, ..request }).await?;
        }
        // These failures say nothing about the other sendings, so the outcome is unknown.
        if let Reply::Failed(
            Failure::CommitUnknown | Failure::Unavailable { .. } | Failure::Busy | Failure::Stalled,
        ) = reply
        {
            return Ok(Outcome::Timeout.into());
        }
        // A commit that reports no written key was applied by an earlier sending. That sending may have had
        // other results, if this one has failed or has read keys again.
        let wrote_nothing =
            matches!(&reply, Reply::Transacted(done) if done.outcome == TxOutcome::Committed(Vec::new()));
        let has_new_keys = log.entries.len() > ticket.logged_keys.len();
        let has_lost_results = wrote_nothing && (is_failed || has_new_keys && !written.is_empty());
        // With `will_retry` false, an abort names all changed keys.
        Ok(CommitResult { has_lost_results, ..self.result_of(log, reply, false).await? })
    }

    async fn transact(&self, request: TxRequest) -> Result<Reply, ApiError> {
        self.request_core(Request::Transact(Box::new(request))).await
    }

    /// Converts the core's reply to the commit of this log.
    async fn result_of(&self, log: &Log, reply: Reply, will_retry: bool) -> Result<CommitResult, ApiError> {
        let failure = if let Reply::Transacted(done) = reply {
            match done.outcome {
                TxOutcome::Committed(_) => return Ok(Outcome::Ok.into()),
                TxOutcome::Conflict(keys) => {
                    let observed = |(key, entry): (&String, &Entry)| {
                        (Key::new(key.as_bytes()), ObservedState::of(entry.version, entry.exists))
                    };
                    let seen =
                        if will_retry { Vec::new() } else { log.entries.iter().map(observed).collect() };
                    let text = |key: &Key| String::from_utf8_lossy(key.as_bytes()).into_owned();
                    return Ok(conflict(self.all_changed(keys, seen).await.iter().map(text).collect()));
                }
                TxOutcome::Failed(_) => return Ok(Outcome::Abort(log.failed_keys()).into()),
                TxOutcome::Denied(Denial::Failure(failure)) => failure,
                TxOutcome::Open | TxOutcome::Denied(Denial::Collection(_)) => {
                    return Err(unexpected(&Reply::Transacted(done)));
                }
            }
        } else if let Reply::Failed(failure) = reply {
            failure
        } else {
            return Err(unexpected(&reply));
        };
        // The failure concerns the whole commit, so an abort names all its keys.
        let keys: Vec<String> = log.entries.keys().cloned().collect();
        let outcome = change_failed(failure, keys.first().map_or("", String::as_str))?;
        Ok(if matches!(outcome, Outcome::Abort(_)) { Outcome::Abort(keys).into() } else { outcome.into() })
    }

    /// Adds to `found` the keys of `seen` that have changed. The core stops at the first changed keys that it
    /// finds, but an abort of Scalaris names all of them. After a failed read, the list stays incomplete.
    async fn all_changed(&self, found: Vec<Key>, mut seen: Vec<(Key, ObservedState)>) -> BTreeSet<Key> {
        let mut changed = BTreeSet::from_iter(found);
        seen.retain(|(key, _)| !changed.contains(key));
        for some in seen.chunks(CONCURRENT_OPERATIONS_MAX) {
            let checks: Vec<_> = some.iter().map(|(key, seen)| self.has_changed(key, *seen)).collect();
            for ((key, _), has_changed) in some.iter().zip(join_all(checks).await) {
                let Some(has_changed) = has_changed else { return changed };
                changed.extend(has_changed.then(|| key.clone()));
            }
        }
        changed
    }

    /// `None` if the key cannot be read.
    async fn has_changed(&self, key: &Key, seen: ObservedState) -> Option<bool> {
        let reply = self.request_core(Request::Get { key: key.clone() }).await.ok()?;
        let Reply::Value { value, version } = reply else { return None };
        Some(if value.is_some() {
            seen != ObservedState::Version(version)
        } else {
            !matches!(seen, ObservedState::Absent(_))
        })
    }

    async fn commit_one(&self, key: String, entry: Entry) -> Result<CommitResult, ApiError> {
        let Some(value) = entry.write else { return self.validate(key, &entry).await };
        let condition = if entry.exists { Condition::Version(entry.version) } else { Condition::Absent };
        let put = Change::Put { value, condition };
        let change = if entry.keeps_ttl { put.keeping_ttl() } else { put };
        match self.change(&key, change).await? {
            WriteResult::Done => Ok(Outcome::Ok.into()),
            WriteResult::Refused { .. } => Ok(conflict(vec![key])),
            WriteResult::Failed(f) => change_failed(f, &key).map(CommitResult::from),
        }
    }

    /// Checks that a key that was only read is unchanged.
    async fn validate(&self, key: String, entry: &Entry) -> Result<CommitResult, ApiError> {
        Ok(match self.get(&key).await? {
            Ok((value, version)) => {
                let is_same = value.is_some() == entry.exists && (!entry.exists || version == entry.version);
                if is_same { Outcome::Ok.into() } else { conflict(vec![key]) }
            }
            // The read has failed. Nothing was to be written, so this is never an unknown outcome.
            Err(_) => Outcome::Abort(vec![key]).into(),
        })
    }
}
