//! `backup --now`: asks the ring to save a backup to its destination, and waits until it is verified.

use super::download::diagnose_stream;
use crate::backups::retry::Retry;
use crate::options::ClientOptions;
use crate::outage;
use crate::output::{Format, Output, rows, size_cell, size_phrase};
use client::v1::{SaveBackupRequest, SaveBackupResponse};
use errors::Diagnostic;
use serde_json::json;

/// Requests the backup, with retries. If the destination is a fork, `take_over` makes this ring the copy
/// whose backups count from now on.
pub(super) async fn run(
    target: &ClientOptions,
    take_over: bool,
    format: Format,
) -> Result<Output, Diagnostic> {
    let client = target.connect().await?;
    let mut retry = Retry::new(format);
    let SaveBackupResponse { file, bytes, is_unchanged, warnings } = loop {
        match client.save_backup(SaveBackupRequest { take_over }).await.map_err(diagnose_stream) {
            Ok(saved) => break saved,
            // The ring's status confirms an outage, so the error is reported without retries.
            Err(report) if outage::is_cause_of(&report, target).await => return Err(report),
            // This pauses before the next attempt, or returns the error if there is to be none.
            Err(report) => retry.after_backup(&client, report).await?,
        }
    };
    let state = if is_unchanged { ", which still holds the ring's data" } else { "" };
    let plain = format!("verified {file} ({}){state}", size_phrase(bytes));
    let json = json!({ "file": file, "bytes": bytes, "unchanged": is_unchanged, "warnings": warnings });
    let table =
        rows(&["FILE", "SIZE", "UNCHANGED"], vec![vec![file, size_cell(bytes), is_unchanged.to_string()]]);
    Ok(Output { has_changed: true, warnings, ..Output::new(plain, json, table) })
}
