//! `import --delete`: resets the keys within `--prefix` and `--collection` to their state in a backup. The
//! *extra keys* are those that only the ring has, and `Coverage` describes those of the backup.
//!
//! A *preview* compares the verified backup with the ring, and records the version of each key. The second
//! round deletes and writes the keys that still have those versions. It deletes first, because the mistake
//! that is being undone may have filled the memory or a quota.
//!
//! Invariant: a key is changed only in the way that the preview has counted.

use super::batch::Policy;
use super::counts::{Counts, Sample};
use super::coverage::Coverage;
use super::extra_keys::ExtraKeys;
use super::live_ttls::LiveTtls;
use super::{Checked, Import, Input, missing_indexes_note, report_expired};
use crate::backups::report::time_text;
use crate::confirm::confirm;
use crate::left_behind;
use crate::options::ClientOptions;
use crate::output::{Format, Output, columns, print_stderr, rows};
use crate::ring_name::ring_name;
use client::Client;
use errors::{Diagnostic, count_text, key_text};
use serde_json::json;
use std::io::{self, IsTerminal};
use std::sync::Arc;

pub(super) struct Reset<'a> {
    pub(super) import: &'a Import,
    pub(super) target: &'a ClientOptions,
    pub(super) checked: Checked,
    pub(super) coverage: Coverage,
}

/// One row for each key of a sample, and one for all others.
fn sample_rows(verb: &str, sample: &Sample, count: u64) -> Vec<Vec<String>> {
    let names = sample.names();
    let more = count.saturating_sub(ring::to_u64(names.len()));
    let cells =
        names.iter().map(|name| key_text(name)).chain((more > 0).then(|| format!("… and {more} more")));
    cells.map(|cell| vec![verb.to_owned(), cell]).collect()
}

fn sample_text(preview: &Counts) -> String {
    columns(
        &[
            sample_rows("create", &preview.created_keys, preview.created),
            sample_rows("overwrite", &preview.overwritten_keys, preview.overwritten),
            sample_rows("delete", &preview.deleted_keys, preview.deleted),
        ]
        .concat(),
    )
}

fn with_counts(report: Diagnostic, counts: &Counts) -> Diagnostic {
    report
        .with("created", counts.created)
        .with("overwritten", counts.overwritten)
        .with("deleted", counts.deleted)
}

