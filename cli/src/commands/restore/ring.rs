//! Restores a whole file into an empty ring, which is closed to clients meanwhile.

use super::Job;
use super::pace::Pace;
use crate::backups::file;
use crate::backups::retry::{is_transient, retried};
use crate::backups::ttls::report_expired;
use crate::output::Output;
use client::{Client, v1};
use errors::{Diagnostic, count_text};
use serde_json::json;
use std::sync::Arc;

/// A restore that has closed the ring.
pub(super) struct Begun {
    response: v1::BeginRestoreResponse,
    first_version: u64,
}

/// Adds to an error that the restore has begun. If another restore has taken over, the error stays as it is,
/// because this one is not to be run again.
fn unfinished(report: Diagnostic) -> Diagnostic {
    if report.code == errors::RESTORE_SUPERSEDED {
        return report;
    }
    let fix = match is_transient(&report) {
        true => "check 'kvnode status', and pass several endpoints or a longer --timeout",
        false => &report.fix,
    };
    Diagnostic {
        message: "the restore is unfinished, and the ring stays closed to clients".to_owned(),
        cause: format!("{}: {}", report.message, report.cause),
        fix: format!("{fix}; then run the restore again"),
        ..report
    }
}

/// Names the commands that bring back a part of a backup, if the ring is in use.
fn with_alternatives(mut report: Diagnostic) -> Diagnostic {
    if report.code == errors::RING_NOT_EMPTY {
        report.fix += "; in this ring, 'kvnode import FILE --prefix PREFIX' brings back some keys, and \
                       'kvnode restore FILE --collection NAME' a collection";
    }
    report
}

impl Job<'_> {
    pub(super) async fn restore_ring(&self) -> Result<Output, Diagnostic> {
        self.complete_ring(self.begin_ring().await?).await
    }

    /// Closes the ring. The versions of later writes start above all those of the backup's ring.
    pub(super) async fn begin_ring(&self) -> Result<Begun, Diagnostic> {
        let ((key_bytes_max, value_bytes_max), first_version) =
            (self.sizes_max(), self.version_above_source());
        let begin = v1::BeginRestoreRequest {
            fingerprint: self.summary.fingerprint(),
            first_version,
            key_bytes_max,
            value_bytes_max,
            source_ring: self.summary.header.as_ref().map_or(0, |header| header.ring),
            source_time_ms: self.summary.header.as_ref().map_or(0, |header| header.time_ms),
        };
        Ok(Begun {
            response: retried(self.format, || self.client.begin_restore(begin))
                .await
                .map_err(with_alternatives)?,
            first_version,
        })
    }

    /// A restore keeps the ring's number of copies, so it says if the source had more.
    async fn compare_copies(&self, output: &mut Output) {
        // A header that does not record the number has 0.
        let source = self.summary.header.as_ref().map(|header| header.replicas).filter(|count| *count > 0);
        // The user may lack the permission for the status.
        let own = self.client.status().await.ok().map(|status| status.replication_factor);
        output.json["source_replicas"] = json!(source);
        output.json["replicas"] = json!(own);
        let Some(source) = source else { return };
        let had = format!("the source had {} of each key", count_text(source, "replica"));
        output.notes.extend(match own {
            Some(own) if own < source => {
                Some(format!("{had}, and this ring has {own}; 'kvnode replicas {source}' changes that"))
            }
            Some(_) => None,
            None => Some(format!("{had}; 'kvnode replicas' shows how many this ring has")),
        });
    }

    /// Loads the file's entries, its index definitions and history rules, and its users, and opens the ring.
    pub(super) async fn complete_ring(&self, begun: Begun) -> Result<Output, Diagnostic> {
        let v1::BeginRestoreResponse { restore, is_loaded, is_awaited } = begun.response;
        let mut expired = 0;
        // With `is_loaded`, an interrupted restore of the same file has loaded every block already.
        if !is_loaded {
            let pace = Arc::new(Pace::new());
            let send = move |client: Client, block: backup::Block| {
                let pace = Arc::clone(&pace);
                let request =
                    move |part: backup::Block| v1::LoadBlockRequest { restore, block: part.bytes().clone() };
                async move { pace.send(block, |part| client.load_block(request(part))).await }
            };
            // `None` selects all blocks, and not those of one collection. The result counts the expired keys.
            expired = self.load(None, send).await.map_err(unfinished)?;
        }
        self.restore_definitions().await.map_err(unfinished)?;
        // The clients of a ring that awaits a restore are waiting already, so their users are loaded before
        // it opens. Otherwise the users follow at the end.
        let early_users =
            if is_awaited { self.load_awaited_users().await.map_err(unfinished)? } else { None };
        let finish = || self.client.finish_restore(v1::FinishRestoreRequest { restore });
        retried(self.format, finish).await.map_err(unfinished)?;

        // The interrupted run chose the first version of a restore that was only finished here.
        let (name, first_version) =
            (file::name(&self.flags.file), (!is_loaded).then_some(begun.first_version));
        let headline = match first_version {
            Some(first) => format!("restored {name}; new versions start at {first}"),
            None => format!("finished an interrupted restore of {name}"),
        };
        let mut output = self.output(&headline).await;
        output.json["first_version"] = json!(first_version);
        report_expired(&mut output, expired);
        self.compare_copies(&mut output).await;
        match early_users {
            Some(loaded) => self.report_users(loaded, &mut output),
            None => self.restore_users(&mut output).await?,
        }
        Ok(output)
    }
}
