//! `demote`: closes a ring for a planned move to its standby.

use crate::backups::retry::retried;
use crate::client_error::diagnose;
use crate::confirm::confirm;
use crate::options::ClientOptions;
use crate::output::{Format, Output, rows};
use crate::ring_name::ring_name;
use clap::Args;
use client::v1;
use errors::Diagnostic;
use serde_json::json;

/// Close the ring and save its last writes, so that its standby can take over.
#[derive(Debug, Args)]
#[command(
    long_about = "Close the ring and save its last writes, so that its standby can take over.\n\nThe ring refuses all clients \
    from then on, also after restarts, and 'kvnode promote' at the other site loses nothing. If the ring has --standby-of, it \
    becomes a standby of the promoted ring, whose data then replaces its own. Run it also at an old site that was replaced \
    after a disaster. The user needs to administer the ring and to write all keys.",
    after_help = "Examples:\n  kvnode demote\n  kvnode demote --endpoint 10.2.1.3 --yes -o json\n  kvnode demote --undo"
)]
pub(crate) struct Demote {
    /// Open a demoted or replaced ring again, with the data that it has
    #[arg(long)]
    undo: bool,
    /// With --undo: give up this ring, which has replaced the demoted one and then closes itself
    #[arg(long, value_name = "ID", requires = "undo")]
    instead_of: Option<String>,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
}

impl Demote {
    pub(crate) async fn run(self, target: &ClientOptions, format: Format) -> Result<Output, Diagnostic> {
        let client = target.connect().await?;
        let (status, ring) = (client.status().await.map_err(diagnose)?, ring_name(&client, target).await);
        if !self.yes {
            confirm(&match self.undo {
                true => format!(
                    "This opens {ring} again with its own data. If another site was promoted since, that site's writes are \
                     missing here, and it closes itself as replaced."
                ),
                false => format!(
                    "This closes {ring} to all clients. If it has --standby-of, the data of the site that is promoted then \
                     replaces its own."
                ),
            })?;
        }
        let request =
            v1::DemoteRequest { undo: self.undo, instead_of: self.instead_of.clone().unwrap_or_default() };
        let v1::DemoteResponse { is_unchanged, point } =
            retried(format, || client.demote(request.clone())).await?;
        let plain = match (self.undo, is_unchanged) {
            (true, true) => format!("{ring} is not demoted; nothing was changed"),
            (true, false) => format!("opened {ring} again"),
            (false, true) if point.is_empty() => format!("{ring} is closed already; nothing was changed"),
            (false, true) => format!("{ring} was demoted before; its last writes are in {point}"),
            (false, false) if point.is_empty() => {
                format!("demoted {ring}, which has no --backup-to for its last writes")
            }
            (false, false) => format!("demoted {ring}; its last writes are in {point}"),
        };
        let json =
            json!({ "ring": status.ring, "demoted": !self.undo, "changed": !is_unchanged, "point": point });
        let table =
            rows(&["RING", "DEMOTED", "POINT"], vec![vec![status.ring, (!self.undo).to_string(), point]]);
        Ok(Output { has_changed: !is_unchanged, ..Output::new(plain, json, table) })
    }
}
