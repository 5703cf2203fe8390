//! The snapshot of a command with `--snapshot`.

use crate::client_error::diagnose;
use client::{Client, Snapshot};
use errors::Diagnostic;
use std::time::Duration;

/// The longest life that a node grants, because the output may go to a slow reader.
pub(crate) const TTL: Duration = Duration::from_mins(10);

/// Opens a snapshot if one is wanted.
pub(crate) async fn open_if(kv: &Client, is_wanted: bool) -> Result<Option<Snapshot>, Diagnostic> {
    if is_wanted { kv.snapshot_for(TTL).await.map(Some).map_err(diagnose) } else { Ok(None) }
}

/// Releases the snapshot before the process exits, which would end a release in the background.
pub(crate) async fn release(snapshot: Option<Snapshot>) {
    if let Some(snapshot) = snapshot {
        snapshot.release().await;
    }
}
