//! Commits a transaction log. Only this module distinguishes single-key from multi-key commits.

use super::{CONCURRENT_OPERATIONS_MAX, Executor, WriteResult, change_failed};
use crate::api::log::{Entry, Log};
use crate::api::operation::Outcome;
use futures_util::future::join_all;
use messages::api::{TxOutcome, TxRequest};
use messages::tx::{TxLog, TxLogEntry};
use messages::{Reply, Request};
use proto::error::ApiError;
use service::error::unexpected;
use std::collections::{BTreeMap, BTreeSet};
use store::{Change, Condition, Key, ObservedState};

/// How a commit has ended.
pub(super) struct CommitResult {
    pub(super) outcome: Outcome,
    /// Whether it was aborted because of another transaction, so that a retry may succeed.
    pub(super) is_conflict: bool,
}

impl From<Outcome> for CommitResult {
    fn from(outcome: Outcome) -> CommitResult {
        CommitResult { outcome, is_conflict: false }
    }
}

fn conflict(keys: Vec<String>) -> CommitResult {
    CommitResult { outcome: Outcome::Abort(keys), is_conflict: true }
}

impl Executor<'_> {
    /// Commits a log. A single-key transaction becomes a plain write, conditional on the version read.
    /// If the caller `will_retry` after a conflict, the abort may name only some of the changed keys.
    pub(super) async fn commit(&self, log: Log, will_retry: bool) -> Result<CommitResult, ApiError> {
        let failed = log.failed_keys();
        if !failed.is_empty() {
            return Ok(Outcome::Abort(failed).into());
        }
        let mut entries = log.entries;
        if entries.len() > 1 {
            return self.commit_many(entries, will_retry).await;
        }
        match entries.pop_first() {
            Some((key, entry)) => self.commit_one(key, entry).await,
            None => Ok(Outcome::Ok.into()),
        }
    }

    /// Several keys: the core locks, validates and decides.
    async fn commit_many(
        &self,
        entries: BTreeMap<String, Entry>,
        will_retry: bool,
    ) -> Result<CommitResult, ApiError> {
        let keys: Vec<String> = entries.keys().cloned().collect();
        let entry = |(key, e): (String, Entry)| {
            let seen = ObservedState::of(e.version, e.exists);
            (Key::new(key.as_bytes()), TxLogEntry { seen, value: None, write: e.write.map(Some) })
        };
        let log = TxLog { entries: entries.into_iter().map(entry).collect(), ..TxLog::default() };
        let seen = log
            .entries
            .iter()
            .filter(|_| !will_retry)
            .map(|(key, entry)| (key.clone(), entry.seen))
            .collect();
        let transact = TxRequest { log, commit: true, ..TxRequest::default() };
        let reply = self.request_core(Request::Transact(Box::new(transact))).await?;
        let text = |key: &Key| String::from_utf8_lossy(key.as_bytes()).into_owned();
        if let Reply::Transacted(done) = reply {
            return match done.outcome {
                TxOutcome::Committed(_) => Ok(Outcome::Ok.into()),
                TxOutcome::Conflict(keys) => {
                    Ok(conflict(self.all_changed(keys, seen).await.iter().map(text).collect()))
                }
                TxOutcome::Failed(key) => Ok(Outcome::Abort(vec![text(&key)]).into()),
                TxOutcome::Open | TxOutcome::Denied(_) => Err(unexpected(&Reply::Transacted(done))),
            };
        }
        let Reply::Failed(f) = reply else { return Err(unexpected(&reply)) };
        let first = keys.first().map_or("", String::as_str);
        let outcome = change_failed(f, first)?;
        Ok(if matches!(outcome, Outcome::Abort(_)) { Outcome::Abort(keys).into() } else { outcome.into() })
    }

    /// The core stops at the first changed keys that it finds, but an abort of Scalaris names all of them.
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
        let change = Change::Put { value, condition };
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
            Err(_) => Outcome::Abort(vec![key]).into(),
        })
    }
}
