//! Restores one collection while the ring serves: loads a staged copy, and then swaps it in.
//!
//! Invariants:
//! 1. An error is reported as not applied only if no attempt of the swap can have been applied.
//! 2. A restore that fails or is stopped discards its staged copy. If it cannot, the copy expires.

use super::Job;
use super::pace::Pace;
use crate::backups::file;
use crate::backups::retry::{Retry, is_transient, retried};
use crate::backups::signal::stop_signal;
use crate::backups::ttls::report_expired;
use crate::client_error::diagnose;
use crate::confirm::{confirm, has_terminal};
use crate::output::Output;
use crate::ring_name::ring_name;
use client::{Client, Error, v1};
use errors::{Diagnostic, Outcome, count_text, key_text};
use serde_json::json;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;

/// The ring discards a staged copy after a minute without a load.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(10);
/// How long a failed restore tries to discard its staged copy.
const CANCEL_TIME_MAX: Duration = Duration::from_secs(5);

/// The error for a failure before the swap. Clients see no staged copy, so even an unknown outcome is
/// reported as not applied.
fn not_restored(name: &str, report: Diagnostic) -> Diagnostic {
    let fix = match is_transient(&report) {
        true => "check 'kvnode status', and pass several endpoints or a longer --timeout; then run the restore again".to_owned(),
        false => report.fix.clone(),
    };
    Diagnostic {
        code: if report.code.outcome == Outcome::Unknown { errors::NO_QUORUM } else { report.code },
        message: format!("collection \"{}\" was not restored, and is unchanged", key_text(name)),
        cause: format!("{}: {}", report.message, report.cause),
        fix,
        ..report
    }
}

async fn keep_alive(client: Client, request: v1::LoadCollectionBlockRequest) {
    loop {
        tokio::time::sleep(KEEP_ALIVE_INTERVAL).await;
        // The next block or the swap reports a copy that is gone.
        let _ = client.load_collection_block(request.clone()).await;
    }
}

