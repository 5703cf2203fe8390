//! `promote`: opens a standby.

use crate::backups::report::point_time_text;
use crate::backups::retry::retried;
use crate::client_error::diagnose;
use crate::confirm::confirm;
use crate::options::ClientOptions;
use crate::output::{Format, Output, rows};
use crate::ring_name::ring_name;
use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use client::v1;
use errors::{Diagnostic, Exit};
use formats::health::age_text;
use serde_json::json;

/// Open a standby, after its source was demoted or lost.
#[derive(Debug, Args)]
#[command(
    long_about = "Open a standby, after its source was demoted or lost.\n\nThe ring first loads the newest point in the \
    destination. If that does not answer within 4 seconds, it opens at the last whole point that it holds. After 'kvnode \
    demote' at the source, nothing is lost. Otherwise make sure that no client writes there any more. The user needs to \
    administer the ring and to write all keys.",
    after_help = "Examples:\n  kvnode promote\n  kvnode promote --endpoint 10.3.1.1 --yes -o json"
)]
pub(crate) struct Promote {
    /// Open at the point of this file in the destination. After a fork, this selects a branch
    #[arg(long, value_name = "FILE", value_parser = NonEmptyStringValueParser::new())]
    at: Option<String>,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
}

fn warning(ring: &str, standby: &v1::Standby, lag_ms: u64) -> String {
    let age = |ms: u64| age_text(ms.div_ceil(1000));
    format!(
        "This opens {ring}. Unless {} was demoted, up to {} of its writes may be missing. That ring's last sign of life is {} old, \
         which does not prove that it has stopped. If clients still write there, the two rings diverge.",
        standby.source_ring,
        age(lag_ms),
        age(standby.silence_ms.unwrap_or(lag_ms)),
    )
}

impl Promote {
    pub(crate) async fn run(self, target: &ClientOptions, format: Format) -> Result<Output, Diagnostic> {
        let client = target.connect().await?;
        let (status, ring) = (client.status().await.map_err(diagnose)?, ring_name(&client, target).await);
        if !self.yes {
            match &status.standby {
                // A promotion has begun already, so there is nothing left to confirm.
                Some(standby) if standby.is_promoting => {}
                Some(standby @ v1::Standby { lag_ms: Some(lag_ms), .. }) => {
                    confirm(&warning(&ring, standby, *lag_ms))?
                }
                // The status may be behind, so this does not mean that the call would fail.
                Some(_) | None => {
                    confirm(&format!("{ring} shows no point to promote. If it has one, this opens it."))?
                }
            }
        }
        // The request has only the file's name, without a directory. An empty name asks for the newest point.
        let at = self.at.as_deref().and_then(|path| path.rsplit('/').next()).unwrap_or_default();
        let done = retried(format, || client.promote_with(v1::PromoteRequest { at: at.to_owned() })).await?;
        let (time, lag_ms) =
            (point_time_text(done.point_time_ms / 1000), status.standby.as_ref().and_then(|s| s.lag_ms));
        // A retry of this command's own call finds the ring open, which the status from before the call tells
        // apart from an earlier promotion.
        let has_changed = !done.was_open || status.standby.is_some();
        let plain = match has_changed {
            true if done.is_complete => {
                format!("promoted {ring}; nothing was lost, as {} was demoted at {time}", done.source_ring)
            }
            true => format!("promoted {ring}, with the data of {} as of {time}", done.source_ring),
            false => format!("{ring} was promoted before; nothing was changed"),
        };
        let json = json!({
            "ring": status.ring, "promoted": has_changed, "source_ring": done.source_ring, "point": done.point,
            "point_time_ms": done.point_time_ms, "lag_ms": if done.is_complete { Some(0) } else { lag_ms },
            "complete": done.is_complete, "shortfall": done.shortfall,
        });
        let table = rows(
            &["RING", "PROMOTED", "SOURCE", "POINT"],
            vec![vec![status.ring, has_changed.to_string(), done.source_ring, time]],
        );
        let mut output = Output { has_changed, ..Output::new(plain, json, table) };
        if !done.shortfall.is_empty() {
            output.warnings.push(format!("the destination may have a newer point: {}", done.shortfall));
        }
        // A node of release 0.9 ignores `at` in the request.
        if !at.is_empty() && done.point != at {
            output.warnings.push(format!("the ring was opened at {}, and not at {at}", done.point));
            output.exit = Exit::Findings;
        }
        if has_changed {
            output.notes.push(
                "this ring has no backup yet; if it has --backup-to, it begins a full one at once, and 'kvnode status' shows when that has ended".to_owned(),
            );
        }
        Ok(output)
    }
}
