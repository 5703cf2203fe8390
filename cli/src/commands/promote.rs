//! `promote`: opens a standby.

use crate::backups::report::point_time_text;
use crate::backups::retry::Retry;
use crate::client_error::diagnose;
use crate::confirm::confirm;
use crate::options::ClientOptions;
use crate::output::{Format, Output, rows};
use crate::ring_name::ring_name;
use clap::Args;
use client::v1;
use errors::Diagnostic;
use formats::health::age_text;
use serde_json::json;

/// Open a standby, after its source was lost or stopped.
#[derive(Debug, Args)]
#[command(
    long_about = "Open a standby, after its source was lost or stopped.\n\nThe ring opens at the last whole point that it holds, \
    and needs neither the source nor the destination for that. It never follows the source again. Nothing stops the source, so make \
    sure that no client writes there any more. The user needs to administer the ring and to write all keys.",
    after_help = "Examples:\n  kvnode promote\n  kvnode promote --endpoint 10.3.1.1 --yes -o json"
)]
pub(crate) struct Promote {
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
}

fn warning(ring: &str, standby: &v1::Standby, lag_ms: u64) -> String {
    let age = |ms: u64| age_text(ms.div_ceil(1000));
    format!(
        "This opens {ring} for good, without up to {} of the writes of {}. That ring's last sign of life is {} old, which does not \
         prove that it has stopped. If clients still write there, the two rings diverge.",
        age(lag_ms),
        standby.source_ring,
        age(standby.silence_ms.unwrap_or(lag_ms)),
    )
}

impl Promote {
    pub(crate) async fn run(self, target: &ClientOptions, format: Format) -> Result<Output, Diagnostic> {
        let client = target.connect().await?;
        let (status, ring) = (client.status().await.map_err(diagnose)?, ring_name(&client, target).await);
        if !self.yes {
            match &status.standby {
                Some(standby) if standby.is_promoting => {}
                Some(standby @ v1::Standby { lag_ms: Some(lag_ms), .. }) => {
                    confirm(&warning(&ring, standby, *lag_ms))?
                }
                // The status may be behind, so this does not mean that the call would fail.
                Some(_) | None => confirm(&format!(
                    "{ring} shows no point to promote. If it has one, this opens it for good."
                ))?,
            }
        }
        let mut retry = Retry::new(format);
        let done = loop {
            match client.promote().await {
                Ok(done) => break done,
                Err(error) => retry.after(diagnose(error)).await?,
            }
        };
        let (time, lag_ms) =
            (point_time_text(done.point_time_ms / 1000), status.standby.as_ref().and_then(|s| s.lag_ms));
        // A repeated call finds the ring open.
        let has_changed = !done.was_open || status.standby.is_some();
        let plain = match has_changed {
            true => format!("promoted {ring}, with the data of {} as of {time}", done.source_ring),
            false => format!("{ring} was promoted before; nothing was changed"),
        };
        let json = json!({
            "ring": status.ring, "promoted": has_changed, "source_ring": done.source_ring, "point": done.point,
            "point_time_ms": done.point_time_ms, "lag_ms": lag_ms,
        });
        let table = rows(
            &["RING", "PROMOTED", "SOURCE", "POINT"],
            vec![vec![status.ring, has_changed.to_string(), done.source_ring, time]],
        );
        let mut output = Output { has_changed, ..Output::new(plain, json, table) };
        if has_changed {
            output.notes.push(
                "this ring has no backup yet; if it has --backup-to, it begins a full one at once, and 'kvnode status' shows when that has ended".to_owned(),
            );
        }
        Ok(output)
    }
}
