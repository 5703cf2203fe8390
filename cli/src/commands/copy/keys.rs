//! Copies a batch of plain keys from one ring to another.
//!
//! `kvnode copy` scans the source in repeated *passes*, and hands the keys that have changed to this module.
//! Their values are read, and all are first written in one call, each on the condition that the destination
//! has no such key, or still has the earlier copy. A key for which that fails is then compared and written on
//! its own.

use crate::bulk::listing::Expiry;
use crate::bulk::plain::{self, PAUSE, TRIES_MAX};
use crate::client_error::diagnose;
use client::{Client, Condition, Entry, Error, Operation, Value};
use errors::Diagnostic;
use futures_util::future::try_join_all;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// How many keys of a batch are completed at once after it has been written.
const SINGLES_MAX: usize = 16;

/// A key to copy or delete.
#[derive(Clone, Debug)]
pub(super) struct KeyTask {
    pub(super) key: String,
    /// The version that the scan of the source found; 0 if the key has been deleted.
    pub(super) listed_version: u64,
    pub(super) bytes: u64,
    /// When that version expires.
    pub(super) expiry: Expiry,
    /// The source version that an earlier pass handled; 0 if there was none.
    pub(super) handled_version: u64,
    /// The destination version that an earlier pass wrote or verified.
    pub(super) destination_version: Option<u64>,
}

impl KeyTask {
    /// The TTL with which the copy expires when the source does.
    fn ttl(&self) -> Option<Duration> {
        let Expiry::At(at) = self.expiry else { return None };
        // The TTL is sent in whole milliseconds, and must not be rounded down.
        Some(at.saturating_duration_since(Instant::now()) + Duration::from_millis(1))
    }
}

/// The result of copying a key. `source` and `destination` are its versions in the two rings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum KeyOutcome {
    /// Nothing was done: the source has not changed since the last pass, or the key is left to the next pass.
    Unchanged,
    /// Written to the destination.
    Copied { source: u64, destination: u64, bytes: u64 },
    /// The destination already had this value.
    AlreadyPresent { source: u64, destination: u64 },
    /// The destination has a different value, written by another client.
    Differs { source: u64 },
    /// The key was deleted at the source, and no copy of it remains at the destination.
    Gone,
}

/// Copies plain keys from one ring to another.
#[derive(Clone, Debug)]
pub(super) struct KeyCopier {
    pub(super) from: Client,
    pub(super) to: Client,
    pub(super) overwrites: bool,
    /// The keys that had a TTL at the destination when the copy began.
    pub(super) expiring_at_destination: Arc<BTreeSet<String>>,
}

impl KeyCopier {
    pub(super) async fn copy_batch(
        &self,
        batch: Vec<KeyTask>,
    ) -> Result<Vec<(KeyTask, KeyOutcome)>, Diagnostic> {
        let gets: Vec<Operation> = batch.iter().map(|w| Operation::get(&w.key)).collect();
        let answers = self.from.batch(&gets).await.map_err(diagnose)?;
        let (mut outcomes, mut writes) = (Vec::new(), Vec::new());
        for (work, answer) in batch.into_iter().zip(answers) {
            let entry = match answer {
                Ok(a) => a.value.map(|value| Entry { value, version: a.version }),
                Err(Error::NotFound(_)) => None,
                // The partition may have briefly lacked a quorum, or the response may have been too large.
                Err(_) => self.from.get(&work.key).await.map_err(diagnose)?,
            };
            match entry {
                Some(entry) if entry.version == work.handled_version => {
                    outcomes.push((work, KeyOutcome::Unchanged))
                }
                // The scan found the key deleted, and it was written since. The next pass finds it with its
                // TTL.
                Some(_) if work.listed_version == 0 => outcomes.push((work, KeyOutcome::Unchanged)),
                Some(mut entry) => {
                    // A newer version than the listed one may have another TTL. Recording the listed version
                    // makes the next pass copy the key again.
                    entry.version = entry.version.min(work.listed_version);
                    writes.push((work, entry));
                }
                None => {
                    self.remove(&work).await?;
                    outcomes.push((work, KeyOutcome::Gone));
                }
            }
        }
        let puts: Vec<Operation> = writes
            .iter()
            .map(|(w, e)| plain::put(&w.key, &e.value, w.destination_version.unwrap_or(0), w.ttl()))
            .collect();
        // If the batch fails as a whole, each key is checked individually.
        let mut answers = plain::write(&self.to, &puts).await.unwrap_or_default().into_iter();
        for chunk in writes.chunks(SINGLES_MAX) {
            let mut completions = Vec::new();
            for (work, entry) in chunk {
                completions.push(self.complete(work, entry, answers.next()));
            }
            outcomes.extend(try_join_all(completions).await?);
        }
        Ok(outcomes)
    }