impl Reset<'_> {
    pub(super) async fn run(self, mut input: Box<dyn Input>, format: Format) -> Result<Output, Diagnostic> {
        let Reset { import, target, checked, .. } = &self;
        let (mut client, mut preview) = (target.connect().await?, Counts::default());
        // The preview has two halves. The first finds the extra keys to delete (`planned`), and the backup's
        // keys that have a TTL or a lease in the ring (`expiring`). The second is a dry run of the writes.
        let (planned, expiring) = self.extra_keys(&client).preview(&mut preview).await?;
        let expiring = Arc::new(expiring.finish(self.coverage.restarts_ttls));
        import
            .write_all(&client, self.policy(true, &expiring), &mut input, &checked.flags, &mut preview)
            .await?;
        let ring = ring_name(&client, target).await;
        let origin = self.origin(&client).await;

        let mut output = if import.dry_run || preview.written() + preview.deleted == 0 {
            self.output(&preview, &preview)
        } else {
            self.announce(&preview, &origin, &ring, format)?;
            // The connection may have been closed while the prompt waited.
            client = target.connect().await?;
            input.rewind().map_err(|e| import.unreadable(&e))?;
            let mut done = Counts::default();
            let mut result = self.extra_keys(&client).delete(&planned, &mut done).await;
            if result.is_ok() {
                result = import
                    .write_all(&client, self.policy(false, &expiring), input, &checked.flags, &mut done)
                    .await;
            }
            result.map_err(|e| self.interrupted(e, &done))?;
            self.output(&preview, &done)
        };
        let verb = if import.dry_run { "is" } else { "was" };
        output.notes.insert(0, format!("the source {verb} {origin}, and the target {verb} {ring}"));
        output.json["target"] = ring.into();
        report_expired(&mut output, checked.expired);
        left_behind::report(&mut output, missing_indexes_note(&client, checked.indexes.clone()).await);
        Ok(output)
    }

    fn policy(&self, is_dry_run: bool, expiring: &Arc<LiveTtls>) -> Policy {
        Policy {
            overwrites: self.import.overwrite,
            is_dry_run,
            previewed: Some(Arc::clone(&self.coverage.keys)),
            expiring: Some(Arc::clone(expiring)),
        }
    }

    fn extra_keys<'a>(&'a self, client: &'a Client) -> ExtraKeys<'a> {
        ExtraKeys {
            client,
            target: self.target,
            collection: self.import.collection.as_deref(),
            prefixes: self.import.prefixes(),
            is_consul: self.import.keeps_flags(),
            saved: &self.coverage.keys,
        }
    }

    /// Names the backup. One of another ring is right after a restore, but may also mean a wrong
    /// `--endpoint`.
    async fn origin(&self, client: &Client) -> String {
        let (time, ring) = (time_text(self.coverage.time_ms), self.coverage.ring.to_string());
        match client.status().await {
            Ok(status) if status.ring == ring => format!("the backup of {time}"),
            Ok(_) => format!("the backup of {time} from another ring, {ring}"),
            Err(_) => format!("the backup of {time} from the ring {ring}"),
        }
    }

    /// Says which keys will not be as in the backup afterwards.
    fn exceptions(&self, preview: &Counts) -> String {
        let mut text = String::new();
        if preview.kept > 0 {
            let keys = count_text(preview.kept, "key");
            text += &format!(" Without --overwrite, it keeps {keys} with a different value.");
        }
        let leased = preview.leased + self.coverage.leased;
        if leased > 0 {
            text += &format!(" It leaves alone {} with a lease.", count_text(leased, "key"));
        }
        text
    }

    /// Shows the preview, and asks unless `--yes` was given.
    fn announce(&self, preview: &Counts, origin: &str, ring: &str, format: Format) -> Result<(), Diagnostic> {
        let import = self.import;
        let scope = import.prefixes().scope_text(import.collection.as_deref());
        let Counts { created, overwritten, deleted, .. } = preview;
        let absence =
            self.coverage.absence.as_ref().map(|text| format!(" Note that {text}.")).unwrap_or_default();
        let summary = format!(
            "This resets {scope} of {ring} to {origin}: {created} to create, {overwritten} to overwrite, {deleted} to delete.{}{absence}",
            self.exceptions(preview)
        );
        // A program that reads JSON expects nothing else.
        let is_shown = format != Format::Json || !import.yes && io::stdin().is_terminal();
        if is_shown {
            print_stderr(sample_text(preview).trim_end());
        }
        if !import.yes {
            return confirm(&summary).map_err(|report| with_counts(report, preview));
        } else if is_shown {
            print_stderr(summary);
        }
        Ok(())
    }

    fn interrupted(&self, e: Diagnostic, done: &Counts) -> Diagnostic {
        let (deleted, written) = (count_text(done.deleted, "key"), done.written());
        let reason = e.message.trim_end_matches("; nothing was applied");
        let message = format!("the import stopped after deleting {deleted} and writing {written}: {reason}");
        // A relative time would now select a later backup, which may already have the mistake.
        let time = time_text(self.coverage.time_ms);
        let fix = format!("{}; then run the command again, and with a destination pass --at {time}", e.fix);
        with_counts(Diagnostic { message, fix, ..e }, done)
    }

    /// `done` counts what the second round has done. Without that round, it is the preview too.
    fn warnings(&self, preview: &Counts, done: &Counts) -> Vec<String> {
        let mut warnings = self.checked.warnings.clone();
        // A prefix that neither side has is probably misspelled.
        warnings.extend(self.coverage.absence.clone().filter(|_| preview.deleted == 0));
        let is_unused = |prefix: &&String| {
            let place = self.import.prefixes().find(prefix.as_bytes());
            place.is_some_and(|place| !preview.prefixes_with_deletions.contains(&place))
        };
        warnings.extend(
            self.checked.unmatched.iter().filter(is_unused).map(|p| self.import.unmatched_warning(p)),
        );
        warnings.extend(self.import.kept_warning(done));
        if done.leased > 0 {
            let verb = if self.import.dry_run { "would not delete" } else { "did not delete" };
            warnings.push(format!("{verb} {} with a lease", count_text(done.leased, "key")));
        }
        if done.changed > 0 {
            let names = done.changed_keys.names();
            let more = if done.changed > ring::to_u64(names.len()) { ", …" } else { "" };
            let quoted: Vec<String> = names.iter().map(|name| format!("\"{}\"", key_text(name))).collect();
            let keys = count_text(done.changed, "key");
            warnings.push(format!(
                "left alone {keys} that changed after the preview: {}{more}",
                quoted.join(", ")
            ));
        }
        warnings
    }

    fn output(&self, preview: &Counts, done: &Counts) -> Output {
        let Counts { created, overwritten, deleted, unchanged, kept, changed, .. } = *done;
        let (read, is_dry_run, warnings) =
            (preview.read(), self.import.dry_run, self.warnings(preview, done));
        let plain = match is_dry_run {
            false => format!(
                "read {read}: created {created}, overwrote {overwritten}, deleted {deleted}, {unchanged} unchanged, kept {kept} with a different value"
            ),
            true => format!(
                "{}dry run, read {read}: would create {created}, overwrite {overwritten}, delete {deleted}, leave {unchanged} unchanged, keep {kept} with a different value",
                sample_text(preview)
            ),
        };
        let json = json!({
            "read": read, "created": created, "overwritten": overwritten, "deleted": deleted, "unchanged": unchanged, "kept": kept,
            "changed_meanwhile": changed, "dry_run": is_dry_run, "warnings": warnings,
            "backup_time": time_text(self.coverage.time_ms), "backup_ring": self.coverage.ring.to_string(),
            "samples": {
                "create": preview.created_keys.names(), "overwrite": preview.overwritten_keys.names(),
                "delete": preview.deleted_keys.names(), "changed_meanwhile": done.changed_keys.names(),
            },
        });
        let row =
            [read, created, overwritten, unchanged, kept, deleted, changed].map(|n| n.to_string()).to_vec();
        let head = ["READ", "CREATED", "OVERWRITTEN", "UNCHANGED", "KEPT", "DELETED", "CHANGED MEANWHILE"];
        let output = Output::new(plain, json, rows(&head, vec![row])).with_findings(warnings);
        Output { has_changed: !is_dry_run && done.written() + deleted > 0, ..output }
    }
}