impl Job<'_> {
    /// Restores the file's collection `source` under `name`.
    pub(super) async fn restore_collection(&self, source: &str, name: &str) -> Result<Output, Diagnostic> {
        let overwrite = self.may_overwrite(name).await?;
        let (key_bytes_max, value_bytes_max) = self.sizes_max();
        let begin = v1::BeginCollectionRestoreRequest {
            collection: name.to_owned(),
            first_version: self.first_version(source == name).await,
            key_bytes_max,
            value_bytes_max,
            overwrite,
        };
        let begun = retried(self.format, || self.client.begin_collection_restore(begin.clone())).await;
        let restore = begun.map_err(|e| if is_transient(&e) { not_restored(name, e) } else { e })?;
        let staged = v1::LoadCollectionBlockRequest {
            collection: name.to_owned(),
            restore,
            source: source.to_owned(),
            ..Default::default()
        };
        let (revision, expired) = match self.load_and_swap(staged, overwrite).await {
            Ok(swapped) => swapped,
            Err(report) => {
                let cancel = v1::CancelCollectionRestoreRequest { collection: name.to_owned(), restore };
                // A failure is ignored, because the copy then expires (invariant 2).
                let _ = tokio::time::timeout(CANCEL_TIME_MAX, self.client.cancel_collection_restore(cancel))
                    .await;
                return Err(report);
            }
        };
        let renamed = if source == name { String::new() } else { format!(" as \"{}\"", key_text(name)) };
        let (shown, file) = (key_text(source), file::name(&self.flags.file));
        let headline =
            format!("restored collection \"{shown}\"{renamed} from {file}; it is at revision {revision}");
        let mut output = self.output(&headline).await;
        output.json["collection"] = json!(name);
        output.json["revision"] = json!(revision);
        report_expired(&mut output, expired);
        self.restore_indexes_of(source, name, &mut output).await;
        Ok(output)
    }

    /// Whether the swap may replace keys. On a terminal, an empty collection needs no question, but then keys
    /// that are written to it meanwhile are not overwritten.
    async fn may_overwrite(&self, name: &str) -> Result<bool, Diagnostic> {
        if !self.flags.overwrite || self.flags.yes || !has_terminal() {
            return Ok(self.flags.overwrite);
        }
        let found = match self.client.describe_collection(name).await {
            Ok(found) if found.keys + found.leases > 0 => found,
            Ok(_) | Err(Error::NotFound(_)) => return Ok(false),
            Err(e) => return Err(diagnose(e)),
        };
        confirm(&format!(
            "This replaces the collection \"{}\" in {}, which has {} and {}, with {} from {}.",
            key_text(name),
            ring_name(&self.client, self.target).await,
            count_text(found.keys, "key"),
            count_text(found.leases, "lease"),
            count_text(self.summary.counts.collection_keys, "key"),
            file::name(&self.flags.file),
        ))?;
        Ok(true)
    }

    /// The lowest revision for the restored collection. It has to exceed all that clients of the source may
    /// have seen, even after the backup. If the collection is restored over itself, the ring ensures that,
    /// and the file's revisions are enough. Otherwise `version_above_source` jumps ahead by the clock.
    async fn first_version(&self, has_same_name: bool) -> u64 {
        if let Some(header) = self.summary.header.as_ref().filter(|_| has_same_name)
            && self.client.status().await.is_ok_and(|status| status.ring == format!("r-{:016x}", header.ring))
        {
            return self.summary.entry_version_max.max(self.flags.above.unwrap_or(0)).saturating_add(1);
        }
        self.version_above_source()
    }

    /// Returns the collection's new revision, and the number of keys that were left out because they have
    /// expired.
    async fn load_and_swap(
        &self,
        staged: v1::LoadCollectionBlockRequest,
        overwrite: bool,
    ) -> Result<(u64, u64), Diagnostic> {
        // A task, because the file is read without yielding, and may have nothing of this collection for a
        // long time.
        let mut background = JoinSet::new();
        background.spawn(keep_alive(self.client.clone(), staged.clone()));
        let (template, pace) = (staged.clone(), Arc::new(Pace::new()));
        let send = move |client: Client, block: backup::Block| {
            let (template, pace) = (template.clone(), Arc::clone(&pace));
            let request = move |part: backup::Block| v1::LoadCollectionBlockRequest {
                block: part.bytes().clone(),
                ..template.clone()
            };
            async move { pace.send(block, |part| client.load_collection_block(request(part))).await }
        };
        let loaded = tokio::select! {
            biased;
            () = stop_signal() => Err(Diagnostic::new(
                errors::BACKUP_INTERRUPTED,
                format!("the restore was interrupted; collection \"{}\" is unchanged", key_text(&staged.collection)),
                "the command got a signal",
                "start it again",
            )),
            loaded = self.load(Some(&staged.source), send) => loaded.map_err(|e| not_restored(&staged.collection, e)),
        };
        let expired = loaded?;
        // No signal ends the swap, so that its outcome is reported.
        let v1::LoadCollectionBlockRequest { collection, restore, .. } = staged;
        Ok((self.swap(v1::FinishCollectionRestoreRequest { collection, restore, overwrite }).await?, expired))
    }

    /// Replaces the collection with the staged copy, and returns the new revision. The swap uses up the copy,
    /// so it is applied at most once and can be retried. But after an attempt with an unknown outcome, a copy
    /// that is gone may have been swapped in or discarded.
    async fn swap(&self, request: v1::FinishCollectionRestoreRequest) -> Result<u64, Diagnostic> {
        let (mut retry, mut unknown) = (Retry::new(self.format), None);
        let last = loop {
            let report = match self.client.finish_collection_restore(request.clone()).await {
                Ok(revision) => return Ok(revision),
                Err(e) => diagnose(e),
            };
            if report.code.outcome == Outcome::Unknown {
                unknown = Some(report.cause.clone());
            }
            if let Err(last) = retry.after(report).await {
                break last;
            }
        };
        match unknown {
            // This attempt still found the staged copy, so no earlier one has swapped it in.
            _ if last.code == errors::COLLECTION_NOT_EMPTY => Err(last),
            None => Err(not_restored(&request.collection, last)),
            Some(cause) => Err(Diagnostic::new(
                errors::OUTCOME_UNKNOWN,
                format!(
                    "it is unknown whether collection \"{}\" was restored",
                    key_text(&request.collection)
                ),
                format!("the last step was not confirmed: {cause}"),
                "it is either unchanged or completely restored; check its keys, or run the restore again with --overwrite",
            )),
        }
    }
}