    /// Completes the copy of a key after the batch has given this answer for it, or `None` if the batch has
    /// failed as a whole. Only after a conflict is it certain that the batch has not written the key.
    async fn complete(
        &self,
        work: &KeyTask,
        entry: &Entry,
        answer: Option<Result<u64, Error>>,
    ) -> Result<(KeyTask, KeyOutcome), Diagnostic> {
        let outcome = match answer {
            Some(Ok(version)) => copied(entry, version),
            Some(Err(Error::Rejected(d))) => return Err(diagnose(Error::Rejected(d))),
            Some(Err(Error::Conflict { .. })) => self.copy_one(work, entry, false).await?,
            Some(Err(_)) | None => self.copy_one(work, entry, true).await?,
        };
        Ok((work.clone(), outcome))
    }

    /// Copies one key whose batched write failed or has an unknown outcome. With `may_be_applied`, an equal
    /// value at the destination may be that write's, and so counts as copied and not as already present.
    async fn copy_one(
        &self,
        work: &KeyTask,
        entry: &Entry,
        may_be_applied: bool,
    ) -> Result<KeyOutcome, Diagnostic> {
        let mut may_be_applied = may_be_applied;
        let source = entry.version;
        let mut last = None;
        let has_ttl = matches!(work.expiry, Expiry::At(_));
        // An equal value is written again if either ring has a TTL for it, so that the expiry is the same.
        let sets_expiry = has_ttl || self.expiring_at_destination.contains(&work.key);
        for _ in 0..TRIES_MAX {
            let present = self.to.get(&work.key).await.map_err(diagnose)?;
            let condition = match &present {
                Some(p) if p.value == entry.value && sets_expiry => Condition::Version(p.version),
                Some(p) if p.value == entry.value && may_be_applied => {
                    return Ok(copied(entry, p.version));
                }
                Some(p) if p.value == entry.value => {
                    return Ok(KeyOutcome::AlreadyPresent { source, destination: p.version });
                }
                Some(p) if self.overwrites || work.destination_version == Some(p.version) => {
                    Condition::Version(p.version)
                }
                // Another client deleted the copied key at the destination. With a TTL, it may only have
                // expired.
                None if work.destination_version.is_some() && !self.overwrites && !has_ttl => {
                    return Ok(KeyOutcome::Differs { source });
                }
                Some(_) => return Ok(KeyOutcome::Differs { source }),
                None => Condition::Absent,
            };
            let was_present = !may_be_applied && present.is_some_and(|p| p.value == entry.value);
            match self.put(work, entry.value.clone(), condition).await {
                Ok(stored) if was_present => {
                    return Ok(KeyOutcome::AlreadyPresent { source, destination: stored });
                }
                Ok(stored) => return Ok(copied(entry, stored)),
                Err(Error::Rejected(d)) => return Err(diagnose(Error::Rejected(d))),
                Err(e) => {
                    may_be_applied |= matches!(e, Error::Unknown(_));
                    last = Some(e);
                }
            }
            tokio::time::sleep(PAUSE).await;
        }
        Err(last.map_or_else(|| contention_error(&work.key), diagnose))
    }

    /// Writes a key that expires when it does at the source.
    async fn put(&self, work: &KeyTask, value: Value, condition: Condition) -> Result<u64, Error> {
        self.to.keys(None).put(&work.key, value, condition, work.ttl()).await
    }

    /// Deletes the copy of a key that was deleted at the source.
    async fn remove(&self, work: &KeyTask) -> Result<(), Diagnostic> {
        let Some(written_version) = work.destination_version else { return Ok(()) };
        for _ in 0..TRIES_MAX {
            match self.to.delete_if(&work.key, Condition::Version(written_version)).await {
                Ok(_) | Err(Error::NotFound(_)) => return Ok(()),
                // Another client has overwritten the copy, and its value stays.
                Err(Error::Conflict { version, .. }) if version != written_version => return Ok(()),
                Err(Error::Conflict { .. } | Error::Unknown(_)) => tokio::time::sleep(PAUSE).await,
                Err(e) => return Err(diagnose(e)),
            }
        }
        Err(contention_error(&work.key))
    }
}

fn copied(entry: &Entry, stored: u64) -> KeyOutcome {
    let bytes = u64::try_from(entry.value.as_bytes().len()).unwrap_or(u64::MAX);
    KeyOutcome::Copied { source: entry.version, destination: stored, bytes }
}

fn contention_error(key: &str) -> Diagnostic {
    Diagnostic::new(
        errors::KEY_LOCKED,
        format!("the key \"{}\" cannot be written at the destination", errors::key_text(key)),
        format!("other clients modified or locked it during each of {TRIES_MAX} attempts"),
        "wait for the transactions on it to finish",
    )
}
