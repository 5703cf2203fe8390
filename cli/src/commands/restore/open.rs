//! `open`: ends a ring's wait for a restore, or for the rest of one, by restoring nothing into it.

use crate::backups::retry::retried;
use crate::client_error::diagnose;
use crate::options::ClientOptions;
use crate::output::{Format, Output, rows};
use crate::ring_name::ring_name;
use clap::Args;
use client::{Client, v1};
use errors::Diagnostic;
use serde_json::json;
use store::first_version::VersionScale;

/// Open a ring that awaits a restore, without any data.
#[derive(Debug, Args)]
#[command(
    long_about = "Open a ring that awaits a restore, without any data.\n\nA new ring that has --await-restore, or \
    finds backups in --backup-to, serves no client until 'kvnode restore' or this command has run. The keys that an unfinished restore has loaded are discarded. \
    A ring that is open already is not changed. The user needs to administer the ring and to write all keys.",
    after_help = "Examples:\n  kvnode open\n  kvnode open --endpoint 10.2.1.3 -o json"
)]
pub(crate) struct Open {}

impl Open {
    pub(crate) async fn run(self, target: &ClientOptions, format: Format) -> Result<Output, Diagnostic> {
        let client = target.connect().await?;
        let status = client.status().await.map_err(diagnose)?;
        if status.phase() != v1::Phase::Member {
            let (message, cause) = ("no ring was opened", "the node is not a member of a ring");
            return Err(Diagnostic::new(
                errors::NODE_NOT_READY,
                message,
                cause,
                "retry, or use another node",
            ));
        }
        let was_closed = status.awaits_restore || has_closed_partitions(&client).await?;
        if was_closed {
            // The waiting clients may remember versions of a lost ring, so these are not issued again.
            let first_version = VersionScale::Short.version_at(platform::unix_ms());
            let begin = v1::BeginRestoreRequest { first_version, ..Default::default() };
            let restore = retried(format, || client.begin_restore(begin)).await?.restore;
            retried(format, || client.finish_restore(v1::FinishRestoreRequest { restore })).await?;
        }
        let ring = ring_name(&client, target).await;
        let plain = match was_closed {
            true => format!("opened {ring}, without any data"),
            false => format!("{ring} awaits no restore; nothing was changed"),
        };
        let json = json!({ "ring": status.ring, "opened": was_closed });
        let table = rows(&["RING", "OPENED"], vec![vec![status.ring, was_closed.to_string()]]);
        Ok(Output { has_changed: was_closed, ..Output::new(plain, json, table) })
    }
}

/// Whether a restore or an earlier `open` was interrupted. The status does not show that, but the start of a
/// backup asks every partition.
async fn has_closed_partitions(client: &Client) -> Result<bool, Diagnostic> {
    match async { client.backup().await?.next().await }.await.map_err(diagnose) {
        Err(error) if error.code == errors::RESTORE_UNFINISHED => Ok(true),
        started => started.map(|_| false),
    }
}
