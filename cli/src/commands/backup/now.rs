//! `backup --now`.

use super::download::diagnose_stream;
use crate::backups::retry::Retry;
use crate::options::ClientOptions;
use crate::outage;
use crate::output::{Format, Output, rows, size_cell, size_phrase};
use client::v1::{SaveBackupRequest, SaveBackupResponse};
use errors::Diagnostic;
use serde_json::json;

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
            Err(report) if outage::is_cause_of(&report, target).await => return Err(report),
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
